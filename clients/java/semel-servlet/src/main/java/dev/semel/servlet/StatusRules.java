package dev.semel.servlet;

import dev.semel.OnFailure;
import dev.semel.internal.stored.RouteOperations;
import java.util.HashMap;
import java.util.Map;

/**
 * What a response says about its request's effect. A key is freed only by a status that the user has listed, or by
 * evidence that the handler didn't run. A status alone is none: a handler may act, and then pass on a provider's.
 */
record StatusRules(Settings settings, RequestHead request) {
    enum Meaning {
        COMPLETED,
        RELEASED,
        /** The handler has stopped, but what it sent may still take effect. */
        FAILED,
        /** A time-out or a gateway gave up on a handler that may still be running. */
        IN_FLIGHT
    }

    /**
     * The first two come from the store.
     *
     * @param raised an error handler made the response from a failure
     * @param isGuest the request has no principal, or a placeholder, on a route whose users have one
     */
    record Attempt(OnFailure onFailure, boolean recovering, boolean raised, boolean isGuest) {
        /** A first attempt whose handler has returned. */
        static Attempt plain(boolean isGuest) {
            return new Attempt(OnFailure.HOLD, false, false, isGuest);
        }
    }

    /** {@code invitesRetry}: add the Should-Retry headers, set to true. */
    record Decision(Meaning meaning, boolean invitesRetry) {
        boolean isIndeterminate() {
            return meaning == Meaning.FAILED || meaning == Meaning.IN_FLIGHT;
        }
    }

    Decision decide(int status, Headers headers, Attempt attempt) {
        Meaning meaning = classify(status, headers, attempt);
        if (meaning == Meaning.COMPLETED) {
            boolean asksProvider = attempt.recovering()
                    && (attempt.onFailure() == OnFailure.RESEND || attempt.onFailure() == OnFailure.RECEIPT);
            // Any other response may have come before the provider was asked about the earlier attempt.
            boolean isFinal = status < 300 || Rules.STATUS_RECOVERY_COMPLETES.contains(status)
                    || settings.recordStatuses.contains(status);
            return new Decision(asksProvider && !isFinal ? Meaning.FAILED : meaning, false);
        }
        return new Decision(meaning, meaning != Meaning.RELEASED && attempt.onFailure() != OnFailure.HOLD
                && Rules.HEADER_SHOULD_RETRY.stream().noneMatch(headers::has));
    }

    /** The header lines that tell the caller of a failed handler what to do. {@code isNested}: behind the proxy. */
    Map<String, String> instructions(Decision decision, int status, Headers headers, boolean isNested) {
        Map<String, String> lines = new HashMap<>();
        if (!decision.isIndeterminate()) {
            return lines;
        }
        if (!headers.has(Rules.HEADER_EFFECT)) {
            lines.put(Rules.HEADER_EFFECT, "unknown");
        }
        if (isNested && mayMisleadProxy(status)) {
            lines.put(Rules.HEADER_ERROR, Rules.PROBLEM_INTERRUPTED.code());
        }
        if (decision.invitesRetry()) {
            Rules.HEADER_SHOULD_RETRY.forEach(name -> lines.put(name, "true"));
        }
        StoredResponse.expose(request, lines);
        return lines;
    }

    /** What to add to the reason of an indeterminate key, if a setting could have avoided it. */
    static String advice(Meaning meaning, int status, Headers headers) {
        if (headers.has(Rules.HEADER_ERROR)) {
            return "; " + Rules.STATUS_RELAYED_ADVICE;
        }
        return meaning == Meaning.FAILED && status >= 300 && status < 500 ? "; " + Rules.STATUS_RELEASE_ADVICE : "";
    }

    /** Whether a proxy may take this status for a refusal, because it knows no user or is of release 0.7.0. */
    private boolean mayMisleadProxy(int status) {
        return Rules.STATUS_MARKED_BEHIND_PROXY.contains(status)
                || settings.isWebhook() && status >= 300 && status < 500;
    }

    Meaning classify(int status, Headers headers, Attempt attempt) {
        if (headers.has(Rules.HEADER_ERROR)) {
            // The handler may have acted, and then relayed another service's error.
            return Meaning.IN_FLIGHT;
        }
        if (settings.releaseOn.contains(status)) {
            return Meaning.RELEASED;
        }
        if (settings.recordStatuses.contains(status)) {
            return Meaning.COMPLETED;
        }
        if (settings.inFlightStatuses.contains(status) || Rules.STATUS_IN_FLIGHT.contains(status)
                || status < 200 || status >= Rules.STATUS_IN_FLIGHT_FROM) {
            return Meaning.IN_FLIGHT;
        }
        // A webhook's sender never signs in, so its missing principal shows nothing.
        if (attempt.isGuest() && !settings.isWebhook()
                && (status == Rules.STATUS_UNAUTHENTICATED || asksForLogin(status, headers))) {
            return Meaning.RELEASED;
        }
        if (Rules.STATUS_REDIRECTS.contains(status) && isSameResourceElsewhere(headers)) {
            return attempt.raised() ? Meaning.FAILED : Meaning.RELEASED;
        }
        // These ask the caller to try again, which a replay would make pointless. So does a webhook's every error.
        boolean asksForRetry = Rules.STATUS_FAILED.contains(status) || status >= 300 && settings.isWebhook()
                || status >= 400
                && Rules.HEADER_SHOULD_RETRY.stream().map(headers::first).anyMatch("true"::equalsIgnoreCase);
        return status >= 500 || asksForRetry ? Meaning.FAILED : Meaning.COMPLETED;
    }

    private boolean isSameResourceElsewhere(Headers headers) {
        return headers.lines("location").size() == 1 && Redirects.location(headers.first("location"), request.path())
                .filter(this::isSameResource)
                .filter(to -> to.hasOrigin() || !to.path().equals(request.path()))
                .isPresent();
    }

    /** Whether it redirects to a login page that leads back here. Any other redirect may follow an effect. */
    private boolean asksForLogin(int status, Headers headers) {
        return Rules.LOGIN_STATUSES.contains(status)
                && Redirects.location(headers.first("location"), request.path())
                .filter(to -> headers.lines("location").size() == 1 && !to.query().contains("&"))
                .filter(to -> Rules.LOGIN_PAGES.stream().anyMatch(RouteOperations.fold(to.path())::endsWith))
                .flatMap(to -> Form.fields(to.query()).map(Field::valueOrEmpty).filter(back -> back.contains("/"))
                        .findFirst().flatMap(back -> Redirects.location(back, to.path())))
                .filter(this::isSameResource)
                .isPresent();
    }

    private boolean isSameResource(Redirects.Location to) {
        return RouteOperations.fold(to.path()).equals(RouteOperations.fold(request.path()))
                && Scheme2.formDigest(to.query()).equals(Scheme2.formDigest(request.queryOrEmpty()));
    }
}
