package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.UnavailableException;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.ErrorAnswer;
import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Steps in plain functions and consumers. The conformance scenarios cover the rules that all SDKs share. */
@ExtendWith(SemelExtension.class)
class StepsTest {
    private final RunRequest request = Fixtures.request("checkout").steps(true).build();
    private final List<Object> effects = new CopyOnWriteArrayList<>();

    private interface Body<T> {
        T run(Steps steps) throws Exception;
    }

    private String run(Body<?> body) throws Exception {
        return Fixtures.client().runOnce(request, String.class, claim -> "" + body.run(Steps.of(claim))).value();
    }

    private static JsonNode load(String path) throws IOException {
        return Wire.parse(Files.readAllBytes(Fixtures.ROOT.resolve(path)));
    }

    @Test
    void keysAndReasonsAreThePublishedOnes() throws IOException {
        JsonNode cases = load("tests/vectors/step-keys.json").get("cases");
        assertThat(cases).isNotEmpty().allSatisfy(one -> assertThat(
                Step.keySuffix(one.get("ids").valueStream().map(JsonNode::asText).toList()))
                .isEqualTo(one.get("suffix").asText()));
        JsonNode reasons = load("conformance/http/rules.json").get("step");
        assertThat(StepProgress.OPEN).isEqualTo(reasons.get("open").asText());
        assertThat(StepProgress.SKIPPED).isEqualTo(reasons.get("skipped").asText());
    }

    @Test
    void theAnswerToAnErrorOfAStepDoesNotDenyTheOtherEffects() {
        NoEffectException error = assertThrows(NoEffectException.class, () -> run(steps -> {
            steps.once("charge", () -> effects.add(1));
            return steps.once("ship", String.class, () -> {
                throw new NoEffectException();
            });
        }));
        assertThat(ErrorAnswer.of(error).headers()).containsEntry("semel-effect", "unknown");
    }

    @Test
    void anIdCountsByItsTextAndMustBeSimple() {
        assertThatThrownBy(() -> run(steps -> {
            steps.forItem(7L).once("item", () -> effects.add(1));
            return steps.forItem("7").once("item", boolean.class, () -> effects.add(2));
        })).hasMessageContaining("forItem");
        assertThatThrownBy(() -> run(steps -> steps.forItem(new Object()))).hasMessageContaining("java.lang.Object");
        assertThat(effects).containsExactly(1);
    }

    @Test
    void stepsRunSideBySideAndKeepTheirTypes() throws Exception {
        CyclicBarrier both = new CyclicBarrier(2);
        TypeReference<List<UUID>> type = new TypeReference<>() {
        };
        Body<List<UUID>> body = steps -> {
            Steps.Call<List<UUID>, Exception> effect = () -> {
                both.await(Fixtures.PATIENCE.toSeconds(), TimeUnit.SECONDS);
                return List.of(UUID.randomUUID());
            };
            FutureTask<List<UUID>> other = new FutureTask<>(() -> steps.forItem(1).once("item", type, effect));
            new Thread(other).start();
            return List.of(steps.forItem(2).once("item", type, effect).get(0), other.get().get(0));
        };
        assertThrows(IOException.class, () -> run(steps -> {
            effects.addAll(body.run(steps));
            throw new IOException();
        }));
        assertThat(run(body)).isEqualTo(effects.toString());
    }

    @Test
    void anOptionalStepGivesItsResultOrNothing() throws Exception {
        assertThat(run(steps -> List.of(steps.optional().once("mail", int.class, () -> 1),
                steps.optional().resend("text", Duration.ofHours(1), String.class, key -> {
                    throw new IOException();
                })))).isEqualTo(List.of(Optional.of(1), Optional.empty()).toString());
    }

    @Test
    void aResultThatCannotBeStoredIsRefusedByItsTypeOrByTheKit() throws Exception {
        assertThrows(ConfigurationException.class, () -> run(steps -> steps.once("future", CompletableFuture.class,
                () -> CompletableFuture.completedFuture(effects.add(1)))));
        assertThat(effects).isEmpty();
        run(steps -> {
            for (Object result : List.of(new RunResult<>(1, false), "x".repeat(4 << 20))) {
                assertThatThrownBy(() -> steps.forItem(result.getClass().getName()).optional()
                        .once("odd", Object.class, () -> result)).hasMessageContaining("cannot be stored");
            }
            return null;
        });
    }

    @Test
    void aCrashInAnOptionalStepEndsItsRequest() throws Exception {
        Body<Boolean> body = steps -> {
            steps.optional().once("mail", () -> effects.add("mail"));
            return steps.once("ship", boolean.class, () -> effects.add("ship"));
        };
        Fixtures.KIT.crashAfterEffect();
        assertThatThrownBy(() -> run(body)).hasMessageContaining("crashAfterEffect");
        assertThat(effects).containsExactly("mail");
        run(body);
        assertThat(effects).containsExactly("mail", "ship");
    }

