package example;

import dev.semel.JdbcReceipts;
import dev.semel.SemelClient;
import dev.semel.Steps;
import dev.semel.spring.Idempotent;
import java.security.Principal;
import java.sql.SQLException;
import java.time.Duration;
import java.util.UUID;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;

/** Writes an order, charges a card and sends a mail. */
@RestController
@EnableScheduling
@SpringBootApplication
public class Checkout {
    record Cart(long cents) {
    }

    record Purchase(UUID order, String charge) {
    }

    private final SemelClient semel;
    private final JdbcReceipts receipts;
    private final JdbcTemplate sql;

    Checkout(SemelClient semel, JdbcReceipts receipts, JdbcTemplate sql) {
        this.semel = semel;
        this.receipts = receipts;
        this.sql = sql;
        sql.execute("CREATE TABLE IF NOT EXISTS orders (id uuid PRIMARY KEY, customer text, cents bigint)");
    }

    @PostMapping("/checkout")
    @Idempotent(steps = true, keepRequest = true)
    Purchase checkout(@RequestBody Cart cart, Principal user, Steps steps) throws SQLException {
        return placeOrder(user.getName(), cart, steps);
    }

    /** Finishes the checkouts whose callers have given up. */
    @Scheduled(fixedDelayString = "1m", initialDelayString = "1m")
    void finishAbandoned() {
        Steps.finish(semel, "POST /checkout",
                (left, steps) -> placeOrder(left.principal().orElseThrow(), left.body(Cart.class), steps));
    }

    private Purchase placeOrder(String user, Cart cart, Steps steps) throws SQLException {
        UUID order = steps.transaction("order", receipts, UUID.class, db -> {
            UUID id = UUID.randomUUID();
            sql.update("INSERT INTO orders VALUES (?, ?, ?)", id, user, cart.cents());
            return id;
        });
        // Call your provider here, with key as the idempotency key.
        String charge = steps.resend("charge", Duration.ofHours(23), String.class, key -> "ch_1");
        steps.optional().once("mail", () -> System.out.println("mail to " + user));
        return new Purchase(order, charge);
    }

    public static void main(String[] args) {
        SpringApplication.run(Checkout.class, args);
    }
}
