package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.UnavailableException;
import dev.semel.exception.UnrecordedException;
import dev.semel.junit.SemelExtension;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class SemelExtensionTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();

    private final AtomicInteger effects = new AtomicInteger();

    private RunResult<Integer> run(OnFailure onFailure) {
        return semel.client().runOnce(r -> r.operation("kit").key("the same in every test").payload(1)
                .onFailure(onFailure), int.class, claim -> effects.incrementAndGet());
    }

    @Test
    void aLostAnswerIsApplied() {
        semel.loseAnswer("claim");
        ObjectNode claim = semel.client().prepare(Fixtures.request("kit").build());
        assertThrows(UnavailableException.class, () -> semel.client().api().once("claim", claim));
        assertThat(semel.client().api().once("claim", claim).path("repeated").asBoolean()).isTrue();
        semel.loseAnswer();
        assertThat(run(null)).isEqualTo(new RunResult<>(1, false));
    }

    @Test
    void aCrashHoldsTheKey() {
        semel.crashAfterEffect();
        assertThrows(UnrecordedException.class, () -> run(null));
        assertThrows(IndeterminateException.class, () -> run(null));
        assertThat(effects).hasValue(1);
    }

    @Test
    void aRetryAfterACrashNeedNotWait() {
        semel.crashAfterEffect();
        assertThrows(UnrecordedException.class, () -> run(OnFailure.RETRY));
        assertThat(run(OnFailure.RETRY).value()).isEqualTo(2);
    }

    @Test
    void anOutageEndsWithItsScope() {
        semel.storeDown(() -> assertThrows(UnavailableException.class, () -> run(null)));
        assertThat(run(null)).isEqualTo(new RunResult<>(1, false));
    }
}
