package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.StepState.Ending;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Refusals;
import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.locks.Condition;
import java.util.function.Function;
import java.util.function.Supplier;

/** What the driver keeps of a step, or of the key itself. The thread that waits for a step also sends its writes. */
final class Lane {
    final String id;
    final String name;
    final ObjectNode claim;
    /** Gives its calls to the store their operation and trace. */
    final Api api;
    /** Sends its {@code begin} and its reports. */
    volatile Api.Sender sender;
    /** Guarded by the attempt's lock, to which {@link #hasAction} belongs. */
    final Queue<Action> actions = new ArrayDeque<>();
    Condition hasAction;

    /** Runs the step's function, and sets {@link #outcome} or {@link #error}. */
    Supplier<Ending> work;
    /** Null without a check. It gets the {@code check} member of the grant. */
    Function<JsonNode, StepState.Finding> check;
    /** Sends its claim. A transaction settles a held key from its receipt in between. */
    Function<Supplier<ClaimAnswer>, ClaimAnswer> claiming = Supplier::get;
    /** The refusal of an item beside this step's in a map, or null. */
    Supplier<DeclinedException> refusalBeside = () -> null;
    /** The latest grant, or null. */
    volatile Grant grant;
    /** What the latest grant says about the check, until that has run. */
    JsonNode checkTerms;
    /** The answer to its claim, if that was not granted. */
    volatile JsonNode answer = MissingNode.getInstance();
    volatile Outcome outcome;
    volatile Throwable error;
    /** The error of its latest write that has failed. */
    volatile Throwable writeError;
    /** Why it waits. */
    volatile LaterException later;
    /** What its function or its check has thrown to hold the call. */
    volatile NeedsPersonException needsPerson;
    /** Whether its function has called a durable function. */
    volatile boolean hasLinks;
    /** For the key itself: the reason or evidence of its failure, and whether its handler has stopped. */
    volatile String reason;
    volatile boolean hasEnded = true;
    /** Whether it is an inner call that another step's function has made. */
    boolean isEnclosed;
    boolean isTransaction;
    boolean isFenced;
    boolean isReplayed;
    boolean isCounted;

    Lane(String id, ObjectNode claim, Api api) {
        this.id = id;
        this.name = claim.at("/record/operation").asText();
        this.claim = claim;
        this.api = api;
        this.sender = api::reportUnlessDown;
    }

    /** How the protocol names the step with this record. */
    static String idOf(JsonNode record) {
        return Wire.text(record, "operation") + " " + Wire.text(record, "key");
    }

    Ending endWith(Outcome result) {
        outcome = result;
        return Refusals.isRefusal(result) ? Ending.REFUSAL : Ending.RESULT;
    }

    /** Emits its one {@code run} event. */
    void count(String result) {
        if (!isCounted) {
            isCounted = true;
            api.telemetry().endRun(result);
        }
    }
}
