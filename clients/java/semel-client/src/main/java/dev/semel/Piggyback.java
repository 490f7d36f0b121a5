package dev.semel;

import static dev.semel.Lease.NEVER;

import java.util.ArrayList;
import java.util.List;

/** What {@link CallProtocol} has yet to tell the store, and sends with the next claim or with the call's report. */
final class Piggyback {
    /** How many milliseconds a step's result waits for a write that can carry it. */
    private static final int HOLD = 20;
    private static final int MAX_READS = 16;

    /** The steps that have run without a claim. Only the last one may lack a result. */
    final List<String> reads = new ArrayList<>();
    /** The steps of earlier attempts that this one has reached without a claim. */
    final List<String> reached = new ArrayList<>();
    /** The step whose result waits for the next write, and when it goes alone. */
    String held;
    double heldUntil = NEVER;
    boolean mustFlush;

    boolean isEmpty() {
        return held == null && reads.isEmpty() && reached.isEmpty();
    }

    boolean hasRoomForRead() {
        return reads.size() < MAX_READS;
    }

    void hold(String id, double now) {
        held = id;
        heldUntil = now + HOLD;
    }

    void dropHeld() {
        held = null;
        heldUntil = NEVER;
        mustFlush = false;
    }

    /** The write that has only the held result. */
    Action flush() {
        return Action.send(held, "complete", null);
    }

    /** A write that carries all of it. */
    Action on(String step, String verb) {
        return new Action(Action.Type.SEND, step, verb, held, List.copyOf(reads), null, List.copyOf(reached));
    }

    /** The call's suspend. */
    Action onSuspend(String ending, boolean withReads) {
        return new Action(Action.Type.SEND, Protocol.CALL, "suspend", held, withReads ? List.copyOf(reads) : List.of(),
                ending, List.copyOf(reached));
    }
}
