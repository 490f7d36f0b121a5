package dev.semel;

import static dev.semel.Lease.NEVER;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.ItemSource.Row;
import dev.semel.StepState.Ending;
import dev.semel.exception.AbortedException;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.internal.values.Refusals;
import dev.semel.internal.values.Rows;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Queue;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/**
 * One attempt's way through the items of {@link Steps#each}. See "A step with items" in conformance/durable.md.
 *
 * <p>The function's own thread reads and claims the items. With a limit of 1, it runs them too. Neither the
 * application's code nor a request runs under the monitor. Times are in milliseconds.
 */
final class ItemPass<I> {
    /** The longest Retry-After that a worker and a caller wait out. A longer one ends the attempt. */
    private static final long MAX_WORKER_PAUSE = 300_000;
    private static final long MAX_CALLER_PAUSE = 5_000;
    /** How often a pause looks whether the attempt goes on. */
    private static final long POLL = 100;
    /** The shortest wait of the step. */
    private static final long MIN_WAIT = 1_000;
    /** How long the step waits for held items. A verdict wakes it. */
    private static final Duration HELD_WAIT = Duration.ofDays(28);
    /** The lease of an item that is held after a failure. The store chooses that of one which is sent again. */
    private static final long LEASE = 10_000;

    private final DurableAttempt attempt;
    private final Lane lane;
    private final RecoveryOptions recovery;
    private final int limit;
    private final Steps.ItemAction<? super I, ?> action;
    private final ItemSource<I> source;
    private final ItemWrites writes;
    private final Outcome done;
    private final Clock clock;
    /** Null with a limit of 1. */
    private final ExecutorService threads;
    /** Whether the function's thread was interrupted while it waited. */
    private boolean isInterrupted;
    /** Whether it has met or left a held item. A verdict may free that before the end, so the counts don't tell. */
    private volatile boolean isHeld;
    // Guarded by this, until the last item has ended.
    private final Set<Grant> running = new HashSet<>();
    /** The items to claim before any further one. */
    private final Queue<Row<I>> again = new ArrayDeque<>();
    private long ended;
    /** Whether no further item starts. That is final, because the items that were read by then are dropped. */
    private boolean hasStopped;
    /** The first error of an item that the next attempt runs again. */
    private Throwable error;
    /** An error that concerns the thread or the process, and not only one item. */
    private Throwable fatal;
    /** The provider's request for a pause that ends last, and its end. */
    private NoEffectException pause;
    private double pauseEndsAt;
    /** The first time at which an item that is neither finished nor held can go on. */
    private double lookAt = NEVER;

    ItemPass(DurableAttempt attempt, Lane lane, RecoveryOptions recovery, int limit, Iterable<I> items,
            Function<I, List<String>> id, Steps.ItemAction<? super I, ?> action) {
        this.attempt = attempt;
        this.lane = lane;
        this.recovery = recovery;
        this.limit = limit;
        this.action = action;
        this.source = new ItemSource<>(lane.name, items, id, this::goesOn);
        this.writes = new ItemWrites(attempt.client, lane.api);
        this.done = attempt.client.codec().encode(null, null);
        this.clock = attempt.client.newClock();
        this.threads = limit == 1 ? null : Executors.newFixedThreadPool(limit, DurableSteps::newThread);
    }

