package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;

/** Claims that are begun, renewed and reported together through the batch call. */
final class ClaimBatch implements AutoCloseable {
    private final SemelClient client;
    private final List<Claim> claims;
    private final Outcome done;
    private final Map<Claim, JsonNode> reports = new HashMap<>();
    private volatile boolean closed;
    private volatile Future<?> renewal;

    ClaimBatch(SemelClient client, List<Claim> claims) {
        this.client = client;
        this.claims = claims;
        this.done = client.codec().encode(null, null);
    }

    static JsonNode item(String verb, JsonNode command) {
        return Wire.object().set(verb, command);
    }

    void begin() {
        scheduleRenewal();
        extend("begin");
        if (!claims.stream().allMatch(Claim::isLive)) {
            extend("renew");
        }
    }

    void complete(Claim claim) {
        reports.put(claim, item("complete", claim.command().set("outcome", done.toJson())));
    }

    void release(Claim claim, String evidence) {
        if (!claim.mustNotRelease()) {
            reports.put(claim, item("release", claim.releaseCommand(evidence)));
        }
    }

    void suspend(Claim claim, Throwable error) {
        reports.put(claim, item("suspend", claim.suspendCommand(error.toString(), Claim.hasEnded(error))));
    }

    /** Sends the reports, and releases every claim that has none. */
    @Override
    public void close() {
        claims.stream()
                .filter(claim -> !reports.containsKey(claim))
                .forEach(claim -> release(claim, Claim.NOT_STARTED));
        List<JsonNode> items = claims.stream().filter(reports::containsKey).map(reports::get).toList();
        try {
            // Suspends go separately: a server without in_flight would reject the completions along with them.
            for (JsonNode answer : client.api().batch(items.stream().filter(i -> !i.has("suspend")).toList(), true)) {
                if (answer.has("refused")) {
                    throw Wire.error(answer.get("refused"));
                }
            }
        } catch (SemelException e) {
            throw items.stream().anyMatch(item -> item.has("complete")) ? new UnrecordedException(done, e) : e;
        } finally {
            closed = true;
            renewal.cancel(false);
        }
        Background.bestEffort(() -> client.api().batch(items.stream().filter(i -> i.has("suspend")).toList(), true));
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
                SemelClient.warn("Could not renew the leases of an import. " + e.getMessage());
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
