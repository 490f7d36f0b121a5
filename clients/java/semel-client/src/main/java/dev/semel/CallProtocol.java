package dev.semel;

import static dev.semel.Lease.MIN_PAUSE;
import static dev.semel.Lease.NEVER;

import dev.semel.Action.Type;
import dev.semel.StepState.Answer;
import dev.semel.StepState.Cause;
import dev.semel.StepState.End;
import dev.semel.StepState.Ending;
import dev.semel.StepState.Finding;
import dev.semel.StepState.Kind;
import dev.semel.StepState.Phase;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;

/**
 * The events of an attempt at a call, with its steps. Results are written one at a time, so the log has them in the
 * order in which the function gets them.
 */
final class CallProtocol extends Protocol {
    /** How long a thread gets to reach its next step. */
    private static final int GRACE = 10;
    /** How long a replay waits for the next recorded step, which changed code may never reach. */
    private static final int ORDER_WAIT = 2_000;
    private static final int PARALLEL_ORDER_WAIT = 10_000;
    /** How long a refusal or an error waits for a running step, whose own function may be waiting for it. */
    private static final int STALL = 30_000;
    /** Further inner calls run as if no durable function had made them. */
    private static final int MAX_LINKS = 256;

    final Set<String> begun = new HashSet<>();
    /** Why no further step can start, or null, and the step that caused it. */
    Cause failure;
    String failedStep;

    private final List<String> order;
    private final Set<String> links;
    private final Piggyback unsent = new Piggyback();
    /** The steps that {@link #added} was asked about, and the one that must begin next because it has said yes. */
    private final Set<String> asked = new HashSet<>();
    private String expected;
    private double movedAt;
    /** What the function has just been given, until its tasks have reacted. */
    private String given;
    private End end;
    /** Whether a refusal was given beside a waiting step. No step starts then, because it may be an undo. */
    private boolean isBarred;
    private boolean isParallel;
    private boolean isSettling;
    private boolean hasLeftSteps;
    private boolean hasNewResult;
    private boolean hasSkipped;
    private boolean isStalled;
    private boolean isHandingOver;

    CallProtocol(Terms terms) {
        super(terms);
        this.order = new ArrayList<>(terms.order());
        this.links = new HashSet<>(terms.links());
    }

    /** Whether an inner call becomes this step. {@code inside} is the step whose function makes the call, or null. */
    boolean takesLink(String id, String inside) {
        StepState outer = steps.get(inside);
        // An optional step counts as an effect already, and may fail. A replay skips finished items and their calls.
        boolean isPlaced = inside == null
                || outer != null && outer.is(Phase.RUNNING) && !outer.isOptional && outer.kind != Kind.EACH;
        return isPlaced && !isClosed && !begun.contains(id)
                && (links.contains(id) || !terms.hasResult() && links.size() < MAX_LINKS);
    }

    /** Whether a step with items may go on to its next one. */
    boolean takesItem(double time, String id) {
        return failure == null && !isHandingOver && isLive(time, id);
    }

    boolean hasRoom(int furtherSteps) {
        return begun.stream().filter(id -> !links.contains(id)).count() + furtherSteps <= Terms.MAX_STEPS;
    }

    @Override
    void advance() {
        while (!mustWait() && (!steps.isEmpty() && giveNext() || writeNext())) {
            wakeAt = NEVER;
        }
        wakeAt = Math.min(wakeAt, mustWait() ? NEVER : unsent.heldUntil);
    }

    @Override
    void open() {
        if (isLive(now, CALL)) {
            run(call);
        } else {
            renewLate(call);
        }
    }

    /** A step is beside if it comes from another thread than the function's, and enclosed if from inside a step. */
    void begin(String id, Kind kind, boolean isOptional, boolean isBeside, boolean isEnclosed) {
        boolean isInside = isEnclosed && kind != Kind.LINK;
        String why = isClosed ? "closed" : isInside ? "inside" : begun.contains(id) ? "repeated"
                : expected != null && !expected.equals(id) ? "unexpected" : null;
        if (why != null) {
            reject(id, why);
            return;
        }
        begun.add(id);
        expected = null;
        isParallel |= !isEnclosed && (isBeside || !steps.isEmpty());
        hasLeftSteps |= end != null;
        if (kind == Kind.LINK) {
            links.add(id);
        }
        // A read that waits without a claim needs one, now that it is not the attempt's last step.
        steps.values().stream().filter(StepState::waitsUnclaimed).forEach(read -> read.phase = Phase.QUEUED);
        StepState step = new StepState(id, kind, isOptional, isEnclosed);
        steps.put(id, step);
        movedAt = now;
        if (terms.hasLostRace(step)) {
            step.phase = Phase.BLOCKED;
            step.retryAt = now + PARALLEL_ORDER_WAIT;
        } else if (terms.needsNoClaim(step, begun) && unsent.hasRoomForRead() && call.isLive(now)
                && failure == null && !isHandingOver) {
            if (terms.openReads().contains(id)) {
                unsent.reached.add(id);
            }
            run(step);
        }
    }