    @Test
    void aMessageIsRedeliveredUntilItsStepsHaveFinished() {
        MessageConsumer consumer = MessageConsumer.create(Fixtures.client());
        List<MessageConsumer.Decision> decisions = List.of("fails", "skips", "works", "replays").stream()
                .map(turn -> consumer.process(r -> r.operation("orders").key("7").payload(1).steps(true), claim -> {
                    if (!turn.equals("skips")) {
                        Steps.of(claim).once("mail", () -> effects.add(turn));
                        Integer.parseInt(turn.equals("fails") ? turn : "1");
                    }
                })).toList();
        assertThat(decisions).map(decision -> decision.action().name())
                .containsExactly("RETRY_LATER", "RETRY_LATER", "ACK", "ACK");
        assertThat(decisions.get(1).cause().orElseThrow()).isInstanceOfSatisfying(
                IndeterminateException.class, error -> assertThat(error.isHeld()).isFalse());
        assertThat(effects).containsExactly("fails");
    }

    @Test
    void aDeclinedMessageIsAcknowledgedAndNotRunAgain() {
        for (int turn = 0; turn < 2; turn++) {
            MessageConsumer.Decision decision = MessageConsumer.create(Fixtures.client())
                    .process(r -> r.operation("orders").key("7").payload(1).steps(true), claim -> {
                        throw new DeclinedException(effects.add(1));
                    });
            assertThat(decision.action()).isEqualTo(MessageConsumer.Action.ACK);
            assertThat(decision.cause()).containsInstanceOf(DeclinedException.class);
        }
        assertThat(effects).hasSize(1);
    }

    @Test
    void noFallbackRunsAfterAFailureThatTheStoreDoesNotKnow() {
        assertThrows(UnavailableException.class, () -> run(steps -> {
            Fixtures.KIT.storeDown(() -> assertThrows(UnavailableException.class, () -> steps.once("a", () -> { })));
            return steps.once("b", boolean.class, () -> effects.add("b"));
        }));
        assertThat(effects).isEmpty();
    }

    @Test
    void aLostResultIsNamedAndMattersOnlyIfItIsUsed() throws Exception {
        Body<String> large = steps -> steps.once("report", String.class, () -> "x".repeat(4 << 20));
        assertThrows(ConfigurationException.class, () -> run(large));
        assertThrows(NotStoredException.class, () -> run(large));
        String key = Fixtures.client().prepare(request).at("/record/key").asText();
        assertThat(Fixtures.get("checkout", key).path("reason").asText()).contains("`report`", "Void.class");
        assertThat(run(steps -> steps.once("report", Void.class, () -> null))).isEqualTo("null");
    }

    @Test
    void aPassTriesACallOnceAndTakesNoPrincipalFromItsPayload() {
        RunRequest kept = Fixtures.request("pay").payload(Map.of("principal", "eve")).steps(true).keepRequest(true)
                .build();
        assertThrows(IOException.class, () -> Fixtures.client().runOnce(kept, Void.class, claim -> {
            Steps.of(claim).once("ship", () -> { });
            throw new IOException();
        }));
        for (Exception error : List.of(new IOException(), new DeclinedException("sold out"), new IOException())) {
            Steps.finish(Fixtures.client(), "pay", Duration.ZERO, (left, steps) -> {
                effects.add(left.principal());
                steps.once("ship", () -> { });
                throw error;
            });
        }
        assertThat(effects).containsExactly(Optional.empty(), Optional.empty());
        assertThrows(DeclinedException.class, () -> Fixtures.client().runOnce(kept, Void.class, claim -> null));
    }

    @Test
    void aClosingClientLetsARunningRequestFinishItsSteps() {
        SemelClient client = Fixtures.builder(Fixtures.KIT.endpoint()).build();
        assertThat(client.runOnce(request, int.class, claim -> {
            client.close();
            return Steps.of(claim).once("ship", int.class, () -> 1);
        }).value()).isOne();
    }

    @Test
    void stepsMustBeAskedForAndReplaceOnFailure() {
        assertThatThrownBy(() -> Fixtures.client().runOnce(Fixtures.request("plain").build(), Void.class,
                claim -> Steps.of(claim).once("mail", Void.class, () -> null))).hasMessageContaining("steps(true)");
        assertThrows(ConfigurationException.class,
                () -> Fixtures.request("both").steps(true).onFailure(OnFailure.RETRY).build());
    }
}
