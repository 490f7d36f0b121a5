package dev.semel.internal.transport;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.AbortedException;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Wire;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import java.util.stream.IntStream;

/** Retries calls with backoff. Every attempt carries the same attempt id, fence or request id, so this is safe. */
public final class Api {
    private static final long MIN_RENEWAL_TRY_MILLIS = 1000;
    /** The retry budget: a success earns one token, so a failing cluster gets at most a fifth more load. */
    private static final int RETRY_COST = 5;
    private static final int MAX_BUDGET = 1000 * RETRY_COST;
    private static final long MIN_BACKOFF_NANOS = 20_000_000;
    private static final int MAX_BACKOFF_DOUBLINGS = 6;

    private final Transport transport;
    private final Outage outage;
    private final BooleanSupplier isExitOverdue;
    private final long callNanos;
    private final long attemptNanos;
    private final long reportNanos;
    private final AtomicInteger budget;
    private final Telemetry telemetry;

    public Api(Transport transport, Outage outage, BooleanSupplier isExitOverdue, Telemetry telemetry,
            Duration call, Duration attempt, Duration report) {
        this.budget = new AtomicInteger(MAX_BUDGET);
        this.telemetry = telemetry;
        this.transport = transport;
        this.outage = outage;
        this.isExitOverdue = isExitOverdue;
        this.callNanos = call.toNanos();
        this.attemptNanos = attempt.toNanos();
        this.reportNanos = report.toNanos();
    }

    private Api(Api shared, Telemetry telemetry) {
        this.budget = shared.budget;
        this.telemetry = telemetry;
        this.transport = shared.transport;
        this.outage = shared.outage;
        this.isExitOverdue = shared.isExitOverdue;
        this.callNanos = shared.callNanos;
        this.attemptNanos = shared.attemptNanos;
        this.reportNanos = shared.reportNanos;
    }

    /** Decides when a call stops trying. */
    private enum Kind { CALL, CLAIM, REPORT, STEP_REPORT }

    /** {@link #call} or one of its variants. */
    public interface Sender {
        JsonNode send(String verb, JsonNode body);
    }

    public Api forRun(String operation, Map<String, String> incomingTrace) {
        return new Api(this, telemetry.forRun(operation, incomingTrace));
    }

    /** The same run, in the trace with this parent whatever this thread's is. */
    public Api continuing(String traceparent) {
        return new Api(this, telemetry.continuing(traceparent));
    }

    public long callNanos() {
        return callNanos;
    }

    public long attemptNanos() {
        return attemptNanos;
    }

    public Telemetry telemetry() {
        return telemetry;
    }

    public JsonNode once(String verb, JsonNode body) {
        return observed(verb, 0, Kind.CALL, left -> post(verb, body).send(attemptNanos));
    }

    public JsonNode onceUnlessDown(String verb, JsonNode body) {
        outage.refuseIfDown();
        return once(verb, body);
    }

    public JsonNode call(String verb, JsonNode body) {
        return observed(verb, callNanos, Kind.CALL, post(verb, body));
    }

    /** Makes one try of a call that waits. Its failure says nothing about the store, and its time is no latency. */
    public JsonNode longPoll(String verb, ObjectNode body, Duration wait) throws InterruptedException {
        return longPoll(verb, body, wait, Duration.ofNanos(attemptNanos));
    }

    /** The same, where the answer may be late by {@code margin}. */
    public JsonNode longPoll(String verb, ObjectNode body, Duration wait, Duration margin) throws InterruptedException {
        body.put("wait_ms", wait.toMillis());
        try {
            return transport.exchange(verb, () -> body, Map.of(), wait.plus(margin).toNanos());
        } catch (UnavailableException e) {
            transport.endpoints().postponeLeaderProbe();
            throw e;
        }
    }

    public boolean knowsSeveralNodes() {
        return transport.endpoints().size() > 1;
    }

    /** Each try gets only a part of the lease, which leaves time to try another node. */
    public JsonNode renew(JsonNode body, long leaseMillis) {
        long tryNanos = Math.max(leaseMillis / 4, MIN_RENEWAL_TRY_MILLIS) * 1_000_000;
        return observed("renew", callNanos, Kind.CALL, left -> post("renew", body).send(Math.min(left, tryNanos)));
    }

