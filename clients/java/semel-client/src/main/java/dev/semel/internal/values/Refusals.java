package dev.semel.internal.values;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.Outcome;
import dev.semel.exception.DeclinedException;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import java.util.Optional;

/** {@link DeclinedException} as a stored outcome. See FORMAT.md. */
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
}
