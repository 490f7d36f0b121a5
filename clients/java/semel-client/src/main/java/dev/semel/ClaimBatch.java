package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;

/** Claims that are begun, renewed and reported together through the batch call. */
final class ClaimBatch implements AutoCloseable {
    private final SemelClient client;
    private final List<Claim> claims;
    private final Outcome done;
    private final Map<Claim, Pending> reports = new LinkedHashMap<>();
    private volatile boolean closed;
    private volatile Future<?> renewal;

    ClaimBatch(SemelClient client, List<Claim> claims) {
        this.client = client;
        this.claims = claims;
        this.done = client.codec().encode(null, null);
    }

    /** A report, and the same as an item of a batch. */
    private record Pending(Report report, JsonNode item) {
    }

    static JsonNode item(String verb, JsonNode command) {
        return Wire.object().set(verb, command);
    }

    void begin() {
        claims.forEach(client.reports()::addOwner);
        scheduleRenewal();
        extend("begin");
        if (!claims.stream().allMatch(Claim::isLive)) {
            extend("renew");
        }
    }

    void complete(Claim claim) {
        JsonNode command = claim.command().set("outcome", done.toJson());
        reports.put(claim, new Pending(claim.completion(done), item("complete", command)));
    }

    void release(Claim claim, String evidence) {
        JsonNode command = claim.releaseCommand(evidence);
        reports.put(claim, new Pending(claim.releaseUnlessRetaken(evidence), item("release", command)));
    }

    void suspend(Claim claim, Throwable error) {
        JsonNode command = claim.suspendCommand(client.reasonFor(error), Claim.hasEnded(error));
        reports.put(claim, new Pending(claim.suspension(command), item("suspend", command)));
    }

    /** Sends the reports, and releases every claim that has none. */
    @Override
    public void close() {
        claims.stream()
                .filter(claim -> !reports.containsKey(claim))
                .forEach(claim -> release(claim, Claim.NOT_STARTED));
        List<Pending> outcomes = new ArrayList<>();
        // Suspends go separately: a server without in_flight would reject the completions along with them.
        List<Pending> suspends = new ArrayList<>();
        reports.forEach((claim, pending) -> {
            if (pending.item().has("release") && claim.mayBeRetaken()) {
                client.reports().add(pending.report());
            } else {
                (pending.item().has("suspend") ? suspends : outcomes).add(pending);
            }
        });
        try {
            send(outcomes);
            Background.bestEffort(() -> send(suspends));
        } catch (SemelException e) {
            suspends.forEach(pending -> client.reports().add(pending.report()));
            throw outcomes.stream().anyMatch(one -> one.item().has("complete")) ? new UnrecordedException(done, e) : e;
        } finally {
            closed = true;
            renewal.cancel(false);
            claims.forEach(client.reports()::removeOwner);
        }
    }

    /** Queues the reports that the store did not take, and then throws. */
    private void send(List<Pending> batch) {
        Iterator<JsonNode> answers;
        try {
            answers = client.api().batch(batch.stream().map(Pending::item).toList(), true).iterator();
        } catch (SemelException e) {
            batch.forEach(pending -> client.reports().add(pending.report()));
            throw e;
        }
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
        long shortest = claims.stream().mapToLong(claim -> claim.lease().millis()).min().orElseThrow();
        renewal = client.background().scheduleRenewal(new Lease(System.nanoTime(), shortest), this::renew);
    }

    private void renew() {
        if (closed) {
            return;
        }
        try {
            extend("renew");
        } catch (SemelException e) {
            if (!closed) {
                Log.warn("Could not renew the leases of an import. " + e.getMessage());
            }
        }
        scheduleRenewal();
    }

    private void extend(String verb) {
        long sentAt = System.nanoTime();
        List<JsonNode> items = claims.stream().map(claim -> item(verb, claim.extendCommand())).toList();
        Iterator<JsonNode> answers = client.api().batch(items, false).iterator();
        SemelException error = null;
        for (Claim claim : claims) {
            JsonNode answer = answers.next();
            if (answer.has("refused")) {
                error = Wire.error(answer.get("refused"));
                claim.failed(error);
            } else {
                claim.extended(sentAt, answer.path(verb));
            }
        }
        if (error != null) {
            throw error;
        }
    }
}
