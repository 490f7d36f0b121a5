package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConflictException;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NotStoredException;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Outcomes;
import java.time.Duration;
import java.time.Instant;

/** The outcome of an earlier attempt. It is stale once the {@code valid_until} that it was stored with has passed. */
public record Replay(Outcome outcome, Instant completedAt, boolean stale) implements ClaimResult {
    /** Reads the answer to a claim that was not granted, and throws unless it holds an outcome. */
    static Replay fromAnswer(JsonNode answer) {
        String reason = answer.path("reason").asText("");
        return switch (Wire.text(answer, "answer")) {
            case "completed" -> completed(answer);
            case "conflict" -> throw new ConflictException();
            case "in_progress" -> throw new InProgressException(pollDelay(answer));
            case "indeterminate" -> throw answer.hasNonNull("step")
                    ? IndeterminateException.heldAt(
                            RecordId.fromJson(answer.get("step")), reason, Wire.retryAfter(answer))
                    : new IndeterminateException(reason, Wire.retryAfter(answer), answer.path("held").asText(""));
            case "expired" -> throw new ExpiredException(reason);
            default -> throw Wire.malformed("answer");
        };
    }

    /** Like {@link #fromAnswer}, but an outcome without a stored body counts too. */
    static Outcome outcomeIn(JsonNode answer) {
        if (!answer.path("answer").asText().equals("completed")) {
            return fromAnswer(answer).outcome();
        }
        Outcome found =
                answer.hasNonNull("outcome") ? Outcomes.fromJson(answer.get("outcome")) : Outcome.notStored(200);
        return answer.path("not_stored").asBoolean() ? Outcomes.withoutBody(found) : found;
    }

    /** The server's hint is the rest of the lease, but most attempts end much sooner: back off with their age. */
    private static Duration pollDelay(JsonNode answer) {
        long age = Duration.between(Instant.parse(Wire.text(answer, "since")), Instant.now()).toSeconds();
        return Duration.ofSeconds(Math.max(1, Math.min(age / 2, Wire.retryAfter(answer).toSeconds())));
    }

    private static Replay completed(JsonNode answer) {
        Outcome outcome = answer.path("not_stored").asBoolean() ? null : Outcomes.fromJson(answer.path("outcome"));
        if (outcome == null || !Outcomes.isStored(outcome)) {
            throw new NotStoredException("its result was too large or not serializable, and was not stored", null);
        }
        return new Replay(outcome, Instant.parse(Wire.text(answer, "completed_at")), answer.path("stale").asBoolean());
    }
}
