package dev.semel;

import static dev.semel.Lease.MIN_PAUSE;
import static dev.semel.Lease.NEVER;

import dev.semel.Action.Type;
import dev.semel.StepState.Answer;
import dev.semel.StepState.Phase;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * One attempt at a key, as a state machine without I/O, clocks or threads. A driver reports each event through
 * {@link #handle}, carries out the actions that it gets, and sends {@link #tick} at {@link #wakeAt}. This class has
 * the leases and the writes in flight, and its subclasses add the events of an attempt with steps and without.
 *
 * <p>conformance/traces specifies it, and conformance/durable.md explains its events. Times are in milliseconds.
 */
abstract sealed class Protocol permits CallProtocol, PlainProtocol {
    /** Stands for the key itself where a step's id is expected. */
    static final String CALL = "call";
    private static final int MAX_RECEIPT_TRIES = 5;

    final Terms terms;
    final StepState call = new StepState(CALL, StepState.Kind.RETRY, false, false);
    /** The steps that have begun, until they are given to the function. */
    final Map<String, StepState> steps = new LinkedHashMap<>();
    double wakeAt = NEVER;
    /** Whether it is too late for a further step or effect. */
    boolean isClosed;
    /** Whether the store has found a write invalid, which no further attempt can change. */
    boolean isInvalid;
    List<Action> actions;
    double now;

    /** The writes in flight. Only claims go side by side. */
    private final Map<String, Write> writes = new HashMap<>();
    /** When the machine was last found to have slept, and for how long in all. */
    private double sleptAt = -NEVER;
    private double slept;

    private record Write(Action action, double sentAt) {
    }

    Protocol(Terms terms) {
        this.terms = terms;
    }

    /** The event calls one of the methods that have a trace's event as their name. */
    List<Action> handle(double time, Runnable event) {
        now = time;
        actions = new ArrayList<>();
        wakeAt = NEVER;
        event.run();
        advance();
        wakeAt = Math.min(wakeAt, nextRenewal().renewAt);
        return actions;
    }

    /** Bounds a receipt's transactions under one grant, and how often one call settles its key from the table. */
    static boolean mayTryAgain(int tries) {
        return tries < MAX_RECEIPT_TRIES;
    }

    /** Whether enough of the lease is left to start or commit an effect. */
    boolean isLive(double time, String id) {
        return id.equals(CALL) && terms.hasResult() || find(id) != null && find(id).isLive(time);
    }

    boolean isRunning(String id) {
        return !isClosed && find(id) != null && find(id).is(Phase.RUNNING);
    }

    void start(double sentAt, long lease) {
        if (!terms.hasResult()) {
            extend(call, sentAt, lease);
        }
        open();
    }

    /** {@code millis} is the length of a lease, or how long the store says to wait. */
    void answered(String id, Answer answer, long millis) {
        Write sent = writes.remove(id);
        if (find(id) != null && answer == Answer.OK && sent.action().asksForLease()) {
            extend(find(id), sent.sentAt(), millis);
        }
        isInvalid |= answer == Answer.INVALID && sent.action().after() == null;
        take(sent.action(), answer == Answer.INVALID ? Answer.REFUSED : answer, millis);
    }

    void renewed(String id, Answer answer, double sentAt, long lease) {
        StepState step = find(id);
        if (step != null && step.is(Phase.RUNNING, Phase.WAITING, Phase.ENDED)) {
            switch (answer) {
                case OK -> extend(step, sentAt, lease);
                case LOST -> step.renewAt = now + MIN_PAUSE;
                default -> step.end();
            }
        }
    }

    /** The wall clock has gained this much, so the machine may have been suspended while the store counted on. */
    void slept(double millis) {
        sleptAt = now;
        slept += millis;
        call.shorten(now, millis);
        steps.values().forEach(step -> step.shorten(now, millis));
    }

    void tick() {
        StepState step = nextRenewal();
        if (step.renewAt <= now) {
            step.renewAt = NEVER;
            actions.add(new Action(Type.RENEW, step.id, ""));
        }
    }

    /** Follows {@link #start}. */
    abstract void open();

    /** Follows {@link #answered}. */
    abstract void take(Action write, Answer answer, long millis);

    /** Follows every event. */
    void advance() {
    }

    boolean isWriting() {
        return !writes.isEmpty();
    }

    boolean send(Action write) {
        writes.put(write.step(), new Write(write, now));
        return actions.add(write);
    }

    void run(StepState step) {
        step.phase = Phase.RUNNING;
        actions.add(new Action(Type.RUN, step.id, ""));
    }

    void finish(String what) {
        isClosed = true;
        call.rest(Phase.READY);
        actions.add(new Action(Type.GIVE, CALL, what));
    }

    StepState find(String id) {
        return id.equals(CALL) ? call : steps.get(id);
    }

    private StepState nextRenewal() {
        return steps.values().stream().reduce(call, (first, one) -> one.renewAt < first.renewAt ? one : first);
    }

    /** A request from before a sleep is older than the monotonic clock says. */
    private void extend(StepState step, double sentAt, long lease) {
        step.extend(sentAt >= sleptAt ? sentAt : sentAt - slept, lease);
        step.renewAt = sentAt >= sleptAt ? step.renewAt : Math.max(step.renewAt, now + MIN_PAUSE);
    }
}
