package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.AbortedException;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Background;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;

/** Knows a client's durable functions, and finishes the calls that the store says are due. */
final class DurableWorker implements SemelClient.Worker {
    private static final int MAX_FUNCTIONS = 256;
    /** A pass ends after this many answers in a row of which it could claim nothing. */
    private static final int MAX_FRUITLESS = 3;
    /** After a request that has started no call, the next one comes no sooner than this, unless a slot is freed. */
    private static final long REST_NANOS = 500_000_000;
    /** A function at its share of slots gets this long to free one, before a request waits without it. */
    private static final long SHARE_PAUSE_NANOS = 50_000_000;
    private static final Duration FIRST_CLEAN_UP = Duration.ofMinutes(1);
    private static final Duration CLEAN_UP_INTERVAL = Duration.ofHours(1);
    /** Operations with a longer evidence window than their tenant's may share the table. */
    private static final Duration MIN_RECEIPT_AGE = Duration.ofDays(30);

    private final SemelClient client;
    private final Map<String, DurableFunction<?, ?>> functions = new ConcurrentHashMap<>();
    private final DurableSlots slots = new DurableSlots();
    private final AtomicBoolean isStarted = new AtomicBoolean();
    private volatile boolean isStopped;
    /** Counts the events after which another call may be able to start. */
    private volatile long changes;

    /** What became of the calls in an answer. {@code hasLeft} says whether one of them got no slot. */
    private record Taken(boolean hasStarted, boolean hasLeft) {
    }

    private DurableWorker(SemelClient client) {
        this.client = client;
    }

    /** The client's only worker, which does nothing until it is started. */
    static DurableWorker of(SemelClient client) {
        return (DurableWorker) client.worker(() -> new DurableWorker(client));
    }

    /** Open calls keep their former name, so the function is known by all of them. */
    synchronized void add(List<String> names, DurableFunction<?, ?> function) {
        names.stream().filter(functions::containsKey).findFirst().ifPresent(name -> {
            throw new ConfigurationException("The client already has a durable function '" + name
                    + "'. Register it once, or choose another name.");
        });
        if (functions.size() + names.size() > MAX_FUNCTIONS) {
            throw new ConfigurationException("A client has at most " + MAX_FUNCTIONS + " function names. Use another.");
        }
        names.forEach(name -> functions.put(name, function));
        noteChange();
    }

    @Override
    public List<String> namesOf(String operation) {
        DurableFunction<?, ?> function = functions.get(operation);
        return function == null ? List.of() : function.names();
    }

    void start() {
        if (!takesWork()) {
            throw new IllegalStateException("This SemelClient is closed");
        }
        if (!isStarted.getAndSet(true)) {
            client.reports().onDrain(this::noteChange);
            Background.detached(this::work, "semel-worker").start();
        }
    }

    @Override
    public void stop() {
        isStopped = true;
        noteChange();
        await(() -> slots.running().isEmpty(), client.reports().drainNanosLeft());
    }

    private synchronized void noteChange() {
        changes++;
        notifyAll();
    }

    /** Makes each {@link #await} check its condition. Unlike a change, it ends no rest. */
    private synchronized void recheck() {
        notifyAll();
    }

    /** Once {@code isInTime} is false, the pass takes no call, and those that it runs start no step. */
    int finishDue(BooleanSupplier isInTime) {
        if (functions.isEmpty()) {
            throw new ConfigurationException("The client has no durable function. Register them first.");
        }
        AtomicInteger finished = new AtomicInteger();
        BooleanSupplier goesOn = () -> takesWork() && isInTime.getAsBoolean();
        try {
            String before = null;
            for (int fruitless = 0; fruitless < MAX_FRUITLESS && goesOn.getAsBoolean(); ) {
                long seen = changes;
                boolean wasBusy = !slots.running().isEmpty();
                JsonNode due = due(namesWithRoom(), before);
                before = before == null ? due.path("time").textValue() : before;
                if (take(due, goesOn, finished::incrementAndGet).hasStarted()) {
                    fruitless = 0;
                } else if (wasBusy) {
                    // Calls may be waiting for those slots.
                    rest(seen, REST_NANOS);
                } else {
                    fruitless += due.path("records").isEmpty() ? MAX_FRUITLESS : 1;
                }
            }
        } finally {
            Set<DurableSlots.Call> left = slots.running();
            await(() -> Collections.disjoint(left, slots.running()), Long.MAX_VALUE);
        }
        return finished.get();
    }

    private boolean takesWork() {
        return !isStopped && !client.isClosed() && !client.reports().isExiting();
    }

    private void work() {
        long cleanUpAt = System.nanoTime() + FIRST_CLEAN_UP.toNanos();
        Thread cleaner = null;
        boolean waits = false;
        boolean isFailing = false;
        while (takesWork()) {
            if (!client.tables.isEmpty() && System.nanoTime() - cleanUpAt > 0
                    && (cleaner == null || !cleaner.isAlive())) {
                cleanUpAt = System.nanoTime() + CLEAN_UP_INTERVAL.toNanos();
                cleaner = Background.detached(this::cleanUp, "semel-receipts");
                cleaner.start();
            }
            long seen = changes;
            long restUntil = System.nanoTime() + REST_NANOS;
            List<String> names = namesWithRoom();
            if (names.isEmpty()) {
                rest(seen, REST_NANOS);
                continue;
            }
            Taken taken = new Taken(false, true);
            try {
                JsonNode due = waits ? waitForDue(names) : due(names, null);
                if (due.isMissingNode()) {
                    continue;
                }
                taken = take(due, this::takesWork, () -> { });
                isFailing = false;
            } catch (ExecutionException | RuntimeException | OutOfMemoryError e) {
                // A proxy may cut a wait, so only a request without one shows a failure.
                if (!waits && !isFailing && takesWork()) {
                    Log.error("The worker cannot get due calls, and keeps trying. " + e.getMessage());
                }
                isFailing = !waits;
            }
            if (!taken.hasStarted() && (waits || taken.hasLeft())) {
                rest(seen, restUntil - System.nanoTime());
            }
            waits = !taken.hasLeft();
        }
    }

