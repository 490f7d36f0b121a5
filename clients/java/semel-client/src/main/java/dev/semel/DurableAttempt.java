package dev.semel;

import static dev.semel.Protocol.CALL;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.StepState.Cause;
import dev.semel.StepState.End;
import dev.semel.StepState.Ending;
import dev.semel.StepState.Kind;
import dev.semel.StepState.Phase;
import dev.semel.exception.AbortedException;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.ConflictException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.Effect;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.LaterException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Refusals;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;

/** An attempt at a call, by its caller or by a worker. The thread that waits for a step carries out its actions. */
final class DurableAttempt extends Attempt<CallProtocol> {
    /** The largest result that travels with a later write. */
    private static final int MAX_CARRIED_BYTES = 16 << 10;
    /** Lets a thread that has just been started reach its step, before a wait ends the attempt. */
    private static final Duration SIBLING_PAUSE = Duration.ofMillis(1);
    /** The step that stands for an inner call. See "A call inside a call" in conformance/durable.md. */
    static final String LINK = "semel.call";
    private static final ThreadLocal<Place> CURRENT = new ThreadLocal<>();
    private static final Map<Cause, String> INTERRUPTIONS = Map.of(
            Cause.HAND_OVER, "this process is shutting down, or its pass has reached its deadline",
            Cause.ORDER, "a step's result arrived from an earlier attempt",
            Cause.STALLED, "a refusal has waited too long for a step beside it");

    final Host host;
    /** Runs the function. */
    private volatile Thread thread;
    // Guarded by the lock.
    private Failure failure;
    /** Whether the function has returned a result that is yet to be recorded. */
    private boolean hasSucceeded;

    /**
     * The caller or the worker that makes the attempt.
     *
     * @param mustHandOver whether no further step may start
     * @param stepAside tells a worker that its call has begun a step with items
     */
    record Host(BooleanSupplier mustHandOver, boolean isWorker, Runnable stepAside) {
    }

    /** The attempt whose code is running, and the step whose function that is, or null. */
    record Place(DurableAttempt attempt, Lane step) {
        <R> R run(Callable<R> work) throws Exception {
            Place outer = CURRENT.get();
            CURRENT.set(this);
            try {
                return work.call();
            } finally {
                CURRENT.set(outer);
            }
        }
    }

    /** The first error, and the step that had it, or else the call. */
    private record Failure(Throwable error, Lane lane, Cause cause) {
        /** Whether it only says to run later. */
        boolean isWait() {
            return cause == Cause.LATER;
        }
    }

    DurableAttempt(SemelClient client, ClaimAnswer granted, Host host) {
        super(client, granted, new CallProtocol(termsOf(granted)));
        this.host = host;
        add(call);
    }

    private static Terms termsOf(ClaimAnswer granted) {
        JsonNode grant = granted.json();
        List<String> order = idsOf(grant.path("order"));
        Set<String> links = new HashSet<>(order);
        links.addAll(idsOf(grant.path("earlier_steps")));
        links.removeIf(id -> !id.startsWith(LINK + " "));
        return new Terms(order, links, Set.copyOf(idsOf(grant.path("begun_steps"))),
                grant.path("may_lack_steps").asBoolean(), Writes.resultsIn(grant).keySet(),
                Set.copyOf(idsOf(grant.path("open_reads"))), grant.path("takes_reads").asBoolean(),
                grant.path("takes_reached").asBoolean(), grant.path("nested").asBoolean(), false,
                granted.run().callNanos() / 1e6);
    }

    private static List<String> idsOf(JsonNode records) {
        return records.valueStream().map(Lane::idOf).toList();
    }

    /** Null outside durable functions. */
    static Place current() {
        return CURRENT.get();
    }

    /** The step of this attempt in whose function the running code is, or null. */
    Lane enclosing() {
        return current() != null && current().attempt() == this ? current().step() : null;
    }

    /** Returns the recorded outcome. Throws {@link PendingException}, or the error itself if the key is free again. */
    Outcome run(Callable<Outcome> function) {
        thread = Thread.currentThread();
        String ending;
        try {
            start();
            ending = follow(call, () -> runFunction(function));
        } finally {
            // After an OutOfMemoryError here, the leases must lapse.
            stop();
        }
        if (!ending.equals("result")) {
            throw errorAfter(ending);
        }
        call.count("ran");
        return call.outcome;
    }

