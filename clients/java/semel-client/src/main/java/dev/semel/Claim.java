package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.StepState.PlainEnd;
import dev.semel.exception.Effect;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Background;
import dev.semel.internal.OptionalLibraries;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.AmbientTransaction;
import dev.semel.internal.stored.DownstreamUuid;
import dev.semel.internal.transport.Api;
import java.time.Duration;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Future;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;

/** Ownership of a key. Its lease is renewed until it is completed, released, suspended or closed. Thread-safe. */
public final class Claim implements ClaimResult, AutoCloseable {
    /** After this long, the lease of a transaction that has not ended is left to lapse. */
    private static final Duration MAX_DEFERRAL = Duration.ofMinutes(10);

    final Grant grant;
    private final Attempt<PlainProtocol> attempt;
    /** Lets one thread at a time begin or report. */
    private final ReentrantLock turn = new ReentrantLock();
    private volatile boolean usesReceipt;
    /** Null unless the report waits for a transaction. It then ends the renewals. */
    private volatile Future<?> deferral;

    Claim(SemelClient client, ClaimAnswer granted) {
        boolean isStaged = granted.claim().path("staged").asBoolean();
        attempt = new Attempt<>(
                client, granted, new PlainProtocol(isStaged, granted.json().path("nested").asBoolean()));
        grant = attempt.call.grant;
        if (!isNested()) {
            client.reports().addOwner(grant);
        }
        attempt.start();
    }

    public RecordId id() {
        return grant.id;
    }

    /** The fencing token: larger than that of every earlier owner. */
    public long fence() {
        return grant.fence;
    }

    /** The number of this attempt, from 1. */
    public int attempt() {
        return grant.grant.path("attempt").asInt();
    }

    /** An idempotency key for the provider that you call. It is the same in every attempt. */
    public String downstreamKey() {
        return grant.downstreamKey();
    }

    /** The downstream key as a UUID, for providers that limit a key's length or form. */
    public UUID downstreamUuid() {
        return downstreamUuid("");
    }

    /** A separate UUID for each named provider call of one handler. */
    public UUID downstreamUuid(String step) {
        return DownstreamUuid.of(downstreamKey(), step);
    }

    /**
     * Adds a label that is recorded with the outcome, so that {@code semel find VALUE} finds the record. It never
     * throws: a name is cut to 64 bytes and a value to 256, and empty labels and those beyond 16 are left out.
     * Behind {@code semel proxy}, which records the outcome, any label is logged and left out.
     */
    public void label(String name, Object value) {
        grant.labels.add(name, value);
    }

    /** The recovery method that the request or the policy declared. */
    public Optional<OnFailure> onFailure() {
        return Wire.onFailure(grant.grant);
    }

    /** Whether an earlier attempt may have had an effect. Known only if a recovery method is declared. */
    public boolean isRecovering() {
        return grant.isRecovering();
    }

    /** Whether a proxy in front owns the key. It renews the lease and records the response; this claim does not. */
    public boolean isNested() {
        return grant.isNested();
    }

    /** The last recovery point of an earlier attempt. */
    public Optional<Checkpoint> lastCheckpoint() {
        return Checkpoint.fromJson(grant.grant.path("checkpoint"));
    }

    /** Whether this claim has yet to be completed, released or suspended. */
    public boolean isOpen() {
        return attempt.read(protocol -> !protocol.isClosed);
    }

    /** Whether the key is still owned, with enough of the lease left to start an effect. */
    public boolean isLive() {
        return isOpen() && attempt.isLive(attempt.call);
    }

    /** Throws {@link LeaseLostException} unless the claim is live. Long handlers call it before each effect. */
    public void ensureLive() {
        if (!isLive()) {
            throw new LeaseLostException();
        }
    }

    /** Records that the effect is about to start. If this throws, start nothing: the key is given back. */
    public void begin() {
        if (hasBegun()) {
            ensureLive();
        } else {
            enter(true);
        }
    }

    /** Without {@code mustBegin}, a claim that is not staged needs a call only if waiting has used up its lease. */
    void enter(boolean mustBegin) {
        try {
            drive(protocol -> protocol.enter(mustBegin));
        } catch (SemelException e) {
            boolean isCancelled = isOpen() && grant.isCancelled(e);
            SemelException error = isCancelled ? new ExpiredException(Grant.CANCELLED) : e;
            try {
                // The store may be down, so the release goes to the queue unsent. A cancelled key needs none.
                report(PlainEnd.UNSTARTED, error.code(), lane -> {
                    lane.reason = Grant.NOT_STARTED;
                    lane.sender = (verb, body) -> isCancelled ? body : unsent();
                });
            } catch (UnavailableException queued) {
                // The queue has it.
            }
            throw error;
        }
    }

    /** Saves a recovery point. Implies {@link #begin}. */
    public void checkpoint(String name, byte[] data) {
        if (!hasBegun() && isRecovering()) {
            begin();
        }
        attempt.tell(PlainProtocol::acted);
        grant.api.call("checkpoint", grant.command().put("name", name).put("data", data));
    }

    /**
     * Records the outcome durably. An outcome that Semel cannot store completes the key without a result.
     *
     * @throws UnrecordedException if Semel did not confirm it in time. It is then sent in the background.
     */
    public void complete(Outcome outcome) {
        requireNonNull(outcome, "outcome");
        boolean hasReceipt = usesReceipt && grant.hasCommittedReceipt;
        try {
            report(PlainEnd.RESULT, "ran", lane -> {
                lane.outcome = outcome;
                lane.sender = sender(hasReceipt);
            });
        } catch (SemelException e) {
            // The report is queued. If it is lost too, a retry reads the receipt.
            if (!hasReceipt || Report.isFinal(e)) {
                throw new UnrecordedException(outcome, e);
            }
        }
    }

