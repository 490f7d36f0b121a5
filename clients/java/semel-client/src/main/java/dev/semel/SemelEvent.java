package dev.semel;

import java.time.Duration;

/** Something that a client has finished doing. It holds no key, principal, body or exception text. */
public final class SemelEvent {
    private final String kind;
    private final String name;
    private final String operation;
    private final String result;
    private final Duration duration;

    SemelEvent(String kind, String name, String operation, String result, Duration duration) {
        this.kind = kind;
        this.name = name;
        this.operation = operation;
        this.result = result;
        this.duration = duration;
    }

    /** {@code call} for a store call, {@code run} for a run, request or message, {@code report} for a late report. */
    public String kind() {
        return kind;
    }

    /** The store call, such as {@code claim}, or {@code run}. */
    public String name() {
        return name;
    }

    /** The operation. Only the HTTP method if it is derived from a path, and empty for a batch. */
    public String operation() {
        return operation;
    }

    /**
     * An error code, or for a call {@code ok}; for a run {@code ran}, {@code replayed}, {@code no_effect},
     * {@code failed}, {@code unrecorded} or {@code waiting}; for a report {@code queued}, {@code recorded},
     * {@code refused} or {@code dropped}.
     */
    public String result() {
        return result;
    }

    public Duration duration() {
        return duration;
    }

    @Override
    public String toString() {
        return String.join(" ", kind, name, operation, result);
    }
}
