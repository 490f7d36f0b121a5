package dev.semel.servlet;

import dev.semel.MiddlewareSupport;
import dev.semel.Outcome;
import dev.semel.internal.values.Refusals;
import dev.semel.internal.Throwables;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.Effect;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/**
 * The HTTP response and the gRPC status for an error of a durable function, as {@code semel-fetch} understands them.
 * They show the data of a refusal or a wait, and no other text. This class needs no servlet container.
 */
public final class ErrorAnswer {
    private static final int INTERNAL_ERROR = 500;
    private static final int ALREADY_EXISTS = 6;
    private static final int FAILED_PRECONDITION = 9;
    private static final int UNAVAILABLE = 14;
    /** INVALID_ARGUMENT, UNAUTHENTICATED, NOT_FOUND, RESOURCE_EXHAUSTED and INTERNAL, by HTTP status. */
    private static final Map<Integer, Integer> GRPC_CODES =
            Map.of(400, 3, 413, 3, 401, 16, 404, 5, 429, 8, INTERNAL_ERROR, 13);
    /** A gRPC client may turn over 8 KiB of trailers into RESOURCE_EXHAUSTED, which looks like a reason to retry. */
    private static final int MAX_GRPC_DATA_BYTES = 7680;
    private static final System.Logger LOG = System.getLogger(ErrorAnswer.class.getName());

    private final Reply reply;
    private final int grpcCode;
    private final String grpcMessage;

    private ErrorAnswer(Reply reply, int grpcCode, String grpcMessage) {
        this.reply = reply;
        this.grpcCode = grpcCode;
        this.grpcMessage = grpcMessage;
    }

    /** Logs an error that gets a 500, because the answer does not show its cause. */
    public static ErrorAnswer of(SemelException error) {
        ErrorAnswer answer = unlogged(error);
        if (answer.status() == INTERNAL_ERROR) {
            LOG.log(System.Logger.Level.ERROR, "a call is answered with an internal error", error);
        }
        return answer;
    }

    private static ErrorAnswer unlogged(SemelException error) {
        if (error instanceof DeclinedException refusal) {
            Outcome response = Refusals.response(refusal);
            Reply reply = new Reply(response.status(), response.headers(), Bytes.of(response.body()))
                    .withHeader("content-type", response.contentType().orElseThrow());
            // gRPC percent-encodes its message.
            int size = Bytes.utf8(refusal.json()).chars().map(one -> one == '%' || one > '~' ? 3 : 1).sum();
            return new ErrorAnswer(
                    reply, FAILED_PRECONDITION, "declined: " + (size > MAX_GRPC_DATA_BYTES ? "null" : refusal.json()));
        }
        Problem problem = problemOf(error);
        Reply reply = problem.toReply(new Settings(),
                new RequestHead("POST", "/", null, Headers.collect(List.of(), name -> List.of()), List.of()));
        if (error instanceof PendingException pending && pending.json().isPresent()) {
            String data = Bytes.utf8(",\"data\":" + pending.json().get() + "}");
            reply = new Reply(reply.status(), reply.headers(), Bytes.withoutSuffix(reply.body(), "}") + data);
        }
        int otherCode = problem.errorCode().retryable() ? UNAVAILABLE : ALREADY_EXISTS;
        return new ErrorAnswer(reply, GRPC_CODES.getOrDefault(reply.status(), otherCode),
                problem.code() + ": " + problem.getMessage());
    }

    /** What an adapter answers. A programming error is left to the framework, which logs it. */
    static Optional<Reply> forAdapter(Throwable error) {
        return Throwables.unwrap(error) instanceof SemelException own && MiddlewareSupport.isAnswerable(own)
                ? Optional.of(unlogged(own).reply).filter(reply -> reply.status() != INTERNAL_ERROR)
                : Optional.empty();
    }

    public int status() {
        return reply.status();
    }

    /** By lower-case name, with the content type. */
    public Map<String, String> headers() {
        return Map.copyOf(reply.headers());
    }

    public byte[] body() {
        return Bytes.toArray(reply.body());
    }

    /** For {@code Status.fromCodeValue}. Only a refusal is FAILED_PRECONDITION. */
    public int grpcCode() {
        return grpcCode;
    }

    public String grpcMessage() {
        return grpcMessage;
    }

    private static Problem problemOf(SemelException error) {
        long after = error.retryAfter().orElse(Duration.ZERO).toMillis();
        Problem unfinished = new Problem(Rules.PROBLEM_UNFINISHED, Rules.PROBLEM_UNFINISHED.detail(), after);
        String code = error.code();
        if (MiddlewareSupport.isUnknownCall(error)) {
            return new Problem(new Rules.ProblemText("not_found", 404, "none", "no request of this user has this key"));
        }
        return switch (code) {
            case "pending" -> error.retryable() ? unfinished : unfinished.needingOperator();
            case "key_missing" -> new Problem(Rules.PROBLEM_KEY_MISSING, "this request needs an idempotency key", 0);
            case "key_invalid" ->
                new Problem(Rules.PROBLEM_KEY_EMPTY, "send a key of 1 to 255 printable ASCII characters", 0);
            case "principal_missing" -> new Problem(Rules.PROBLEM_PRINCIPAL_MISSING);
            case "arguments_too_large" ->
                new Problem(Rules.PROBLEM_KEPT_TOO_LARGE, "the request is too large to be stored", 0);
            case "not_stored" -> new Problem(Rules.PROBLEM_NOT_STORED);
            case "no_effect" -> new Problem(
                    new Rules.ProblemText("unavailable", 503, "none", "the request has had no effect; retry it"));
            case "conflict", "in_progress", "indeterminate", "expired" -> new StoreAnswer(
                    code, error instanceof ExpiredException old ? old.reason() : "", after, 0, null).problem(false);
            case "invalid_argument", "quota_exceeded", "rate_limited" -> error.effect() != Effect.NONE ? unfinished
                    : new StoreAnswer(code, Problem.CODES.get(code).title(), after, 0, null).problem(false);
            default -> error.effect() != Effect.NONE ? unfinished
                    : error.retryable() ? new Problem(Rules.PROBLEM_STORE_DOWN) : internalError();
        };
    }

    private static Problem internalError() {
        Rules.ProblemText text = Rules.PROBLEM_INTERRUPTED;
        return new Problem(new Rules.ProblemText(text.code(), INTERNAL_ERROR, text.effect(), text.detail()))
                .needingOperator();
    }
}
