package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.ConfigurationException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.servlet.ErrorAnswer;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;

/** Java's part in what holds a call. The shared endings and deploys cover the rules. */
class DurableHoldsTest extends DurableFixture {
    @Test
    void addedIsAskedForEachItemButNotInAMap() {
        var checkout = deploy(Boolean.class, (steps, isInMap) -> {
            Steps.ItemCall<Integer, Boolean, RuntimeException> insure = item -> steps.forItem(item).added("insure")
                    && steps.forItem(item).once("insure", boolean.class, () -> effects.add(item));
            return "" + (isInMap ? steps.map(List.of(3), insure) : List.of(insure.call(1), insure.call(2)));
        });
        assertThatThrownBy(() -> checkout.call(true, "map", "ann")).isInstanceOf(ConfigurationException.class)
                .hasMessageContaining("steps.map");
        assertThat(checkout.call(false, "loop", "ann")).isEqualTo("[true, true]");
        assertThat(effects).containsExactly(1, 2);
    }

    @Test
    void aPersonIsAskedWhateverTheReasonAndEvenThroughAFuture() {
        var checkout = deploy(String.class, (steps, reason) -> steps.retry("paid", String.class, () -> {
            throw new CompletionException(new NeedsPersonException(reason));
        }));
        for (String reason : List.of("wrong amount", " ", "ü".repeat(2000))) {
            var pending = assertThrows(PendingException.class, () -> checkout.call(reason, reason.length(), "ann"));
            assertThat(pending.held()).contains("step");
            assertThat(pending.reason()).startsWith("the step `paid` is held: " + reason.strip());
        }
    }

    @Test
    void noExceptionHandlerCanTakeAnInnerConflictForTheOuterKeys() {
        var inner = deploy(String.class, (steps, item) -> item);
        var outer = functions.register("outer", Void.class, String.class, (steps, no) -> inner.call("b", "k", "ann"));
        inner.call("a", "k", "ann");
        SemelException error = assertThrows(SemelException.class, () -> outer.call(null, "k", "ann"));
        assertThat(error).isExactlyInstanceOf(SemelException.class).hasNoCause().hasMessageContaining("conflict");
        assertThat(ErrorAnswer.of(error).status()).isEqualTo(500);
    }

    @Test
    void aFunctionThatCallsItselfEndsAtTheStoresLimit() {
        AtomicReference<DurableFunction<Integer, String>> self = new AtomicReference<>();
        self.set(deploy(Integer.class, (steps, depth) -> {
            effects.add(depth);
            return depth == 40 ? "too deep" : self.get().call(depth + 1, depth + 1, "ann");
        }));
        assertThatThrownBy(() -> self.get().call(1, 1, "ann")).isInstanceOf(ConfigurationException.class)
                .hasMessageContaining("32");
        assertThat(effects).hasSize(32);
    }
}
