package dev.semel.servlet;

import jakarta.servlet.http.HttpServletResponse;
import java.util.Set;
import java.util.stream.Stream;

/** What a response says about its request's effect. The table is in docs/reference/proxy.md. */
record StatusRules(Set<Integer> releaseOn, boolean isConnectRpc) {
    private static final Set<Integer> UNPROCESSED = Set.of(307, 308, 401, 403, 407, 421, 425, 429);

    enum Meaning {
        COMPLETED,
        NO_EFFECT,
        /** The handler has stopped, but what it sent may still take effect. */
        FAILED,
        /** A time-out or a gateway gave up on a handler that may still be running. */
        ABANDONED
    }

    Meaning classify(HttpServletResponse response) {
        int status = response.getStatus();
        if (releaseOn.contains(status)) {
            return Meaning.NO_EFFECT;
        }
        if (status == 408 || status == 502 || status == 504 || status >= 520) {
            return Meaning.ABANDONED;
        }
        // Connect servers also answer 429 after the handler ran, when its reply is too large.
        if (status >= 500 || status == 429 && isConnectRpc) {
            return Meaning.FAILED;
        }
        boolean asksForRetry = status >= 400 && Stream.of("Stripe-Should-Retry", "X-Should-Retry")
                .map(response::getHeader)
                .anyMatch("true"::equalsIgnoreCase);
        return asksForRetry || UNPROCESSED.contains(status) ? Meaning.NO_EFFECT : Meaning.COMPLETED;
    }
}
