package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.SemelException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;

/** Knows a client's durable functions, and finishes the calls that the store says are due. */
final class DurableWorker implements SemelClient.Worker {
    private static final int MAX_FUNCTIONS = 256;
    private static final int MAX_TABLES = 64;
    private static final int SLOTS = 8;
    /** A pass ends after this many answers in a row of which it could claim nothing. */
    private static final int MAX_FRUITLESS = 3;
    private static final long IDLE_NANOS = 1_000_000_000;
    private static final long POLL_NANOS = 10_000_000;
    private static final Duration FIRST_CLEAN_UP = Duration.ofMinutes(1);
    private static final Duration CLEAN_UP_INTERVAL = Duration.ofHours(1);
    /** Operations with a longer evidence window than their tenant's may share the table. */
    private static final Duration MIN_RECEIPT_AGE = Duration.ofDays(30);

    private final SemelClient client;
    private final Map<String, DurableFunction<?, ?>> functions = new ConcurrentHashMap<>();
    private final Set<JdbcReceipts> tables = ConcurrentHashMap.newKeySet();
    private final Set<RecordId> running = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean isStarted = new AtomicBoolean();
    private volatile boolean isStopped;

    DurableWorker(SemelClient client) {
        this.client = client;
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

    void cleansUp(JdbcReceipts receipts) {
        if (tables.size() < MAX_TABLES) {
            tables.add(receipts);
        }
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
        long giveUp = System.nanoTime() + client.reports().drainNanosLeft();
        while (!running.isEmpty() && giveUp - System.nanoTime() > 0) {
            Api.sleep(POLL_NANOS);
        }
    }

    int finishDue() {
        if (functions.isEmpty()) {
            throw new ConfigurationException("The client has no durable function. Register them first.");
        }
        AtomicInteger finished = new AtomicInteger();
        try {
            String before = null;
            for (int fruitless = 0; fruitless < MAX_FRUITLESS; ) {
                JsonNode due = due(before);
                if (due.path("records").isEmpty()) {
                    break;
                }
                before = before == null ? Wire.text(due, "time") : before;
                fruitless = takeAll(due, finished::incrementAndGet) ? 0 : fruitless + 1;
            }
        } finally {
            Set<RecordId> left = new HashSet<>(running);
            for (; !left.isEmpty(); left.retainAll(running)) {
                Api.sleep(POLL_NANOS);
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
            boolean hasTaken = false;
            try {
                hasTaken = !functions.isEmpty() && takeAll(due(null), () -> { });
                isFailing = false;
            } catch (RuntimeException e) {
                if (!isFailing && takesWork()) {
                    Log.error("The worker cannot get due calls, and keeps trying. " + e.getMessage());
                }
                isFailing = true;
            }
            if (!tables.isEmpty() && System.nanoTime() - cleanUpAt > 0 && (cleaner == null || !cleaner.isAlive())) {
                cleanUpAt = System.nanoTime() + CLEAN_UP_INTERVAL.toNanos();
                cleaner = Background.detached(this::cleanUp, "semel-receipts");
                cleaner.start();
            }
            Api.sleep(hasTaken ? 0 : IDLE_NANOS);
        }
    }

    private JsonNode due(String before) {
        while (running.size() >= SLOTS) {
            Api.sleep(POLL_NANOS);
        }
        ObjectNode query = Wire.object().put("tenant", client.tenant()).put("service", client.service())
                .put("limit", Math.max(1, SLOTS - running.size())).put("before", before);
        functions.keySet().forEach(query.putArray("operations")::add);
        try {
            return client.api().callFailingFast("due", query);
        } catch (SemelException e) {
            throw e.code().equals("not_found") ? Wire.unsupported("durable functions") : e;
        }
    }

    private boolean takeAll(JsonNode due, Runnable onFinished) {
        boolean hasTaken = false;
        for (JsonNode record : due.path("records")) {
            hasTaken |= takesWork() && take(record, onFinished);
        }
        return hasTaken;
    }

    private boolean take(JsonNode due, Runnable onFinished) {
        RecordId id = RecordId.fromJson(due.path("record"));
        String kept = Wire.text(due, "kept_request");
        ObjectNode claim = client.prepare(RunRequest.resuming(due)).put("durable", true).put("resumes", true);
        if (!running.add(id)) {
            return false;
        }
        Claim call = null;
        try {
            call = client.ask(claim, Duration.ZERO).granted();
        } catch (SemelException e) {
            if (e.retryable()) {
                throw e;
            }
            Log.warn("Could not take a call of " + id.operation() + ". " + e.getMessage());
        } finally {
            if (call == null) {
                running.remove(id);
            }
        }
        if (call != null) {
            // The attempt logs its own failure.
            functions.get(id.operation()).start(call, kept).thenRun(onFinished)
                    .whenComplete((done, error) -> running.remove(id));
        }
        return call != null;
    }

    void cleanUp() {
        for (JdbcReceipts receipts : tables) {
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
