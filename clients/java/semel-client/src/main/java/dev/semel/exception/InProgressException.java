package dev.semel.exception;

import java.time.Duration;

/** Another attempt is still running, or the next one has to wait. The handler did not run. */
public final class InProgressException extends SemelException {
    private static final long serialVersionUID = 1L;

    public InProgressException(Duration retryAfter) {
        super("in_progress", "Another attempt with this key may still be running. Retry later with the same key.",
                Effect.UNKNOWN, retryAfter, null);
    }
}
