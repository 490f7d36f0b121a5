package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.internal.introspection.Internals;
import dev.semel.JdbcReceipts;
import dev.semel.integration.AutoConfigured;
import dev.semel.junit.SemelExtension;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.security.access.AccessDeniedException;

/** A guard whose assumption does not hold fails closed. */
@ExtendWith(SemelExtension.class)
class AssumptionsTest {
    @Test
    void aListenerAdapterWithOtherFieldsIsAnError() {
        assertThatThrownBy(() -> Redelivery.idempotentMethods(this)).hasMessageContaining("no field");
        assertThatThrownBy(() -> Redelivery.bypassErrorHandler(this, "errorHandler"))
                .hasMessageContaining("no field");
    }

    @Test
    void aDenialWithoutFramesMayFollowAnEffect() {
        AccessDeniedException denial = new AccessDeniedException("no");
        assertThat(Internals.deniesResult(denial)).isFalse();
        denial.setStackTrace(new StackTraceElement[0]);
        assertThat(Internals.deniesResult(denial)).isTrue();
    }

    @Test
    void aDurableTransactionNeedsJoiningDataSources() {
        try (var context = new SpringApplicationBuilder(App.class).web(WebApplicationType.NONE).run()) {
            DurableFunction<Void, Integer> function = context.getBean(DurableFunctions.class).register(
                    "unseen", Void.class, int.class,
                    (steps, none) -> steps.transaction("a", context.getBean(JdbcReceipts.class), int.class, db -> 1));
            assertThatThrownBy(() -> function.call(null, "k", "ann")).hasMessageContaining("Inject DurableFunctions");
        }
    }

    @AutoConfigured("DataSource")
    static class App {
    }
}
