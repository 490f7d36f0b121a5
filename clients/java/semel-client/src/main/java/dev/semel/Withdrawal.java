package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.Api;
import java.time.Duration;
import java.util.Optional;
import java.util.Set;

/** Releases whatever an unanswered claim was granted. See "Unanswered claims" in conformance/clients/README.md. */
final class Withdrawal {
    /** How long an unanswered claim is assumed to be on its way into the store's log. */
    private static final Duration IN_FLIGHT = Duration.ofSeconds(5);
    /** Short, so that a repeated claim frees its key even if the release is lost. */
    private static final int REPEAT_LEASE_MILLIS = 100;
    private static final Set<String> OPEN = Set.of("in_progress", "indeterminate");
    private static final Set<String> NO_RECORD = Set.of("not_found", "forbidden");

    private final SemelClient client;
    private final ObjectNode claim;
    private final RecordId id;
    private final long failedAt = System.nanoTime();

    Withdrawal(SemelClient client, ObjectNode claim) {
        this.client = client;
        // No handler will run, so the queue need not hold the request.
        this.claim = claim.deepCopy().without(Grant.PAYLOADS);
        this.id = RecordId.fromJson(claim.get("record"));
    }

    Report report(Api run) {
        JsonNode noGrant = Wire.object().put("fence", 0);
        return new Report(new Grant(run, claim, noGrant), "release", null, this::send);
    }

    private void send(Api.Sender sender) {
        boolean isRecent = System.nanoTime() - failedAt < IN_FLIGHT.toNanos();
        // The lease of a staged claim frees its key. The store stages a call by itself.
        if (isRecent || !claim.path("staged").asBoolean() && !claim.has("steps")) {
            findGrant(sender, isRecent).ifPresent(grant ->
                    sender.send("release", new Grant(client.api(), claim, grant).releaseCommand(Grant.NOT_STARTED)));
        }
    }

    /** Reads first, because a repeat could take over from another attempt. */
    private Optional<JsonNode> findGrant(Api.Sender sender, boolean isRecent) {
        long askedAt = System.nanoTime();
        Optional<JsonNode> record = read(sender);
        if (record.isEmpty() && !isRecent) {
            // The read may have overtaken the claim.
            long due = client.reports().secondLookAt(failedAt);
            if (askedAt - due < 0) {
                Api.sleep(due - System.nanoTime());
                record = read(sender);
            }
        }
        // A step or an item cannot be staged, so a repeat whose release is lost would hold it. A call would lack its
        // input.
        if (record.isPresent() || !isRecent || claim.has("step_of") || claim.has("item_of") || claim.has("durable")) {
            return record.filter(this::isOwn);
        }
        JsonNode repeat = claim.deepCopy().put("staged", true)
                .put("lease_ms", REPEAT_LEASE_MILLIS).put("ttl_ms", IN_FLIGHT.toMillis());
        return Optional.of(sender.send("claim", repeat))
                .filter(answer -> Wire.text(answer, "answer").equals("new") && !answer.path("nested").asBoolean());
    }

    private Optional<JsonNode> read(Api.Sender sender) {
        try {
            return Optional.of(sender.send("get", id.command()));
        } catch (SemelException e) {
            if (NO_RECORD.contains(e.code())) {
                return Optional.empty();
            }
            throw e;
        }
    }

    /** Attempt 0 was never granted: it records a claim that a restore left in doubt. */
    private boolean isOwn(JsonNode found) {
        return OPEN.contains(found.path("state").asText()) && found.path("attempt").asInt() > 0
                && found.path("attempt_id").equals(claim.get("attempt_id"));
    }
}
