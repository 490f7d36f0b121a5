package shop;

import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
import dev.semel.Steps;
import dev.semel.exception.DeclinedException;
import java.security.Principal;
import java.sql.SQLException;
import java.time.Duration;
import org.springframework.http.HttpStatus;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;

@RestController
class OrderController {
    /** Less than the time for which the payment provider remembers a key. */
    private static final Duration PROVIDER_MEMORY = Duration.ofHours(23);

    record Cart(String product, String card) {}

    record Input(String customer, Cart cart) {}

    record Order(long id, String customer, String charge) {}

    private final DurableFunction<Input, Order> checkout;
    private final JdbcReceipts receipts;
    private final Products products;
    private final Purchases purchases;
    private final Providers providers;

    OrderController(DurableFunctions functions, JdbcReceipts receipts, Products products, Purchases purchases,
            Providers providers) {
        this.receipts = receipts;
        this.products = products;
        this.purchases = purchases;
        this.providers = providers;
        this.checkout = functions.register("checkout", Input.class, Order.class, this::checkOut);
    }

    @PostMapping("/orders")
    @PreAuthorize("hasRole('BUYER')")
    @ResponseStatus(HttpStatus.CREATED)
    Order place(@RequestBody Cart cart, Principal user,
            @RequestHeader(name = "Idempotency-Key", required = false) String key) {
        return checkout.call(new Input(user.getName(), cart), key, user);
    }

    /** Each effect is in a step, so a retry or the worker can run this again after any failure. */
    private Order checkOut(Steps steps, Input input) throws SQLException {
        Cart cart = input.cart();
        long order = steps.transaction("order", receipts, long.class, db -> {
            if (products.takeOne(cart.product()) == 0) {
                throw new DeclinedException("sold_out");
            }
            return purchases.save(new Purchase(input.customer(), cart.product())).id;
        });
        steps.label("order", order);
        String charge;
        try {
            charge = steps.resend("charge", PROVIDER_MEMORY, String.class,
                    key -> providers.charge(order, cart.card(), key));
        } catch (DeclinedException e) {
            steps.transaction("cancel", receipts, int.class, db -> {
                purchases.deleteById(order);
                return products.putBack(cart.product());
            });
            throw e;
        }
        steps.optional().once("mail", () -> providers.mail(order));
        return new Order(order, input.customer(), charge);
    }
}
