package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Log;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Outcomes;
import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.stream.Stream;

/** Grants that are renewed, begun and reported together through the batch call. */
final class ClaimBatch implements AutoCloseable {
    /** Rows that may run again are begun ahead, as many as run in this time. */
    private static final long BEGIN_AHEAD_MILLIS = 1000;

    private final SemelClient client;
    /** Those whose reports have not been sent. */
    private final List<Grant> claims;
    private final Outcome done;
    private final long renewalPause;
    private final Map<Grant, Pending> reports = new LinkedHashMap<>();
    private final Set<Grant> cancelled = ConcurrentHashMap.newKeySet();
    // Guarded by this.
    private final Map<Grant, Lease> leases = new HashMap<>();
    private final Clock clock;
    private long slept;
    /** The claims that the last call began, and when. */
    private List<Grant> begun = List.of();
    private double begunAt = -Lease.NEVER;
    private boolean hasFailed;
    private volatile boolean closed;
    private volatile Future<?> renewal;

    /** The clock counts from before the claims were sent. */
    ClaimBatch(SemelClient client, List<Grant> claims, Clock clock) {
        this.client = client;
        this.clock = clock;
        this.claims = new CopyOnWriteArrayList<>(claims);
        this.done = client.codec().encode(null, null);
        claims.forEach(claim -> extend(claim, 0, claim.leaseMillis()));
        claims.forEach(client.reports()::addOwner);
        renewalPause = Lease.renewalPause(claims.stream().mapToLong(Grant::leaseMillis).min().orElseThrow());
        renewal = client.background().later(this::renew, renewalPause);
    }

    /** A report, and the same as an item of a batch. */
    private record Pending(Report report, JsonNode item) {
    }

    /**
     * Makes sure that these claims have just begun, unless they are cancelled. Its call also reports the earlier
     * ones, and begins those that may follow without a call.
     */
    void begin(List<Grant> next) {
        double elapsed = now() - begunAt;
        if (elapsed >= BEGIN_AHEAD_MILLIS || !begun.containsAll(next)) {
            Stream<Grant> ahead = claims.stream()
                    .filter(claim -> !reports.containsKey(claim))
                    .limit((long) (reports.size() * BEGIN_AHEAD_MILLIS / Math.max(elapsed, 1)))
                    .takeWhile(ClaimBatch::mayBeginAhead);
            begun = Stream.concat(next.stream(), ahead).distinct().toList();
            double sentAt = now();
            hasFailed = true;
            List<JsonNode> answers = sendReports(items("begin", begun));
            hasFailed = false;
            begunAt = now();
            extended(begun, sentAt, "begin", answers);
        }
        List<Grant> starting = next.stream().filter(claim -> !isCancelled(claim)).toList();
        if (!areLive(starting)) {
            renew(starting);
        }
        if (!areLive(starting)) {
            throw new LeaseLostException();
        }
    }

    boolean isCancelled(Grant claim) {
        return cancelled.contains(claim);
    }

    /** Whether a rerun repeats the row. A recovering one waits, because {@code begin} checks its resend window. */
    private static boolean mayBeginAhead(Grant claim) {
        OnFailure method = Wire.onFailure(claim.grant).orElse(OnFailure.HOLD);
        return (method == OnFailure.RESEND || method == OnFailure.RETRY) && !claim.isRecovering();
    }

    void complete(Grant claim) {
        ObjectNode command = claim.completeCommand(Outcomes.toJson(done));
        Report report = new Report(claim, "complete", done, sender -> claim.sendCompletion(sender, command.deepCopy()));
        reports.put(claim, new Pending(report, Wire.item("complete", command)));
    }

    void release(Grant claim, String evidence) {
        report(claim, "release", claim.releaseCommand(evidence));
    }

    void suspend(Grant claim, Throwable error) {
        String reason = client.reasonFor(error) + Throwables.adviceOnHidden(error);
        report(claim, "suspend", claim.suspendCommand(reason, Throwables.hasEnded(error)));
    }

    private void report(Grant claim, String verb, JsonNode command) {
        Report report = new Report(claim, verb, null, sender -> sender.send(verb, command));
        reports.put(claim, new Pending(report, Wire.item(verb, command)));
    }

