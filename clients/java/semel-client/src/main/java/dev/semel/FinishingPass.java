package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.SemelException;
import java.time.Duration;
import java.time.Instant;
import java.util.HashSet;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;

/** One pass over the requests with steps that nobody has retried. */
record FinishingPass(SemelClient client, Steps.Finisher function) {
    /** A pass ends with the page on which it has tried this many requests. */
    private static final int MAX_REQUESTS = 100_000;
    // From conformance/http/rules.json: the 4xx that a route does not record, and the one that it does after a restore.
    private static final Set<Integer> UNRECORDED = Set.of(401, 403, 407, 408, 421, 425, 429);
    private static final int PAYMENT_REQUIRED = 402;

    int run(String operation, Duration olderThan) {
        Set<RecordId> tried = new HashSet<>();
        int finished = RouteOperations.spellings(operation).stream().mapToInt(one -> run(one, olderThan, tried)).sum();
        if (tried.isEmpty() && RouteOperations.isTemplate(operation)) {
            Log.warn("Found no request of " + operation + ". A route with path variables needs a fixed operation.");
        }
        return finished;
    }

    private int run(String operation, Duration olderThan, Set<RecordId> tried) {
        ObjectNode query = Wire.object().put("tenant", client.tenant()).put("operation", operation)
                .put("state", "indeterminate").put("older_than_ms", olderThan.toMillis());
        query.putArray("services").add(Objects.requireNonNullElse(client.service(), ""));
        int finished = 0;
        int unkept = 0;
        do {
            JsonNode page = client.api().call("list", query);
            for (JsonNode listed : page.path("records")) {
                RecordId id = RecordId.fromJson(listed.path("record"));
                if (!isDue(listed, olderThan)) {
                    continue;
                }
                // A request that fails again moves to the end of the list, so a pass may see it twice.
                if (!listed.path("has_kept_request").asBoolean()) {
                    unkept++;
                } else if (tried.add(id) && finish(id)) {
                    finished++;
                }
            }
            query.set("cursor", page.get("cursor"));
        } while (query.hasNonNull("cursor") && tried.size() < MAX_REQUESTS);
        if (unkept > 0) {
            Log.warn(unkept + " requests of " + operation + " cannot be finished, because they lack keepRequest");
        }
        return finished;
    }

    /** The wait grows with each attempt, so that an outage does not use up the policy's attempts_max. */
    private static boolean isDue(JsonNode listed, Duration olderThan) {
        int attempt = listed.path("attempt").asInt();
        return listed.path("has_steps").asBoolean() && !listed.path("durable").asBoolean()
                && listed.path("next").asText().equals("retry") && (attempt <= 1 || olderThan.isZero()
                || Instant.now().minus(olderThan.multipliedBy(attempt))
                        .isAfter(Instant.parse(Wire.text(listed, "since"))));
    }

    private boolean finish(RecordId id) {
        JsonNode found;
        try {
            found = client.api().call("get", id.command().put("with_outcome", true));
        } catch (SemelException e) {
            if (e.code().equals("not_found")) {
                return false;
            }
            throw e;
        }
        // Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
        if (found.path("steps").isEmpty() || !found.hasNonNull("kept_request")) {
            return false;
        }
        try (Claim claim = client.ask(client.prepare(RunRequest.resuming(found)), Duration.ZERO).granted()) {
            // A claim that is not recovering was freed meanwhile. Closing it frees it again.
            return claim != null && claim.isRecovering() && call(claim, new AbandonedRequest(found, client));
        }
    }

    private Object resultOf(Claim claim, AbandonedRequest request) throws Exception {
        Object value;
        try {
            value = function.finish(request, Steps.of(claim));
        } catch (Exception e) {
            return (request.isRoute() ? routeRefusal(claim, Throwables.unwrap(e)) : Throwables.refusal(e))
                    .orElseThrow(() -> e);
        }
        return request.rendered(value);
    }

    /** What the route would have recorded for this exception, if anything. */
    private Optional<Outcome> routeRefusal(Claim claim, Throwable error) {
        Optional<Outcome> response = error instanceof DeclinedException refusal
                ? Optional.of(Refusals.response(refusal)) : client.routeResponse(claim.id().operation(), error);
        if (response.isPresent() && response.get().status() != PAYMENT_REQUIRED
                && claim.onFailure().equals(Optional.of(OnFailure.RESEND))) {
            claim.suspendEnded("the handler refused a request of which a restore may have lost steps");
            return Optional.empty();
        }
        return response.filter(found -> found.status() / 100 == 4 && !UNRECORDED.contains(found.status()));
    }

    private boolean call(Claim claim, AbandonedRequest request) {
        try {
            client.runClaimed(claim, null, false, owned -> resultOf(owned, request));
            return true;
        } catch (Exception e) {
            if (e instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            Log.warn("Could not finish a request, and a later pass tries again: " + claim.describe() + ". " + e);
            return false;
        }
    }
}
