package dev.semel.integration;

import dev.semel.DurableFunctions;
import dev.semel.OnFailure;
import dev.semel.spring.Idempotent;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import java.sql.Statement;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** An entity, and methods that declare an isolation level. */
@RestController
class Bank {
    @Autowired
    private JdbcTemplate sql;
    /** Makes the starter proxy the data source. */
    @Autowired
    private DurableFunctions functions;

    public DurableFunctions functions() {
        return functions;
    }

    @Entity(name = "account")
    static class Account {
        @Id
        public long id = 1;
        public int balance = 100;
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
