package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.ConflictException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.servlet.ErrorAnswer;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

/** The public API for outcomes that arrive later. The generated handlers cover its rules. */
class DurableLaterTest extends DurableFixture {
    record Redirect(String url) {
    }

    @Test
    void aWaitShowsItsDataAndEndsAtAWake() throws Exception {
        AtomicBoolean isPaid = new AtomicBoolean();
        var checkout = deploy(Void.class, (steps, none) -> {
            steps.label("payment", steps.resend("charge", HOUR, String.class, key -> "pi_" + effects.add(key)));
            return steps.retry("paid", String.class, () -> {
                if (!isPaid.get()) {
                    throw new LaterException(HOUR, new Redirect("/bänk"));
                }
                return "paid";
            });
        });
        PendingException pending = assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        assertThat(pending.isAccepted()).isTrue();
        assertThat(pending.data(Redirect.class)).contains(new Redirect("/bänk"));
        assertThat(Wire.parse(ErrorAnswer.of(pending).body()).at("/data/url").asText()).isEqualTo("/bänk");
        assertThat(pending.state()).contains(PendingException.State.WAITING);
        assertThat(ErrorAnswer.of(pending).allow202().status()).isEqualTo(202);
        KeyStatus status = status("k");
        assertThat(status.activity()).contains(KeyStatus.Activity.WAITING);
        assertThat(status.waitsUntil()).isPresent().isEqualTo(pending.waitsUntil());
        assertThat(status.data(Redirect.class)).isEqualTo(pending.data(Redirect.class));
        assertThat(status.steps()).contains(new KeyStatus.StepStatus("charge", "completed"));

        // A wait with a new label looks once more at once, in case its webhook came early.
        assertThat(functions.finishDue()).isZero();
        isPaid.set(true);
        assertThat(client.wake("payment", "another")).isZero();
        assertThat(client.wake("payment", "pi_true")).isOne();
        finish("k");
        assertThat(checkout.result("k", "ann")).isEqualTo("paid");
        assertThat(effects).hasSize(1);
    }

    @Test
    void everyValueOfALabelWakesItsCall() {
        var checkout = deploy(Void.class, (steps, none) -> {
            for (int payment = 0; payment < 6; payment++) {
                steps.label("payment", payment);
                if (payment == 2) {
                    steps.once("book", () -> effects.add("booked"));
                }
            }
            return steps.retry("paid", String.class, () -> {
                throw new LaterException(HOUR);
            });
        });
        for (int payment = 0; payment < 6; payment++) {
            assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
            assertThat(client.wake("payment", "" + payment)).as("payment " + payment).isOne();
        }
    }

    @Test
    void aFirstReadsPauseIsObeyedUntilAWake() {
        var checkout = deploy(Void.class, (steps, none) -> steps.retry("rate", String.class, () -> {
            if (effects.add("asked") && effects.size() == 1) {
                throw new NoEffectException("429", HOUR);
            }
            return "1.1";
        }));
        for (int call = 0; call < 2; call++) {
            PendingException pending = assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
            assertThat(pending.state()).contains(PendingException.State.QUEUED);
            assertThat(pending.retryAfter().orElseThrow()).isGreaterThan(HOUR.dividedBy(2));
        }
        assertThat(status("k").activity()).contains(KeyStatus.Activity.QUEUED);
        assertThat(effects).hasSize(1);
        assertThat(client.wake(r -> r.operation("checkout").key("k").principal("ann"))).isOne();
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("1.1");
    }

    @Test
    void aStartedCallRunsInAWorkerAndOnlyItsUserGetsTheResult() {
        var checkout = deploy(String.class, (steps, item) -> item + effects.add(item));
        checkout.start("tea", "k", "ann");
        assertThat(assertThrows(PendingException.class, () -> checkout.result("k", "ann")).isAccepted()).isTrue();
        assertThat(effects).isEmpty();
        assertThrows(ConflictException.class, () -> checkout.start("cake", "k", "ann"));

        functions.startWorker();
        assertThat(checkout.result("k", "ann", Fixtures.PATIENCE)).isEqualTo("teatrue");
        ErrorAnswer unknown = ErrorAnswer.of(assertThrows(SemelException.class, () -> checkout.result("k", "bob")));
        assertThat(List.of(unknown.status(), unknown.grpcCode())).containsExactly(404, 5);
        assertThat(unknown.headers()).containsEntry("semel-error", "not_found");
    }

    @Test
    void aCheckSettlesAStepThatWouldNeedAPerson() throws Exception {
        var checkout = deploy(Boolean.class, (steps, hasCheck) -> {
            Steps.Call<String, IOException> book = () -> {
                effects.add("parcel");
                throw new IOException("timed out");
            };
            return hasCheck ? steps.once("ship", String.class, book, Check.of(HOUR, key -> Check.found("p1")))
                    : steps.once("ship", String.class, book);
        });
        PendingException held = assertThrows(PendingException.class, () -> checkout.call(false, "plain", "ann"));
        assertThat(held.held()).contains("step").isEqualTo(status("plain").held());
        assertThat(held).hasMessageNotContaining("A worker goes on");
        assertThat(assertThrows(PendingException.class, () -> checkout.call(true, "k", "ann")).held()).isEmpty();
        finish("k");
        assertThat(checkout.result("k", "ann")).isEqualTo("p1");
        assertThat(effects).hasSize(2);
    }

    @Test
    void badSettingsSayWhatToDo() {
        assertThatThrownBy(() -> new LaterException(Duration.ofDays(29))).hasMessageContaining("28 days");
        assertThatThrownBy(() -> new LaterException(HOUR, "x".repeat(16 << 10))).hasMessageContaining("an id or a URL");
        assertThatThrownBy(() -> Check.of(Duration.ZERO, key -> Check.notFound())).hasMessageContaining("settlesAfter");
        assertThat(new NoEffectException("429", Duration.ofDays(999)).retryAfter()).contains(Duration.ofDays(28));
    }

    @Test
    void aRefusalOverGrpcFitsInTheTrailers() {
        for (String unit : List.of("x", "%", "ü", "\uD83D\uDE00")) {
            int encoded = unit.equals("x") ? 1 : 3 * unit.getBytes(UTF_8).length;
            int most = (7680 - "\"\"".length()) / encoded;
            String fits = ErrorAnswer.of(new DeclinedException(unit.repeat(most / 2))).grpcMessage();
            assertThat(fits).startsWith("declined: \"");
            assertThat(ErrorAnswer.of(new DeclinedException(unit.repeat(most + 1))).grpcMessage())
                    .isEqualTo("declined: null");
        }
    }
}
