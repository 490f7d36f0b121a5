package checkout;

import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
import dev.semel.OnFailure;
import dev.semel.ResolverHandler;
import dev.semel.SemelClient;
import dev.semel.Steps;
import dev.semel.exception.DeclinedException;
import dev.semel.spring.IdempotencyFilterCustomizer;
import dev.semel.spring.Idempotent;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.function.Function;
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** A checkout in Java, as durable functions and without steps: {@code checkout.Checkout PORT}. See ../README.md. */
@RestController
@SpringBootApplication(proxyBeanMethods = false)
public class Checkout {
    public record Cart(String name, String note, int count, List<String> tags) {}

    private final JdbcReceipts receipts;
    private final DurableFunctions functions;
    private final DurableFunction<Cart, String[]> purchase;
    private final DurableFunction<Cart, String[]> placing;
    private final DurableFunction<Cart, String[]> mailing;
    private final DurableFunction<Cart, String> careless;

    Checkout(SemelClient semel, DurableFunctions functions) throws SQLException {
        this.functions = functions;
        purchase = functions.register("purchase", Cart.class, String[].class, this::buy);
        placing = functions.register("place", Cart.class, String[].class, this::place);
        mailing = functions.register("mailing", Cart.class, String[].class, Checkout::mail);
        careless = functions.register("careless", Cart.class, String.class, this::ignoreTheOrder);
        URI url = URI.create(System.getenv("DATABASE_URL"));
        String jdbc = "jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath();
        receipts = JdbcReceipts.create(semel, new DriverManagerDataSource(jdbc, url.getUserInfo(), ""));
        receipts.createTable();
    }

    @Bean
    static IdempotencyFilterCustomizer login() {
        return filter -> filter.principal(request -> request.getHeader("X-User"));
    }

    static String call(Cart cart, String point, String argument) {
        URI url = URI.create(String.join("/", System.getenv("PROVIDER_URL"), cart.name(), point, argument));
        try {
            HttpURLConnection connection = (HttpURLConnection) url.toURL().openConnection();
            boolean isDeclined = connection.getResponseCode() == 402;
            try (InputStream body = isDeclined ? connection.getErrorStream() : connection.getInputStream()) {
                String text = new String(body.readAllBytes(), StandardCharsets.UTF_8);
                if (isDeclined) {
                    throw new DeclinedException(text);
                }
                return text;
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    String[] place(Steps steps, Cart cart) throws SQLException {
        String[] results = {
            steps.transaction("order", receipts, String.class, db -> call(cart, "order", "")),
            steps.resend("charge", Duration.ofDays(90), String.class, key -> call(cart, "charge", key)),
            steps.forItem(7).once("ship", String.class, () -> call(cart, "parcel", "")),
            steps.forItem("\u00e9/\ud83d\ude00", new UUID(0, 0xAB))
                    .once("ship", String.class, () -> call(cart, "pallet", "")),
            steps.optional().once("mail", String.class, () -> call(cart, "mail", "")).orElse(""),
        };
        steps.label("order", results[0]);
        call(cart, "end", "");
        return results;
    }

    String[] buy(Steps steps, Cart cart) throws SQLException {
        String price = steps.retry("price", String.class, () -> call(cart, "price", ""));
        String[] results;
        try {
            results = place(steps, cart);
        } catch (DeclinedException refusal) {
            steps.transaction("undo", receipts, String.class, db -> call(cart, "undo", ""));
            throw refusal;
        }
        steps.optional().resend("notify", Duration.ofDays(90), String.class, key -> call(cart, "notify", key));
        return Stream.concat(Stream.of(cart.note(), price), Stream.of(results)).toArray(String[]::new);
    }

    static String[] mail(Steps steps, Cart cart) {
        Duration within = Duration.ofDays(90);
        Function<String, String> id = point -> "\u00e9/" + point;
        Steps.ItemAction<String, RuntimeException> send = (point, key) -> call(cart, point, key);
        steps.optional().resend("notify", within, String.class, key -> call(cart, "notify", key));
        Steps.Counts letters = steps.each("letter", points("letter"), id, send);
        Steps.Counts texts = steps.each("text", within, points("text"), id, send);
        return Stream.of(letters, texts).map(one -> one.done() + "/" + one.declined()).toArray(String[]::new);
    }

    static List<String> points(String name) {
        return Stream.of(1, 2, 3, 4, 5).map(number -> name + "-" + number).toList();
    }

    String ignoreTheOrder(Steps steps, Cart cart) {
        try {
            steps.transaction("order", receipts, String.class, db -> call(cart, "order", ""));
        } catch (SQLException | RuntimeException error) {
            System.err.println(error);
        }
        return steps.once("ship", String.class, () -> call(cart, "parcel", ""));
    }

    static String[] placeWithoutSteps(Cart cart) {
        return Stream.of("order", "charge", "parcel", "pallet", "mail").map(point -> call(cart, point, ""))
                .toArray(String[]::new);
    }

    @RestController
    @ConditionalOnProperty(name = "upgrade", havingValue = "plain")
    static class WithoutSteps {
        private final SemelClient semel;

        WithoutSteps(SemelClient semel) {
            this.semel = semel;
        }

        @PostMapping({"/route", "/carts/{name}/checkout"})
        @Idempotent(keepRequest = true)
        String[] route(@RequestBody Cart cart) {
            return placeWithoutSteps(cart);
        }

        @PostMapping("/run")
        String[] run(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
                @RequestHeader("X-User") String user) {
            return semel.runOnce(
                    run -> run.operation("checkout").key(key).principal(user).payload(cart).keepRequest(true),
                    String[].class, claim -> placeWithoutSteps(cart)).value();
        }
    }

    @RestController
    @ConditionalOnProperty(name = "upgrade", havingValue = "durable", matchIfMissing = true)
    static class Durably {
        private final DurableFunction<Cart, String[]> moved;
        private final DurableFunction<Cart, String[]> placing;

        Durably(Checkout shop) {
            moved = shop.functions.register(
                    "checkout", Cart.class, String[].class, shop::place, "checkout", "POST /route");
            placing = shop.placing;
        }

        @PostMapping({"/route", "/run"})
        String[] route(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
                @RequestHeader("X-User") String user) {
            return moved.call(cart, key, user);
        }

        @PostMapping("/carts/{name}/checkout")
        @Idempotent(onFailure = OnFailure.RETRY)
        String[] routeWithParameter(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
                @RequestHeader("X-User") String user) {
            return placing.call(cart, key, user);
        }
    }

    @PostMapping("/resolve")
    String resolve(InputStream question) throws IOException {
        return ResolverHandler.unsigned(receipts).handle(name -> null, question).body();
    }

    @PostMapping("/place")
    String[] callPlace(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
            @RequestHeader("X-User") String user) {
        return placing.call(cart, key, user);
    }

    @PostMapping("/mailing")
    String[] callMailing(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
            @RequestHeader("X-User") String user) {
        return mailing.call(cart, key, user);
    }

    @PostMapping("/careless")
    String callCareless(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
            @RequestHeader("X-User") String user) {
        return careless.call(cart, key, user);
    }

    @PostMapping("/call")
    String[] callPurchase(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
            @RequestHeader("X-User") String user) {
        return purchase.call(cart, key, user);
    }

    @PostMapping("/finish-due")
    int finishDue() {
        return functions.finishDue();
    }

    @PostMapping("/start-worker")
    void startWorker() {
        functions.startWorker();
    }

    public static void main(String[] args) {
        SpringApplication.run(Checkout.class, "--server.address=127.0.0.1", "--server.port=" + args[0]);
    }
}
