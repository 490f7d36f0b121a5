package dev.semel.exception;

import dev.semel.RecordId;
import java.time.Duration;
import java.util.Optional;

/** An earlier attempt may or may not have taken effect. */
public final class IndeterminateException extends SemelException {
    private static final long serialVersionUID = 1L;

    private final String reason;
    private final boolean held;
    private final transient RecordId step;

    public IndeterminateException(String reason, Duration retryAfter) {
        this(reason, retryAfter, true);
    }

    public IndeterminateException(String reason, Duration retryAfter, boolean held) {
        this(reason, retryAfter, held, "");
    }

    /** For a held key. {@code heldBecause} is the store's reason not to apply {@code onFailure}, or empty. */
    public IndeterminateException(String reason, Duration retryAfter, String heldBecause) {
        this(reason, retryAfter, true, heldBecause);
    }

    private IndeterminateException(String reason, Duration retryAfter, boolean held, String heldBecause) {
        this("An earlier attempt with this key has an unknown outcome. "
                + (heldBecause.isEmpty() ? "" : "onFailure does not let it run again (" + heldBecause + "). ")
                + (held ? "The key is held until that is settled; find it with `semel list --needs-person`."
                        : "Retry with the same key."),
                reason, retryAfter, held, null);
    }

    private IndeterminateException(String message, String reason, Duration retryAfter, boolean held, RecordId step) {
        super("indeterminate", message, Effect.UNKNOWN, retryAfter, null);
        this.reason = reason;
        this.held = held;
        this.step = step;
    }

    /** For a key whose record has steps, and waits for this held one. */
    public static IndeterminateException heldAt(RecordId step, String reason, Duration retryAfter) {
        return new IndeterminateException("The request is held by its step `" + step.operation() + "`, which may have "
                + "taken effect. Once that is settled, a retry goes on.", reason, retryAfter, true, step);
    }

    /** The step that must be resolved before the request can go on. */
    public Optional<RecordId> step() {
        return Optional.ofNullable(step);
    }

    /** Whether the key waits for a resolver or a person. If not, a retry can settle it. */
    public boolean isHeld() {
        return held;
    }

    /** The earlier owner's explanation, {@code lease_lapsed} or {@code restored}. */
    public String reason() {
        return reason;
    }
}
