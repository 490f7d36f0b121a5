package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.stream.Stream;

/** Claims that are renewed, begun and reported together through the batch call. */
final class ClaimBatch implements AutoCloseable {
    /** Rows that may run again are begun ahead, as many as run in this time. */
    private static final long BEGIN_AHEAD_MILLIS = 1000;

    private final SemelClient client;
    /** Those whose reports have not been sent. */
    private final List<Claim> claims;
    private final Outcome done;
    private final long renewalMillis;
    private final Map<Claim, Pending> reports = new LinkedHashMap<>();
    /** The claims that the last call began, and when. The wall clock also counts a suspension of the machine. */
    private List<Claim> begun = List.of();
    private long begunAtMillis;
    private boolean hasFailed;
    private volatile boolean closed;
    private volatile Future<?> renewal;

    ClaimBatch(SemelClient client, List<Claim> claims) {
        this.client = client;
        this.claims = new CopyOnWriteArrayList<>(claims);
        this.done = client.codec().encode(null, null);
        claims.forEach(client.reports()::addOwner);
        renewalMillis = claims.stream().mapToLong(claim -> claim.lease().millis()).min().orElseThrow();
        scheduleRenewal();
    }

    /** A report, and the same as an item of a batch. */
    private record Pending(Report report, JsonNode item) {
    }

    static JsonNode item(String verb, JsonNode command) {
        return Wire.object().set(verb, command);
    }

    /**
     * Makes sure that these claims have just begun, unless they are cancelled. Its call also reports the earlier
     * ones, and begins those that may follow without a call.
     */
    void begin(List<Claim> next) {
        long elapsedMillis = Math.abs(System.currentTimeMillis() - begunAtMillis);
        if (elapsedMillis >= BEGIN_AHEAD_MILLIS || !begun.containsAll(next)) {
            Stream<Claim> ahead = claims.stream()
                    .filter(claim -> !reports.containsKey(claim))
                    .limit(reports.size() * BEGIN_AHEAD_MILLIS / Math.max(elapsedMillis, 1))
                    .takeWhile(ClaimBatch::mayBeginAhead);
            begun = Stream.concat(next.stream(), ahead).distinct().toList();
            long sentAt = System.nanoTime();
            hasFailed = true;
            List<JsonNode> answers = sendReports(items("begin", begun));
            hasFailed = false;
            begunAtMillis = System.currentTimeMillis();
            extended(begun, sentAt, "begin", answers);
        }
        List<Claim> starting = next.stream().filter(claim -> !claim.isCancelled()).toList();
        if (!starting.stream().allMatch(Claim::isLive)) {
            renew(starting);
        }
        starting.forEach(Claim::ensureLive);
    }

    /** Whether a rerun repeats the row. A recovering one waits, because {@code begin} checks its resend window. */
    private static boolean mayBeginAhead(Claim claim) {
        OnFailure method = claim.onFailure().orElse(OnFailure.HOLD);
        return (method == OnFailure.RESEND || method == OnFailure.RETRY) && !claim.isRecovering();
    }

    void complete(Claim claim) {
        JsonNode command = claim.command().set("outcome", done.toJson());
        reports.put(claim, new Pending(claim.completion(done), item("complete", command)));
    }

    void release(Claim claim, String evidence) {
        JsonNode command = claim.releaseCommand(evidence);
        reports.put(claim, new Pending(claim.releasing(evidence), item("release", command)));
    }

    void suspend(Claim claim, Throwable error) {
        JsonNode command = claim.suspendCommand(client.reasonFor(error), Throwables.hasEnded(error));
        reports.put(claim, new Pending(claim.suspension(command), item("suspend", command)));
    }

    /** Sends the reports, and releases every claim that has none. */
    @Override
    public void close() {
        claims.stream()
                .filter(claim -> !reports.containsKey(claim))
                .forEach(claim -> release(claim, Claim.NOT_STARTED));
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

    /** Returns the answers to the further commands. */
    private List<JsonNode> sendReports(List<JsonNode> further) {
        List<Pending> outcomes = new ArrayList<>();
        // Suspends go separately: a server without in_flight would reject the completions along with them.
        List<Pending> suspends = new ArrayList<>();
        reports.values().forEach(pending -> (pending.item().has("suspend") ? suspends : outcomes).add(pending));
        claims.removeAll(reports.keySet());
        try {
            List<JsonNode> answers = send(outcomes, further);
            Background.bestEffort(() -> send(suspends, List.of()));
            return answers;
        } catch (SemelException e) {
            suspends.forEach(pending -> client.reports().add(pending.report()));
            throw outcomes.stream().anyMatch(one -> one.item().has("complete")) ? new UnrecordedException(done, e) : e;
        } finally {
            reports.keySet().forEach(client.reports()::removeOwner);
            reports.clear();
        }
    }

    /** Queues the reports that the store did not take, and then throws. */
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
                error = e;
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
            client.reports().failed(pending.report(), refusal);
            throw refusal;
        }
        client.reports().send(pending.report());
    }

    private void scheduleRenewal() {
        renewal = client.background().scheduleRenewal(new Lease(System.nanoTime(), renewalMillis), this::renew);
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
        scheduleRenewal();
    }

    private void renew(List<Claim> some) {
        long sentAt = System.nanoTime();
        extended(some, sentAt, "renew", client.api().batch(items("renew", some), false));
    }

    private static List<JsonNode> items(String verb, List<Claim> some) {
        return some.stream().map(claim -> item(verb, claim.extendCommand())).toList();
    }

    private void extended(List<Claim> some, long sentAt, String verb, List<JsonNode> all) {
        Iterator<JsonNode> answers = all.iterator();
        SemelException error = null;
        for (Claim claim : some) {
            JsonNode answer = answers.next();
            if (!answer.has("refused")) {
                claim.extended(sentAt, answer.path(verb));
            } else if (claims.contains(claim)) {
                // Otherwise its report has overtaken this renewal.
                SemelException refusal = claim.explain(Wire.error(answer.get("refused")));
                if (claim.isCancelled()) {
                    claims.remove(claim);
                    client.reports().removeOwner(claim);
                } else {
                    claim.failed(refusal);
                    error = refusal;
                }
            }
        }
        if (error != null) {
            throw error;
        }
    }
}
