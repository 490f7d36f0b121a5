package shop;

import dev.semel.JdbcReceipts;
import dev.semel.SemelClient;
import dev.semel.Steps;
import dev.semel.spring.Idempotent;
import java.security.Principal;
import java.sql.SQLException;
import java.time.Duration;
import org.springframework.http.HttpStatus;
import org.springframework.http.ProblemDetail;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;

@RestController
class OrderController {
    /** Less than the time for which the payment provider remembers a key. */
    private static final Duration PROVIDER_MEMORY = Duration.ofHours(23);

    record Cart(String product) {}

    record Order(long id, String customer, String charge) {}

    static class SoldOutException extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    private final SemelClient semel;
    private final JdbcReceipts receipts;
    private final Products products;
    private final Purchases purchases;
    private final Providers providers;

    OrderController(
            SemelClient semel, JdbcReceipts receipts, Products products, Purchases purchases, Providers providers) {
        this.semel = semel;
        this.receipts = receipts;
        this.products = products;
        this.purchases = purchases;
        this.providers = providers;
    }

    @PostMapping("/orders")
    @PreAuthorize("hasRole('BUYER')")
    @ResponseStatus(HttpStatus.CREATED)
    @Idempotent(steps = true, keepRequest = true)
    Order place(@RequestBody Cart cart, Principal user, Steps steps) throws SQLException {
        return checkOut(user.getName(), cart, steps);
    }

    /** Finishes the checkouts whose customers have stopped retrying. */
    @Scheduled(fixedDelayString = "1m", initialDelayString = "1m")
    void finishAbandoned() {
        Steps.finish(semel, "POST /orders", (left, steps) ->
                left.response(201, checkOut(left.principal().orElseThrow(), left.body(Cart.class), steps)));
    }

    /** Each effect is in a step, so this can run again after any failure. */
    private Order checkOut(String customer, Cart cart, Steps steps) throws SQLException {
        long order = steps.transaction("order", receipts, long.class, db -> {
            if (products.takeOne(cart.product()) == 0) {
                throw new SoldOutException();
            }
            return purchases.save(new Purchase(customer, cart.product())).id;
        });
        String charge = steps.resend("charge", PROVIDER_MEMORY, String.class, key -> providers.charge(order, key));
        steps.optional().once("mail", () -> providers.mail(order));
        return new Order(order, customer, charge);
    }

    @ExceptionHandler(SoldOutException.class)
    ProblemDetail soldOut() {
        return ProblemDetail.forStatusAndDetail(HttpStatus.CONFLICT, "This product is sold out.");
    }
}
