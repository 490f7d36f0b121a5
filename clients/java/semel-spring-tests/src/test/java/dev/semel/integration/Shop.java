package dev.semel.integration;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.awaitility.Awaitility.await;

import com.fasterxml.jackson.annotation.JsonProperty;
import dev.semel.OnFailure;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.Idempotent;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.OutputStream;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.zip.GZIPOutputStream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Assertions;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.AutoConfigurationPackage;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.http.HttpStatus;
import org.springframework.http.MediaType;
import org.springframework.http.ResponseEntity;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.retry.annotation.Backoff;
import org.springframework.retry.annotation.EnableRetry;
import org.springframework.retry.annotation.Retryable;
import org.springframework.security.access.AccessDeniedException;
import org.springframework.security.access.prepost.PostAuthorize;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.config.Customizer;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.CrossOrigin;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.bind.annotation.RestControllerAdvice;
import org.springframework.web.servlet.HandlerInterceptor;
import org.springframework.web.servlet.config.annotation.InterceptorRegistry;
import org.springframework.web.servlet.config.annotation.WebMvcConfigurer;
import org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody;
import org.springframework.web.util.ContentCachingResponseWrapper;

/** An application with a login, method security, JPA, retries, an error handler and compression. */
@Configuration(proxyBeanMethods = false)
@AutoConfigurationPackage
@AutoConfigured("(?!Rabbit|Kafka|Jms|ActiveMQ)\\w+")
@EnableMethodSecurity
@EnableRetry
@Import({Shop.Orders.class, Shop.Routes.class, Shop.Errors.class})
class Shop implements WebMvcConfigurer {
    static final AtomicInteger EFFECTS = new AtomicInteger();
    /** Which of the authorization layers deny every request. */
    static final Set<String> DENYING = ConcurrentHashMap.newKeySet();

    @Bean
    Predicate<String> denies() {
        return DENYING::contains;
    }

    @Bean
    UserDetailsService users() {
        return name -> User.withUsername(name).password("{noop}secret").build();
    }

    @Bean
    SecurityFilterChain security(HttpSecurity http) throws Exception {
        return http.csrf(csrf -> csrf.disable()).httpBasic(Customizer.withDefaults()).build();
    }

    @Bean
    Filter unorderedAuthentication() {
        return (request, response, chain) -> {
            if (DENYING.contains("filter")) {
                ((HttpServletResponse) response).sendError(403);
            } else {
                chain.doFilter(request, response);
            }
        };
    }

    @Bean
    FilterRegistrationBean<Filter> outerTransaction(TransactionTemplate transaction) {
        FilterRegistrationBean<Filter> filter = new FilterRegistrationBean<>((request, response, chain) ->
                transaction.executeWithoutResult(status ->
                        Assertions.assertDoesNotThrow(() -> chain.doFilter(request, response))));
        filter.addUrlPatterns("/outer/*");
        filter.setOrder(0);
        return filter;
    }

    @Bean
    Filter unorderedCompression() {
        return (request, response, chain) -> {
            if (((HttpServletRequest) request).getHeader("Accept-Encoding") == null) {
                chain.doFilter(request, response);
                return;
            }
            ContentCachingResponseWrapper plain = new ContentCachingResponseWrapper((HttpServletResponse) response);
            chain.doFilter(request, plain);
            plain.setHeader("Content-Encoding", "gzip");
            try (OutputStream out = new GZIPOutputStream(response.getOutputStream())) {
                out.write(plain.getContentAsByteArray());
            }
        };
    }

    @Override
    public void addInterceptors(InterceptorRegistry registry) {
        registry.addInterceptor(new HandlerInterceptor() {
            @Override
            public boolean preHandle(HttpServletRequest request, HttpServletResponse response, Object handler) {
                if (DENYING.contains("interceptor")) {
                    response.setStatus(403);
                }
                return !DENYING.contains("interceptor");
            }
        });
    }

    @Entity(name = "purchase")
    static class Purchase {
        @Id
        @GeneratedValue
        @JsonProperty(access = JsonProperty.Access.READ_ONLY)
        UUID id;
    }

    static class Orders {
        @PersistenceContext
        private EntityManager entities;

        @Transactional
        public Purchase save() {
            Purchase purchase = new Purchase();
            entities.persist(purchase);
            return purchase;
        }

