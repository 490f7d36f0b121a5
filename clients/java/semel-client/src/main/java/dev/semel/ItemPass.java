package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.StepState.Ending;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Refusals;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.function.Function;

/** One attempt's way through the items of {@link Steps#each}. See "A step with items" in conformance/durable.md. */
final class ItemPass<I> extends ImportRound<I, RuntimeException> {
    /** The longest Retry-After that is slept through, because a further attempt reads all items again. */
    private static final long MAX_SLEEP_MILLIS = 5000;
    /** How long the step waits for items that another attempt still has, and for held ones. A verdict wakes it. */
    private static final long BUSY_WAIT_MILLIS = 1000;
    private static final Duration HELD_WAIT = Duration.ofHours(1);

    private final DurableAttempt attempt;
    private final Lane lane;
    private final RecoveryOptions recovery;
    private final Steps.ItemAction<? super I, ?> action;
    private boolean isBusy;
    private boolean isHeld;
    private boolean isRefused;
    private boolean maySleep;
    /** The item that has asked for a short pause, or null, and that pause. */
    private Pending<I> postponed;
    private long sleepMillis;
    /** The first error of an item that the next attempt sends again. */
    private Throwable error;

    ItemPass(DurableAttempt attempt, Lane lane, RecoveryOptions recovery, Steps.ItemAction<? super I, ?> action) {
        super(attempt.client, 1);
        this.attempt = attempt;
        this.lane = lane;
        this.recovery = recovery;
        this.action = action;
    }

    Ending through(Iterator<? extends I> items, Function<I, List<String>> id) {
        while (goesOn() && items.hasNext()) {
            List<Pending<I>> batch = new ArrayList<>();
            while (batch.size() < MAX_BATCH_SIZE && items.hasNext()) {
                I item = items.next();
                batch.add(new Pending<>(item, claimOf(id.apply(item))));
            }
            runBatch(batch);
        }
        if (!attempt.takesItem(lane)) {
            return Ending.PAUSED;
        }
        if (error != null) {
            throw Throwables.<RuntimeException>rethrow(error);
        }
        JsonNode counts = readCounts();
        if (isBusy || isRefused) {
            return later(Duration.ofMillis(Math.max(counts.path("pause_ms").asLong(), BUSY_WAIT_MILLIS)));
        }
        if (isHeld || counts.path("open").asLong() > 0) {
            return later(HELD_WAIT);
        }
        return lane.endWith(Outcome.of(200, "application/json", Wire.bytes(Wire.object()
                .put("done", counts.path("done").asLong()).put("declined", counts.path("declined").asLong()))));
    }

    private ObjectNode claimOf(List<String> ids) {
        String label = DurableStep.labelOf(ids);
        if (label.isEmpty()) {
            throw new ConfigurationException("An item of the step '" + lane.name + "' has an empty id. Give it one.");
        }
        Grant step = lane.grant;
        RecordId id = new RecordId(step.id.tenant(), null, lane.name, step.downstreamKey() + CallNames.stepSuffix(ids));
        ObjectNode claim = new DurableCalls(attempt.client).newClaim(id.command(), lane.claim.get("fingerprints"));
        claim.put("staged", true).put("never_retake", true).set("item_of", step.command());
        claim.putObject("labels").put("id", label);
        recovery.addTo(claim, null);
        return claim;
    }

    /** Claims them again for as long as that gets some of them further. An id may occur twice, for example. */
    private void runBatch(List<Pending<I>> batch) {
        List<Pending<I>> pending = batch;
        while (!pending.isEmpty() && goesOn()) {
            List<Pending<I>> left = claimAndWrite(pending);
            if (postponed != null) {
                left.add(0, postponed);
                postponed = null;
                Api.sleep(Duration.ofMillis(sleepMillis).toNanos());
            } else if (left.size() == pending.size()) {
                isBusy = true;
                return;
            }
            pending = left;
        }
    }

    @Override
    boolean goesOn() {
        return !isRefused && postponed == null && attempt.takesItem(lane);
    }

    @Override
    void skip(I row, JsonNode item) {
        if (item.has("refused")) {
            SemelException refusal = Wire.error(item.get("refused"));
            throw !refusal.code().equals("invalid_argument") ? refusal : new ConfigurationException(
                    "An item of the step '" + lane.name + "' was refused. " + refusal.getMessage());
        }
        switch (Wire.text(item.path("claim"), "answer")) {
            case "completed", "expired" -> { }
            case "indeterminate" -> isHeld = true;
            default -> throw Wire.malformed("answer");
        }
    }

    @Override
    void write(ClaimBatch batch, List<Owned<I>> rows) {
        Owned<I> row = rows.get(0);
        try {
            batch.begin(List.of(row.claim()));
        } catch (SemelException e) {
            if (!Grant.endsOwnership(e) && !(e instanceof LeaseLostException)) {
                throw e;
            }
            isRefused = true;
            return;
        }
        try (JoinedReceipts joined = new JoinedReceipts()) {
            action.run(row.value(), row.claim().downstreamKey());
            joined.requireNoneUndone();
            batch.complete(row.claim());
            maySleep = true;
        } catch (Throwable e) {
            failed(batch, row, e);
            maySleep = Throwables.unwrap(e) instanceof DeclinedException;
        }
    }

    private void failed(ClaimBatch batch, Owned<I> row, Throwable thrown) {
        Throwable inner = Throwables.unwrap(thrown);
        if (inner instanceof DeclinedException refusal) {
            batch.complete(row.claim(), Refusals.outcome(refusal));
        } else if (Throwables.provesNoEffect(thrown)) {
            batch.release(row.claim(), inner.getMessage());
            sleepMillis = Writes.millis((SemelException) inner);
            if (!maySleep || sleepMillis == 0 || sleepMillis > MAX_SLEEP_MILLIS) {
                throw Throwables.<RuntimeException>rethrow(thrown);
            }
            postponed = row.nextAttempt();
        } else {
            batch.suspend(row.claim(), thrown);
            // These concern the thread, and not only this item.
            if (inner instanceof Error || inner instanceof InterruptedException
                    || Thread.currentThread().isInterrupted()) {
                throw Throwables.<RuntimeException>rethrow(thrown);
            }
            Log.warn("An item of the step '" + lane.name + "' is in doubt: " + row.claim().describe(), thrown);
            isHeld = true;
            error = error == null && recovery.onFailure() == OnFailure.RESEND ? thrown : error;
        }
    }

    /** Repeating the step's claim changes nothing, and its answer has the store's counts. */
    private JsonNode readCounts() {
        JsonNode answer = lane.api.call("claim", lane.claim);
        if (!answer.path("fence").equals(lane.grant.grant.get("fence"))) {
            throw new LeaseLostException();
        }
        if (!answer.path("items").isObject()) {
            throw Wire.malformed("items");
        }
        return answer.get("items");
    }

    private Ending later(Duration delay) {
        lane.later = new LaterException(delay);
        lane.error = lane.later;
        return Ending.LATER;
    }
}