    /** Like a claim, this fails at once while the store is down. */
    public JsonNode callFailingFast(String verb, JsonNode body) {
        return observed(verb, callNanos, Kind.CLAIM, post(verb, body));
    }

    /** Sends an owner's report. Nobody else knows the outcome, so it gets more time and outlasts an interrupt. */
    public JsonNode report(String verb, JsonNode body) {
        return observed(verb, reportNanos, Kind.REPORT, post(verb, body));
    }

    /** A durable call goes on in its next attempt, so it need not hold a thread and a connection through an outage. */
    public JsonNode reportUnlessDown(String verb, JsonNode body) {
        return observed(verb, reportNanos, Kind.STEP_REPORT, post(verb, body));
    }

    /**
     * Sends a claim, which the server may hold until the given time while another attempt is running. Sets
     * {@code inDoubt} if this client's cluster may have granted a try that failed.
     */
    public JsonNode claim(ObjectNode body, long waitUntil, AtomicBoolean inDoubt) {
        Supplier<JsonNode> claim = () -> {
            long wait = waitLeft(waitUntil);
            ObjectNode copy = Wire.object().setAll(body);
            return copy.put(wait > 0 ? "wait_ms" : "ttl_ms", (wait > 0 ? wait : attemptNanos) / 1_000_000);
        };
        return observed("claim", callNanos + Math.max(0, waitUntil - System.nanoTime()), Kind.CLAIM, left -> {
            long wait = waitLeft(waitUntil);
            try {
                return transport.post("claim", claim, telemetry.headers(), Math.min(left, attemptNanos + wait));
            } catch (InterruptedException e) {
                inDoubt.compareAndSet(false, !(e instanceof Sharing.NotSentException));
                throw e;
            } catch (SemelException e) {
                inDoubt.compareAndSet(false, e.effect() == Effect.UNKNOWN && !e.code().equals("cluster_changed"));
                throw e;
            }
        });
    }

    /** A probe that the server held would keep other claims out, although the store is back. */
    private long waitLeft(long waitUntil) {
        return outage.isDown() ? 0 : Math.max(0, waitUntil - System.nanoTime());
    }

    /** Sends a batch and retries its items separately. An item that still fails holds a {@code refused} member. */
    public List<JsonNode> batch(List<? extends JsonNode> items, boolean isReport) {
        if (items.isEmpty()) {
            return List.of();
        }
        JsonNode[] answers = new JsonNode[items.size()];
        try {
            observed("batch", isReport ? reportNanos : callNanos, isReport ? Kind.REPORT : Kind.CALL,
                    left -> sendPending(items, answers, left));
        } catch (SemelException e) {
            if (Arrays.asList(answers).contains(null)) {
                throw e;
            }
        }
        return List.of(answers);
    }

    private JsonNode sendPending(List<? extends JsonNode> items, JsonNode[] answers, long left)
            throws InterruptedException {
        int[] pending = IntStream.range(0, answers.length).filter(at -> isPending(answers[at])).toArray();
        ObjectNode body = Wire.object();
        IntStream.of(pending).mapToObj(items::get).forEach(body.putArray("items")::add);
        JsonNode received = post("batch", body).send(left).path("items");
        if (!received.isArray() || received.size() != pending.length) {
            throw Wire.malformed("items");
        }
        for (int at = 0; at < pending.length; at++) {
            answers[pending[at]] = received.get(at);
        }
        for (JsonNode answer : received) {
            if (isPending(answer)) {
                throw Wire.error(answer.get("refused"));
            }
        }
        return received;
    }

    private static boolean isPending(JsonNode answer) {
        return answer == null || answer.path("refused").path("retryable").asBoolean();
    }

    private Try post(String verb, JsonNode body) {
        return left -> transport.post(verb, () -> body, telemetry.headers(), Math.min(left, attemptNanos));
    }

    private JsonNode observed(String verb, long timeoutNanos, Kind kind, Try attempt) {
        long start = System.nanoTime();
        try {
            JsonNode answer = admitted(timeoutNanos, kind, attempt);
            telemetry.emit("call", verb, "ok", start);
            return answer;
        } catch (SemelException e) {
            telemetry.emit("call", verb, e.code(), start);
            throw e;
        }
    }

