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
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;

/** Knows a client's durable functions, and finishes the calls that the store says are due. */
final class DurableWorker implements SemelClient.Worker {
    private static final int MAX_FUNCTIONS = 256;
    /** A pass ends after this many answers in a row of which it could claim nothing. */
    private static final int MAX_FRUITLESS = 3;
    /** The pause between two questions for due calls, so that one from another process runs within a second. */
    private static final long REST_NANOS = 750_000_000;
    private static final Duration FIRST_CLEAN_UP = Duration.ofMinutes(1);
    private static final Duration CLEAN_UP_INTERVAL = Duration.ofHours(1);
    /** Operations with a longer evidence window than their tenant's may share the table. */
    private static final Duration MIN_RECEIPT_AGE = Duration.ofDays(30);

    private final SemelClient client;
    private final Map<String, DurableFunction<?, ?>> functions = new ConcurrentHashMap<>();
    private final DurableSlots slots = new DurableSlots();
    private final AtomicBoolean isStarted = new AtomicBoolean();
    private volatile boolean isStopped;
    /** Counts the calls that have ended, started or been woken. */
    private volatile long changes;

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
            Background.detached(this::work, "semel-worker").start();
        }
    }

    @Override
    public void stop() {
        isStopped = true;
        wake();
        long giveUp = System.nanoTime() + client.reports().drainNanosLeft();
        for (long seen = changes; !slots.running().isEmpty() && giveUp - System.nanoTime() > 0; seen = changes) {
            rest(seen, giveUp - System.nanoTime());
        }
    }

    @Override
    public synchronized void wake() {
        changes++;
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
                JsonNode due = due(before);
                before = before == null ? due.path("time").textValue() : before;
                if (take(due, goesOn, finished::incrementAndGet)) {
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
            for (long seen = changes; !Collections.disjoint(left, slots.running()); seen = changes) {
                rest(seen, REST_NANOS);
            }
        }
        return finished.get();
    }

    private boolean takesWork() {
        return !isStopped && !client.isClosed() && !client.reports().isExiting();
    }

    private void work() {
        long cleanUpAt = System.nanoTime() + FIRST_CLEAN_UP.toNanos();
        Thread cleaner = null;
        boolean isFailing = false;
        while (takesWork()) {
            long seen = changes;
            boolean hasTaken = false;
            try {
                hasTaken = take(due(null), this::takesWork, () -> { });
                isFailing = false;
            } catch (RuntimeException e) {
                if (!isFailing && takesWork()) {
                    Log.error("The worker cannot get due calls, and keeps trying. " + e.getMessage());
                }
                isFailing = true;
            }
            if (!client.tables.isEmpty() && System.nanoTime() - cleanUpAt > 0
                    && (cleaner == null || !cleaner.isAlive())) {
                cleanUpAt = System.nanoTime() + CLEAN_UP_INTERVAL.toNanos();
                cleaner = Background.detached(this::cleanUp, "semel-receipts");
                cleaner.start();
            }
            rest(seen, hasTaken ? 0 : REST_NANOS);
        }
    }

    /** Waits up to this long, unless a call has ended or been woken since {@link #changes} had this value. */
    private synchronized void rest(long seen, long nanos) {
        try {
            if (changes == seen) {
                TimeUnit.NANOSECONDS.timedWait(this, Math.min(nanos, REST_NANOS));
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new AbortedException(e);
        }
    }

    /** A missing node if no function has a free slot. */
    private JsonNode due(String before) {
        ObjectNode query = Wire.object().put("tenant", client.tenant()).put("service", client.service())
                .put("limit", DurableSlots.SLOTS).put("before", before);
        int count = Set.copyOf(functions.values()).size();
        functions.forEach((name, function) -> {
            if (slots.isOpenTo(function, count, now())) {
                query.withArray("operations").add(name);
            }
        });
        return query.has("operations") ? new DurableCalls(client).due(query) : MissingNode.getInstance();
    }

    /** Starts the calls that get a slot and a grant, and says whether there were any. */
    private boolean take(JsonNode due, BooleanSupplier goesOn, Runnable onFinished) {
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
        }
        return unused.size() < chosen.size();
    }

    private boolean resume(DurableSlots.Call call, JsonNode due, BooleanSupplier goesOn, Runnable onFinished) {
        try {
            // The attempt logs its own failure.
            return functions.get(call.id().operation()).resume(due, () -> !goesOn.getAsBoolean())
                    .map(outcome -> outcome.thenRun(onFinished).whenComplete((done, error) -> {
                        slots.release(call);
                        wake();
                    })).isPresent();
        } catch (SemelException e) {
            if (e.retryable()) {
                throw e;
            }
            Log.warn("Could not take a call of " + call.id().operation() + ". " + e.getMessage());
            return false;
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
