package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.util.RawValue;
import dev.semel.MiddlewareSupport;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.Effect;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import java.time.Duration;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;

/**
 * The HTTP response and the gRPC status for an error of a durable function, as {@code semel-fetch} understands them.
 * They show the data of a refusal or a wait, and no other text. This class needs no servlet container.
 */
public final class ErrorAnswer {
    private static final int INTERNAL_ERROR = 500;
    private static final String STORE_DOWN = "store_down";
    private static final Map<String, Rules.CallAnswer> ROWS =
            Rules.CALL_ANSWERS.stream().collect(Collectors.toUnmodifiableMap(Rules.CallAnswer::name, row -> row));
    private static final System.Logger LOG = System.getLogger(ErrorAnswer.class.getName());

    private final SemelException error;
    private final Rules.CallAnswer row;
    private final boolean isAccepted;
    private final boolean isPage;

    private ErrorAnswer(SemelException error, boolean allows202, boolean isPage) {
        this.isPage = isPage;
        this.error = error;
        this.row = ROWS.get(rowOf(error));
        this.isAccepted = allows202 && error instanceof PendingException pending && pending.isAccepted()
                && Rules.CALL_ACCEPTED_STATES.contains(row.state());
    }

    /** Logs a programming error and a failure of the store, because the answer does not show its cause. */
    public static ErrorAnswer of(SemelException error) {
        return new ErrorAnswer(error, false, false).logged();
    }

    private ErrorAnswer logged() {
        if (status() == INTERNAL_ERROR) {
            LOG.log(System.Logger.Level.ERROR, "a call is answered with an internal error", error);
        } else if (row.name().equals(STORE_DOWN)) {
            LOG.log(System.Logger.Level.WARNING, "a call is answered with 503, because Semel cannot be used", error);
        }
        return this;
    }

    /** What an adapter answers. A programming error is left to the framework, which logs it. */
    static Optional<Reply> forAdapter(Throwable error, UnaryOperator<String> requestHeader) {
        return Throwables.unwrap(error) instanceof SemelException own && MiddlewareSupport.isAnswerable(own)
                ? Optional.of(new ErrorAnswer(own, false, false)).filter(answer -> answer.status() != INTERNAL_ERROR)
                        .map(answer -> answer.logged().forRequest(requestHeader))
                        .map(answer -> new Reply(answer.status(), answer.headers(), Bytes.of(answer.body())))
                : Optional.empty();
    }

    /**
     * A copy that answers 202 for a pending call, if the store has promised that it goes on. Use it only if the route's
     * callers know that a 202 is no success, and the route has no other effect.
     */
    public ErrorAnswer allow202() {
        return new ErrorAnswer(error, true, isPage);
    }

    /**
     * A copy whose body is an HTML page and not JSON, if a browser has submitted a form.
     *
     * @param requestHeader returns the request's header of a name or null, as {@code request::getHeader} does
     */
    public ErrorAnswer forRequest(UnaryOperator<String> requestHeader) {
        Headers headers = new Headers();
        headers.addIfAbsent("content-type", requestHeader.apply("content-type"));
        headers.addIfAbsent("accept", requestHeader.apply("accept"));
        return new ErrorAnswer(error, isAccepted, Page.isWanted(headers));
    }

    public int status() {
        return isAccepted ? Rules.CALL_ACCEPTED_STATUS : row.status();
    }