    /** Answers whether this call takes a step that a deploy has added. Every attempt must ask at the same point. */
    void added(String id, boolean isInMap) {
        boolean isBeside = isInMap || steps.values().stream().anyMatch(one -> !one.isAbandoned);
        String why = isClosed ? "closed" : isBeside ? "beside" : asked.contains(id) || begun.contains(id) ? "asked"
                : expected != null ? "unexpected" : null;
        if (why != null) {
            reject(id, why);
            return;
        }
        asked.add(id);
        boolean isKnown = terms.earlier().contains(id);
        if (!isKnown && !terms.hasResult() && terms.mayLackSteps()) {
            reject(id, "restored");
        } else {
            expected = isKnown || !terms.hasResult() && begun.containsAll(terms.earlier()) ? id : null;
            actions.add(new Action(Type.ANSWER, id, expected == null ? "no" : "yes"));
        }
    }

    /** A result can wait if it is small enough to travel with the next write, and proves nothing about a restore. */
    void ended(String id, Ending ending, boolean canWait) {
        StepState step = steps.get(id);
        movedAt = now;
        step.ending = ending;
        step.phase = step.hasLease ? Phase.ENDED : Phase.QUEUED;
        if (ending == Ending.NO_EFFECT || ending == Ending.ERROR) {
            if (!step.isOptional) {
                fail(Cause.ERROR, id);
            }
        } else if (ending == Ending.LATER) {
            postpone(step);
        } else if (ending == Ending.PAUSED) {
            fail(isHandingOver ? Cause.HAND_OVER : Cause.LEASE, id);
        } else if (ending != Ending.NEEDS_PERSON && canWait && terms.carriesResults() && steps.size() == 1
                && failure == null) {
            if (!step.hasLease && unsent.hasRoomForRead()) {
                unsent.reads.add(id);
                makeReady(step);
            } else if (step.isLive(now)) {
                unsent.hold(id, now);
                makeReady(step);
            }
        }
    }

    /** A step's check has run in place of its function. The grant says whether a "no" counts by now. */
    void checked(String id, Finding finding, boolean isSettled, boolean maySend) {
        StepState step = steps.get(id);
        if (maySend && (finding == Finding.NOT_FOUND || finding == Finding.UNDECIDED) && step.isLive(now)) {
            run(step);
            return;
        }
        step.isChecked = true;
        ended(id, finding.ending(isSettled, maySend), false);
    }

    /** A refusal has made a read pointless. If it waits, it is recorded as declined, so no replay resumes it. */
    void abandoned(String id) {
        StepState step = steps.get(id);
        if (step != null && step.isRead && step.ending == Ending.LATER && failure == null) {
            step.ending = Ending.REFUSAL;
            step.phase = step.waitsUnclaimed() ? Phase.QUEUED : step.is(Phase.WAITING) ? Phase.ENDED : step.phase;
            movedAt = now;
        }
    }

    @Override
    void take(Action write, Answer answer, long millis) {
        String id = write.step();
        StepState step = find(id);
        if (step != null && step.is(Phase.CLAIMING)) {
            step.phase = Phase.QUEUED;
        }
        movedAt = answer == Answer.IN_PROGRESS ? movedAt : now;
        if (write.is("replay")) {
            unsent.reached.add(id);
        } else if (answer != Answer.LOST && answer != Answer.REFUSED) {
            unsent.reached.removeAll(write.reached());
        }
        if (write.after() != null && answer == Answer.REFUSED) {
            unsent.mustFlush = true; // Either part may be at fault, so each goes alone.
            return;
        }
        boolean isFlush = id.equals(unsent.held);
        if (unsent.held != null && (write.after() != null || isFlush)) {
            if (answer == Answer.LOST) {
                actions.add(unsent.flush().queued());
            }
            unsent.dropHeld();
        }
        if (isFlush || step == null) {
            if (answer != Answer.OK) {
                fail(Cause.STORE, id);
            }
        } else if (step == call) {
            callAnswered(write, answer);
        } else if (write.asksForLease() || write.is("replay")) {
            claimAnswered(step, write, answer, millis);
        } else {
            reportAnswered(step, write, answer);
        }
    }

