package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.SemelException;
import java.time.Duration;
import java.util.Objects;

/** One pass over the requests with steps that nobody has retried. */
record FinishingPass(SemelClient client, Steps.Finisher function) {
    int run(String operation, Duration olderThan) {
        ObjectNode query = Wire.object().put("tenant", client.tenant()).put("operation", operation)
                .put("state", "indeterminate").put("older_than_ms", olderThan.toMillis());
        query.putArray("services").add(Objects.requireNonNullElse(client.service(), ""));
        int finished = 0;
        while (true) {
            JsonNode page = client.api().call("list", query);
            for (JsonNode listed : page.path("records")) {
                if (listed.path("has_steps").asBoolean() && listed.path("has_kept_request").asBoolean()
                        && listed.path("next").asText().equals("retry")
                        && finish(RecordId.fromJson(listed.path("record")))) {
                    finished++;
                }
            }
            if (!page.hasNonNull("cursor")) {
                return finished;
            }
            query.set("cursor", page.get("cursor"));
        }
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
        RunRequest request = RunRequest.builder()
                .tenant(id.tenant()).principal(id.principal()).operation(id.operation()).key(id.key()).steps(true)
                .withMembers(found.<ObjectNode>deepCopy().retain("fingerprints")).build();
        try (Claim claim = client.ask(client.prepare(request), Duration.ZERO).granted()) {
            // A claim that is not recovering was freed meanwhile. Closing it frees it again.
            return claim != null && claim.isRecovering()
                    && call(claim, new AbandonedRequest(id, Wire.text(found, "kept_request"), client.codec()));
        }
    }

    private boolean call(Claim claim, AbandonedRequest request) {
        try {
            client.runClaimed(claim, null, false, owned -> function.finish(request, Steps.of(owned)));
            return true;
        } catch (Exception e) {
            if (e instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            Log.warn("Could not finish a request, and the next pass tries again: " + claim.describe() + ". " + e);
            return false;
        }
    }
}
