package dev.semel;

import static dev.semel.Lease.NEVER;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Outcomes;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.Stream;

/**
 * Claims the items of {@link Steps#each}, renews their leases, and reports how they have ended. No claim overtakes a
 * report, so the store never has more items open than run side by side. Times are in milliseconds.
 */
final class ItemWrites implements AutoCloseable {
    /** How long a report waits for a claim to travel with. */
    static final long CARRY_MILLIS = 20;

    private final SemelClient client;
    private final Api api;
    /** Held while a batch with reports or claims is under way. */
    private final ReentrantLock turn = new ReentrantLock();
    private final AtomicReference<SemelException> error = new AtomicReference<>();
    private final AtomicBoolean hasWarned = new AtomicBoolean();
    // Guarded by this.
    private final Map<Grant, Lease> leases = new HashMap<>();
    private final List<Waiting> reports = new ArrayList<>();
    private final Clock clock;
    private long slept;
    private Future<?> timer;
    private double timerAt = NEVER;
    private boolean isClosed;

    /** What the store has said to a claim. The grant is null unless the item may start. */
    record Claimed(Grant grant, JsonNode answer) {
    }

    /** A report, and the same as an item of a batch. The outcome is null unless it is a completion. */
    private record Waiting(Report report, JsonNode item, Outcome outcome, double sendAt) {
    }

    ItemWrites(SemelClient client, Api api) {
        this.client = client;
        this.api = api;
        this.clock = client.newClock();
    }

    /** Why a write has failed, or null. Its reports are then in the background queue, and the pass must end. */
    SemelException error() {
        return error.get();
    }

    void fail(SemelException cause) {
        error.compareAndSet(null, cause);
    }

    /** Sends the waiting reports and these claims. Returns no answers if that or an earlier write has failed. */
    List<Claimed> claim(List<ObjectNode> claims) {
        claims.forEach(claim -> client.reports().admit(RecordId.fromJson(claim.get("record"))));
        double sentAt;
        List<JsonNode> answers;
        turn.lock();
        try {
            sentAt = now();
            // A report that went alone may have failed meanwhile, and then its item is still open.
            answers = error() != null && !claims.isEmpty() ? List.of() : send(claims);
        } finally {
            turn.unlock();
        }
        List<Claimed> found = new ArrayList<>();
        for (JsonNode answer : answers) {
            boolean isGranted = answer.at("/claim/answer").asText().equals("new");
            Grant grant = isGranted ? new Grant(api, claims.get(found.size()), answer.get("claim")) : null;
            if (isGranted) {
                client.reports().addOwner(grant);
                own(grant, sentAt);
            }
            found.add(new Claimed(grant, answer));
        }
        return found;
    }

    /** Sends the waiting reports. */
    void flush() {
        claim(List.of());
    }

    /** Whether enough of its lease is left to start its effect. */
    synchronized boolean isLive(Grant item) {
        return leases.get(item).isLive(now());
    }

    void complete(Grant item, Outcome outcome) {
        ObjectNode command = item.completeCommand(Outcomes.toJson(outcome));
        add(new Report(item, "complete", outcome, sender -> item.sendCompletion(sender, command.deepCopy())),
                Wire.item("complete", command), outcome);
    }

    void release(Grant item, String evidence) {
        report(item, "release", item.releaseCommand(evidence));
    }

    void report(Grant item, String verb, ObjectNode command) {
        add(new Report(item, verb, null, sender -> sender.send(verb, command)), Wire.item(verb, command), null);
    }

    /** After an {@code Error}, leaves the reports to the background queue, and the leases to lapse. */
    @Override
    public synchronized void close() {
        isClosed = true;
        if (timer != null) {
            timer.cancel(false);
        }
        takeReports().forEach(this::queue);
        leases.keySet().forEach(client.reports()::removeOwner);
    }

    private synchronized void own(Grant item, double sentAt) {
        Lease lease = new Lease();
        lease.extend(sentAt, item.leaseMillis());
        leases.put(item, lease);
        wakeBy(lease.renewAt);
    }

    private synchronized void add(Report report, JsonNode item, Outcome outcome) {
        Waiting waiting = new Waiting(report, item, outcome, now() + CARRY_MILLIS);
        leases.remove(report.claim());
        if (isClosed) {
            queue(waiting);
        } else {
            reports.add(waiting);
            wakeBy(waiting.sendAt());
        }
    }

    private synchronized List<Waiting> takeReports() {
        List<Waiting> all = List.copyOf(reports);
        reports.clear();
        return all;
    }

