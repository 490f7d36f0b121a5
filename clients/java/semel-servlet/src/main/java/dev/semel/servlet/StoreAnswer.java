package dev.semel.servlet;

import dev.semel.Outcome;
import java.time.Duration;
import java.util.Map;
import java.util.Set;

/**
 * Why a claim was not granted, and the response that says so.
 *
 * @param kind the store's answer or error code, or {@link #SETTING_REFUSED}. Any other is an outage.
 * @param reason the answer's {@code reason} or {@code held}, or the error's detail
 * @param step the name of the step that holds the request, or empty
 * @param completed null unless the kind is "completed"
 */
record StoreAnswer(String kind, String reason, String step, long retryAfterMillis, long ageMillis,
        Completed completed) {
    static final String SETTING_REFUSED = "setting_refused";
    private static final String CANCELLED = "cancelled";
    private static final String TOO_OLD = "too_old";
    private static final Map<String, Rules.ProblemText> EXPIRED = Map.of(
            TOO_OLD, Rules.PROBLEM_TOO_OLD, "forgotten", Rules.PROBLEM_FORGOTTEN, CANCELLED, Rules.PROBLEM_CANCELLED);
    private static final Map<String, String> HELD = Map.of(
            "method_changed", Rules.HELD_METHOD_CHANGED,
            "attempts_max", Rules.HELD_ATTEMPTS_MAX,
            "resend_window", Rules.HELD_RESEND_WINDOW,
            "other_service", Rules.HELD_OTHER_SERVICE,
            "other_name", Rules.HELD_OTHER_NAME);
    private static final Set<String> SETTLED =
            Set.of(Rules.PROBLEM_EXPIRED.code(), Rules.PROBLEM_NOT_STORED.code());

    StoreAnswer(String kind, String reason, long retryAfterMillis, long ageMillis, Completed completed) {
        this(kind, reason, "", retryAfterMillis, ageMillis, completed);
    }

    record Completed(Outcome outcome, String at, boolean stale) {
    }

    Reply toReply(Settings settings, RequestHead request, Scope scope) {
        try {
            if (completed == null || completed.stale()) {
                throw problem(scope.bindsCredentials());
            }
            Reply replay = confirmWait(settings, request, StoredResponse.replay(request, completed.outcome()));
            return completed.at() == null ? replay : replay.withHeader(Rules.HEADER_COMPLETED_AT, completed.at());
        } catch (Problem problem) {
            // A delivery that is too old may never have run.
            if (settings.isWebhook() && SETTLED.contains(problem.code()) && !TOO_OLD.equals(reason)) {
                Reply done = acknowledgement();
                return confirmWait(settings, request,
                        CANCELLED.equals(reason) ? done : done.withHeader(Rules.HEADER_REPLAYED, "true"));
            }
            Reply error = problem.toReply(settings, request);
            return error.status() == Rules.PROBLEM_IN_PROGRESS.status() ? confirmWait(settings, request, error) : error;
        }
    }

    /** A webhook's sender takes anything but a 2xx for a failed delivery, and may disable the endpoint. */
    private static Reply acknowledgement() {
        return new Reply(200, Map.of(), "");
    }

    private static Reply confirmWait(Settings settings, RequestHead request, Reply reply) {
        long seconds = new ClaimDetails(settings, request).preferredWait().orElse(Duration.ZERO).toSeconds();
        return seconds == 0 ? reply : reply.withHeader("preference-applied", "wait=" + seconds);
    }

    private String heldDetail() {
        return step.isEmpty()
                ? Rules.PROBLEM_INDETERMINATE.detail() + (HELD.containsKey(reason) ? "; " + HELD.get(reason) : "")
                : Rules.HELD_STEP.replace("{value}", step);
    }

    Problem problem(boolean bindsCredentials) {
        return switch (kind) {
            case "conflict" ->
                new Problem(bindsCredentials ? Rules.PROBLEM_REUSED_OR_OTHER_CALLER : Rules.PROBLEM_REUSED);
            // Half the age, so that retries back off without overshooting a short request.
            case "in_progress" -> new Problem(Rules.PROBLEM_IN_PROGRESS, Rules.PROBLEM_IN_PROGRESS.detail(),
                    Math.min(Math.min(ageMillis / 2, Rules.LIMIT_RETRY_HINT_MS), retryAfterMillis));
            case "indeterminate" -> new Problem(Rules.PROBLEM_INDETERMINATE, heldDetail(),
                    retryAfterMillis > 0 ? retryAfterMillis : Rules.DEFAULT_INDETERMINATE_RETRY_AFTER_MS);
            case "invalid_argument", "quota_exceeded", "rate_limited" -> {
                Rules.ErrorCode code = Problem.CODES.get(kind);
                Rules.ProblemText text = new Rules.ProblemText(kind, code.status(), code.effect(), reason);
                yield new Problem(text, reason, retryAfterMillis);
            }
            case "request_too_large" -> new Problem(Rules.PROBLEM_KEPT_TOO_LARGE, Rules.LIMIT_KEPT_REQUEST_BYTES);
            case "completed" -> new Problem(completed == null ? Rules.PROBLEM_NOT_STORED : Rules.PROBLEM_STALE);
            case "expired" -> new Problem(EXPIRED.getOrDefault(reason, Rules.PROBLEM_EXPIRED));
            case SETTING_REFUSED -> new Problem(Rules.PROBLEM_SETTING_REFUSED, reason);
            default -> new Problem(Rules.PROBLEM_STORE_DOWN);
        };
    }
}