    private JsonNode admitted(long timeoutNanos, Kind kind, Try attempt) {
        boolean isProbe;
        try {
            isProbe = kind == Kind.CLAIM && outage.admit();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new AbortedException(e, Effect.NONE);
        }
        try {
            return retry(timeoutNanos, kind, isProbe, attempt);
        } finally {
            if (isProbe) {
                outage.endProbe();
            }
        }
    }

    private JsonNode retry(long timeoutNanos, Kind kind, boolean isProbe, Try attempt) {
        boolean isReport = kind == Kind.REPORT || kind == Kind.STEP_REPORT;
        long deadline = System.nanoTime() + timeoutNanos;
        boolean interrupted = isReport && Thread.interrupted();
        boolean inDoubt = false;
        long pause = 0;
        int errors = 0;
        int failures = 0;
        int olderNodes = 0;
        try {
            while (true) {
                try {
                    TimeUnit.NANOSECONDS.sleep(pause);
                    JsonNode answer = attempt.send(Math.max(1, deadline - System.nanoTime()));
                    budget.updateAndGet(tokens -> Math.min(MAX_BUDGET, tokens + 1));
                    return answer;
                } catch (InterruptedException e) {
                    interrupted = true;
                    inDoubt |= !(e instanceof Sharing.NotSentException);
                    if (!isReport || deadline - System.nanoTime() < 0) {
                        throw new AbortedException(e, inDoubt ? Effect.UNKNOWN : Effect.NONE);
                    }
                } catch (SemelException e) {
                    inDoubt |= e.effect() == Effect.UNKNOWN;
                    boolean isOlderNode = e.getCause() instanceof Wire.OlderNode;
                    if (isOlderNode && ++olderNodes < outage.nodeCount()) {
                        pause = 0;
                        continue;
                    }
                    long bound = MIN_BACKOFF_NANOS << Math.min(errors++, MAX_BACKOFF_DOUBLINGS);
                    failures += Outage.isFailure(e) ? 1 : 0;
                    // A probe's few tries are free, because the outage may have emptied the budget.
                    boolean probesNext = isProbe && Outage.isFailure(e) && outage.isDown();
                    pause = probesNext ? 0 : e.retryAfter().orElse(Duration.ZERO).toNanos()
                            + ThreadLocalRandom.current().nextLong(bound);
                    boolean hasTime = deadline - System.nanoTime() > pause + MIN_BACKOFF_NANOS;
                    boolean isOver = (kind == Kind.CLAIM || kind == Kind.STEP_REPORT) && outage.endsClaim(failures)
                            || isReport && isExitOverdue.getAsBoolean();
                    // A verdict that came too early needs fresh evidence, not a repeat.
                    if (!e.retryable() || e.code().equals("owner_may_act") || !hasTime || isOver || isOlderNode
                            || !(isReport || probesNext || withdraw())) {
                        throw inDoubt ? withUnknownEffect(e) : e;
                    }
                }
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    private boolean withdraw() {
        return budget.getAndUpdate(tokens -> tokens < RETRY_COST ? tokens : tokens - RETRY_COST) >= RETRY_COST;
    }

    /** "No effect" speaks for the last attempt only, so it must not hide an earlier one whose answer was lost. */
    private static SemelException withUnknownEffect(SemelException last) {
        if (last.effect() == Effect.UNKNOWN) {
            return last;
        }
        String note = "an earlier attempt got no answer and may have been applied";
        Duration retryAfter = last.retryAfter().orElse(null);
        return last instanceof UnavailableException
                ? new UnavailableException(note, Effect.UNKNOWN, retryAfter, last)
                : new SemelException(last.code(), last.getMessage() + "; " + note, Effect.UNKNOWN, retryAfter, last);
    }

    public static void sleep(long nanos) {
        try {
            TimeUnit.NANOSECONDS.sleep(nanos);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new AbortedException(e);
        }
    }

    private interface Try {
        JsonNode send(long nanosLeft) throws InterruptedException;
    }
}
