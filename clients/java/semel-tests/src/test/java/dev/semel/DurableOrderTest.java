package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.DeclinedException;
import dev.semel.exception.PendingException;
import dev.semel.internal.Background;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Steps on several threads, and calls inside calls, in the ways in which Java code runs them. */
class DurableOrderTest extends DurableFixture {
    @ParameterizedTest
    @CsvSource({"0, 1", "3, 2", "1, 8"})
    void mapThrowsTheFirstRefusalAndTheRefundComesLast(int refused, int limit) {
        var checkout = deploy(Void.class, (steps, none) -> {
            steps.once("charge", () -> effects.add("charge"));
            try {
                return "" + steps.map(List.of(0, 1, 2, 3), limit, item ->
                        steps.forItem(item).once("ship", boolean.class, () -> {
                            if (item >= refused) {
                                throw new DeclinedException(item);
                            }
                            return effects.add("parcel");
                        }));
            } catch (DeclinedException e) {
                steps.once("refund", () -> effects.add("refund"));
                throw e;
            }
        });
        assertThat(assertThrows(DeclinedException.class, () -> checkout.call(null, "k", "ann")).data(int.class))
                .isEqualTo(refused);
        assertThat(effects).hasSize(refused + 2).startsWith("charge").endsWith("refund");
    }

    @Test
    void mapReturnsResultsByItemAndPutsAnErrorBeforeARefusal() throws Exception {
        var checkout = deploy(Void.class, (steps, none) -> {
            assertThatThrownBy(() -> steps.map(List.of(1), 0, item -> item)).hasMessageContaining("at least 1");
            assertThrows(IOException.class, () -> steps.map(List.of(0, 1), item -> {
                throw item == 0 ? new DeclinedException(item) : new IOException();
            }));
            return "" + steps.map(List.of(3, 1, 2), one -> steps.forItem(one).once("a", int.class, () -> one));
        });
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("[3, 1, 2]");
    }

    @Test
    void aReadThatIsAwaitedInsideAnEffectIsStoredFirst() {
        AtomicInteger provider = new AtomicInteger();
        var checkout = deploy(Void.class, (steps, none) -> {
            CountDownLatch isCharging = new CountDownLatch(1);
            FutureTask<Integer> pick = new FutureTask<>(() -> steps.retry("pick", int.class, () -> {
                isCharging.await();
                return provider.incrementAndGet();
            }));
            Background.daemon(pick).start();
            if (!effects.isEmpty()) {
                pick.get();
            }
            return steps.resend("charge", HOUR, String.class, key -> {
                isCharging.countDown();
                effects.add(pick.get());
                if (effects.size() == 1) {
                    throw new IOException("timed out");
                }
                return "paid";
            });
        });
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann"));
        assertThat(checkout.call(null, "k", "ann")).isEqualTo("paid");
        assertThat(effects).containsExactly(1, 1);
    }

    @Test
    void anInnerCallCountsAsAnEffectOfTheOuterOne() throws Exception {
        AtomicBoolean hasFailed = new AtomicBoolean();
        connect(settings -> settings);
        var pay = functions.register("pay", Void.class, Void.class, (steps, none) -> {
            steps.once("charge", () -> effects.add("charge"));
            failOnce(steps, hasFailed);
            return null;
        });
        var checkout = functions.register("checkout", Void.class, Void.class, (steps, none) -> {
            pay.call(null, "inner", "ann");
            steps.once("ship", () -> effects.add("parcel"));
            return null;
        });
        assertThat(assertThrows(PendingException.class, () -> checkout.call(null, "k", "ann")).isAccepted()).isTrue();
        assertThat(client.cancel(r -> r.operation("checkout").key("k").principal("ann")).isCancelled()).isFalse();
        finish("k");
        assertThat(effects).containsExactly("charge", "parcel");
    }

    @Test
    void aStepThatWasRejectedInsideAnotherDoesNotHangOutsideIt() {
        var checkout = deploy(Void.class, (steps, none) -> {
            Steps.Action<RuntimeException> mail = () -> steps.once("mail", () -> effects.add("mail"));
            steps.retry("read", () -> catchThrowable(mail::run));
            mail.run();
            return "";
        });
        assertThatThrownBy(() -> checkout.call(null, "k", "ann")).hasMessageContaining("inside the step");
        assertThat(effects).isEmpty();
    }

    @Test
    void aStepAfterTheEndIsAnError() {
        var checkout = deploy(Void.class, (steps, none) -> "" + effects.add(steps));
        checkout.call(null, "k", "ann");
        Steps leaked = (Steps) effects.remove(0);
        assertThatThrownBy(() -> leaked.once("mail", () -> effects.add("mail"))).hasMessageContaining("has ended");
        assertThat(effects).isEmpty();
    }
}
