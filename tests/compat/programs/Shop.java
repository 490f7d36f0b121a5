package shop;

import dev.semel.Claim;
import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.Importer;
import dev.semel.JdbcReceipts;
import dev.semel.MessageConsumer;
import dev.semel.Outcome;
import dev.semel.RunRequest;
import dev.semel.SemelClient;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.spring.IdempotencyFilterCustomizer;
import dev.semel.spring.Idempotent;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import java.math.BigDecimal;
import java.net.URI;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.stereotype.Component;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;

/** Every entry point of the Java SDK: {@code shop.Shop PORT}. See ../README.md. */
@SpringBootApplication
public class Shop {
    public record Call(String entry, String operation, String key, String principal, Object request) {
        void describe(RunRequest.Builder builder) {
            builder.operation(operation).key(key).principal(principal).payload(request);
        }
    }

    public record Invoice(BigDecimal amount, Instant due, UUID id, byte[] scan) {}

    public record Order(Object request, String note, int count, List<String> tags) {}

    static String effect() {
        String order = UUID.randomUUID().toString().substring(0, 8);
        System.out.println("order " + order);
        return order;
    }

    static String principal(HttpServletRequest request) {
        String user = request.getHeader("X-User");
        return user == null ? null : URLDecoder.decode(user, StandardCharsets.UTF_8);
    }

    @Bean
    IdempotencyFilterCustomizer customizer() {
        return builder -> builder.principal(Shop::principal);
    }

    /** Answers the servlet filter's requests before Spring sees them. */
    @Bean
    FilterRegistrationBean<Filter> servletFilters(SemelClient semel) {
        Map<String, Filter> filters = Map.of(
                "servlet", IdempotencyFilter.builder(semel).credentialHeaders("Authorization").releaseOn(401).build(),
                "servlet-user", IdempotencyFilter.builder(semel).principal(Shop::principal).build(),
                "servlet-shared", IdempotencyFilter.builder(semel).shared(true).releaseOn(401).build());
        var registration = new FilterRegistrationBean<Filter>((request, response, chain) -> {
            String key = String.valueOf(((HttpServletRequest) request).getHeader("Idempotency-Key"));
            Filter filter = filters.get(key.replace("\"", "").split("\\.")[0]);
            if (filter == null) {
                chain.doFilter(request, response);
            } else {
                filter.doFilter(request, response, (in, out) -> out.getWriter().write(effect()));
            }
        });
        registration.setOrder(Integer.MIN_VALUE);
        return registration;
    }

    @Component
    public static class Invoices {
        @Idempotent(operation = "invoice.send", key = "#key", principal = "#user")
        public String send(String key, String user, Object request, Invoice invoice) {
            return effect();
        }
    }

    @RestController
    public static class Routes {
        private final SemelClient semel;
        private final Invoices invoices;
        private final JdbcReceipts receipts;
        private final DurableFunctions functions;
        private final Map<String, DurableFunction<Order, String>> registered = new HashMap<>();

        Routes(SemelClient semel, Invoices invoices, DurableFunctions functions) throws Exception {
            this.functions = functions;
            this.semel = semel;
            this.invoices = invoices;
            URI url = URI.create(System.getenv("DATABASE_URL"));
            String jdbc = "jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath();
            receipts = JdbcReceipts.create(semel, new DriverManagerDataSource(jdbc, url.getUserInfo(), ""));
            receipts.createTable();
        }

        @Idempotent
        @RequestMapping({"/orders", "/customers/{id}/pay"})
        public String order() {
            return effect();
        }

        @Idempotent(operation = "anything")
        @RequestMapping("/**")
        public String other() {
            return effect();
        }

        String durable(String name, Call call, String... formerly) {
            var function = registered.computeIfAbsent(name, unused -> functions.register(name, Order.class, String.class,
                    (steps, order) -> steps.once("order", String.class, Shop::effect), formerly));
            String user = call.principal() == null ? "anonymous" : call.principal();
            return function.call(new Order(call.request(), null, 0, List.of()), call.key(), user);
        }

        String run(Call call, Object payload, String... ignore) {
            return semel.runOnce(r -> r.operation(call.operation()).key(call.key()).principal(call.principal())
                    .payload(payload, ignore), String.class, claim -> effect()).value();
        }

        @PostMapping("/call")
        public String call(@RequestBody Call call) throws Exception {
            return switch (call.entry()) {
                case "run" -> semel.runOnce(call::describe, String.class, claim -> effect()).value();
                case "typed" -> run(call, new Order(call.request(), null, 0, List.of()));
                case "ignoring" -> run(call, new Order(call.request(), Instant.now().toString(), 1, null), "/note");
                case "claim" -> {
                    RunRequest.Builder request = RunRequest.builder();
                    call.describe(request);
                    if (semel.claim(request.build()) instanceof Claim claim) {
                        claim.begin();
                        claim.complete(Outcome.of(201, "text/plain", effect()));
                    }
                    yield "claimed";
                }
                case "durable" -> durable(call.operation(), call);
                case "moved" -> durable("order.moved", call, "order.submit", "POST /Carts/");
                case "batches" -> String.valueOf(Importer.<Call>builder(semel).request(Call::describe).build()
                        .runBatches(List.of(call), rows -> effect()).isComplete());
                case "binary" -> MessageConsumer.create(semel).process(r -> r.operation(call.operation())
                        .messageId((call.key() + "\u00ff").getBytes(StandardCharsets.ISO_8859_1))
                        .principal(call.principal()).payload(call.request()), claim -> effect()).action().name();
                case "receipts" -> receipts.runOnce(call::describe, String.class, connection -> effect()).value();
                case "consumer" ->
                    MessageConsumer.create(semel).process(call::describe, claim -> effect()).action().name();
                case "import" -> String.valueOf(Importer.<Call>builder(semel).request(Call::describe).build()
                        .run(List.of(call), row -> effect()).isComplete());
                case "annotation" -> invoices.send(call.key(), call.principal() == null ? "guest" : call.principal(),
                        call.request(), new Invoice(new BigDecimal("19.90"), Instant.EPOCH, new UUID(0, 7), new byte[2]));
                default -> throw new IllegalArgumentException(call.entry());
            };
        }
    }

    public static void main(String[] args) {
        SpringApplication.run(Shop.class, "--server.address=127.0.0.1", "--server.port=" + args[0]);
    }
}
