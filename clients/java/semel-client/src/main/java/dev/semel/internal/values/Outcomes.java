package dev.semel.internal.values;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.Outcome;
import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import java.util.Base64;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** An {@link Outcome} as the API and the receipts table have it. */
public final class Outcomes {
    private static final String NOT_STORED = "semel-not-stored";
    /** The largest body that, in base64 and with headers, fits the API's 4 MiB request limit. */
    private static final int MAX_BODY_BYTES = (3 << 20) - (32 << 10);
    private static final Set<String> REJECTIONS = Set.of("outcome_too_large", "request_too_large", "invalid_argument");

    private Outcomes() {
    }

    public static boolean isStored(Outcome outcome) {
        return !outcome.headers().containsKey(NOT_STORED);
    }

    /**
     * Sends an outcome and returns true, or only its status if Semel cannot keep it: a finished effect must not stay
     * in doubt.
     */
    public static boolean sendWithFallback(Outcome outcome, Consumer<ObjectNode> send) {
        String why = "too large";
        try {
            if (outcome.body().length <= MAX_BODY_BYTES) {
                send.accept(toJson(outcome));
                return true;
            }
        } catch (SemelException e) {
            if (!REJECTIONS.contains(e.code())) {
                throw e;
            }
            why = e.getMessage();
        }
        Log.warn("Completing a key without its result, which Semel cannot store: " + why);
        send.accept(toJson(withoutBody(outcome)));
        return false;
    }

    public static Outcome withoutBody(Outcome outcome) {
        Outcome bare = Outcome.notStored(outcome.status());
        return Refusals.isRefusal(outcome) ? bare.withHeader(Refusals.HEADER, "true") : bare;
    }

    public static ObjectNode toJson(Outcome outcome) {
        ObjectNode json =
                Wire.object().put("status", outcome.status()).put("content_type", outcome.contentType().orElse(null));
        outcome.headers().forEach(json.putObject("headers")::put);
        return json.put("body", Base64.getEncoder().encodeToString(outcome.body()));
    }

    public static Outcome fromJson(JsonNode json) {
        Outcome outcome = Outcome.of((int) Wire.number(json, "status"), json.path("content_type").textValue(),
                Base64.getDecoder().decode(json.path("body").asText("")));
        for (Map.Entry<String, String> header : Wire.strings(json.path("headers")).entrySet()) {
            outcome = outcome.withHeader(header.getKey(), header.getValue());
        }
        return outcome;
    }
}
