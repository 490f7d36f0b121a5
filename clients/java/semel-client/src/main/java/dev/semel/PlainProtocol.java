package dev.semel;

import dev.semel.Action.Type;
import dev.semel.StepState.Answer;
import dev.semel.StepState.Phase;
import dev.semel.StepState.PlainEnd;
import java.util.Map;

/** The events of an attempt without steps, whose owner starts its effects and reports by itself. */
final class PlainProtocol extends Protocol {
    /** What the owner is given after each kind of report. */
    private static final Map<String, String> REPORTED =
            Map.of("complete", "result", "release", "freed", "suspend", "pending");

    /** Whether an effect may really have started. */
    boolean hasActed;
    /** Whether the store may count one as started. */
    private boolean mayBeBegun;
    private boolean isStaged;

    /** A staged attempt sends {@code begin} before its first effect. */
    PlainProtocol(boolean isStaged, boolean isNested) {
        super(Terms.withoutSteps(isNested));
        this.isStaged = isStaged;
        this.mayBeBegun = !isStaged;
    }

    /** The owner wants to start an effect. With {@code mustBegin}, it asks the store even if the claim is begun. */
    void enter(boolean mustBegin) {
        if (isClosed) {
            reject("closed");
        } else if ((isStaged || mustBegin) && !terms.hasResult()) {
            mayBeBegun = true; // A begin without an answer may have been applied.
            send(Action.send(CALL, "begin", null));
        } else {
            runOrRenew();
        }
    }

    /** The owner may act without {@link #enter}, as when it sends a checkpoint. */
    void acted() {
        mayBeBegun = true;
        hasActed = true;
    }

    /** The owner's own word is always sent, and the store judges it. The SDK's word never follows another. */
    void report(PlainEnd end) {
        if (isClosed && (end == PlainEnd.ERROR || end == PlainEnd.UNSTARTED)) {
            return;
        }
        isClosed = true;
        String verb = switch (end) {
            case RESULT -> "complete";
            case NO_EFFECT -> "release";
            case UNKNOWN -> "suspend";
            case ERROR -> mayBeBegun ? "suspend" : "release";
            case UNSTARTED -> hasActed ? "suspend" : "release";
        };
        if (terms.hasResult()) {
            finish(REPORTED.get(verb));
        } else {
            send(Action.send(CALL, verb, null));
        }
    }

    @Override
    void open() {
        call.phase = Phase.RUNNING;
    }

    @Override
    void take(Action write, Answer answer, long millis) {
        if (REPORTED.containsKey(write.what())) {
            if (answer == Answer.LOST) {
                actions.add(write.queued());
            }
            finish(answer == Answer.LOST || answer == Answer.REFUSED ? "unknown" : REPORTED.get(write.what()));
        } else if (answer != Answer.OK) {
            if (answer == Answer.REFUSED) {
                call.end();
            }
            reject("store");
        } else if (write.is("begin") || isLive(now, CALL)) {
            isStaged = false;
            runOrRenew();
        } else {
            reject("lease");
        }
    }

    private void runOrRenew() {
        if (isLive(now, CALL)) {
            acted();
            run(call);
        } else {
            send(Action.send(CALL, "renew", null));
        }
    }

    private void reject(String why) {
        actions.add(new Action(Type.REJECT, CALL, why));
    }
}
