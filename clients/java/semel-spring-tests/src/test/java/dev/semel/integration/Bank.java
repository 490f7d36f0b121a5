package dev.semel.integration;

import com.fasterxml.jackson.annotation.JsonIgnore;
import dev.semel.OnFailure;
import dev.semel.Steps;
import dev.semel.spring.Idempotent;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.function.ThrowingConsumer;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Entities, and routes under open-in-view whose handler a test supplies. */
@RestController
class Bank {
    static volatile ThrowingConsumer<Steps> handler;

    @Autowired
    private JdbcTemplate sql;

    @Entity(name = "account")
    static class Account {
        @Id
        public long id = 1;
        public int balance = 100;
        @JsonIgnore
        public String pin;
        public Address address = new Address();
        @JsonIgnore
        @OneToMany(mappedBy = "account", cascade = CascadeType.ALL)
        public List<Card> cards = new ArrayList<>();
    }

    @Embeddable
    static class Address {
        public String city = "Oslo";
        @JsonIgnore
        public String door;
    }

    @Entity(name = "card")
    static class Card {
        @Id
        @GeneratedValue
        public Long id;
        @ManyToOne(cascade = CascadeType.MERGE)
        public Account account;

        static Card of(Account account) {
            Card card = new Card();
            card.account = account;
            return card;
        }
    }

    @PostMapping("/bank")
    @Idempotent(steps = true, defaultWait = "30s")
    public void handle(Steps steps) throws Throwable {
        handler.accept(steps);
    }

    @Transactional
    @PostMapping("/bank/transactional")
    @Idempotent(steps = true)
    public void handleInTransaction(Steps steps) throws Throwable {
        handler.accept(steps);
    }

    @Transactional(isolation = Isolation.SERIALIZABLE)
    public String level() {
        return sql.queryForObject("SHOW transaction_isolation", String.class);
    }

    @PostMapping("/bank/level")
    @Transactional(isolation = Isolation.SERIALIZABLE)
    @Idempotent(onFailure = OnFailure.RECEIPT)
    public String levelOfRoute() {
        return level();
    }

    @Transactional(isolation = Isolation.READ_UNCOMMITTED, timeout = 600)
    @Idempotent(operation = "level", key = "#key", onFailure = OnFailure.RECEIPT)
    public String levelOfMethod(String key) {
        return level() + ", timeout " + sql.execute((Statement statement) -> statement.getQueryTimeout() > 0);
    }
}