    /** Replays or runs a step. An optional one has no outcome. */
    <E extends Exception> Outcome step(Lane lane, Kind kind, boolean isOptional) throws E {
        Lane enclosing = enclosing();
        boolean isBeside = Thread.currentThread() != thread;
        List<Action> rejections = tell(protocol -> {
            if (!protocol.begun.contains(lane.id)) {
                add(lane);
                lane.isEnclosed = enclosing != null;
            }
            protocol.begin(lane.id, kind, isOptional, isBeside, enclosing != null);
        });
        if (!rejections.isEmpty()) {
            throw rejection(rejections.get(0), lane.name);
        }
        String given = follow(lane, () -> runStep(lane));
        if (lane.later != null && !given.equals("error")) {
            lane.later = null;
            lane.error = null;
        }
        if (given.equals("nothing")) {
            return null;
        }
        if (lane.error != null) {
            throw Throwables.<E>rethrow(lane.error);
        }
        if (given.equals("error")) {
            throw Throwables.unchecked(read(protocol -> firstFailure()).error());
        }
        return lane.outcome;
    }

    /** Whether a step with items may start its next one. */
    boolean takesItem(Lane lane) {
        return read(protocol -> {
            // The machine may have slept, or a shutdown begun, since the last event.
            tell(nothing -> { });
            return protocol.takesItem(protocol.now, lane.id);
        });
    }

    /** See {@link Steps#added}. */
    boolean added(JsonNode step, boolean isInMap) {
        Action action = tell(protocol -> protocol.added(Lane.idOf(step), isInMap)).get(0);
        if (action.type() == Action.Type.REJECT) {
            throw rejection(action, Wire.text(step, "operation"));
        }
        return action.is("yes");
    }

    private ConfigurationException rejection(Action action, String name) {
        String asked = "steps.added(\"" + name + "\") ";
        String advice = switch (action.what()) {
            case "closed" -> "The step '" + name + "' comes after its function has ended. Wait for it there.";
            case "inside" -> "The step '" + name + "' is inside the step '" + enclosing().name
                    + "'. Call one after the other.";
            case "beside" -> asked + "is asked inside or beside a step, or in steps.map. Ask before those start.";
            case "asked" -> asked + "is asked twice, or after its step. Ask once, and keep the answer in a variable.";
            case "unexpected" -> "'" + name + "' comes before the step for which steps.added was true. "
                    + "Begin that one next.";
            case "restored" -> asked + "has no answer, because a restore may have lost steps of this call. "
                    + "Check which it has run, and then continue the call.";
            default -> "The request has two steps '" + name
                    + "'. In a loop, use steps.forItem(id) with each item's own id.";
        };
        return new ConfigurationException(advice);
    }

    /** Ends the attempt, even if the function catches the error. */
    void fail(Throwable error, Lane step) {
        tell(protocol -> {
            if (protocol.isClosed && protocol.failure == null) {
                // Nobody may be left to catch it.
                Log.error("A step has not run. " + error.getMessage());
            } else if (failure == null) {
                failure = new Failure(error, step == null ? call : step, Cause.ERROR);
            }
            protocol.failed();
        });
    }

    /** Gives each waiting read the refusal of an item beside it in {@link Steps#map}. */
    void abandonReads() {
        tell(this::abandonReads);
    }

    /** Passes each action to its lane, except those that are for the calling thread. */
    @Override
    List<Action> handle(Consumer<CallProtocol> event, boolean isTick) {
        if (host.mustHandOver().getAsBoolean()) {
            protocol.handOver();
        }
        List<Action> own = new ArrayList<>();
        for (Action action : super.handle(event, isTick)) {
            // The result of a step that the function has already got has no thread of its own.
            boolean isFlush = action.type() == Action.Type.SEND && !action.step().equals(CALL)
                    && !protocol.steps.containsKey(action.step());
            if (action.type() == Action.Type.REJECT || action.type() == Action.Type.ANSWER
                    || action.type() == Action.Type.RENEW || isFlush && isTick) {
                own.add(action);
            } else {
                Lane lane = lanes.get(!isFlush ? action.step() : protocol.steps.values().stream()
                        .filter(one -> !one.is(Phase.RUNNING)).map(one -> one.id).findFirst().orElse(CALL));
                lane.actions.add(action);
                lane.hasAction.signal();
                if (hasSucceeded && action.type() == Action.Type.GIVE && action.is("refusal") && !lane.isEnclosed) {
                    holdForUnseenRefusal(lane);
                }
            }
        }
        if (protocol.failure != null && protocol.failure != Cause.MISUSE) {
            firstFailure();
        }
        return own;
    }

    /** Needs the lock. The protocol waits a moment after it has given a step its result, so the call is still open. */
    private void holdForUnseenRefusal(Lane lane) {
        if (failure == null) {
            failure = new Failure(new ConfigurationException("The step '" + lane.name + "' was declined after its "
                    + "function had returned. Wait for it there, or use steps.map."), call, Cause.ERROR);
            protocol.returned(End.CODE);
        }
    }

    private void add(Lane lane) {
        lane.hasAction = lock.newCondition();
        lanes.put(lane.id, lane);
    }

