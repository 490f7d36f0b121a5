package dev.semel.servlet;

import dev.semel.OnFailure;
import dev.semel.internal.stored.RouteOperations;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** What a response says about its request's effect. Every status that frees a key is decided here. */
record StatusRules(Settings settings, RequestHead request) {
    enum Meaning {
        COMPLETED,
        RELEASED,
        /** The handler has stopped, but what it sent may still take effect. */
        FAILED,
        /** A time-out or a gateway gave up on a handler that may still be running. */
        IN_FLIGHT
    }

    /** The first two come from the store. {@code raised}: an error handler made the response from a failure. */
    record Attempt(OnFailure onFailure, boolean recovering, boolean raised) {
    }

    /** {@code invitesRetry}: add the Should-Retry headers, set to true. */
    record Decision(Meaning meaning, boolean invitesRetry) {
    }

    /** For a request without a principal, on a route where others have one. */
    Decision decideForGuest(int status, Headers headers, Attempt attempt) {
        return classify(status, headers) == Meaning.COMPLETED && asksForLogin(status, headers)
                ? new Decision(Meaning.RELEASED, false) : decide(status, headers, attempt);
    }

    Decision decide(int status, Headers headers, Attempt attempt) {
        Meaning meaning = classify(status, headers);
        if (meaning == Meaning.RELEASED) {
            // Authentication often refuses by throwing. Other statuses may be a provider's, after the handler acted.
            boolean isRefusal = Rules.STATUS_RELEASED_AFTER_EXCEPTION.contains(status)
                    || settings.releaseOn.contains(status) || isAcceptedCall(status, headers);
            return new Decision(attempt.raised() && !isRefusal ? Meaning.FAILED : meaning, false);
        }
        if (meaning == Meaning.COMPLETED) {
            boolean asksProvider = attempt.recovering()
                    && (attempt.onFailure() == OnFailure.RESEND || attempt.onFailure() == OnFailure.RECEIPT);
            // Any other response may have come before the provider was asked about the earlier attempt.
            boolean isFinal = status < 300 || Rules.STATUS_RECOVERY_COMPLETES.contains(status)
                    || settings.recordStatuses.contains(status);
            return new Decision(asksProvider && !isFinal ? Meaning.FAILED : meaning, false);
        }
        return new Decision(meaning,
                attempt.onFailure() != OnFailure.HOLD && Rules.HEADER_SHOULD_RETRY.stream().noneMatch(headers::has));
    }

    /** The header lines that tell the caller of a failed handler what to do. */
    Map<String, String> instructions(Decision decision, Headers headers) {
        Map<String, String> lines = new HashMap<>();
        if (decision.meaning() == Meaning.COMPLETED || decision.meaning() == Meaning.RELEASED) {
            return lines;
        }
        if (!headers.has(Rules.HEADER_EFFECT)) {
            lines.put(Rules.HEADER_EFFECT, "unknown");
        }
        if (decision.invitesRetry()) {
            Rules.HEADER_SHOULD_RETRY.forEach(name -> lines.put(name, "true"));
        }
        StoredResponse.expose(request, lines);
        return lines;
    }

    Meaning classify(int status, Headers headers) {
        if (isAcceptedCall(status, headers)) {
            return Meaning.RELEASED;
        }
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
        if (status >= 500) {
            return Meaning.FAILED;
        }
        if (Rules.STATUS_RELEASED.contains(status)) {
            return Meaning.RELEASED;
        }
        if (settings.isWebhook() && status >= 300) {
            // A forged or misrouted delivery must not use up the id of the real one.
            boolean isRefusal = status < 400 || Rules.STATUS_RELEASED_BY_WEBHOOK.contains(status);
            return isRefusal ? Meaning.RELEASED : Meaning.FAILED;
        }
        if (Rules.STATUS_REDIRECTS.contains(status)) {
            return isSameResourceElsewhere(headers) ? Meaning.RELEASED : Meaning.COMPLETED;
        }
        // The handler may have acted, and then relayed a provider's rate limit.
        boolean asksForRetry = status >= 400
                && Rules.HEADER_SHOULD_RETRY.stream().map(headers::first).anyMatch("true"::equalsIgnoreCase);
        return asksForRetry || Rules.STATUS_FAILED.contains(status) ? Meaning.FAILED : Meaning.COMPLETED;
    }

    /** A pending call's own record guards its effects, and each retry must reach that to learn the result. */
    static boolean isAcceptedCall(int status, Headers headers) {
        return status == Rules.CALL_ACCEPTED_STATUS
                && headers.lines(Rules.HEADER_ERROR).equals(List.of(Rules.CALL_ACCEPTED_CODE));
    }

    private boolean isSameResourceElsewhere(Headers headers) {
        return headers.lines("location").size() == 1 && Redirects.location(headers.first("location"), request.path())
                .filter(this::isSameResource)
                .filter(to -> to.hasOrigin() || !to.path().equals(request.path()))
                .isPresent();
    }

    /** Whether it redirects to a login page that leads back here. Any other redirect may follow an effect. */
    private boolean asksForLogin(int status, Headers headers) {
        return Rules.LOGIN_STATUSES.contains(status) && !settings.recordStatuses.contains(status)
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