    Ending run() {
        try (writes; threads) {
            skipFinished();
            try {
                startItems();
            } catch (RuntimeException | Error e) {
                source.error = e;
            }
            await(running::isEmpty);
            writes.flush();
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
        return ending();
    }

    private void skipFinished() {
        JsonNode counts = lane.grant.grant.path("items");
        String cursor = counts.path("done").asLong() + counts.path("declined").asLong() > 0 ? "" : null;
        while (cursor != null) {
            JsonNode page = readCounts(cursor);
            page.path("finished").forEach(key -> source.skip(key.asText()));
            cursor = page.path("cursor").textValue();
        }
    }

    private void startItems() {
        while (true) {
            await(() -> running.size() < limit);
            if (!goesOn()) {
                return;
            }
            List<Row<I>> rows = nextRows();
            if (rows.isEmpty() && !awaitPutBack()) {
                return;
            }
            if (!rows.isEmpty() && waitOutPause()) {
                claim(rows);
            }
        }
    }

    /** One for each free thread, unless the source is slow. */
    private List<Row<I>> nextRows() {
        List<Row<I>> rows = new ArrayList<>();
        int room;
        synchronized (this) {
            room = limit - running.size();
            while (rows.size() < room && !again.isEmpty()) {
                rows.add(again.remove());
            }
        }
        int known = rows.size();
        double until = clock.now() + ItemWrites.CARRY_MILLIS;
        while (rows.size() < room && (rows.isEmpty() || clock.now() < until)) {
            Row<I> row = limit == 1 ? source.read() : source.readBehind();
            if (row == null) {
                break;
            }
            rows.add(row);
        }
        if (limit > 1) {
            rows.subList(known, rows.size()).forEach(source::requireIntact);
        }
        return rows;
    }

    /** Returns false once no running item is left that could be put back. */
    private synchronized boolean awaitPutBack() {
        await(() -> !again.isEmpty() || running.isEmpty());
        return !again.isEmpty();
    }

    /** Returns whether the pass goes on. */
    private synchronized boolean waitOutPause() {
        while (goesOn() && pauseLeft() > 0) {
            sleep(Math.clamp(pauseLeft(), 1, POLL));
        }
        return !hasStopped;
    }

    private void claim(List<Row<I>> rows) {
        long endedBefore;
        synchronized (this) {
            endedBefore = ended;
        }
        List<ItemWrites.Claimed> answers = writes.claim(rows.stream().map(this::claimOf).toList());
        List<Row<I>> paused = new ArrayList<>();
        long pauseMillis = 0;
        for (int at = 0; at < answers.size(); at++) {
            JsonNode answer = answers.get(at).answer();
            long millis = Wire.retryAfter(answer.path("refused")).toMillis();
            if (answers.get(at).grant() != null) {
                start(rows.get(at), answers.get(at).grant());
            } else if (!answer.has("refused")) {
                skip(answer.path("claim"));
            } else if (answer.at("/refused/code").asText().equals("wrong_state") && millis > 0) {
                paused.add(rows.get(at));
                pauseMillis = millis;
            } else {
                refused(Wire.error(answer.get("refused")));
            }
        }
        if (!paused.isEmpty()) {
            putOff(paused, pauseMillis, endedBefore);
        }
    }

    private ObjectNode claimOf(Row<I> row) {
        Grant step = lane.grant;
        ObjectNode claim = new RecordId(step.id.tenant(), null, lane.name, step.downstreamKey() + row.suffix())
                .command().put("attempt_id", UUID.randomUUID().toString())
                .put("ttl_ms", Duration.ofNanos(lane.api.attemptNanos()).toMillis());
        claim.set("item_of", step.command().put("limit", limit));
        claim.putObject("labels").put("id", row.name());
        recovery.addTo(claim, attempt.client.service());
        return recovery.resendFor() == null ? claim.put("lease_ms", LEASE) : claim;
    }

    private void skip(JsonNode answer) {
        switch (answer.path("answer").asText()) {
            case "completed", "expired" -> { }
            case "indeterminate" -> isHeld = true;
            case "in_progress" -> lookAgain(Wire.retryAfter(answer).toMillis());
            default -> writes.fail(Wire.malformed("answer"));
        }
    }

    private synchronized void refused(SemelException refusal) {
        hasStopped = true;
        if (refusal.code().equals("invalid_argument")) {
            source.error = new ConfigurationException(
                    "An item of the step '" + lane.name + "' was refused. " + refusal.getMessage());
        } else if (!refusal.code().equals("wrong_state")) {
            writes.fail(refusal);
        }
    }

    /** The store suspects an outage. The outcome of a running item ends its pause. */
    private synchronized void putOff(List<Row<I>> rows, long millis, long endedBefore) {
        await(() -> ended != endedBefore || running.isEmpty());
        again.addAll(rows);
        if (ended == endedBefore) {
            hasStopped = true;
            lookAt = clock.now() + millis;
        }
    }

    private void start(Row<I> row, Grant item) {
        synchronized (this) {
            running.add(item);
        }
        if (threads == null) {
            runItem(row, item);
            return;
        }
        Callable<Object> work = new DurableSteps(attempt).carry(Executors.callable(() -> runItem(row, item)));
        try {
            threads.execute(() -> {
                try {
                    work.call();
                } catch (Throwable e) {
                    abandon(item, e);
                }
            });
        } catch (OutOfMemoryError e) {
            abandon(item, e);
        }
    }

    /** The item has got no thread, or the client's {@link ContextHook} has failed before or after it. */
    private synchronized void abandon(Grant item, Throwable cause) {
        noteFatal(Throwables.unchecked(cause));
        if (running.contains(item)) {
            writes.release(item, Grant.NOT_STARTED);
            end(item);
        }
    }

    private void runItem(Row<I> row, Grant item) {
        try {
            if (mayStart(row, item)) {
                try (JoinedReceipts joined = new JoinedReceipts()) {
                    action.run(row.value(), item.downstreamKey());
                    joined.requireNoneUndone();
                }
                writes.complete(item, done);
            }
        } catch (Throwable e) {
            failed(row, item, e);
        } finally {
            end(item);
        }
    }

    /** Releases the item and puts it back, if not. */
    private synchronized boolean mayStart(Row<I> row, Grant item) {
        if (goesOn() && pauseLeft() == 0 && writes.isLive(item)) {
            return true;
        }
        writes.release(item, Grant.NOT_STARTED);
        again.add(row);
        return false;
    }

    private synchronized void end(Grant item) {
        running.remove(item);
        ended++;
        notifyAll();
    }

    private void failed(Row<I> row, Grant item, Throwable thrown) {
        Throwable inner = Throwables.unwrap(thrown);
        if (inner instanceof DeclinedException refusal) {
            writes.complete(item, Refusals.outcome(refusal));
        } else if (!Throwables.provesNoEffect(thrown)) {
            suspend(row, item, thrown);
        } else if (!release(row, item, (NoEffectException) inner, Rows.isReadOnce(row.value()))) {
            Log.warn(describe(row) + " had no effect: " + inner.getMessage());
        }
    }

    /** Returns whether this pass tries the item again. Its report comes first, so that its claim cannot overtake it. */
    private synchronized boolean release(Row<I> row, Grant item, NoEffectException evidence, boolean isReadOnce) {
        writes.release(item, evidence.getMessage());
        long millis = Writes.millis(evidence);
        if (millis > pauseLeft()) {
            pause = evidence;
            pauseEndsAt = clock.now() + millis;
        }
        if (millis > 0 && !row.isRetried() && !isReadOnce) {
            again.add(row.retried());
            return true;
        }
        noteError(new NoEffectException("the item '" + row.name() + "': " + evidence.getMessage()));
        return false;
    }

    private void suspend(Row<I> row, Grant item, Throwable thrown) {
        Throwable inner = Throwables.unwrap(thrown);
        boolean isResent = recovery.resendFor() != null;
        Long later = inner instanceof LaterException wait ? Long.valueOf(Writes.millis(wait))
                : inner instanceof PendingException call && call.waitsUntil().isPresent()
                        ? Long.valueOf(DurableSteps.INNER_WAIT.toMillis()) : null;
        if (later != null && isResent && later < recovery.resendFor().toSeconds() * 1000) {
            lookAgain(later);
            writes.report(item, "suspend", item.suspendCommand(inner.getMessage(), true).put("later_ms", later));
            return;
        }
        boolean needsPerson = later != null || inner instanceof NeedsPersonException;
        String reason = later == null ? attempt.writes.describe(needsPerson ? inner : thrown)
                : "the item waits, but cannot be sent again by then; give the step a longer `within`, or use steps.map";
        if (inner instanceof Error || inner instanceof InterruptedException || Thread.currentThread().isInterrupted()) {
            noteFatal(thrown);
        } else if (isResent && !needsPerson) {
            noteError(thrown);
        }
        if (needsPerson || !isResent) {
            isHeld = true;
        }
        ObjectNode command = item.suspendCommand(reason, !needsPerson && Throwables.hasEnded(thrown));
        writes.report(item, "suspend", needsPerson ? command.put("needs_person", true) : command);
        Log.warn(describe(row) + (isResent && !needsPerson ? " is sent again: " : " is held: ") + reason, thrown);
    }

    private String describe(Row<I> row) {
        return "The item '" + row.name() + "' of the step '" + lane.name + "'";
    }

    private synchronized void noteError(Throwable cause) {
        error = Objects.requireNonNullElse(error, cause);
    }

    private synchronized void noteFatal(Throwable cause) {
        fatal = Objects.requireNonNullElse(fatal, cause);
    }

    private synchronized void lookAgain(long millis) {
        lookAt = Math.min(lookAt, clock.now() + millis);
    }

    private synchronized long pauseLeft() {
        return (long) Math.ceil(Math.max(pauseEndsAt - clock.now(), 0));
    }

    private synchronized boolean goesOn() {
        if (Thread.currentThread().isInterrupted()) {
            noteFatal(new AbortedException(new InterruptedException()));
        }
        hasStopped |= fatal != null || writes.error() != null || !attempt.takesItem(lane)
                || pauseLeft() > (attempt.host.isWorker() ? MAX_WORKER_PAUSE : MAX_CALLER_PAUSE);
        return !hasStopped;
    }

    /** An interrupt stops the pass, but that still waits for its running items. */
    private synchronized void await(BooleanSupplier condition) {
        while (!condition.getAsBoolean()) {
            sleep(0);
        }
    }

    /** Until an item ends, and for no longer than this, unless it is 0. */
    private synchronized void sleep(long millis) {
        try {
            wait(millis);
        } catch (InterruptedException e) {
            isInterrupted = true;
            noteFatal(new AbortedException(e));
        }
    }

    private Ending ending() {
        if (fatal != null) {
            throw Throwables.<RuntimeException>rethrow(fatal);
        }
        long pauseLeft = pauseLeft();
        if (pauseLeft > 0 && (error != null || hasStopped)) {
            throw new NoEffectException(pause.getMessage(), Duration.ofMillis(pauseLeft));
        }
        if (!attempt.takesItem(lane)) {
            return Ending.PAUSED;
        }
        if (writes.error() != null) {
            throw writes.error();
        }
        if (source.error != null) {
            return switch (Throwables.unwrap(source.error)) {
                case LaterException later -> waitFor(later);
                case NeedsPersonException why -> throw new ConfigurationException("The items of the step '" + lane.name
                        + "' have thrown a NeedsPersonException: " + why.getMessage() + ". Throw it in the action.");
                default -> throw Throwables.<RuntimeException>rethrow(source.error);
            };
        }
        JsonNode counts = readCounts(null);
        if (source.conflict != null && !hasStopped && !counts.path("accepted").asBoolean()) {
            throw new NeedsPersonException("different items have the id '" + source.conflict + "', and only the first "
                    + "has run; give the others ids of their own, or leave them out, and then continue the call");
        }
        if (error instanceof NoEffectException && hasStopped && lookAt != NEVER) {
            // An earlier attempt would only be refused, and its wait would hide this failure.
            long millis = (long) Math.ceil(Math.max(lookAt - clock.now(), 0));
            throw new NoEffectException(error.getMessage(), Duration.ofMillis(millis));
        }
        if (error != null) {
            throw Throwables.<RuntimeException>rethrow(error);
        }
        if (lookAt != NEVER || hasStopped) {
            long millis = lookAt == NEVER ? 0 : (long) Math.ceil(lookAt - clock.now());
            return waitFor(new LaterException(Duration.ofMillis(Math.clamp(millis, MIN_WAIT, HELD_WAIT.toMillis()))));
        }
        if (isHeld || counts.path("open").asLong() > 0) {
            return waitFor(new LaterException(HELD_WAIT));
        }
        return lane.endWith(Outcome.of(200, "application/json", Wire.bytes(Wire.object()
                .put("done", counts.path("done").asLong()).put("declined", counts.path("declined").asLong()))));
    }

    private Ending waitFor(LaterException later) {
        lane.later = later;
        lane.error = later;
        return Ending.LATER;
    }

    /** Repeats the step's claim, which writes nothing. With a cursor, the answer also lists finished items. */
    private JsonNode readCounts(String cursor) {
        ObjectNode claim = lane.claim.deepCopy();
        if (cursor != null) {
            claim.withObject("/step_of").put("finished_after", cursor);
        }
        JsonNode answer = lane.api.call("claim", claim);
        if (!answer.path("fence").equals(lane.grant.grant.get("fence"))) {
            throw new LeaseLostException();
        }
        if (!answer.path("items").isObject()) {
            throw Wire.malformed("items");
        }
        return answer.get("items");
    }
}
