package dev.semel.exception;

/** The key is too old to replay, or was cancelled. No request with it runs. */
public final class ExpiredException extends SemelException {
    private static final long serialVersionUID = 1L;
    private static final String CANCELLED = "cancelled";

    private final String reason;

    public ExpiredException(String reason) {
        super("expired", CANCELLED.equals(reason)
                ? "This key was cancelled. Its request has not run and never will."
                : "This key has expired. It is too old to replay and will not run again (" + reason + ").",
                CANCELLED.equals(reason) ? Effect.NONE : Effect.UNKNOWN, null, null);
        this.reason = reason;
    }

    /** One of {@code replay_over}, {@code forgotten}, {@code too_old} and {@code cancelled}. */
    public String reason() {
        return reason;
    }
}