        @Transactional
        @Idempotent(operation = "place", key = "#key", payload = "1", onFailure = OnFailure.RECEIPT)
        public Purchase place(String key, Runnable then) {
            Purchase purchase = save();
            then.run();
            return purchase;
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        @Idempotent(operation = "audit", key = "#key")
        public void audit(String key) {
            save();
        }

        @TransactionalEventListener
        @Idempotent(operation = "mail", key = "#event")
        public void mail(String event) {
            EFFECTS.incrementAndGet();
        }

        @Retryable(backoff = @Backoff(delay = 1))
        @Idempotent(operation = "charge", key = "#key", payload = "1")
        public void charge(String key, Supplier<RuntimeException> failure) {
            EFFECTS.incrementAndGet();
            throw failure.get();
        }

        /** Called directly, because this application starts no containers. */
        @KafkaListener(topics = "orders")
        @Idempotent(operation = "record", key = "#record.key()", onFailure = OnFailure.RECEIPT)
        public void onRecord(ConsumerRecord<String, String> record, Acknowledgment ack) {
            save();
            ack.acknowledge();
        }

        @PostAuthorize("false")
        public int forbiddenResult() {
            return EFFECTS.incrementAndGet();
        }
    }

    @RestController
    static class Routes {
        @Autowired
        private Orders orders;

        @Idempotent
        @CrossOrigin("https://app.test")
        @PostMapping("/pay")
        @PreAuthorize("!@denies.test(#layer)")
        @PostAuthorize("!@denies.test('result')")
        int pay(@RequestParam(defaultValue = "method") String layer) {
            return EFFECTS.incrementAndGet();
        }

        @Idempotent
        @PostMapping("/fail/{how}")
        int fail(@PathVariable String how, HttpServletResponse response) throws IOException {
            if (how.equals("stream")) {
                response.setContentType("text/event-stream");
                response.getOutputStream().print("data: 1\n\n");
                response.flushBuffer();
            }
            return switch (how) {
                case "result" -> orders.forbiddenResult();
                case "no-effect" -> throw new NoEffectException("declined");
                default -> throw new IOException("Broken pipe");
            };
        }

        @Idempotent
        @PostMapping("/events")
        ResponseEntity<StreamingResponseBody> events(HttpServletResponse response) {
            return ResponseEntity.ok().contentType(MediaType.TEXT_EVENT_STREAM).body(out -> {
                for (int event = 1; event <= 6; event++) {
                    out.write(("data: " + event + "\n\n").getBytes(UTF_8));
                    response.flushBuffer();
                    await().until(() -> !DENYING.contains("events"));
                }
            });
        }

        @Transactional
        @PostMapping({"/step", "/outer/step"})
        @Idempotent(onFailure = OnFailure.RETRY, defaultWait = "30s")
        Purchase step() {
            Purchase purchase = orders.place(CurrentClaim.get().downstreamKey(), () -> { });
            if (DENYING.remove("commit")) {
                TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            }
            return purchase;
        }

        @PostMapping("/keyed")
        @Idempotent(operation = "keyed", key = "#key")
        int keyed(@RequestHeader("Idempotency-Key") String key) {
            return EFFECTS.incrementAndGet();
        }

        @PostMapping("/refund/{order}")
        @Idempotent(operation = "refund", key = "#order")
        int refund(@PathVariable String order) {
            return EFFECTS.incrementAndGet();
        }

        @Transactional
        @PostMapping("/orders")
        @ResponseStatus(HttpStatus.CREATED)
        @Idempotent(onFailure = OnFailure.RECEIPT)
        @PostAuthorize("!@denies.test('result')")
        Purchase order() {
            if (DENYING.remove("start")) {
                await().until(() -> !DENYING.contains("end"));
            }
            return orders.save();
        }
    }

    @RestControllerAdvice
    static class Errors {
        @ExceptionHandler
        ResponseEntity<String> semel(SemelException error) {
            return ResponseEntity.status(502).body(error.code());
        }

        @ExceptionHandler
        ResponseEntity<String> denied(AccessDeniedException error, HttpServletRequest request) {
            if (!Boolean.parseBoolean(request.getHeader("X-Advice"))) {
                throw error;
            }
            return ResponseEntity.status(403).body("denied");
        }
    }
}
