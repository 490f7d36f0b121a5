package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.time.Duration;
import java.util.Locale;

/** An error that the filter answers itself, as a problem document (RFC 9457) with the proxy's codes. */
final class Problem extends Exception {
    private static final long serialVersionUID = 1L;
    private static final String TYPE_BASE = "https://docs.rs/semel/latest/semel/problems/#";

    enum Code {
        INVALID_ARGUMENT(400, false, Effect.NONE, "The request is not valid"),
        KEY_MISSING(400, false, Effect.NONE, "Idempotency-Key is missing"),
        KEY_INVALID(400, false, Effect.NONE, "Idempotency-Key is not valid"),
        IN_PROGRESS(409, true, Effect.UNKNOWN, "A request is outstanding for this Idempotency-Key"),
        OUTCOME_INDETERMINATE(409, true, Effect.UNKNOWN, "The outcome is not known"),
        OUTCOME_NOT_STORED(409, false, Effect.UNKNOWN, "The outcome was not stored"),
        KEY_EXPIRED(410, false, Effect.UNKNOWN, "Idempotency-Key has expired"),
        BODY_TOO_LARGE(413, false, Effect.NONE, "The request body is too large"),
        KEY_REUSED(422, false, Effect.NONE, "Idempotency-Key is already used"),
        QUOTA_EXCEEDED(429, true, Effect.NONE, "Quota exceeded"),
        RATE_LIMITED(429, true, Effect.NONE, "Rate limit exceeded"),
        UNAVAILABLE(503, true, Effect.NONE, "The service is overloaded"),
        STORE_UNAVAILABLE(503, true, Effect.NONE, "The idempotency store is unavailable");

        private final int status;
        private final boolean retryable;
        private final Effect effect;
        private final String title;

        Code(int status, boolean retryable, Effect effect, String title) {
            this.status = status;
            this.retryable = retryable;
            this.effect = effect;
            this.title = title;
        }
    }

    private final Code code;
    private final Duration retryAfter;

    Problem(Code code, String detail) {
        this(code, detail, Duration.ZERO);
    }

    private Problem(Code code, String detail, Duration retryAfter) {
        super(detail, null, false, false);
        this.code = code;
        this.retryAfter = retryAfter;
    }

    /** Translates the failure of a claim or begin. The application has not seen the request. */
    static Problem of(SemelException error) {
        Duration after = error.retryAfter().orElse(Duration.ZERO);
        return switch (error.code()) {
            case "conflict" -> new Problem(Code.KEY_REUSED, "This key was already used for a different request, or "
                    + "with different credentials. Repeat the original request exactly, or use a new key.");
            case "in_progress" -> new Problem(Code.IN_PROGRESS, error.getMessage(), after);
            case "indeterminate" -> new Problem(Code.OUTCOME_INDETERMINATE, "The first request with this key may or "
                    + "may not have taken effect. Retry later with the same key, not with a new one.", after);
            case "expired" -> new Problem(Code.KEY_EXPIRED, error.getMessage());
            case "not_stored" -> new Problem(Code.OUTCOME_NOT_STORED, error.getMessage());
            case "invalid_argument" -> new Problem(Code.INVALID_ARGUMENT, error.getMessage());
            case "request_too_large" -> new Problem(Code.BODY_TOO_LARGE, error.getMessage());
            case "quota_exceeded" -> new Problem(Code.QUOTA_EXCEEDED, error.getMessage(), after);
            case "rate_limited" -> new Problem(Code.RATE_LIMITED, error.getMessage(), after);
            default -> {
                IdempotencyFilter.warn("Rejecting a request with 503. " + error.getMessage());
                yield new Problem(Code.STORE_UNAVAILABLE, "The request was not processed. Retry with the same key.");
            }
        };
    }

    void send(HttpServletResponse response) throws IOException {
        send(response, code.status);
    }

    void send(HttpServletResponse response, int status) throws IOException {
        String name = code.name().toLowerCase(Locale.ROOT);
        response.setStatus(status);
        response.setCharacterEncoding((String) null);
        response.setContentType("application/problem+json");
        response.setHeader("Cache-Control", "no-store");
        // An SDK's automatic retries come within seconds, which is too soon for an indeterminate key.
        String shouldRetry = Boolean.toString(code.retryable && code != Code.OUTCOME_INDETERMINATE);
        response.setHeader("Stripe-Should-Retry", shouldRetry);
        response.setHeader("X-Should-Retry", shouldRetry);
        if (code.retryable) {
            response.setHeader("Retry-After", Long.toString(Math.max(1, retryAfter.plusMillis(999).toSeconds())));
        }
        StoredResponse.exposeToBrowsers(response, "Retry-After, Stripe-Should-Retry, X-Should-Retry");
        ObjectNode body = JsonNodeFactory.instance.objectNode()
                .put("type", TYPE_BASE + name.replace('_', '-'))
                .put("title", code.title)
                .put("status", status)
                .put("detail", getMessage())
                .put("code", name)
                .put("retryable", code.retryable)
                .put("effect", code.effect.name().toLowerCase(Locale.ROOT));
        response.getOutputStream().write(body.toString().getBytes(UTF_8));
    }
}
