package dev.semel;

import dev.semel.exception.AbortedException;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Background;
import dev.semel.internal.Log;
import dev.semel.internal.transport.Api;
import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** Keeps sending the reports that the store did not take in time, with no retry budget and no time limit. */
final class ReportQueue {
    private static final long MAX_BYTES = 64 << 20;
    private static final int MAX_CONCURRENT = 16;
    private static final long MIN_BACKOFF_MILLIS = 20;
    private static final long MAX_BACKOFF_MILLIS = 1000;
    private static final long DRAIN_POLL_MILLIS = 10;
    /** What a drain still gets when the JVM's exit has used up the drain timeout. */
    private static final long LAST_DRAIN_NANOS = 1_000_000_000;
    /** How long a node that answers again gets to apply the claims that were waiting in its sockets. */
    private static final long SECOND_LOOK_NANOS = 1_000_000_000;

    private final int maxReports;
    private final Duration drainTimeout;
    private final Map<Grant, Thread> owners = new ConcurrentHashMap<>();
    private final Set<Report> inForeground = ConcurrentHashMap.newKeySet();
    private final BlockingQueue<Boolean> wakeUp = new ArrayBlockingQueue<>(1);
    /** Null until the JVM starts to exit. */
    private volatile Long exitStartedAt;
    /** Null until the first drain, of the exit or of a close. */
    private volatile Long drainStartedAt;
    private volatile Runnable onDrain = () -> { };
    // Guarded by this.
    private final Set<Report> queued = new LinkedHashSet<>();
    private long bytes;
    private boolean hasWorker;
    /** When the latest wait for a second look began. */
    private long noRecordAt = System.nanoTime();

    ReportQueue(int maxReports, Duration drainTimeout) {
        this.maxReports = maxReports;
        this.drainTimeout = drainTimeout;
    }

    /** Makes a drain wait for this claim's report. */
    void addOwner(Grant claim) {
        addOwner(claim, Thread.currentThread());
    }

    void addOwner(Grant claim, Thread owner) {
        owners.put(claim, owner);
    }

    void removeOwner(Grant claim) {
        owners.remove(claim);
    }

    /** Precedes a claim: sends that key's queued report, and throws while the queue is full. */
    void admit(RecordId id) {
        for (Report report : find(report -> report.claim().isFor(id), MAX_CONCURRENT)) {
            SemelException error = attempt(report, report.claim().api::callFailingFast);
            if (error != null) {
                throw error instanceof AbortedException ? error : new UnavailableException(
                        "this key's last report is not recorded yet", Effect.NONE, Duration.ZERO, error);
            }
        }
        if (isFull()) {
            throw new UnavailableException("too many outcomes are waiting to be recorded", Effect.NONE,
                    Duration.ofMillis(MAX_BACKOFF_MILLIS), null);
        }
    }

    /** Sends a report on the caller's thread, so that a shutdown names it meanwhile. */
    void sendNow(Report report, Api.Sender sender) {
        inForeground.add(report);
        try {
            report.send(sender);
        } finally {
            inForeground.remove(report);
        }
    }

    void failed(Report report, SemelException error) {
        if (Report.isFinal(error)) {
            refused(report, error);
        } else {
            add(report);
        }
    }

    /** An owner always gets in. The limits apply to new claims. */
    void add(Report report) {
        if (!contains(report)) {
            report.emit("queued");
        }
        synchronized (this) {
            bytes += queued.add(report) ? report.bytes() : 0;
            if (!hasWorker) {
                Background.daemon(this::work).start();
                hasWorker = true;
            }
        }
    }

    private synchronized boolean contains(Report report) {
        return queued.contains(report);
    }

    /** When a withdrawal that found no record looks again. All that are queued when a wait starts share it. */
    synchronized long secondLookAt(long queuedAt) {
        if (noRecordAt - queuedAt <= 0) {
            noRecordAt = System.nanoTime();
        }
        return noRecordAt + SECOND_LOOK_NANOS;
    }

    void wake() {
        wakeUp.offer(true);
    }

    synchronized int size() {
        return queued.size();
    }

    synchronized boolean isFull() {
        return queued.size() >= maxReports || bytes >= MAX_BYTES;
    }

    /** Tells the client's worker when the client is closed or the JVM starts to exit. */
    void onDrain(Runnable listener) {
        onDrain = listener;
    }

    /** From now on all waits share one drain timeout. A framework stops its server first, and then calls close. */
    void startExit() {
        exitStartedAt = System.nanoTime();
        drainStartedAt = Objects.requireNonNullElse(drainStartedAt, exitStartedAt);
        onDrain.run();
    }

