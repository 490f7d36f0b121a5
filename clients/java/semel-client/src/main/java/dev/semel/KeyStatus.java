package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.ValueCodec;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;

/** What has become of a key. A cancel has succeeded only if {@link #isCancelled}. */
public final class KeyStatus {
    private final State state;
    private final Outcome outcome;
    private final JsonNode call;
    private final String activity;

    private KeyStatus(State state, Outcome outcome, JsonNode answer) {
        this.state = state;
        this.outcome = outcome;
        this.activity = answer.path("activity").asText();
        this.call = activity.isEmpty() ? MissingNode.getInstance() : answer.path("record");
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

    /** What an open call of a durable function is doing. */
    public enum Activity { RUNNING, WAITING, HELD, QUEUED }

    /** A step that has started, with the state of its record, such as {@code completed}. */
    public record StepStatus(String name, String state) {
    }

    static KeyStatus fromAnswer(JsonNode answer) {
        State state = Stream.of(State.values())
                .filter(known -> known.name().equalsIgnoreCase(answer.path("state").asText()))
                .findFirst().orElse(State.INDETERMINATE);
        JsonNode stored = answer.at("/record/outcome");
        boolean hasOutcome = state == State.COMPLETED && stored.isObject() && !stored.path("not_stored").asBoolean();
        return new KeyStatus(state, hasOutcome ? Outcomes.fromJson(stored) : null, answer);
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
        return Optional.ofNullable(outcome).filter(Outcomes::isStored);
    }

    /** Empty unless the key is an open call of a durable function, like the four methods after it. */
    public Optional<Activity> activity() {
        return Stream.of(Activity.values()).filter(known -> known.name().equalsIgnoreCase(activity)).findFirst();
    }

    /** Why the call needs a person. */
    public Optional<String> held() {
        return Optional.ofNullable(call.path("held").textValue());
    }

    /** When a waiting call is due. */
    public Optional<Instant> waitsUntil() {
        return Optional.ofNullable(call.at("/waiting/until").textValue()).map(Instant::parse);
    }

    /** The data of a waiting call's {@link dev.semel.exception.LaterException}. */
    public <T> Optional<T> data(Class<T> type) {
        return Optional.ofNullable(call.at("/waiting/data").textValue())
                .map(json -> ValueCodec.DEFAULT.readPayload(json, type));
    }

    public List<StepStatus> steps() {
        List<StepStatus> steps = new ArrayList<>();
        call.path("steps").forEach(
                one -> steps.add(new StepStatus(one.at("/record/operation").asText(), one.path("state").asText())));
        return List.copyOf(steps);
    }

    @Override
    public String toString() {
        return "KeyStatus(" + state + ")";
    }
}