    /** The function has stopped waiting for a step. If that was running, it has been interrupted. */
    void cancelled(String id) {
        StepState step = steps.get(id);
        if (step == null) {
            fail(Cause.CANCELLED, id);
            return;
        }
        // Every attempt reacts to a result in the same way. It may not do so to a timer.
        String reactsTo = step.isAbandoned ? null : given;
        step.isAbandoned = true;
        if (reactsTo != null && step.isRead) {
            if (step.is(Phase.RUNNING) && step.hasLease) {
                run(step); // The store wants a result for each step that it has granted.
            } else if (terms.takesReads() && terms.isNew(step) && step.is(Phase.RUNNING, Phase.QUEUED)
                    || step.is(Phase.BLOCKED) && terms.hasLostRace(step)) {
                drop(step, "nothing");
            } else if (step.is(Phase.RUNNING)) {
                step.phase = Phase.QUEUED; // An earlier attempt has been granted it.
            } else {
                abandoned(id);
            }
        } else if ("refusal".equals(reactsTo) && step.is(Phase.QUEUED, Phase.BLOCKED, Phase.DECLINED)) {
            drop(step, "nothing");
        } else {
            fail(Cause.CANCELLED, id);
            if (step.is(Phase.RUNNING)) {
                ended(id, Ending.ERROR, false);
            }
        }
    }

    /** An error that must end the attempt even if the function catches it, such as a result that cannot be read. */
    void failed() {
        if (!isClosed) {
            fail(Cause.ERROR, CALL);
        }
    }

    void returned(End how) {
        end = how;
        hasLeftSteps = !steps.isEmpty();
        if (how == End.INTERRUPTED) {
            fail(Cause.CANCELLED, CALL);
        } else {
            settle();
        }
    }

    void settled() {
        isSettling = false;
        given = null;
    }

    void handOver() {
        isHandingOver = true;
    }

    @Override
    void tick() {
        if (now >= unsent.heldUntil && !mustWait()) {
            send(unsent.flush());
        } else {
            super.tick();
        }
    }

    private void claimAnswered(StepState step, Action write, Answer answer, long millis) {
        if (answer == Answer.IN_PROGRESS) {
            step.giveUpAt = Math.min(step.giveUpAt, now + terms.patience());
            step.phase = step.isOvertaken ? Phase.QUEUED : Phase.BLOCKED;
            step.retryAt = Math.min(now + Math.max(millis, MIN_PAUSE), step.giveUpAt);
            if (now >= step.giveUpAt) {
                fail(Cause.STORE, step.id);
            }
            return;
        }
        for (StepState other : steps.values()) {
            other.isOvertaken = true;
            other.phase = other.is(Phase.BLOCKED) && !terms.hasLostRace(other) ? Phase.QUEUED : other.phase;
        }
        boolean isGranted = answer == Answer.OK;
        if (isGranted) {
            unsent.reads.removeAll(write.reads());
        }
        if (isGranted && step.ending != null) {
            step.phase = step.ending == Ending.LATER ? Phase.WAITING : Phase.ENDED;
        } else if (isGranted && step.isLive(now)) {
            run(step);
        } else if (step.is(Phase.LATE)) {
            step.phase = Phase.ENDED;
            step.ending = Ending.NO_EFFECT;
            fail(Cause.LEASE, step.id);
        } else if (isGranted) {
            renewLate(step);
        } else if (answer == Answer.RESULT || answer == Answer.REFUSAL) {
            // Somebody else has recorded it during this attempt, so only the next one knows its place.
            boolean isPlaced = terms.isRecorded(step) || step.isEnclosed || terms.hasResult();
            if (!isPlaced && isParallel && hasNewResult) {
                fail(Cause.ORDER, step.id);
            } else {
                step.ending = answer == Answer.RESULT ? Ending.RESULT : Ending.REFUSAL;
                makeReady(step);
            }
        } else if (answer == Answer.HELD && step.isOptional) {
            makeReady(step);
        } else {
            fail(Cause.STORE, step.id);
        }
    }

    private void reportAnswered(StepState step, Action write, Answer answer) {
        if (answer == Answer.LOST) {
            actions.add(write.queued());
        }
        if (answer == Answer.OK && step.ending == Ending.ABSENT) {
            steps.put(step.id, new StepState(step.id, step.kind, step.isOptional, false));
            steps.get(step.id).isAbandoned = step.isAbandoned;
        } else if (write.is("complete") ? answer == Answer.OK : step.isOptional && answer != Answer.LOST) {
            makeReady(step);
        } else {
            step.rest(Phase.FAILED);
            if (answer != Answer.OK) {
                fail(Cause.STORE, step.id);
            } else if (step.ending == Ending.NEEDS_PERSON) {
                fail(Cause.ERROR, step.id); // Not before, because a read had yet to be claimed.
            }
        }
    }

