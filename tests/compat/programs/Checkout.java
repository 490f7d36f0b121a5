package checkout;

import dev.semel.AbandonedRequest;
import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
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
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** Steps, typed requests and a durable function in the Java SDK: {@code checkout.Checkout PORT}. See ../README.md. */
@RestController
@SpringBootApplication(proxyBeanMethods = false)
public class Checkout {
    public record Cart(String name, String note, int count, List<String> tags) {}

    private final SemelClient semel;
    private final JdbcReceipts receipts;
    private final DurableFunctions functions;
    private final DurableFunction<Cart, String[]> purchase;

    Checkout(SemelClient semel, DurableFunctions functions) throws SQLException {
        this.semel = semel;
        this.functions = functions;
        purchase = functions.register("purchase", Cart.class, String[].class, this::buy);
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

    String[] place(Cart cart, Steps steps) throws SQLException {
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
            results = place(cart, steps);
        } catch (DeclinedException refusal) {
            steps.transaction("undo", receipts, String.class, db -> call(cart, "undo", ""));
            throw refusal;
        }
        steps.optional().resend("notify", Duration.ofDays(90), String.class, key -> call(cart, "notify", key));
        return Stream.concat(Stream.of(cart.note(), price), Stream.of(results)).toArray(String[]::new);
    }

    String[] resume(Cart cart, AbandonedRequest left, Steps steps) throws SQLException {
        call(cart, "user", left.principal().orElse(left.id().principal()));
        return place(cart, steps);
    }

    @PostMapping({"/route", "/carts/{name}/checkout"})
    @Idempotent(steps = true, keepRequest = true)
    String[] route(@RequestBody Cart cart, Steps steps) throws SQLException {
        return place(cart, steps);
    }

    void tryOrder(Cart cart, Steps steps) {
        try {
            steps.transaction("order", receipts, String.class, db -> call(cart, "order", ""));
        } catch (SQLException | RuntimeException error) {
            System.err.println(error);
        }
    }

    @PostMapping("/refuse")
    @Idempotent(steps = true)
    ResponseEntity<Void> refuse(@RequestBody Cart cart, Steps steps) {
        tryOrder(cart, steps);
        return ResponseEntity.status(410).build();
    }

    @PostMapping("/careless")
    @Idempotent(steps = true)
    String careless(@RequestBody Cart cart, Steps steps) {
        tryOrder(cart, steps);
        return steps.once("ship", String.class, () -> call(cart, "parcel", ""));
    }

    @PostMapping("/resolve")
    String resolve(InputStream question) throws IOException {
        return ResolverHandler.unsigned(receipts).handle(name -> null, question).body();
    }

    @PostMapping("/run")
    String[] run(@RequestBody Cart cart, @RequestHeader("Idempotency-Key") String key,
            @RequestHeader("X-User") String user) throws SQLException {
        return semel.runOnce(
                run -> run.operation("checkout").key(key).principal(user).payload(cart).steps(true).keepRequest(true),
                String[].class, claim -> place(cart, Steps.of(claim))).value();
    }

    @PostMapping("/finish")
    int finish() {
        return Steps.finish(semel, "checkout", (left, steps) -> resume(left.payload(Cart.class), left, steps))
                + Steps.finish(semel, "POST /route", (left, steps) -> resume(left.body(Cart.class), left, steps));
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