    private void queue(Waiting waiting) {
        client.reports().add(waiting.report());
        client.reports().removeOwner(waiting.report().claim());
    }

    /** Needs the turn. Returns the answers to the claims. */
    private List<JsonNode> send(List<ObjectNode> claims) {
        List<Waiting> batch = takeReports();
        List<JsonNode> answers;
        try {
            answers = api.batch(Stream.concat(batch.stream().map(Waiting::item),
                    claims.stream().map(claim -> Wire.item("claim", claim))).toList(), !batch.isEmpty());
        } catch (RuntimeException | Error e) {
            SemelException cause = e instanceof SemelException known ? known
                    : new SemelException("internal", "A request to Semel has failed.", Effect.UNKNOWN, null, e);
            batch.forEach(waiting -> unrecorded(waiting, cause));
            fail(cause);
            if (cause.effect() == Effect.UNKNOWN) {
                claims.forEach(this::withdraw);
            }
            return List.of();
        }
        for (int at = 0; at < answers.size(); at++) {
            SemelException refusal = answers.get(at).has("refused") ? Wire.error(answers.get(at).get("refused")) : null;
            if (at < batch.size()) {
                reported(batch.get(at), refusal);
            } else if (refusal != null && (refusal.effect() == Effect.UNKNOWN || refusal.retryable())) {
                // A retryable one was sent again, and that try may have got no answer.
                withdraw(claims.get(at - batch.size()));
            }
        }
        return answers.subList(batch.size(), answers.size());
    }

    private void reported(Waiting waiting, SemelException refusal) {
        // After a refused release or suspend, the lease ends instead.
        if (refusal == null || waiting.outcome() == null && Report.isFinal(refusal)) {
            client.reports().removeOwner(waiting.report().claim());
        } else {
            unrecorded(waiting, refusal);
        }
    }

    private void unrecorded(Waiting waiting, SemelException cause) {
        fail(waiting.outcome() == null ? cause : new UnrecordedException(waiting.outcome(), cause));
        queue(waiting);
    }

    private void withdraw(ObjectNode claim) {
        client.reports().add(new Withdrawal(client, claim).report(api));
    }

    private synchronized void wakeBy(double at) {
        if (at < timerAt && !isClosed) {
            if (timer != null) {
                timer.cancel(false);
            }
            timerAt = at;
            timer = client.background().later(this::tick, at - now());
        }
    }

    /** Runs on the timer thread, because the pass may be blocked in the application's code. */
    private void tick() {
        List<Grant> due = new ArrayList<>();
        boolean isReportDue;
        synchronized (this) {
            double now = now();
            isReportDue = !reports.isEmpty() && now >= reports.getFirst().sendAt();
            double next = reports.isEmpty() ? NEVER : isReportDue ? now + CARRY_MILLIS : reports.getFirst().sendAt();
            for (Map.Entry<Grant, Lease> item : leases.entrySet()) {
                long pause = Lease.renewalPause(item.getKey().leaseMillis());
                // Leases that are nearly due share the request.
                if (now >= item.getValue().renewAt - pause / 2.0 && !isClosed) {
                    due.add(item.getKey());
                    item.getValue().renewAt = now + pause;
                }
                next = Math.min(next, item.getValue().renewAt);
            }
            timerAt = NEVER;
            wakeBy(next);
        }
        if (isReportDue && turn.tryLock()) {
            try {
                send(List.of());
            } finally {
                turn.unlock();
            }
        }
        renew(due);
    }

    private void renew(List<Grant> items) {
        double sentAt = now();
        try {
            List<JsonNode> answers =
                    api.batch(items.stream().map(item -> Wire.item("renew", item.extendCommand())).toList(), false);
            for (int at = 0; at < answers.size(); at++) {
                renewed(items.get(at), sentAt, answers.get(at));
            }
        } catch (SemelException e) {
            if (!hasWarned.getAndSet(true)) {
                Log.warn("Could not renew the leases of a step's items. " + e.getMessage());
            }
        }
    }

    private synchronized void renewed(Grant item, double sentAt, JsonNode answer) {
        // Its report may have overtaken the renewal.
        if (leases.containsKey(item) && answer.has("renew")) {
            leases.get(item).extend(sentAt, Wire.number(answer.get("renew"), "lease_ms"));
        }
    }

    /** It also counts the time for which the machine has slept. */
    private synchronized double now() {
        slept += clock.takeSleep();
        return clock.now() + slept;
    }
}