    /** Carries out a lane's actions, and returns what it is given. */
    private String follow(Lane lane, Runnable run) {
        while (true) {
            Action action = read(protocol -> awaitAction(lane));
            switch (action.type()) {
                case SEND -> send(action);
                case RUN -> run.run();
                default -> {
                    return action.what();
                }
            }
        }
    }

    /** An interrupt ends the attempt, but the thread still sends what is left of its step. */
    private Action awaitAction(Lane lane) {
        boolean isInterrupted = false;
        while (lane.actions.isEmpty()) {
            try {
                lane.hasAction.await();
            } catch (InterruptedException e) {
                isInterrupted = lane != call;
                if (isInterrupted && lane.actions.isEmpty()) {
                    lane.error = new AbortedException(e);
                    tell(protocol -> protocol.cancelled(lane.id));
                }
            }
        }
        if (isInterrupted) {
            Thread.currentThread().interrupt();
        }
        return lane.actions.remove();
    }

    private void runFunction(Callable<Outcome> function) {
        try {
            call.outcome = new Place(this, null).run(function);
        } catch (Throwable e) {
            // A call that has its result is run again only for its optional steps.
            boolean isRefusal = e instanceof DeclinedException || protocol.terms.hasResult();
            call.outcome = isRefusal ? Refusals.outcomeOf(e).orElse(null) : null;
            call.error = call.outcome != null ? null : explained(e);
        }
        // The thread is this attempt's own, so an interrupt concerned only the function.
        Thread.interrupted();
        tell(protocol -> {
            Throwable first = failure == null ? call.error : failure.error();
            hasSucceeded = first == null && !Refusals.isRefusal(call.outcome) && !protocol.terms.hasResult();
            protocol.returned(first == null ? End.RESULT : isLasting(Throwables.unwrap(first)) ? End.CODE : End.ERROR);
        });
    }

    /** Whether every further attempt would have this error too. */
    private static boolean isLasting(Throwable error) {
        return error instanceof ConfigurationException || error instanceof ConflictException
                || error instanceof ExpiredException || error instanceof NotStoredException;
    }

    /** Turns an exception that shows a mistake in the function into one that holds the call. */
    private static Throwable explained(Throwable error) {
        Throwable inner = Throwables.unwrap(error);
        if (inner instanceof DeclinedException) {
            return new ConfigurationException("A refusal was wrapped in a " + error.getClass().getSimpleName()
                    + ", so a catch of DeclinedException may have missed it and undone nothing. Use steps.map for "
                    + "steps side by side, or throw the cause.");
        }
        return inner instanceof LaterException || inner instanceof NeedsPersonException ? new ConfigurationException(
                "A " + inner.getClass().getSimpleName() + " came from outside a step. Use a retry step.") : error;
    }

    private void runStep(Lane lane) {
        JsonNode check = lane.checkTerms;
        lane.checkTerms = null;
        lane.error = null;
        lane.later = null;
        if (check != null) {
            StepState.Finding finding = within(lane, () -> lane.check.apply(check), StepState.Finding.UNDECIDED);
            lane.later = lane.error instanceof LaterException later ? later : null;
            boolean isSettled = check.path("settles_in_ms").asLong() == 0;
            tell(protocol -> protocol.checked(lane.id, finding, isSettled, check.path("may_send").asBoolean()));
            return;
        }
        Ending own = within(lane, lane.work::get, Ending.ERROR);
        if (own == Ending.LATER && lane.grant == null) {
            // The protocol cannot see such a thread. Beside a step with a claim, it has the time of that write.
            pause(SIBLING_PAUSE);
        }
        boolean hasFailed = own == Ending.ERROR || own == Ending.NO_EFFECT;
        lane.needsPerson = hasFailed && Throwables.unwrap(lane.error) instanceof NeedsPersonException why ? why : null;
        Ending ending = lane.needsPerson == null ? own : Ending.NEEDS_PERSON;
        boolean isRetry = lane.claim.path("on_failure").asText().equals("retry");
        lane.count(switch (ending) {
            case RESULT, REFUSAL -> "ran";
            case LATER -> "waiting";
            case NEEDS_PERSON -> "failed";
            default -> ending == Ending.NO_EFFECT || isRetry ? "no_effect" : "failed";
        });
        // An earlier attempt's receipt may prove a restore, so the store must hear of it before the function does.
        boolean isOwn = lane.grant == null || !lane.grant.grant.path("wants_receipt_fence").asBoolean()
                || lane.grant.receiptFence == null || lane.grant.receiptFence == lane.grant.fence;
        boolean canWait = isOwn && lane.outcome != null && lane.outcome.size() <= MAX_CARRIED_BYTES;
        tell(protocol -> {
            protocol.ended(lane.id, ending, canWait);
            abandonReads(protocol);
        });
    }