    /** Whether a drain has reached its last third, which is for the step that each call is in. */
    boolean isDrainEnding() {
        return drainStartedAt != null && System.nanoTime() - drainStartedAt >= drainTimeout.toNanos() / 3 * 2;
    }

    boolean isExiting() {
        return exitStartedAt != null;
    }

    boolean isExitOverdue() {
        return exitStartedAt != null && drainNanosLeft() <= 0;
    }

    long drainNanosLeft() {
        return drainTimeout.toNanos() - (exitStartedAt == null ? 0 : System.nanoTime() - exitStartedAt);
    }

    /** Waits for the queue and for the owners on other threads, and logs what is left. */
    void drain(Consumer<String> log) {
        long since = System.nanoTime();
        Predicate<Thread> isBlocked = Thread.currentThread()::equals;
        long limit = Math.max(drainNanosLeft(), Math.min(LAST_DRAIN_NANOS, drainTimeout.toNanos()));
        wake();
        try {
            while ((!owners.values().stream().allMatch(isBlocked) || size() > 0)
                    && System.nanoTime() - since < limit) {
                Thread.sleep(DRAIN_POLL_MILLIS);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        owners.keySet().stream().filter(claim -> inForeground.stream().noneMatch(one -> one.claim() == claim))
                .forEach(claim -> log.accept("Semel: a handler is still running at shutdown: " + claim.describe()));
        Stream.concat(inForeground.stream(), all().stream())
                .forEach(report -> log.accept("Semel: a report is not recorded at shutdown: " + report));
    }

    void close() {
        drainStartedAt = Objects.requireNonNullElse(drainStartedAt, System.nanoTime());
        onDrain.run();
        drain(Log::warn);
        all().stream().filter(this::remove).forEach(report -> report.emit("dropped"));
        if (owners.isEmpty() && size() == 0) {
            ShutdownHook.remove(this);
        }
    }

    private void work() {
        ExecutorService senders = Executors.newFixedThreadPool(MAX_CONCURRENT, Background::daemon);
        long backoff = MIN_BACKOFF_MILLIS;
        for (List<Report> next = next(1); !next.isEmpty(); next = next(backoff == 0 ? MAX_CONCURRENT : 1)) {
            wakeUp.clear();
            if (sendAll(next, senders)) {
                backoff = 0;
            } else {
                backoff = Math.min(Math.max(backoff * 2, MIN_BACKOFF_MILLIS), MAX_BACKOFF_MILLIS);
                pause(backoff);
            }
        }
        senders.shutdown();
    }

    /** Returns whether any report left the queue. */
    private boolean sendAll(List<Report> reports, Executor senders) {
        List<CompletableFuture<Boolean>> results = reports.stream().map(report -> CompletableFuture
                .supplyAsync(() -> attempt(report, report.claim().api::once) == null, senders)
                .exceptionally(error -> {
                    Log.warn("Could not send a report: " + report + ". " + error);
                    return false;
                })).toList();
        return results.stream().map(CompletableFuture::join).toList().contains(true);
    }

    private void pause(long millis) {
        try {
            // Without a minimum, busy traffic would make a report that keeps failing spin.
            Thread.sleep(MIN_BACKOFF_MILLIS);
            wakeUp.poll(millis - MIN_BACKOFF_MILLIS, TimeUnit.MILLISECONDS);
        } catch (InterruptedException e) {
            Log.warn("Ignoring an interrupt, because reports are still queued");
        }
    }

    /** Returns the error if the report stays queued, and null otherwise. */
    private SemelException attempt(Report report, Api.Sender sender) {
        try {
            report.send(sender);
            if (remove(report)) {
                report.emit("recorded");
            }
        } catch (SemelException e) {
            if (!Report.isFinal(e)) {
                return e;
            }
            if (remove(report)) {
                refused(report, e);
            }
        }
        return null;
    }

    private static void refused(Report report, SemelException error) {
        Log.warn("Semel refused a report (" + error.code() + "): " + report);
        report.emit("refused");
    }

    /** Rotates the queue, so that a report that keeps failing blocks no other. */
    private synchronized List<Report> next(int count) {
        List<Report> first = find(report -> true, count);
        first.forEach(queued::remove);
        queued.addAll(first);
        hasWorker = !first.isEmpty();
        return first;
    }

    private synchronized List<Report> all() {
        return List.copyOf(queued);
    }

    private synchronized List<Report> find(Predicate<Report> wanted, int count) {
        return queued.stream().filter(wanted).limit(count).toList();
    }

    private synchronized boolean remove(Report report) {
        boolean removed = queued.remove(report);
        bytes -= removed ? report.bytes() : 0;
        return removed;
    }
}
