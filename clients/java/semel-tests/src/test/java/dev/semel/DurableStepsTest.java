package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.PendingException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.CallNames;
import java.io.IOException;
import java.nio.file.Files;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

/** The ids and result types of steps. The generated handlers cover the rules that all SDKs share. */
class DurableStepsTest extends DurableFixture {
    private String run(DurableFunction.Body<Void, String> body) {
        return deploy(Void.class, body).call(null, "k", "ann");
    }

    @Test
    void keysAreThePublishedOnes() throws IOException {
        JsonNode cases = Wire.parse(Files.readAllBytes(Fixtures.ROOT.resolve("tests/vectors/step-keys.json")));
        assertThat(cases.get("cases")).isNotEmpty().allSatisfy(one -> assertThat(
                CallNames.stepSuffix(one.get("ids").valueStream().map(JsonNode::asText).toList()))
                .isEqualTo(one.get("suffix").asText()));
    }

    @Test
    void anIdCountsByItsTextAndMustBeSimple() {
        assertThatThrownBy(() -> run((steps, none) -> "" + steps.forItem(new Object())))
                .hasMessageContaining("java.lang.Object");
        assertThatThrownBy(() -> run((steps, none) -> {
            steps.forItem(7L).once("item", () -> effects.add(1));
            return "" + steps.forItem("7").once("item", boolean.class, () -> effects.add(2));
        })).hasMessageContaining("forItem");
        assertThat(effects).containsExactly(1);
    }

    @Test
    void stepsRunSideBySideAndKeepTheirTypes() {
        CyclicBarrier both = new CyclicBarrier(2);
        AtomicBoolean hasFailed = new AtomicBoolean();
        TypeReference<List<UUID>> type = new TypeReference<>() { };
        var checkout = deploy(Void.class, (steps, none) -> {
            List<UUID> ids = steps.map(List.of(1, 2), item -> steps.forItem(item).once("item", type, () -> {
                both.await(Fixtures.PATIENCE.toSeconds(), TimeUnit.SECONDS);
                return List.of(UUID.randomUUID());
            }).get(0));
            effects.add(ids);
            failOnce(steps, hasFailed);
            return ids.toString();
        });
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        assertThat(checkout.call(null, "k", "ann")).isEqualTo(effects.get(0).toString());
    }

    @Test
    void aFutureIsRefusedBeforeItsEffect() {
        assertThrows(ConfigurationException.class, () -> run((steps, none) -> "" + steps.once(
                "future", CompletableFuture.class, () -> CompletableFuture.completedFuture(effects.add(1)))));
        assertThat(effects).isEmpty();
    }

    @Test
    void aLostResultIsNamedAndMattersOnlyIfItIsUsed() {
        assertThatThrownBy(() -> run((steps, none) -> steps.once("report", String.class, () -> "x".repeat(4 << 20))))
                .isInstanceOf(PendingException.class).hasMessageContainingAll("`report`", "Void.class");
        assertThat(run((steps, none) -> {
            steps.once("report", () -> effects.add("again"));
            return "done";
        })).isEqualTo("done");
        assertThat(effects).isEmpty();
    }
}
