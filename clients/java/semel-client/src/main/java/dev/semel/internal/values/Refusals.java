package dev.semel.internal.values;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.Outcome;
import dev.semel.exception.DeclinedException;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import java.util.Optional;

/** {@link DeclinedException} as a stored outcome and as an HTTP response. See FORMAT.md. */
public final class Refusals {
    static final String HEADER = "semel-declined";
    private static final int STATUS = 422;

    private Refusals() {
    }

    public static Outcome outcome(DeclinedException refusal) {
        return Outcome.of(STATUS, "application/json", refusal.json()).withHeader(HEADER, "true");
    }

    /** Empty unless the error is a refusal. */
    public static Optional<Outcome> outcomeOf(Throwable error) {
        return Optional.ofNullable(Throwables.unwrap(error) instanceof DeclinedException found ? outcome(found) : null);
    }

    public static boolean isRefusal(Outcome outcome) {
        return outcome.headers().containsKey(HEADER);
    }

    /** A person who resolves a record may give it any body, or none. */
    public static void throwIfRefusal(Outcome outcome) {
        if (isRefusal(outcome)) {
            JsonNode data = Wire.parse(outcome.body());
            String text = outcome.bodyAsUtf8String();
            throw new DeclinedException(text.isEmpty() ? null : data.isMissingNode() ? text : data);
        }
    }

    /** It has no Semel-Error header, because it is an outcome that a filter or proxy in front should record. */
    public static Outcome response(DeclinedException refusal) {
        JsonNode problem = Wire.object().put("type", "https://docs.rs/semel/latest/semel/problems/#declined")
                .put("title", "The request was declined").put("status", STATUS).put("code", refusal.code())
                .put("retryable", false).set("data", Wire.parse(refusal.json().getBytes(UTF_8)));
        return Outcome.of(STATUS, "application/problem+json", Wire.bytes(problem))
                .withHeader("cache-control", "no-store")
                .withHeader("x-should-retry", "false").withHeader("stripe-should-retry", "false");
    }
}