    /** By lower-case name, with the content type. */
    public Map<String, String> headers() {
        String type = isPage ? Rules.PAGE_TYPE : "application/problem+json";
        Map<String, String> headers = new HashMap<>(Map.of("cache-control", "no-store", "content-type", type));
        Rules.HEADER_SHOULD_RETRY.forEach(name -> headers.put(name, Boolean.toString(row.retryable())));
        // A refusal is an outcome, which a filter or proxy in front should record.
        if (!(error instanceof DeclinedException)) {
            headers.put(Rules.HEADER_ERROR, code());
        }
        if (row.retryable()) {
            Duration delay = error.retryAfter().filter(given -> given.compareTo(Duration.ZERO) > 0)
                    .orElse(Duration.ofMillis(Rules.DEFAULT_RETRY_AFTER_MS));
            headers.put("retry-after", Long.toString(delay.plusSeconds(1).minusNanos(1).toSeconds()));
        }
        if (row.effect().equals("unknown")) {
            headers.put(Rules.HEADER_EFFECT, row.effect());
        }
        if (isAccepted) {
            // A page on another origin that cannot read Semel-Effect would take this for a success.
            headers.put(StoredResponse.EXPOSE_HEADERS, Rules.CALL_ACCEPTED_EXPOSED);
        }
        return Map.copyOf(headers);
    }

    public byte[] body() {
        if (isPage) {
            String detail = error instanceof DeclinedException refusal ? reasonShown(refusal) : row.detail();
            return Page.of(code(), detail, row.retryable(), row.effect()).getBytes(UTF_8);
        }
        ObjectNode body = Wire.object().put("type", row.typeUri()).put("title", row.title()).put("status", status());
        if (error instanceof DeclinedException refusal) {
            body.put("code", code()).put("retryable", false).putRawValue("data", new RawValue(refusal.json()));
        } else {
            body.put("detail", row.detail()).put("code", code()).put("retryable", row.retryable())
                    .put("effect", row.effect());
        }
        if (!row.state().isEmpty()) {
            body.put("state", row.state());
        }
        if (error instanceof PendingException pending) {
            pending.json().ifPresent(data -> body.putRawValue("data", new RawValue(data)));
        }
        return body.toString().getBytes(UTF_8);
    }

    /** For {@code Status.fromCodeValue}. Only a refusal is FAILED_PRECONDITION. */
    public int grpcCode() {
        return row.grpc();
    }

    public String grpcMessage() {
        if (!(error instanceof DeclinedException refusal)) {
            return row.code() + ": " + row.detail();
        }
        // gRPC percent-encodes its message, and a client may turn over 8 KiB of trailers into a reason to retry.
        int size = Bytes.utf8(refusal.json()).chars().map(one -> one == '%' || one > '~' ? 3 : 1).sum();
        return row.code() + ": " + (size > Rules.CALL_GRPC_DATA_BYTES_MAX ? "null" : refusal.json());
    }

    private String reasonShown(DeclinedException refusal) {
        JsonNode data = Wire.parse(refusal.json().getBytes(UTF_8));
        if (data.isNull()) {
            return row.title();
        }
        return data.isTextual() ? data.asText() : data.toString();
    }

    private String code() {
        return isAccepted ? Rules.CALL_ACCEPTED_CODE : row.code();
    }

    private static String rowOf(SemelException error) {
        if (error instanceof PendingException pending) {
            return pending.state().map(state -> state.name().toLowerCase(Locale.ROOT)).orElse("unfinished");
        }
        if (error instanceof ExpiredException old
                && String.valueOf(old.reason()).matches("too_old|forgotten|cancelled")) {
            return old.reason();
        }
        if (error instanceof DeclinedException || MiddlewareSupport.isUnknownCall(error)) {
            return error.code();
        }
        return switch (error.code()) {
            case "key_missing", "key_invalid", "principal_missing", "arguments_too_large", "no_effect", "conflict",
                "in_progress", "indeterminate", "expired", "not_stored" -> error.code();
            case "invalid_argument", "quota_exceeded", "rate_limited" ->
                error.effect() != Effect.NONE ? "unfinished" : error.code();
            case "other_key" -> error.retryable() ? "failed" : "misconfigured";
            // A refusal by the store, as of an expired token, says nothing about what an earlier attempt has done.
            default -> error.effect() != Effect.NONE ? "unfinished"
                    : error instanceof ConfigurationException ? "misconfigured" : STORE_DOWN;
        };
    }
}
