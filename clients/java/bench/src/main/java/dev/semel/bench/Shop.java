package dev.semel.bench;

import com.fasterxml.jackson.databind.ObjectMapper;
import dev.semel.Steps;
import dev.semel.spring.IdempotencyFilterCustomizer;
import dev.semel.spring.Idempotent;
import java.io.IOException;
import java.net.URI;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

/** The Spring Boot application that benches/routes/run measures. */
@RestController
@SpringBootApplication(proxyBeanMethods = false)
public class Shop {
    private static final int POOL_CONNECTIONS = 32;
    private static final Duration RESEND_WINDOW = Duration.ofHours(23);
    private static final Map<String, String> SESSIONS = Map.of("Bearer a", "user-a");

    private static final String INSERT_KEY =
            "INSERT INTO idempotency_keys (principal, key, fingerprint) VALUES (?, ?, ?) ON CONFLICT DO NOTHING";
    private static final String STORE_RESPONSE =
            "UPDATE idempotency_keys SET status = 200, body = ? WHERE principal = ? AND key = ?";
    private static final String READ_RESPONSE =
            "SELECT body FROM idempotency_keys WHERE principal = ? AND key = ? AND fingerprint = ? AND status = 200";

    private final AtomicLong effects = new AtomicLong();
    private final JdbcTemplate sql;
    private final ObjectMapper json;

    record Cart(String item) {
    }

    record Purchase(String item, long order, long charge, long mail) {
    }

    Shop(JdbcTemplate sql, ObjectMapper json) {
        this.sql = sql;
        this.json = json;
    }

    @Bean
    static IdempotencyFilterCustomizer login() {
        return filter -> filter.principal(request -> SESSIONS.get(String.valueOf(request.getHeader("Authorization"))));
    }

    /** The routes without Semel must not pay for its filter. */
    @Bean
    static BeanPostProcessor filterOnlyProtectedRoutes() {
        return new BeanPostProcessor() {
            @Override
            public Object postProcessBeforeInitialization(Object bean, String name) {
                if (name.equals("semelFilter")) {
                    ((FilterRegistrationBean<?>) bean).addUrlPatterns("/claim", "/steps");
                }
                return bean;
            }
        };
    }

    @PostMapping("/plain")
    Purchase unprotected(@RequestBody Cart cart, @RequestHeader String authorization) {
        requireUser(authorization);
        return checkout(cart);
    }

    @PostMapping("/table")
    Purchase withKeyTable(@RequestBody Cart cart, @RequestHeader String authorization,
            @RequestHeader("Idempotency-Key") String key) throws IOException, NoSuchAlgorithmException {
        String user = requireUser(authorization);
        byte[] fingerprint = MessageDigest.getInstance("SHA-256").digest(json.writeValueAsBytes(cart));
        if (sql.update(INSERT_KEY, user, key, fingerprint) == 0) {
            String stored = sql.queryForList(READ_RESPONSE, String.class, user, key, fingerprint).stream()
                    .findFirst()
                    .orElseThrow(() -> new ResponseStatusException(HttpStatus.CONFLICT));
            return json.readValue(stored, Purchase.class);
        }
        Purchase purchase = checkout(cart);
        sql.update(STORE_RESPONSE, json.writeValueAsString(purchase), user, key);
        return purchase;
    }

    @PostMapping("/claim")
    @Idempotent
    Purchase withClaim(@RequestBody Cart cart, @RequestHeader String authorization) {
        requireUser(authorization);
        return checkout(cart);
    }

    @PostMapping("/steps")
    @Idempotent(steps = true)
    Purchase withSteps(@RequestBody Cart cart, @RequestHeader String authorization, Steps steps) {
        requireUser(authorization);
        long order = steps.resend("order", RESEND_WINDOW, long.class, key -> effect());
        long charge = steps.resend("charge", RESEND_WINDOW, long.class, key -> effect());
        long mail = steps.once("mail", long.class, () -> effect());
        return new Purchase(cart.item(), order, charge, mail);
    }

    @GetMapping("/effects")
    long countEffects() {
        return effects.get();
    }

    private Purchase checkout(Cart cart) {
        return new Purchase(cart.item(), effect(), effect(), effect());
    }

    private long effect() {
        return effects.incrementAndGet();
    }

    private static String requireUser(String authorization) {
        String user = SESSIONS.get(authorization);
        if (user == null) {
            throw new ResponseStatusException(HttpStatus.UNAUTHORIZED);
        }
        return user;
    }

    public static void main(String[] args) {
        URI database = URI.create(System.getenv("POSTGRES_URL"));
        SpringApplication.run(Shop.class,
                "--server.address=127.0.0.1",
                "--server.port=" + System.getenv("PORT"),
                "--spring.datasource.url=jdbc:" + database.toString().replace(database.getUserInfo() + "@", ""),
                "--spring.datasource.username=" + database.getUserInfo(),
                "--spring.datasource.hikari.maximum-pool-size=" + POOL_CONNECTIONS);
    }
}
