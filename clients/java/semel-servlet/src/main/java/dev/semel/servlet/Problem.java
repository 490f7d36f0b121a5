package dev.semel.servlet;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.HashMap;
import java.util.Map;
import java.util.stream.Collectors;

/** An error that the filter answers itself, as a problem document (RFC 9457) or in Stripe's form. */
final class Problem extends Exception {
    static final Map<String, Rules.ErrorCode> CODES =
            Rules.CODES.stream().collect(Collectors.toUnmodifiableMap(Rules.ErrorCode::name, code -> code));
    private static final long serialVersionUID = 1L;

    private final transient Rules.ProblemText text;
    private final long retryAfterMillis;

    Problem(Rules.ProblemText text) {
        this(text, text.detail(), 0);
    }

    Problem(Rules.ProblemText text, Object value) {
        this(text, text.detail().replace("{value}", value.toString()), 0);
    }

    /** A delay of 0 stands for the default. */
    Problem(Rules.ProblemText text, String detail, long retryAfterMillis) {
        super(detail, null, false, false);
        this.text = text;
        this.retryAfterMillis = retryAfterMillis > 0 ? retryAfterMillis : Rules.DEFAULT_RETRY_AFTER_MS;
    }

    static Problem in(KeySource source, Rules.ProblemText text) {
        return new Problem(text, source + ": " + text.detail(), 0);
    }

    String code() {
        return text.code();
    }

    boolean deniesEffect() {
        return text.effect().equals("none");
    }

    Reply toReply(Settings settings, RequestHead request) {
        Rules.ErrorCode code = CODES.get(code());
        int status = code().equals(Rules.PROBLEM_EXPIRED.code()) ? settings.expiredStatus : text.status();
        String url = settings.problemBase + code().replace('_', '-');
        Map<String, String> headers = headers(code);
        StoredResponse.expose(request, headers);
        if (deniesEffect()) {
            headers.putAll(new ClaimDetails(settings, request).proofOfRefusal());
        }
        ObjectNode body = JsonNodeFactory.instance.objectNode();
        if (settings.errors == ErrorStyle.STRIPE) {
            headers.put("content-type", "application/json");
            status = code().equals(Rules.PROBLEM_REUSED.code()) ? Rules.STRIPE_KEY_REUSED_STATUS : status;
            body.putObject("error").put("type", code.stripeType()).put("code", code.stripeCode())
                    .put("message", getMessage()).put("doc_url", url).put("effect", text.effect());
        } else if (Page.isWanted(request.headers())) {
            headers.put("content-type", Rules.PAGE_TYPE);
            String page = Page.of(code(), getMessage(), isRetryable(code), text.effect());
            return new Reply(status, headers, Bytes.utf8(page));
        } else {
            headers.put("content-type", "application/problem+json");
            body.put("type", url).put("title", code.title()).put("status", status).put("detail", getMessage())
                    .put("code", code()).put("retryable", isRetryable(code)).put("effect", text.effect());
        }
        return new Reply(status, headers, Bytes.utf8(body.toString()));
    }

    /** An SDK's automatic retries come within seconds, which is too soon for a key that waits for an operator. */
    private boolean isRetryable(Rules.ErrorCode code) {
        return code.retryable() && !text.equals(Rules.PROBLEM_INDETERMINATE);
    }

    private Map<String, String> headers(Rules.ErrorCode code) {
        Map<String, String> headers = new HashMap<>(Map.of("cache-control", "no-store", Rules.HEADER_ERROR, code()));
        Rules.HEADER_SHOULD_RETRY.forEach(name -> headers.put(name, Boolean.toString(isRetryable(code))));
        if (code.retryable()) {
            headers.put("retry-after", Long.toString((retryAfterMillis + 999) / 1000));
        }
        if (text.effect().equals("unknown")) {
            headers.put(Rules.HEADER_EFFECT, text.effect());
        }
        return headers;
    }
}
