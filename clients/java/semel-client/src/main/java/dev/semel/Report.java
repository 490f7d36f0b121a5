package dev.semel;

import dev.semel.exception.SemelException;
import dev.semel.internal.transport.Api;
import java.util.Set;
import java.util.function.Consumer;

/** An owner's complete, release or suspend. Sending it again is harmless, because it carries the owner's fence. */
final class Report {
    /** These refuse the connection or the token, and say nothing about the report. */
    private static final Set<String> TRANSIENT =
            Set.of("unauthenticated", "forbidden", "cluster_changed", "protocol", "internal");
    /** An estimate for the claim, and for a reason or evidence. */
    private static final int OVERHEAD_BYTES = 2048;

    private final Grant claim;
    private final String verb;
    private final Outcome outcome;
    private final Consumer<Api.Sender> action;
    private final long createdAt = System.nanoTime();

    /** The outcome is null unless the verb is complete. */
    Report(Grant claim, String verb, Outcome outcome, Consumer<Api.Sender> action) {
        this.claim = claim;
        this.verb = verb;
        this.outcome = outcome;
        this.action = action;
    }

    static boolean isFinal(SemelException error) {
        return !error.retryable() && !TRANSIENT.contains(error.code());
    }

    Grant claim() {
        return claim;
    }

    long bytes() {
        return OVERHEAD_BYTES + (outcome == null ? 0 : outcome.size());
    }

    void send(Api.Sender sender) {
        action.accept(sender);
    }

    void emit(String result) {
        claim.api.telemetry().emit("report", verb, result, createdAt);
    }

    @Override
    public String toString() {
        return claim.describe() + " report=" + verb + (outcome == null ? "" : " status=" + outcome.status());
    }
}
