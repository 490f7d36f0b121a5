package dev.semel;

/** What {@link Protocol} knows of one step, or of the call itself. Times are in milliseconds. */
final class StepState extends Lease {
    final String id;
    final Kind kind;
    final boolean isOptional;
    final boolean isEnclosed;
    final boolean isRead;
    Phase phase = Phase.QUEUED;
    Ending ending;
    /** Whether the function has stopped waiting for it. */
    boolean isAbandoned;
    /** Whether another step has been reached since its claim was sent, so that it may not have to wait after all. */
    boolean isOvertaken;
    /** Whether its check has ended it, so that nothing was sent. */
    boolean isChecked;
    double retryAt = NEVER;
    double giveUpAt = NEVER;

    StepState(String id, Kind kind, boolean isOptional, boolean isEnclosed) {
        this.id = id;
        this.kind = kind;
        this.isOptional = isOptional;
        this.isEnclosed = isEnclosed;
        this.isRead = kind == Kind.RETRY && !isOptional;
    }

    enum Kind { RETRY, ONCE, RESEND, TRANSACTION, LINK, EACH }

    /**
     * How a step's function has ended. After ERROR or LATER, it may have taken effect. ABSENT is a check's verdict,
     * and a step with items is PAUSED between two of them.
     */
    enum Ending { RESULT, REFUSAL, NO_EFFECT, ERROR, LATER, NEEDS_PERSON, ABSENT, PAUSED }

    enum Finding {
        FOUND, NOT_FOUND, REFUSED, LATER, NEEDS_PERSON, UNDECIDED;

        /** A "no" counts only once the step has settled, and "not found" only if it can no longer be sent. */
        Ending ending(boolean isSettled, boolean maySend) {
            return switch (this) {
                case FOUND -> Ending.RESULT;
                case NOT_FOUND -> isSettled && !maySend ? Ending.ABSENT : Ending.LATER;
                case REFUSED -> isSettled ? Ending.REFUSAL : Ending.LATER;
                case LATER -> Ending.LATER;
                case NEEDS_PERSON -> Ending.NEEDS_PERSON;
                case UNDECIDED -> Ending.NO_EFFECT;
            };
        }
    }

    /**
     * What came of a write. RESULT and REFUSAL are replays, REFUSED is final, and LOST has no answer. INVALID is a
     * refusal that this code will always get.
     */
    enum Answer { OK, FREED, RESULT, REFUSAL, IN_PROGRESS, HELD, REFUSED, INVALID, LOST }

    /** How the function has ended. A refusal is a RESULT here, and CODE is an error that this code will always have. */
    enum End { RESULT, ERROR, CODE, INTERRUPTED }

    /** How an attempt without steps ends. The first three are its owner's own word, and the others are the SDK's. */
    enum PlainEnd { RESULT, NO_EFFECT, UNKNOWN, ERROR, UNSTARTED }

    /** Why an attempt can start no further step. */
    enum Cause {
        ERROR, STORE, LEASE, MISUSE, SKIPPED, CANCELLED, STALLED, ORDER, HAND_OVER, LATER;

        /** The {@code ending} of the call's suspend, or null. */
        String ending(End end) {
            return switch (this) {
                case HAND_OVER -> "hand_over";
                case STALLED, ORDER -> "keep";
                case LATER -> "wait";
                case SKIPPED -> "hold";
                default -> end == End.CODE ? "hold" : null;
            };
        }
    }

    enum Phase {
        /** It waits for its claim. */
        QUEUED,
        CLAIMING,
        /** The store has told it to wait. */
        BLOCKED,
        /** Its grant came so late that it needs a renewal first. */
        LATE,
        RUNNING,
        /** It has asked to run later, and is reported when no other step can go on. */
        WAITING,
        /** It waits for its report. */
        ENDED,
        /** Its result waits for its turn. */
        READY,
        /** Its refusal waits for the other steps. */
        DECLINED,
        /** Its error waits for the other steps. */
        FAILED
    }

    boolean is(Phase... phases) {
        for (Phase one : phases) {
            if (phase == one) {
                return true;
            }
        }
        return false;
    }

    /** Whether it is a read whose wait is to travel with the call's. */
    boolean waitsUnclaimed() {
        return phase == Phase.WAITING && !hasLease;
    }

    /** Moves to a phase in which the lease is not renewed. */
    void rest(Phase next) {
        phase = next;
        renewAt = NEVER;
    }

    Action report() {
        if (ending == Ending.RESULT || ending == Ending.REFUSAL || ending == Ending.ABSENT) {
            String verb = ending == Ending.ABSENT ? "release" : "complete";
            return Action.send(id, verb, isChecked ? "checked" : null);
        }
        if (ending == Ending.NEEDS_PERSON) {
            return Action.send(id, "suspend", "needs_person");
        }
        boolean isHarmless = ending == Ending.NO_EFFECT || kind == Kind.RETRY || kind == Kind.EACH || isChecked;
        return Action.send(id, isHarmless ? "release" : "suspend", null);
    }
}
