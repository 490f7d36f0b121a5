package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.PendingException;
import dev.semel.exception.PendingException.State;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.Api;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.UUID;
import java.util.stream.Stream;

/** The requests that start an attempt or a step, and the questions for due calls and for a result. */
record DurableCalls(SemelClient client) {
    private static final Duration RETRY_DELAY = Duration.ofSeconds(1);
    /** How long a worker's request waits at the store. Some proxies end a request after 15 s. */
    private static final Duration DUE_WAIT = Duration.ofSeconds(12);
    /** The same if the client knows several nodes. Only a missing answer shows that a node has frozen or is cut off. */
    private static final Duration CLUSTER_WAIT = Duration.ofMillis(1500);
    /** If that answer is this late, the client leaves the node. */
    private static final Duration CLUSTER_MARGIN = Duration.ofSeconds(1);

    /** Says what the store's answer says about an open call. The reason is why this caller's attempt has ended. */
    static PendingException pending(String reason, JsonNode answer, boolean isAccepted, Throwable cause) {
        String held = answer.path("held").textValue();
        String until = answer.at("/waiting/until").textValue();
        State state = held != null ? State.HELD : until != null ? State.WAITING : Stream.of(State.values())
                .filter(one -> one.name().equalsIgnoreCase(answer.path("activity").asText())).findFirst().orElse(null);
        // While an attempt runs, the store's hint is the rest of its lease, and most attempts end far sooner.
        boolean isDue = (state == State.QUEUED || state == State.WAITING) && answer.has("retry_after_ms");
        String why = until != null ? "it waits until " + until + ", or for a wake" : reason != null ? reason
                : state == null ? "it is open" : "it is " + state.name().toLowerCase(Locale.ROOT);
        Map<String, Steps.Counts> counts = new HashMap<>();
        answer.path("step_items").forEach(one -> counts.put(
                Wire.text(one, "step"), new Steps.Counts(one.path("done").asLong(), one.path("declined").asLong())));
        return new PendingException(why, held, isDue ? Wire.retryAfter(answer) : RETRY_DELAY, cause,
                isAccepted || until != null || answer.path("accepted").asBoolean(),
                until == null ? null : Instant.parse(until), answer.at("/waiting/data").textValue(), state, counts);
    }

    /** For a claim that was not granted, or a question for a result. Throws unless the call has finished. */
    static Outcome outcomeIn(JsonNode answer) {
        if (is(answer, "in_progress")) {
            throw pending(null, answer, answer.has("feature_level"), null);
        }
        if (is(answer, "indeterminate")) {
            throw pending(answer.path("reason").asText(), answer, false, null);
        }
        return Replay.outcomeIn(answer);
    }

    private static boolean is(JsonNode answer, String kind) {
        return Wire.text(answer, "answer").equals(kind);
    }

    /** Adds to a body with a record what the claims of a call and of its steps share. */
    ObjectNode newClaim(ObjectNode body, JsonNode fingerprints) {
        if (!body.path("record").hasNonNull("tenant")) {
            body.withObject("/record").put("tenant", client.tenant());
        }
        if (client.service() != null) {
            body.put("service", client.service());
        }
        return body.put("attempt_id", UUID.randomUUID().toString()).set("fingerprints", fingerprints);
    }

    /** A call's claim, with the answer. With {@code keeps}, no failure of the running attempt frees the key. */
    ClaimAnswer claimCall(ObjectNode claim, Duration wait, boolean keeps) {
        return client.ask(keeps ? withSupports(claim).put("keep", true) : withSupports(claim), wait);
    }

    JsonNode due(ObjectNode query) {
        return client.api().callFailingFast("due", withSupports(query));
    }

    JsonNode waitForDue(ObjectNode query) throws InterruptedException {
        return client.api().knowsSeveralNodes()
                ? client.api().longPoll("due", withSupports(query), CLUSTER_WAIT, CLUSTER_MARGIN)
                : client.api().longPoll("due", withSupports(query), DUE_WAIT);
    }

    /** Asks again and again, because the node must answer within the time limit of one try. */
    JsonNode result(ObjectNode query, Duration wait) {
        long until = System.nanoTime() + wait.toNanos();
        while (true) {
            long askedAt = System.nanoTime();
            long nanos = Math.max(0, Math.min(until - askedAt, client.api().attemptNanos() / 2));
            JsonNode answer = client.api().call("result", query.put("wait_ms", nanos / 1_000_000));
            if (!is(answer, "in_progress") || answer.hasNonNull("held") || nanos == 0) {
                return answer;
            }
            Api.sleep(askedAt + Math.min(nanos, ClaimAnswer.PAUSE_NANOS) - System.nanoTime());
        }
    }

    /** A copy that says what this client supports. */
    private ObjectNode withSupports(ObjectNode body) {
        ObjectNode whole = Wire.object().setAll(body);
        whole.putArray("supports").add("calls").add("later").add("replays");
        if (client.context != null) {
            whole.withArray("supports").add("context");
        }
        return whole;
    }
}
