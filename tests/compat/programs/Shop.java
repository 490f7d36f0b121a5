package shop;

import dev.semel.Importer;
import dev.semel.JdbcReceipts;
import dev.semel.MessageConsumer;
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
                "servlet", IdempotencyFilter.builder(semel).build(),
                "servlet-user", IdempotencyFilter.builder(semel).principal(Shop::principal).build(),
                "servlet-shared", IdempotencyFilter.builder(semel).shared(true).build());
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

        Routes(SemelClient semel, Invoices invoices) throws Exception {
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

        @PostMapping("/call")
        public String call(@RequestBody Call call) throws Exception {
            return switch (call.entry()) {
                case "run" -> semel.runOnce(call::describe, String.class, claim -> effect()).value();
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