    private void callAnswered(Action write, Answer answer) {
        if (write.is("renew") && call.isLive(now)) {
            run(call);
        } else if (write.is("renew")) {
            fail(Cause.LEASE, CALL); // A worker takes over when the lease ends.
            finish("unknown");
        } else if (write.is("suspend")) {
            if (answer == Answer.LOST) {
                // The caller is told that the call is pending, so this must not free the key.
                actions.add(Action.send(CALL, "suspend", "keep").queued());
            }
            finish(answer == Answer.OK ? "pending" : answer == Answer.FREED ? "freed" : "unknown");
        } else if (answer == Answer.OK) {
            finish("result");
        } else {
            fail(Cause.STORE, CALL);
            if (answer == Answer.LOST) {
                actions.add(write.queued());
                finish("unknown");
            }
        }
    }

    /** Decides what the function gets next. Returns whether anything has changed. */
    private boolean giveNext() {
        List<StepState> done = new ArrayList<>();
        List<StepState> waiting = new ArrayList<>();
        for (StepState step : steps.values()) {
            if (failure != null && step.is(Phase.QUEUED, Phase.BLOCKED, Phase.WAITING)) {
                if (step.waitsUnclaimed()) {
                    unsent.reads.add(step.id);
                }
                step.phase = step.is(Phase.WAITING) && step.hasLease ? Phase.ENDED : Phase.FAILED;
            }
            if (step.is(Phase.WAITING)) {
                waiting.add(step);
            } else if (step.is(Phase.READY, Phase.DECLINED, Phase.FAILED)) {
                if (step.isEnclosed || failure != null && step.isAbandoned) {
                    return give(step, step.is(Phase.FAILED));
                }
                done.add(step);
            }
        }
        isBarred &= !waiting.isEmpty();
        if (done.isEmpty() && waiting.isEmpty()) {
            return false;
        }
        if (hasSkipped) {
            // The others keep their order, and may still be reached.
            order.stream().filter(steps::containsKey).findFirst()
                    .ifPresent(reached -> order.add(0, order.remove(order.indexOf(reached))));
        }
        StepState first = order.isEmpty() ? null : steps.get(order.get(0));
        if (first != null && first.is(Phase.READY)) {
            if (first.ending != Ending.REFUSAL || first.isOptional) {
                return give(first, false);
            }
            first.phase = Phase.DECLINED;
            steps.put(first.id, steps.remove(order.remove(0))); // Refusals keep their order among themselves.
            settle();
            return true;
        }
        StepState last = done.stream().filter(one -> one.is(Phase.DECLINED)).findFirst()
                .orElse(failure == null || done.isEmpty() ? null : done.get(0));
        if (last != null || failure != null || !waiting.isEmpty() && (first != null || done.isEmpty())) {
            return giveLast(last, waiting, first);
        }
        if (first != null || hasSkipped || !hasWaited(isParallel ? PARALLEL_ORDER_WAIT : ORDER_WAIT)) {
            return false;
        }
        hasSkipped = true; // The store decides whether the call has diverged.
        return true;
    }

    /** Once no other step can go on, gives a step's refusal or error, or ends the attempt for those that wait. */
    private boolean giveLast(StepState step, List<StepState> waiting, StepState first) {
        boolean isBusy = first != null && first.is(Phase.BLOCKED) || steps.values().stream().anyMatch(
                one -> one.is(Phase.CLAIMING, Phase.RUNNING, Phase.ENDED) || one.is(Phase.QUEUED) && !isBarred);
        if (!isStalled && !hasWaited(isBusy ? STALL : isParallel ? GRACE : 0)) {
            return false;
        }
        isStalled |= isBusy;
        if (step == null || waiting.stream().anyMatch(one -> isBusy || !one.isRead)) {
            fail(Cause.LATER, waiting.get(0).id);
            return true;
        }
        if (isBusy) {
            fail(Cause.STALLED, step.id); // No undo can start now.
        }
        isBarred = !waiting.isEmpty();
        return give(step, !step.is(Phase.DECLINED));
    }

