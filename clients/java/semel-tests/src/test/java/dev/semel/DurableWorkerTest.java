package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.DurableSlots.Call;
import dev.semel.internal.Background;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Shutdown, and calls that would hurt the others. */
class DurableWorkerTest extends DurableFixture {
    private static final int MAILS = 5;

    @ParameterizedTest
    @ValueSource(strings = {"close", "stop", "deadline", "caller"})
    void aCallIsHandedOverAfterItsCurrentStep(String ending) throws Exception {
        CountDownLatch isSending = new CountDownLatch(1);
        CountDownLatch mayEnd = new CountDownLatch(1);
        DurableFunction.Body<Void, String> mails = (steps, none) -> {
            for (int to = 0; to < MAILS; to++) {
                int address = to;
                steps.forItem(to).once("mail", () -> {
                    effects.add(address);
                    isSending.countDown();
                    mayEnd.await();
                });
            }
            return "sent";
        };
        var checkout = deploy(Void.class, mails);
        DurableWorker worker = (DurableWorker) client.worker(() -> null);
        AtomicBoolean isInTime = new AtomicBoolean(true);
        FutureTask<Object> running = new FutureTask<>(() -> {
            if (ending.equals("caller")) {
                return checkout.call(null, "k", "ann");
            }
            checkout.start(null, "k", "ann");
            return worker.finishDue(isInTime::get);
        });
        Background.daemon(running).start();
        assertThat(isSending.await(1, TimeUnit.MINUTES)).isTrue();
        switch (ending) {
            case "deadline" -> isInTime.set(false);
            case "stop" -> worker.stop();
            default -> client.close();
        }
        mayEnd.countDown();
        Fixtures.await(running::isDone);
        assertThat(effects).containsExactly(0);

        deploy(Void.class, mails);
        assertThat(functions.finishDue(Duration.ZERO)).isZero();
        assertThat(functions.finishDue(HOUR)).isOne();
        assertThat(effects).containsExactly(0, 1, 2, 3, 4);
    }

    @Test
    void aWorkerLeavesANodeThatHasFrozen() throws Exception {
        try (FakeServer frozen = new FakeServer(exchange -> {
            String body = new String(exchange.getRequestBody().readAllBytes(), UTF_8);
            if (body.contains("wait_ms")) {
                effects.add(body);
            } else {
                FakeServer.reply(exchange, 200, "{}");
            }
        })) {
            deploy(Void.class, (steps, none) -> "done").start(null, "k", "ann");
            connect(it -> it.endpoints(frozen.address(), Fixtures.KIT.endpoint()).apiCallAttemptTimeout(HOUR));
            functions.register("checkout", Void.class, String.class, (steps, none) -> "" + effects.add("ran"));
            functions.startWorker();
            Fixtures.await(() -> effects.contains("ran"));
            assertThat(effects.get(0).toString()).contains("\"wait_ms\":1500");
        }
    }

    @Test
    void oneFunctionDoesNotFillEverySlot() {
        CountDownLatch mayEnd = new CountDownLatch(1);
        var slow = deploy(Void.class, (steps, none) -> "" + mayEnd.await(2, TimeUnit.MINUTES));
        var healthy = functions.register("healthy", Void.class, String.class, (steps, none) -> "done");
        IntStream.range(0, DurableSlots.SLOTS + 2).forEach(key -> slow.start(null, key, "ann"));
        healthy.start(null, "k", "ann");
        functions.startWorker();
        try {
            assertThat(healthy.result("k", "ann", Fixtures.PATIENCE)).isEqualTo("done");
        } finally {
            mayEnd.countDown();
        }
    }

    @Test
    void mailingsLeaveTheirSlotsToOtherCalls() throws Exception {
        CountDownLatch mayEnd = new CountDownLatch(1);
        var mailing = deploy(Void.class, (steps, none) -> "" + steps.each("mail", List.of(1), at -> at, (at, key) -> {
            effects.add(key);
            mayEnd.await();
        }));
        var healthy = functions.register("healthy", Void.class, String.class, (steps, none) -> "done");
        IntStream.range(0, DurableSlots.SLOTS + 1).forEach(key -> mailing.start(null, key, "ann"));
        functions.startWorker();
        try {
            Fixtures.await(() -> effects.size() == DurableSlots.SLOTS + 1);
            healthy.start(null, "k", "ann");
            assertThat(healthy.result("k", "ann", Fixtures.PATIENCE)).isEqualTo("done");
        } finally {
            mayEnd.countDown();
        }
    }

    @Test
    void upTo64CallsGiveUpTheirSlotsAfterASecond() {
        DurableSlots slots = new DurableSlots();
        List<Call> calls = IntStream.range(0, 65)
                .mapToObj(key -> new Call(new RecordId(null, null, "f", "" + key), this, 0)).toList();
        long now = 0;
        for (Call call : calls) {
            assertThat(slots.free(now)).isEqualTo(8);
            assertThat(slots.take(List.of(call), 1, now)).containsExactly(call);
            slots.stepAside(call, now);
            assertThat(slots.free(now + 999)).isEqualTo(7);
            now += 1000;
        }
        assertThat(slots.free(now)).isEqualTo(7);
        slots.release(calls.getFirst());
        assertThat(slots.free(now)).isEqualTo(8);
    }

    /** Calls last up to a second here, so none has the excuse that its neighbour hangs. */
    @Test
    void aCallThatMayKillItsProcessRunsApartAndNoneStarves() {
        for (int seed = 0; seed < 100; seed++) {
            Random random = new Random(seed);
            DurableSlots slots = new DurableSlots();
            List<Call> due = new ArrayList<>(IntStream.range(0, 30).mapToObj(key -> new Call(
                    new RecordId(null, null, "f", "" + key), this, Math.max(0, random.nextInt(8) - 4))).toList());
            Map<Call, Long> endsAt = new HashMap<>();
            for (long now = 0; !due.isEmpty(); now += 250) {
                assertThat(now).as("seed %s", seed).isLessThan(120_000);
                for (Call call : slots.running()) {
                    if (endsAt.get(call) <= now) {
                        slots.release(call);
                    }
                }
                for (Call call : slots.take(due, 1, now)) {
                    due.remove(call);
                    endsAt.put(call, now + random.nextInt(1000));
                }
                List<Integer> lapses = slots.running().stream().map(Call::lapses).toList();
                assertThat(Set.copyOf(lapses)).as("seed %s", seed).hasSizeLessThan(2);
                assertThat(lapses).hasSizeLessThanOrEqualTo(
                        lapses.stream().anyMatch(count -> count > 1) ? 1 : DurableSlots.SLOTS);
            }
        }
    }
}