    /** Waits up to this long, unless something has changed since {@link #changes} had this value. */
    private void rest(long seen, long nanos) {
        await(() -> changes != seen, nanos);
    }

    /** Waits up to this long for a condition, and returns it. */
    private synchronized boolean await(BooleanSupplier condition, long nanos) {
        long until = System.nanoTime() + nanos;
        try {
            while (!condition.getAsBoolean()) {
                long left = until - System.nanoTime();
                if (left <= 0) {
                    return false;
                }
                TimeUnit.NANOSECONDS.timedWait(this, left);
            }
            return true;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new AbortedException(e);
        }
    }

    private List<String> namesWithRoom() {
        int count = Set.copyOf(functions.values()).size();
        return functions.keySet().stream().filter(name -> slots.isOpenTo(functions.get(name), count, now())).toList();
    }

    private ObjectNode query(List<String> names, int limit) {
        ObjectNode query = Wire.object().put("tenant", client.tenant()).put("service", client.service());
        names.forEach(query.putArray("operations")::add);
        return query.put("limit", limit);
    }

    /** A missing node if no function has room. */
    private JsonNode due(List<String> names, String before) {
        return names.isEmpty() ? MissingNode.getInstance()
                : new DurableCalls(client).due(query(names, DurableSlots.SLOTS).put("before", before));
    }

    /** A missing node if the worker stops, or has room for other functions than these. */
    private JsonNode waitForDue(List<String> names) throws ExecutionException {
        BooleanSupplier isUnwanted = () -> !takesWork() || !namesWithRoom().equals(names);
        if (names.size() < functions.size() && await(isUnwanted, SHARE_PAUSE_NANOS)) {
            return MissingNode.getInstance();
        }
        ObjectNode query = query(names, slots.free(now()));
        FutureTask<JsonNode> answer = new FutureTask<>(() -> new DurableCalls(client).waitForDue(query));
        Background.detached(() -> {
            answer.run();
            recheck();
        }, "semel-wait").start();
        try {
            await(() -> answer.isDone() || isUnwanted.getAsBoolean(), Long.MAX_VALUE);
            return answer.isDone() ? answer.get() : MissingNode.getInstance();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new AbortedException(e);
        } finally {
            answer.cancel(true);
        }
    }

    /** Starts the calls that get a slot and a grant. */
    private Taken take(JsonNode due, BooleanSupplier goesOn, Runnable onFinished) {
        Map<DurableSlots.Call, JsonNode> records = new LinkedHashMap<>();
        for (JsonNode one : due.path("records")) {
            RecordId id = RecordId.fromJson(one.path("record"));
            records.put(new DurableSlots.Call(id, functions.get(id.operation()), one.path("lapses").asInt()), one);
        }
        List<DurableSlots.Call> chosen = due.isMissingNode()
                ? List.of() : slots.take(records.keySet(), Set.copyOf(functions.values()).size(), now());
        List<DurableSlots.Call> unused = new ArrayList<>(chosen);
        try {
            for (DurableSlots.Call call : chosen) {
                if (goesOn.getAsBoolean() && resume(call, records.get(call), goesOn, onFinished)) {
                    unused.remove(call);
                }
            }
        } finally {
            unused.forEach(slots::release);
            recheck();
        }
        return new Taken(unused.size() < chosen.size(), chosen.size() < records.size());
    }

    private boolean resume(DurableSlots.Call call, JsonNode due, BooleanSupplier goesOn, Runnable onFinished) {
        var host = new DurableAttempt.Host(() -> !goesOn.getAsBoolean(), true, () -> stepAside(call));
        try {
            // The attempt logs its own failure.
            return functions.get(call.id().operation()).resume(due, host)
                    .map(outcome -> outcome.thenRun(onFinished).whenComplete((done, error) -> {
                        slots.release(call);
                        noteChange();
                    })).isPresent();
        } catch (SemelException e) {
            if (e.retryable()) {
                throw e;
            }
            Log.warn("Could not take a call of " + call.id().operation() + ". " + e.getMessage());
            return false;
        }
    }

    private void stepAside(DurableSlots.Call call) {
        if (slots.stepAside(call, now())) {
            Background.schedule(this::noteChange, TimeUnit.MILLISECONDS.toNanos(DurableSlots.ASIDE_AFTER));
        }
    }

    private static long now() {
        return System.nanoTime() / 1_000_000;
    }

    void cleanUp() {
        for (SemelClient.Table receipts : client.tables.values()) {
            try {
                JsonNode answer = client.api().call("policy/get", Wire.object().put("tenant", client.tenant()));
                long seconds = Wire.number(answer.path("policy"), "evidence_s");
                receipts.cleanUp(Duration.ofSeconds(Math.max(seconds, MIN_RECEIPT_AGE.toSeconds())));
            } catch (SQLException | RuntimeException e) {
                Log.warn("Could not delete old receipts. " + e.getMessage());
            }
        }
    }
}
