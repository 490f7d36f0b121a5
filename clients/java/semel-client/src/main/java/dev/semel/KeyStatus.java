package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Optional;
import java.util.stream.Stream;

/** What has become of a key. A cancel has succeeded only if {@link #isCancelled}. */
public final class KeyStatus {
    private final State state;
    private final Outcome outcome;

    private KeyStatus(State state, Outcome outcome) {
        this.state = state;
        this.outcome = outcome;
    }

    /** The states of a key. One that this client does not know reads as {@code INDETERMINATE}. */
    public enum State {
        /** Nothing has happened. A request that arrives with the key will run. */
        NOT_STARTED,
        /** A request is running. */
        IN_PROGRESS,
        /** A request may have taken effect. */
        INDETERMINATE,
        /** A request has run. */
        COMPLETED,
        /** Nothing has happened, and no request with the key will run. */
        CANCELLED
    }

    static KeyStatus fromAnswer(JsonNode answer) {
        State state = Stream.of(State.values())
                .filter(known -> known.name().equalsIgnoreCase(answer.path("state").asText()))
                .findFirst().orElse(State.INDETERMINATE);
        JsonNode stored = answer.at("/record/outcome");
        boolean hasOutcome = state == State.COMPLETED && stored.isObject() && !stored.path("not_stored").asBoolean();
        return new KeyStatus(state, hasOutcome ? Outcome.fromJson(stored) : null);
    }

    public State state() {
        return state;
    }

    /** Whether nothing has happened and nothing will, so that it is safe to do the work in another way. */
    public boolean isCancelled() {
        return state == State.CANCELLED;
    }

    /** The outcome of a completed key during its replay window, if the token has {@code read_outcomes}. */
    public Optional<Outcome> outcome() {
        return Optional.ofNullable(outcome).filter(Outcome::isStored);
    }

    @Override
    public String toString() {
        return "KeyStatus(" + state + ")";
    }
}