    private void postpone(StepState step) {
        if (step.isEnclosed) {
            fail(Cause.LATER, step.id); // The enclosing step cannot end before it has this error.
        } else if (step.isAbandoned) {
            abandoned(step.id);
        } else if (step.hasLease && !step.isOptional) {
            step.phase = Phase.WAITING;
        } else if (step.isRead && terms.takesReached() && failure == null && steps.size() == 1
                && unsent.hasRoomForRead()) {
            step.phase = Phase.WAITING; // Its wait travels with the call's, unless another step begins.
            settle();
        }
    }

    private void makeReady(StepState step) {
        step.rest(Phase.READY);
        if (!step.isEnclosed && !order.contains(step.id)) {
            order.add(step.id);
            hasNewResult |= !terms.isRecorded(step);
        }
    }

    private boolean give(StepState step, boolean isError) {
        String what = isError ? "error" : step.isOptional ? "nothing" : step.ending.name().toLowerCase(Locale.ROOT);
        drop(step, what);
        if (isParallel && terms.settles()) {
            given = what;
            settle();
        }
        return true;
    }

    private void drop(StepState step, String what) {
        steps.remove(step.id);
        order.remove(step.id);
        movedAt = now;
        actions.add(new Action(Type.GIVE, step.id, what));
    }

    /** Reports come first, then replays, and then new steps. Returns whether anything has changed. */
    private boolean writeNext() {
        if (unsent.mustFlush && unsent.held != null) {
            return send(unsent.flush());
        }
        List<StepState> queued = new ArrayList<>();
        for (StepState step : steps.values()) {
            if (step.is(Phase.ENDED)) {
                return send(step.report());
            }
            step.phase = step.is(Phase.BLOCKED) && hasCome(step.retryAt) ? Phase.QUEUED : step.phase;
            if (step.is(Phase.QUEUED) && !isBarred) {
                if (isHandingOver && !step.isEnclosed && step.ending == null) {
                    fail(Cause.HAND_OVER, step.id);
                    return true;
                }
                queued.add(step);
            }
        }
        if (queued.isEmpty()) {
            return end != null && call.is(Phase.RUNNING) && close();
        }
        List<StepState> replays = queued.stream().filter(one -> terms.results().contains(one.id)).toList();
        List<StepState> next = unsent.isEmpty() ? queued : queued.subList(0, 1);
        List<StepState> recorded = next.stream().filter(terms::isRecorded).toList();
        for (StepState step : !replays.isEmpty() ? replays : recorded.isEmpty() ? next : recorded) {
            step.phase = Phase.CLAIMING;
            step.isOvertaken = false;
            send(replays.isEmpty() ? unsent.on(step.id, "claim") : Action.send(step.id, "replay", null));
        }
        return true;
    }

    private boolean close() {
        if (end != End.INTERRUPTED && !isClosed && (!steps.isEmpty() || hasLeftSteps && !hasWaited(GRACE))) {
            return false;
        }
        isClosed = true;
        if (end != End.RESULT) {
            fail(Cause.ERROR, CALL);
        } else if (expected != null) {
            fail(Cause.SKIPPED, expected);
        }
        if (terms.hasResult()) {
            finish(failure == null ? "result" : "pending");
        } else if (failure == null) {
            send(unsent.on(CALL, "complete"));
        } else if (unsent.held != null && !terms.takesReached()) {
            unsent.mustFlush = true;
        } else {
            String ending = isInvalid ? "hold" : failure.ending(end);
            send(unsent.onSuspend(ending, "wait".equals(ending) && terms.takesReached()));
        }
        return true;
    }

    private void reject(String id, String why) {
        if (!isClosed) {
            fail(Cause.MISUSE, id);
        }
        actions.add(new Action(Type.REJECT, id, why));
    }

    private boolean mustWait() {
        return isSettling || isWriting();
    }

    private void renewLate(StepState step) {
        step.rest(Phase.LATE);
        send(Action.send(step.id, "renew", null));
    }

    private void settle() {
        if (terms.settles()) {
            isSettling = true;
            actions.add(new Action(Type.SETTLE, CALL, ""));
        }
    }

    /** A step's failure replaces a wait, because the call must then be tried again soon. */
    private void fail(Cause cause, String id) {
        boolean isOfStep = (cause == Cause.ERROR || cause == Cause.STORE) && !id.equals(CALL);
        if (failure == null || failure == Cause.LATER && isOfStep) {
            failure = cause;
            failedStep = id;
        }
    }

    /** Whether nothing has moved for so long. */
    private boolean hasWaited(int millis) {
        return hasCome(movedAt + millis);
    }

    private boolean hasCome(double time) {
        wakeAt = now < time ? Math.min(wakeAt, time) : wakeAt;
        return now >= time;
    }
}
