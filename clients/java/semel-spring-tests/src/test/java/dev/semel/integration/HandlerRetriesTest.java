package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.springframework.test.web.servlet.request.MockMvcRequestBuilders.post;

import dev.semel.JdbcReceipts;
import dev.semel.OnFailure;
import dev.semel.exception.NoEffectException;
import dev.semel.junit.SemelExtension;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.Idempotent;
import dev.semel.spring.SemelAutoConfiguration;
import java.net.ConnectException;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.test.context.runner.WebApplicationContextRunner;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.core.Ordered;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.http.ResponseEntity;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.retry.annotation.Backoff;
import org.springframework.retry.annotation.EnableRetry;
import org.springframework.retry.annotation.Retryable;
import org.springframework.test.web.servlet.MockMvc;
import org.springframework.test.web.servlet.setup.MockMvcBuilders;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.servlet.config.annotation.EnableWebMvc;

/** {@code @Retryable} on a handler whose key is the request's header. */
class HandlerRetriesTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();
    private static final AtomicInteger TRIES = new AtomicInteger();

    private final WebApplicationContextRunner application = new WebApplicationContextRunner()
            .withUserConfiguration(Routes.class)
            .withPropertyValues("semel.http.credential-headers=Authorization", "semel.http.release-on=401")
            .withConfiguration(AutoConfigurations.of(AopAutoConfiguration.class, SemelAutoConfiguration.class));

    @Test
    void aTryRunsOnlyIfRepeatingIsSafe() {
        application.run(context -> {
            MockMvc mvc = MockMvcBuilders.webAppContextSetup(context)
                    .addFilters(context.getBean(FilterRegistrationBean.class).getFilter()).build();
            for (String path : List.of("/default/none", "/hold/none", "/retry/timeout")) {
                assertThat(sendTwice(mvc, path)).as(path).isEqualTo("200 200 after 2");
            }
            for (String path : List.of("/default/timeout", "/default/lock", "/default/connect", "/default/keyed",
                    "/hold/lock")) {
                assertThat(sendTwice(mvc, path)).as(path).isEqualTo("500 409 after 1");
            }
            // A later try that had no effect says nothing about the first, so the key is not freed.
            for (String path : List.of("/retry/timeout,none,none", "/retry/timeout,future,future")) {
                assertThat(send(mvc, path).getContentAsString()).as(path).contains("timed out");
            }
        });
    }

    @Test
    void aReceiptIsRefused() {
        application.withBean(WithReceipt.class)
                .withBean(JdbcReceipts.class, () -> JdbcReceipts.create(semel.client(), new DriverManagerDataSource()))
                .run(context -> assertThat(context).getFailure().hasMessageContaining("would repeat writes"));
    }

    @Test
    void retriesInsideTheClaimStopStartup() {
        application.withBean(Keyed.class).run(context -> assertThat(context).hasNotFailed());
        new WebApplicationContextRunner().withUserConfiguration(RetriesInside.class, Keyed.class).run(context ->
                assertThat(context).getFailure().hasMessageContainingAll("Keyed.charge", "run inside its claim"));
    }

    private static MockHttpServletResponse send(MockMvc mvc, String path) throws Exception {
        TRIES.set(0);
        return mvc.perform(post(path).header("Idempotency-Key", "k")).andReturn().getResponse();
    }

    private static String sendTwice(MockMvc mvc, String path) throws Exception {
        int first = send(mvc, path).getStatus();
        int tries = TRIES.get();
        return first + " " + send(mvc, path).getStatus() + " after " + (tries + TRIES.get());
    }

    @EnableRetry
    @EnableWebMvc
    @RestController
    @Retryable(backoff = @Backoff(delay = 1))
    static class Routes {
        @Idempotent
        @PostMapping("/default/{failures}")
        public String run(@PathVariable List<String> failures) {
            int index = TRIES.getAndIncrement();
            if (index >= failures.size()) {
                return "done";
            }
            throw switch (failures.get(index)) {
                case "none" -> new NoEffectException("declined");
                case "future" -> new CompletionException(new NoEffectException("declined"));
                case "lock" -> new OptimisticLockingFailureException("stale");
                case "connect" -> new IllegalStateException(new ConnectException());
                case "keyed" -> new IllegalStateException(CurrentClaim.get().downstreamKey());
                default -> new IllegalStateException("timed out");
            };
        }

        @Idempotent(onFailure = OnFailure.HOLD)
        @PostMapping("/hold/{failures}")
        public String hold(@PathVariable List<String> failures) {
            return run(failures);
        }

        @Idempotent(onFailure = OnFailure.RETRY)
        @PostMapping("/retry/{failures}")
        public String retry(@PathVariable List<String> failures) {
            return run(failures);
        }

        @ExceptionHandler
        public ResponseEntity<String> failed(RuntimeException error) {
            return ResponseEntity.internalServerError().body(error.toString());
        }
    }

    @EnableRetry(order = Ordered.LOWEST_PRECEDENCE)
    @AutoConfigured("")
    static class RetriesInside {
    }

    static class Keyed {
        @Retryable
        @Idempotent(operation = "charge", key = "#key")
        public void charge(String key) {
        }
    }

    @RestController
    static class WithReceipt {
        @Retryable
        @PostMapping("/receipt")
        @Idempotent(onFailure = OnFailure.RECEIPT)
        public void run() {
        }
    }
}
