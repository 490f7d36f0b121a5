package adapters;

import dev.semel.JdbcReceipts;
import dev.semel.OnFailure;
import dev.semel.RunRequest;
import dev.semel.SemelClient;
import dev.semel.spring.Idempotent;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import java.net.URI;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.UUID;
import javax.sql.DataSource;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.amqp.core.Message;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.authentication.AnonymousAuthenticationFilter;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;

/** Spring Security, the annotation's options, renaming and MySQL receipts: {@code adapters.Adapters PORT}. See ../README.md. */
@SpringBootApplication
public class Adapters {
    static final String WINDOW = "7320d";

    public record Call(String entry, String operation, String key, String principal, Object request) {
        RunRequest.Builder describe(RunRequest.Builder builder) {
            return builder.operation(operation).key(key).principal(principal).payload(request);
        }
    }

    static String effect() {
        String order = UUID.randomUUID().toString().substring(0, 8);
        System.out.println("order " + order);
        return order;
    }

    @Bean
    DataSource dataSource() {
        URI url = URI.create(System.getenv("MYSQL_URL"));
        String jdbc = "jdbc:mariadb://" + url.getHost() + ":" + url.getPort() + url.getPath();
        return new DriverManagerDataSource(jdbc, url.getUserInfo(), "");
    }

    @Bean
    SecurityFilterChain security(HttpSecurity http) throws Exception {
        Filter login = (request, response, chain) -> {
            String user = ((HttpServletRequest) request).getHeader("X-User");
            if (user != null) {
                SecurityContextHolder.getContext().setAuthentication(UsernamePasswordAuthenticationToken
                        .authenticated(URLDecoder.decode(user, StandardCharsets.UTF_8), null, List.of()));
            }
            chain.doFilter(request, response);
        };
        return http.csrf(csrf -> csrf.disable()).addFilterBefore(login, AnonymousAuthenticationFilter.class).build();
    }

    /** Gets what a listener would, without a broker. */
    @Component
    public static class Listeners {
        @Idempotent(operation = "order.store", key = "#message.key()")
        public String kafka(ConsumerRecord<String, Object> message) {
            return effect();
        }

        @Idempotent(operation = "order.store", key = "#message.messageProperties.messageId")
        public String rabbit(Message message) {
            return effect();
        }
    }

    @RestController
    public static class Routes {
        private final SemelClient semel;
        private final JdbcReceipts receipts;
        private final Listeners listeners;

        Routes(SemelClient semel, DataSource dataSource, Listeners listeners) throws Exception {
            this.listeners = listeners;
            this.semel = semel;
            receipts = JdbcReceipts.create(semel, dataSource);
            receipts.createTable();
        }

        @Idempotent
        @RequestMapping("/**")
        public String order() {
            return effect();
        }

        @Transactional
        @Idempotent(onFailure = OnFailure.RECEIPT)
        @PostMapping("/receipt")
        public String withReceipt() {
            return effect();
        }

        @Idempotent(operation = "order.keyed", key = "#key")
        @PostMapping(path = "/**", headers = "X-Profile=header-key")
        public String keyedByHeader(@RequestHeader("Idempotency-Key") String key) {
            return effect();
        }

        @Idempotent(operation = "order.create")
        @PostMapping(path = "/**", headers = "X-Profile=named")
        public String named() {
            return effect();
        }

        @Idempotent(operation = "order.place", formerly = "order.create")
        @PostMapping(path = "/**", headers = "X-Profile=renamed")
        public String renamed() {
            return effect();
        }

        @Idempotent(duplicateWindow = WINDOW)
        @PostMapping(path = "/**", headers = "X-Profile=window")
        public String window() {
            return effect();
        }

        @Idempotent(preset = "webhook", keyFrom = "json:/ref", replayWindow = WINDOW, releaseOn = {400, 404})
        @PostMapping(path = "/**", headers = "X-Profile=webhook")
        public String webhook() {
            return effect();
        }

        @PostMapping("/call")
        public String call(@RequestBody Call call) throws Exception {
            return switch (call.entry()) {
                case "run" -> semel.runOnce(call::describe, String.class, claim -> effect()).value();
                case "renamed" -> semel.runOnce(r -> call.describe(r).operation("order.place").formerly(call.operation()),
                        String.class, claim -> effect()).value();
                case "kafka" ->
                    listeners.kafka(new ConsumerRecord<>("orders", 0, System.nanoTime(), call.key(), call.request()));
                case "rabbit" -> {
                    Message message = new Message(String.valueOf(call.request()).getBytes(StandardCharsets.UTF_8));
                    message.getMessageProperties().setMessageId(call.key());
                    yield listeners.rabbit(message);
                }
                case "mysql-receipts" -> receipts.runOnce(call::describe, String.class, connection -> effect()).value();
                default -> throw new IllegalArgumentException(call.entry());
            };
        }
    }

    public static void main(String[] args) {
        SpringApplication.run(Adapters.class, "--server.address=127.0.0.1", "--server.port=" + args[0],
                "--semel.http.credential-headers=X-Remote-Uid", "--semel.http.release-on=401");
    }
}