    private static void pause(Duration time) {
        try {
            Thread.sleep(time);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private <R> R within(Lane lane, Callable<R> work, R otherwise) {
        try {
            return new Place(this, lane).run(work);
        } catch (Throwable e) {
            lane.error = e;
            return otherwise;
        }
    }

    private void abandonReads(CallProtocol protocol) {
        for (StepState step : protocol.steps.values()) {
            Lane lane = lanes.get(step.id);
            if (step.isRead && step.ending == Ending.LATER && lane.refusalBeside.get() != null) {
                lane.outcome = Refusals.outcome(lane.refusalBeside.get());
                protocol.abandoned(step.id);
            }
        }
    }

    @Override
    List<Action> send(Action write) {
        if (write.step().equals(CALL) && write.is("suspend")) {
            call.reason = reason();
        }
        return super.send(write);
    }

    /** Needs the lock. As in the protocol, a step's failure replaces a wait. */
    private Failure firstFailure() {
        Cause cause = Objects.requireNonNullElse(protocol.failure, Cause.ERROR);
        if (failure == null || failure.isWait() && cause != Cause.LATER) {
            Lane lane = lanes.getOrDefault(protocol.failedStep, call);
            Throwable error = INTERRUPTIONS.containsKey(cause)
                    ? new SemelException("unavailable", INTERRUPTIONS.get(cause), Effect.NONE, Duration.ZERO, null)
                    : cause == Cause.SKIPPED ? skipped(protocol.failedStep) : lane.error;
            failure = new Failure(error == null ? new LeaseLostException() : error, lane, cause);
        }
        return failure;
    }

    private static ConfigurationException skipped(String id) {
        return new ConfigurationException("steps.added(\"" + id.substring(0, id.lastIndexOf(' ')) + "\") was true, but "
                + "the function has ended without that step. Ask only if it comes next.");
    }

    private String reason() {
        Failure first = read(protocol -> firstFailure());
        String where = first.lane() == call ? "the function" : "the step `" + first.lane().name + "`";
        Throwable error = first.error();
        return first.isWait() ? where + " waits for its outcome"
                : Throwables.unwrap(error) instanceof NeedsPersonException why
                        ? where + " is held: " + why.getMessage()
                : INTERRUPTIONS.containsKey(first.cause()) ? error.getMessage()
                : error instanceof IndeterminateException doubt && !doubt.reason().isBlank() ? doubt.reason()
                : where + " failed: " + writes.describe(error);
    }

    /** Hides an answer about another key, such as an inner call's, which the caller would take for its own key's. */
    private static RuntimeException ownError(Throwable error) {
        if (!(Throwables.unwrap(error) instanceof SemelException other)
                || !other.code().matches("conflict|expired|not_stored|in_progress|indeterminate|pending")) {
            return Throwables.unchecked(error);
        }
        SemelException own = new SemelException("other_key", "This call has had no effect, because another key that it "
                + "uses has answered `" + other.code() + "`: " + other.getMessage(), Effect.NONE,
                other.retryable() ? other.retryAfter().orElse(null) : null, null);
        // It is not the cause, because Spring chooses an exception handler by causes too.
        own.addSuppressed(error);
        return own;
    }

    /** What the caller of an attempt without a recorded result is told. */
    private RuntimeException errorAfter(String ending) {
        Failure first = read(protocol -> firstFailure());
        // Uses up the evidence, which says nothing about an enclosing handler.
        Throwables.provesNoEffect(first.error());
        boolean isUnknown = ending.equals("unknown");
        if ((writes.isLost || isUnknown && Grant.endsOwnership(first.error())) && call.grant.askWhetherCancelled()) {
            call.count("expired");
            return new ExpiredException(Grant.CANCELLED);
        }
        boolean isUnrecorded = isUnknown && call.outcome != null && call.reason == null;
        boolean waits = writes.suspended.hasNonNull("waiting");
        call.count(isUnrecorded ? "unrecorded" : waits ? "waiting" : "failed");
        if (ending.equals("freed")) {
            return ownError(first.error());
        }
        String reason = isUnrecorded ? "its result is not recorded yet" : reason();
        if (!waits) {
            boolean isHandOver = read(protocol -> protocol.failure == Cause.HAND_OVER);
            Log.warn("A call has not finished: " + call.grant.describe() + ". " + reason,
                    isHandOver ? null : first.error());
        }
        ObjectNode answer = Wire.object().put("held", first.lane().answer.path("held").textValue());
        writes.suspended.properties().forEach(member -> answer.set(member.getKey(), member.getValue()));
        return DurableCalls.pending(reason, answer, ending.equals("pending"), first.error());
    }
}
