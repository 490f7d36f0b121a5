package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.OnFailure;
import dev.semel.exception.IndeterminateException;
import dev.semel.spring.Idempotent;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.context.runner.WebApplicationContextRunner;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.http.ResponseEntity;
import org.springframework.resilience.annotation.EnableResilientMethods;
import org.springframework.resilience.annotation.Retryable;
import org.springframework.security.access.AccessDeniedException;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.authentication.TestingAuthenticationToken;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.test.web.servlet.MockMvc;
import org.springframework.test.web.servlet.request.MockMvcRequestBuilders;
import org.springframework.test.web.servlet.setup.MockMvcBuilders;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.servlet.config.annotation.EnableWebMvc;

/** Spring Framework has a built-in {@code @Retryable}. */
class ResilienceTest extends MessagesFixture {
    @Test
    void eachTryIsAClaim() {
        application.withUserConfiguration(Payments.class).run(context -> {
            assertThrows(IndeterminateException.class, () -> context.getBean(Payments.class).charge("k"));
            assertThat(EFFECTS).containsExactly("k");
        });
    }

    @Test
    void aHandlerIsNotRepeatedAndItsReplayIsAuthorized() {
        new WebApplicationContextRunner().withUserConfiguration(Routes.class).run(context -> {
            MockMvc mvc = MockMvcBuilders.webAppContextSetup(context)
                    .addFilters(context.getBean(FilterRegistrationBean.class).getFilter()).build();
            try {
                assertThat(post(mvc, "fails", "pay")).isEqualTo(500);
                assertThat(post(mvc, "works", "pay")).isEqualTo(200);
                assertThat(post(mvc, "works", "pay")).isEqualTo(200);
                assertThat(post(mvc, "works", "read")).isEqualTo(403);
                assertThat(EFFECTS).containsExactly("fails", "works");
            } finally {
                SecurityContextHolder.clearContext();
            }
        });
    }

    private static int post(MockMvc mvc, String key, String authority) throws Exception {
        SecurityContextHolder.getContext().setAuthentication(new TestingAuthenticationToken("ann", "", authority));
        return mvc.perform(MockMvcRequestBuilders.post("/pay/" + key).header("Idempotency-Key", key))
                .andReturn().getResponse().getStatus();
    }

    @EnableResilientMethods
    @EnableMethodSecurity
    @EnableWebMvc
    @RestController
    @AutoConfigured("")
    static class Routes {
        @Retryable(delay = 1)
        @PreAuthorize("hasAuthority('pay')")
        @PostMapping("/pay/{how}")
        @Idempotent(onFailure = OnFailure.HOLD, shared = true, releaseOn = 401)
        public int pay(@PathVariable String how) {
            EFFECTS.add(how);
            return Integer.parseInt(how.equals("works") ? "1" : how);
        }

        @ExceptionHandler({NumberFormatException.class, AccessDeniedException.class})
        public ResponseEntity<Void> failed(RuntimeException error) {
            return ResponseEntity.status(error instanceof AccessDeniedException ? 403 : 500).build();
        }
    }

    @EnableResilientMethods
    @AutoConfigured("")
    static class Payments {
        @Retryable(delay = 1)
        @Idempotent(operation = "charge", key = "#key")
        public void charge(String key) {
            EFFECTS.add(key);
            throw new IllegalStateException("timed out");
        }
    }
}
