package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.PendingException;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Which requests the later attempts of a call take. */
class DurableReplaysTest extends DurableFixture {
    private final List<SemelEvent> events = new CopyOnWriteArrayList<>();
    private final AtomicBoolean isPaid = new AtomicBoolean();

    private DurableFunction<Void, String> watch(DurableFunction.Body<Void, String> body) {
        connect(settings -> settings.onEvent(events::add));
        return functions.register("checkout", Void.class, String.class, body);
    }

    /** Leaves out what a slow machine adds: renewals, and results that go alone because no write has come in time. */
    private List<String> takeRequests() {
        List<String> requests = events.stream().filter(event -> event.kind().equals("call"))
                .map(event -> event.name() + " " + event.operation())
                .filter(one -> !one.matches("(renew|due|wake) .*|complete (?!checkout).*")).toList();
        events.clear();
        return requests;
    }

    private List<String> runs() {
        return events.stream().filter(event -> event.kind().equals("run"))
                .map(event -> event.operation() + " " + event.result()).toList();
    }

    private static String lookUp(boolean hasArrived) {
        if (!hasArrived) {
            throw new LaterException(HOUR);
        }
        return "paid";
    }

    private void wake() {
        assertThat(client.wake(r -> r.operation("checkout").key("k").principal("ann"))).isOne();
    }

    @Test
    void aCheckoutWithAWebhookClaimsEachEffectOnceAndNoRead() {
        var checkout = watch((steps, none) -> {
            steps.once("order", () -> effects.add("order"));
            String charge = steps.resend("charge", HOUR, String.class, key -> "pi_" + effects.add("charge"));
            steps.label("cart", 7);
            steps.retry("paid", String.class, () -> lookUp(isPaid.get()));
            steps.once("mail", () -> effects.add("mail"));
            return charge;
        });
        assertThat(assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann")).waitsUntil())
                .isPresent();
        assertThat(takeRequests()).containsExactly("claim checkout", "claim order", "claim charge", "suspend checkout");

        isPaid.set(true);
        assertThat(client.wake("cart", 7)).isOne();
        assertThat(functions.finishDue()).isOne();
        assertThat(runs()).containsExactly("order replayed", "charge replayed", "paid ran", "mail ran", "checkout ran");
        assertThat(takeRequests()).containsExactly("claim checkout", "claim mail", "complete checkout");
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("pi_true");
        assertThat(effects).containsExactly("order", "charge", "mail");
    }

    @Test
    void eachRoundOfALoopTakesTwoRequests() {
        int rounds = 20;
        AtomicInteger arrived = new AtomicInteger();
        var checkout = watch((steps, none) -> {
            for (int round = 0; round < rounds; round++) {
                boolean hasArrived = round < arrived.get();
                steps.forItem(round).retry("paid", () -> effects.add(lookUp(hasArrived)));
            }
            return "done";
        });
        for (; arrived.get() < rounds; arrived.incrementAndGet()) {
            assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
            assertThat(takeRequests()).containsExactly("claim checkout", "suspend checkout");
            wake();
        }
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("done");
        assertThat(takeRequests()).containsExactly("claim checkout", "complete checkout");
        assertThat(effects).hasSize(rounds);
    }

    @Test
    void aRefusalComesWithTheGrantAndALargeResultIsClaimed() {
        var checkout = watch((steps, none) -> {
            String report = steps.once("report", String.class, () -> effects.add("report") + "x".repeat(256 << 10));
            assertThrows(DeclinedException.class, () -> steps.once("voucher", () -> {
                effects.add("voucher");
                throw new DeclinedException("spent");
            }));
            return steps.retry("paid", String.class, () -> lookUp(isPaid.get())) + report.substring(0, 5);
        });
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        isPaid.set(true);
        wake();
        events.clear();
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("paidtruex");
        assertThat(runs()).containsExactly("report replayed", "voucher replayed", "paid ran", "checkout ran");
        assertThat(takeRequests()).containsExactly("claim checkout", "claim report", "complete checkout");
        assertThat(effects).containsExactly("report", "voucher");
    }

    @Test
    void aWaitWithoutAClaimLeavesAnotherThreadTimeToReachItsStep() {
        List<Duration> pauses = new CopyOnWriteArrayList<>();
        var checkout = watch((steps, none) -> {
            AtomicLong thrownAt = new AtomicLong();
            try {
                return steps.retry("approved", String.class, () -> {
                    thrownAt.set(System.nanoTime());
                    throw new LaterException(HOUR);
                });
            } finally {
                pauses.add(Duration.ofNanos(System.nanoTime() - thrownAt.get()));
            }
        });
        for (String key : List.of("a", "b", "c", "d")) {
            assertThrows(PendingException.class, () -> checkout.call(null, key, "ann"));
        }
        assertThat(pauses).hasSize(4).allMatch(pause -> pause.toMillis() >= 1);
    }

    /** In a later attempt, the result that the crash must lose travels with the next claim or the call's report. */
    @ParameterizedTest
    @ValueSource(strings = {"claim", "complete", "wait", "failure"})
    void theKitsCrashFindsAResultInAnyWrite(String next) {
        var checkout = watch((steps, none) -> {
            steps.once("order", () -> effects.add("order"));
            steps.retry("paid", String.class, () -> lookUp(isPaid.get()));
            steps.once("ship", () -> effects.add("ship"));
            return switch (next) {
                case "claim" -> steps.once("mail", String.class, () -> "" + effects.add("mail"));
                case "wait" -> steps.retry("delivered", String.class, () -> lookUp(false));
                case "failure" -> throw new IOException();
                default -> "done";
            };
        });
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        isPaid.set(true);
        wake();
        Fixtures.KIT.crashAfterEffect();
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        assertThat(status("k").held()).contains("step");
        assertThat(status("k").steps()).contains(new KeyStatus.StepStatus("ship", "indeterminate"));
        assertThat(effects).containsExactly("order", "ship");
    }

    @ParameterizedTest
    @ValueSource(strings = {"claim", "suspend", "complete"})
    void aWriteThatCarriesOthersMayBeSentAgain(String lost) {
        AtomicBoolean isDelivered = new AtomicBoolean();
        var checkout = watch((steps, none) -> {
            steps.once("order", () -> effects.add("order"));
            steps.retry("paid", () -> {
                effects.add(lookUp(isPaid.get()));
                Fixtures.KIT.loseAnswer(lost);
            });
            steps.once("ship", () -> effects.add("ship"));
            return steps.retry("delivered", String.class, () -> lookUp(isDelivered.get()));
        });
        for (AtomicBoolean next : List.of(isPaid, isDelivered)) {
            assertThat(assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann")).waitsUntil())
                    .isPresent();
            next.set(true);
            wake();
        }
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("paid");
        assertThat(effects).containsExactly("order", "paid", "ship");
    }
}