    /**
     * Frees the key. The evidence says how you know that nothing happened and nothing can still happen. If an earlier
     * attempt may have had an effect, the store keeps the record, and only the same request can run again.
     */
    public void release(String evidence) {
        reportFailure(PlainEnd.NO_EFFECT, requireNonNull(evidence, "evidence"), true);
    }

    /**
     * Makes the key indeterminate, noting that the effect may still be in flight. If Semel does not accept this,
     * the lease lapses with the same result, so nothing is thrown.
     */
    public void suspend(String reason) {
        Background.bestEffort(() -> reportFailure(PlainEnd.UNKNOWN, requireNonNull(reason, "reason"), false));
    }

    /** Like {@link #suspend}, for a handler that has stopped, so that {@link OnFailure#RETRY} need not wait for it. */
    public void suspendEnded(String reason) {
        Background.bestEffort(() -> reportFailure(PlainEnd.UNKNOWN, requireNonNull(reason, "reason"), true));
    }

    /** Reports the exception that ended a handler: releases for a {@link NoEffectException}, and suspends otherwise. */
    public void fail(Throwable error) {
        if (Throwables.provesNoEffect(error)) {
            try {
                release(Throwables.unwrap(error).getMessage());
            } catch (SemelException e) {
                e.addSuppressed(error);
                throw e;
            }
        } else {
            suspendAfter(error, "");
        }
    }

    void suspendAfter(Throwable error, String advice) {
        String reason = attempt.client.reasonFor(error) + advice;
        if (Throwables.hasEnded(error)) {
            suspendEnded(reason);
        } else {
            suspend(reason);
        }
    }

    /** Gives up a claim that is still open: suspends it if it has begun, and releases it otherwise. */
    @Override
    public void close() {
        if (deferral == null) {
            String reason = hasBegun() ? "the claim was closed without an outcome" : Grant.NOT_STARTED;
            Background.bestEffort(() -> reportFailure(PlainEnd.ERROR, reason, false));
        }
    }

    /** Renews a lease that may have run out, and throws if that fails. */
    void confirmLease() {
        attempt.confirmLease(attempt.call);
    }

    /** Completes at once, unless a Spring transaction is open on this thread. */
    void completeAfterCommit(Outcome outcome) {
        if (OptionalLibraries.SPRING_TX && AmbientTransaction.isOpen()) {
            reportAtEnd(AmbientTransaction.watch(), ending -> {
                if (ending == AmbientTransaction.Ending.COMMITTED || ending == AmbientTransaction.Ending.AFTER_COMMIT) {
                    complete(outcome);
                } else {
                    suspendEnded("the enclosing transaction rolled back, or its commit failed");
                }
            });
        } else {
            complete(outcome);
        }
    }

    /** A retry reads the receipts table, so the caller waits for only one try of a report that the table decides. */
    void useReceipt() {
        usesReceipt = onFailure().equals(Optional.of(OnFailure.RECEIPT));
    }

    /** Leaves the report to a transaction's end: closing no longer gives the claim up, and renewal has a limit. */
    void reportAtEnd(AmbientTransaction transaction, Consumer<AmbientTransaction.Ending> report) {
        if (transaction.reportAtEnd(report)) {
            deferral = Background.schedule(this::stopRenewing, MAX_DEFERRAL.toNanos());
        }
    }

    void stopRenewing() {
        attempt.stop();
        attempt.client.reports().removeOwner(grant);
        Optional.ofNullable(deferral).ifPresent(limit -> limit.cancel(false));
    }

    private static JsonNode unsent() {
        throw new UnavailableException("the report was not sent", Effect.NONE, Duration.ZERO, null);
    }

    private boolean hasBegun() {
        return attempt.read(protocol -> protocol.hasActed);
    }

    private Api.Sender sender(boolean triesOnce) {
        return triesOnce ? grant.api::onceUnlessDown : grant.api::report;
    }

    private void reportFailure(PlainEnd end, String reason, boolean hasEnded) {
        boolean isHarmless = end == PlainEnd.NO_EFFECT || end == PlainEnd.ERROR && !hasBegun();
        report(end, isHarmless ? "no_effect" : "failed", lane -> {
            lane.reason = reason;
            lane.hasEnded = hasEnded;
            lane.sender = sender(usesReceipt);
        });
    }

    /** An owner reports once. If the answer is lost, a different report could contradict the first. */
    private void report(PlainEnd end, String event, Consumer<Lane> prepare) {
        turn.lock();
        try {
            if (isOpen()) {
                prepare.accept(attempt.call);
                finish(end, event);
            } else if (end != PlainEnd.ERROR && end != PlainEnd.UNSTARTED) {
                throw new IllegalStateException("This claim was already completed, released or suspended");
            }
        } finally {
            turn.unlock();
        }
    }

    private void finish(PlainEnd end, String event) {
        try {
            drive(protocol -> protocol.report(end));
            attempt.call.count(event);
        } finally {
            attempt.call.count(end == PlainEnd.RESULT ? "unrecorded" : event);
            stopRenewing();
        }
    }

    /** Reports an event, and sends the writes that it leads to. Throws if the protocol rejects it, or a write fails. */
    private void drive(Consumer<PlainProtocol> event) {
        turn.lock();
        try {
            Action next = attempt.tell(event).get(0);
            while (next.type() == Action.Type.SEND) {
                next = attempt.send(next).get(0);
            }
            if (next.is("store") || next.is("unknown")) {
                throw Throwables.<RuntimeException>rethrow(attempt.call.writeError);
            } else if (next.type() == Action.Type.REJECT) {
                throw new LeaseLostException();
            }
        } finally {
            turn.unlock();
        }
    }
}
