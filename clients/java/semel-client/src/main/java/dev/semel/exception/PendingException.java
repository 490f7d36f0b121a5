package dev.semel.exception;

import java.time.Duration;
import java.util.Optional;

/**
 * A call of a durable function has not finished, and may have had effects. Never report it as a failure: a worker, or
 * a retry with the same key, goes on with it. The cause is what has interrupted it.
 */
public final class PendingException extends SemelException {
    private static final long serialVersionUID = 1L;

    private final String reason;
    private final String held;

    public PendingException(String reason, Throwable cause) {
        this(reason, null, Duration.ofSeconds(1), cause);
    }

    /** {@code held} is null unless the call needs a person. */
    public PendingException(String reason, String held, Duration retryAfter, Throwable cause) {
        super("pending", "The call has not finished (" + reason + "). " + (held == null
                ? "A worker goes on if the store has the call, and only a retry with the same key makes sure."
                : "It is held (" + held + "); see `semel get`."),
                Effect.UNKNOWN, retryAfter, cause);
        this.reason = reason;
        this.held = held;
    }

    public String reason() {
        return reason;
    }

    /** Why the call needs a person, if the store has said so: {@code step} or {@code diverged}, for example. */
    public Optional<String> held() {
        return Optional.ofNullable(held);
    }

    @Override
    public boolean retryable() {
        return held == null;
    }
}
