package dev.semel.exception;

import dev.semel.Steps;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;

/**
 * A call of a durable function has not finished, and may have had effects. Never report it as a failure: a worker, or
 * a retry with the same key, goes on with it. The cause is what has interrupted it.
 */
public final class PendingException extends SemelException {
    private static final long serialVersionUID = 1L;

    private final String reason;
    private final String held;
    private final boolean isAccepted;
    private final Instant waitsUntil;
    private final String json;
    private final State state;
    private final TreeMap<String, Steps.Counts> counts;

    /** What an open call is doing. */
    public enum State {
        /** No attempt is running, and a worker will take it. */
        QUEUED,
        RUNNING,
        /** A step has thrown a {@link LaterException}. */
        WAITING,
        /** It needs a person. */
        HELD
    }

    public PendingException(String reason, Throwable cause) {
        this(reason, null, Duration.ofSeconds(1), cause);
    }

    /** {@code held} is null unless the call needs a person. */
    public PendingException(String reason, String held, Duration retryAfter, Throwable cause) {
        this(reason, held, retryAfter, cause, false, null, null, held == null ? null : State.HELD);
    }

    /** {@code waitsUntil} and {@code json} are null unless the call is waiting, and {@code state} if it is unknown. */
    public PendingException(String reason, String held, Duration retryAfter, Throwable cause, boolean isAccepted,
            Instant waitsUntil, String json, State state) {
        this(reason, held, retryAfter, cause, isAccepted, waitsUntil, json, state, Map.of());
    }

    /** Also takes the {@link #counts}. */
    public PendingException(String reason, String held, Duration retryAfter, Throwable cause, boolean isAccepted,
            Instant waitsUntil, String json, State state, Map<String, Steps.Counts> counts) {
        super("pending", "The call has not finished (" + reason + "). "
                + ("diverged".equals(held) ? "It is held (diverged); restore its steps, and put new ones behind "
                + "steps.added."
                : held != null ? "It is held (" + held + "); find it with `semel list --needs-person`."
                : isAccepted ? "A worker goes on."
                : "A worker goes on if the store has the call, and only a retry with the same key makes sure."),
                Effect.UNKNOWN, retryAfter, cause);
        this.reason = reason;
        this.held = held;
        this.isAccepted = isAccepted || held != null;
        this.waitsUntil = waitsUntil;
        this.json = json;
        this.state = state;
        this.counts = new TreeMap<>(counts);
    }

    /**
     * How far each {@code steps.each} that has begun has come, by the step's name. Steps that share a name are added
     * up. Empty unless a function's {@code result} has thrown this.
     */
    public Map<String, Steps.Counts> counts() {
        return Collections.unmodifiableMap(counts);
    }

    /** Empty if the store has not said. */
    public Optional<State> state() {
        return Optional.ofNullable(state);
    }

    /** Whether the store has promised that the call finishes or is held, even if nobody retries. */
    public boolean isAccepted() {
        return isAccepted;
    }

    /** When the call is due, if it waits after a {@link LaterException}. */
    public Optional<Instant> waitsUntil() {
        return Optional.ofNullable(waitsUntil);
    }

    /** The data of that exception as JSON text. */
    public Optional<String> json() {
        return Optional.ofNullable(json);
    }

    /** A copy of that data. */
    public <T> Optional<T> data(Class<T> type) {
        return json().map(text -> JsonData.read(text, type, "The waiting call's"));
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