    /** Sends the reports, and releases every claim that has none. */
    @Override
    public void close() {
        claims.stream()
                .filter(claim -> !reports.containsKey(claim))
                .forEach(claim -> release(claim, Grant.NOT_STARTED));
        try {
            if (hasFailed) {
                // The caller has waited for the store once already.
                reports.values().forEach(pending -> client.reports().add(pending.report()));
            } else {
                sendReports(List.of());
            }
        } finally {
            closed = true;
            renewal.cancel(false);
            claims.forEach(client.reports()::removeOwner);
        }
    }

    /** Returns the answers to the further commands. Queues the reports that the store did not take. */
    private List<JsonNode> sendReports(List<JsonNode> further) {
        List<Pending> batch = List.copyOf(reports.values());
        claims.removeAll(reports.keySet());
        try {
            return send(batch, further);
        } catch (SemelException e) {
            throw batch.stream().anyMatch(one -> one.item().has("complete")) ? new UnrecordedException(done, e) : e;
        } finally {
            reports.keySet().forEach(client.reports()::removeOwner);
            reports.clear();
        }
    }

    private List<JsonNode> send(List<Pending> batch, List<JsonNode> further) {
        List<JsonNode> all;
        try {
            List<JsonNode> items = Stream.concat(batch.stream().map(Pending::item), further.stream()).toList();
            all = client.api().batch(items, !batch.isEmpty());
        } catch (SemelException e) {
            batch.forEach(pending -> client.reports().add(pending.report()));
            throw e;
        }
        Iterator<JsonNode> answers = all.iterator();
        SemelException error = null;
        for (Pending pending : batch) {
            JsonNode refusal = answers.next().get("refused");
            try {
                if (refusal != null) {
                    followUp(pending, Wire.error(refusal));
                }
            } catch (SemelException e) {
                client.reports().failed(pending.report(), e);
                // After a refused suspend, the lease lapses with the same result.
                error = pending.item().has("suspend") ? error : e;
            }
        }
        if (error != null) {
            throw error;
        }
        return all.subList(batch.size(), all.size());
    }

    /** Throws unless the report succeeds when it is sent alone with its proof. */
    private void followUp(Pending pending, SemelException refusal) {
        if (!pending.item().has("complete") || !pending.report().claim().needsProof(refusal)) {
            throw refusal;
        }
        client.reports().sendNow(pending.report(), client.api()::report);
    }

    private void renew() {
        if (closed) {
            return;
        }
        try {
            renew(List.copyOf(claims));
        } catch (SemelException e) {
            if (!closed) {
                Log.warn("Could not renew the leases of an import. " + e.getMessage());
            }
        }
        renewal = client.background().later(this::renew, renewalPause);
    }

    private void renew(List<Grant> some) {
        double sentAt = now();
        extended(some, sentAt, "renew", client.api().batch(items("renew", some), false));
    }

    private static List<JsonNode> items(String verb, List<Grant> some) {
        return some.stream().map(claim -> Wire.item(verb, claim.extendCommand())).toList();
    }

    private void extended(List<Grant> some, double sentAt, String verb, List<JsonNode> all) {
        Iterator<JsonNode> answers = all.iterator();
        SemelException error = null;
        for (Grant claim : some) {
            JsonNode answer = answers.next();
            if (!answer.has("refused")) {
                extend(claim, sentAt, Wire.number(answer.path(verb), "lease_ms"));
            } else if (claims.contains(claim)) {
                // Otherwise its report has overtaken this renewal.
                SemelException refusal = Wire.error(answer.get("refused"));
                if (claim.isCancelled(refusal)) {
                    cancelled.add(claim);
                    claims.remove(claim);
                    client.reports().removeOwner(claim);
                } else {
                    refused(claim, refusal);
                    error = refusal;
                }
            }
        }
        if (error != null) {
            throw error;
        }
    }

    private synchronized void extend(Grant claim, double sentAt, long millis) {
        leases.computeIfAbsent(claim, absent -> new Lease()).extend(sentAt, millis);
    }

    private synchronized void refused(Grant claim, SemelException refusal) {
        if (Grant.endsOwnership(refusal)) {
            leases.get(claim).end();
        }
    }

    private synchronized boolean areLive(List<Grant> some) {
        double now = now();
        return some.stream().allMatch(claim -> leases.get(claim).isLive(now));
    }

    /** It also counts the time for which the machine has slept. */
    private synchronized double now() {
        slept += clock.takeSleep();
        return clock.now() + slept;
    }
}
