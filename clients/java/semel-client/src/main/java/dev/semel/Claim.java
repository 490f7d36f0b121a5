package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import java.time.Duration;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;

/** Ownership of a key. Its lease is renewed until it is completed, released, suspended or closed. Thread-safe. */
public final class Claim extends Grant implements ClaimResult, AutoCloseable {
    /** After this long, the lease of a transaction that has not ended is left to lapse. */
    private static final Duration MAX_DEFERRAL = Duration.ofMinutes(10);

    private final SemelClient client;
    private final AtomicReference<Lease> lease;
    private final AtomicBoolean open = new AtomicBoolean(true);
    private volatile boolean begun;
    private volatile boolean cancelled;
    private volatile boolean lost;
    private volatile boolean usesReceipt;
    private volatile boolean renewing;
    private volatile Lease deferral;
    private volatile Future<?> renewal;

    Claim(SemelClient client, Api api, JsonNode request, JsonNode grant, long sentAt) {
        super(api, request, grant);
        this.client = client;
        this.lease = new AtomicReference<>(new Lease(sentAt, Wire.number(grant, "lease_ms")));
    }

    public RecordId id() {
        return id;
    }

    /** The fencing token: larger than that of every earlier owner. */
    public long fence() {
        return fence;
    }

    /** The number of this attempt, from 1. */
    public int attempt() {
        return grant.path("attempt").asInt();
    }

    /** An idempotency key for the provider that you call. It is the same in every attempt. */
    @Override
    public String downstreamKey() {
        return super.downstreamKey();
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
        labels.add(name, value);
    }

    /** The recovery method that the request or the policy declared. */
    public Optional<OnFailure> onFailure() {
        return Wire.onFailure(grant);
    }

    /** Whether an earlier attempt may have had an effect. Known only if a recovery method is declared. */
    @Override
    public boolean isRecovering() {
        return super.isRecovering();
    }

    /** Whether a proxy in front owns the key. It renews the lease and records the response; this claim does not. */
    public boolean isNested() {
        return grant.path("nested").asBoolean();
    }

    /** The last recovery point of an earlier attempt. */
    public Optional<Checkpoint> lastCheckpoint() {
        return Checkpoint.fromJson(grant.path("checkpoint"));
    }

    /** Whether this claim has yet to be completed, released or suspended. */
    @Override
    public boolean isOpen() {
        return open.get();
    }

    /** Whether the key is still owned, with enough of the lease left to start an effect. */
    public boolean isLive() {
        return isOpen() && !lost && (isNested() || lease.get().isLive());
    }

    /** Throws {@link LeaseLostException} unless the claim is live. Long handlers call it before each effect. */
    public void ensureLive() {
        if (!isLive()) {
            throw new LeaseLostException();
        }
    }

    /** Records that the effect is about to start. If this throws, start nothing: the key is given back. */
    public void begin() {
        if (begun) {
            ensureLive();
            return;
        }
        start(true);
    }

    /** An unstaged claim has begun with its grant, and needs a call only if waiting has used up its lease. */
    void start(boolean isStaged) {
        try {
            if (isStaged) {
                extend("begin");
            }
            if (!isLive()) {
                extend("renew");
            }
            ensureLive();
            begun = true;
        } catch (SemelException e) {
            SemelException error = explain(e);
            open.set(false);
            if (!cancelled) {
                // The store may be down, so the caller does not wait for the release.
                client.reports().add(releasing(NOT_STARTED));
            }
            stopRenewing();
            api.telemetry().endRun(error.code());
            throw error;
        }
    }

    /** The refusal, or an {@link ExpiredException} if a cancel has caused it. */
    SemelException explain(SemelException refusal) {
        boolean mayBeCancelled = proven != null && !begun;
        if (!cancelled && mayBeCancelled && (refusal.code().equals("stale_fence") || lost)) {
            cancelled |= askWhetherCancelled();
        }
        return cancelled ? new ExpiredException(CANCELLED) : refusal;
    }

    boolean isCancelled() {
        return cancelled;
    }

    /** Saves a recovery point. Implies {@link #begin}. */
    public void checkpoint(String name, byte[] data) {
        if (!begun && isRecovering()) {
            begin();
        }
        begun = true;
        api.call("checkpoint", command().put("name", name).put("data", data));
    }

    /**
     * Records the outcome durably. An outcome that Semel cannot store completes the key without a result.
     *
     * @throws UnrecordedException if Semel did not confirm it in time. It is then sent in the background.
     * @throws ExpiredException if the key was cancelled before the request began
     */
    public void complete(Outcome outcome) {
        requireNonNull(outcome, "outcome");
        if (cancelled) {
            close();
            throw new ExpiredException(CANCELLED);
        }
        try {
            finish("ran", completion(outcome), hasReceipt());
        } catch (SemelException e) {
            // The report is queued. If it is lost too, a retry reads the receipt.
            if (!hasReceipt() || Report.isFinal(e)) {
                throw new UnrecordedException(outcome, e);
            }
    }
        }

    /**
     * Frees the key. The evidence says how you know that nothing happened and nothing can still happen. If an earlier
     * attempt may have had an effect, the store keeps the record, and only the same request can run again.
     */
    public void release(String evidence) {
        finish("no_effect", releasing(evidence));
    }

    /**
     * Makes the key indeterminate, noting that the effect may still be in flight. If Semel does not accept this,
     * the lease lapses with the same result, so nothing is thrown.
     */
    public void suspend(String reason) {
        reportFailure(reason, false);
    }

    /** Like {@link #suspend}, for a handler that has stopped, so that {@link OnFailure#RETRY} need not wait for it. */
    public void suspendEnded(String reason) {
        reportFailure(reason, true);
    }

    /** Reports the exception that ended a handler: releases for a {@link NoEffectException}, and suspends otherwise. */
    public void fail(Throwable error) {
        if (Throwables.provesNoEffect(error)) {
            try {
                finish("no_effect", releasing(Throwables.unwrap(error).getMessage()));
            } catch (SemelException e) {
                e.addSuppressed(error);
                throw e;
            }
        } else {
            reportFailure(client.reasonFor(error), Throwables.hasEnded(error));
        }
    }

    private void reportFailure(String reason, boolean ended) {
        Background.bestEffort(() -> finish("failed", suspension(suspendCommand(reason, ended))));
    }

    /** Gives up a claim that is still open: suspends it if it has begun, and releases it otherwise. */
    @Override
    public void close() {
        if (deferral != null) {
            return;
        }
        if (isOpen() && begun) {
            suspend("the claim was closed without an outcome");
        } else if (isOpen()) {
            Background.bestEffort(() -> finish("no_effect", releasing(NOT_STARTED)));
        }
    }

    /** Renews a lease that may have run out by either clock, and throws if that fails. */
    void confirmOwnership() {
        try {
            if (lost || !isNested() && !lease().isLiveByBothClocks(api.clockOffsetMillis())) {
                extend("renew");
            }
        } catch (SemelException e) {
            throw lost ? new LeaseLostException() : e;
        }
    }

    Report completion(Outcome outcome) {
        return new Report(this, "complete", outcome,
                sender -> outcome.sendWithFallback(json -> sendCompletion(sender, completeCommand(json))));
    }

    Report suspension(JsonNode command) {
        return new Report(this, "suspend", null, sender -> sender.send("suspend", command));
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

    /** A retry reads the receipts table, so the caller of a failed attempt waits for only one try of its report. */
    void useReceipt() {
        usesReceipt = onFailure().equals(Optional.of(OnFailure.RECEIPT));
    }

    /** Once the receipt has committed, the same holds for the outcome. */
    private boolean hasReceipt() {
        return usesReceipt && hasCommittedReceipt;
    }

    /** Leaves the report to a transaction's end: closing no longer gives the claim up, and renewal has a limit. */
    void reportAtEnd(AmbientTransaction transaction, Consumer<AmbientTransaction.Ending> report) {
        if (transaction.reportAtEnd(report)) {
            deferral = new Lease(System.nanoTime(), MAX_DEFERRAL.toMillis());
        }
    }

    ObjectNode extendCommand() {
        return command().put("lease_ms", lease().millis());
    }

    ObjectNode suspendCommand(String reason, boolean ended) {
        ObjectNode command = command().put("reason", Wire.statement(reason)).put("in_flight", true);
        return ended ? command.put("ended", true) : command;
    }

    Lease lease() {
        return lease.get();
    }

    void extended(long sentAt, JsonNode answer) {
        lease.accumulateAndGet(new Lease(sentAt, Wire.number(answer, "lease_ms")), Lease::latest);
    }

    void failed(SemelException error) {
        if (endsOwnership(error)) {
            lost = true;
        }
    }

    Claim startRenewing() {
        if (!isNested()) {
            client.reports().addOwner(this);
            renewing = true;
            renewal = client.background().scheduleRenewal(lease(), this::renew);
        }
        return this;
    }

    private void renew() {
        if (deferral != null && !deferral.isLive()) {
            stopRenewing();
        }
        if (!renewing || lost) {
            return;
        }
        Lease next = new Lease(System.nanoTime(), lease().millis());
        try {
            extend("renew");
        } catch (SemelException e) {
            if (isOpen()) {
                Log.warn("Could not renew a lease of " + id.operation() + ". " + e.getMessage());
            }
    }
        renewal = client.background().scheduleRenewal(next, this::renew);
    }

    private void extend(String verb) {
        long sentAt = System.nanoTime();
        try {
            JsonNode command = extendCommand();
            extended(sentAt, verb.equals("renew") ? api.renew(command, lease().millis()) : api.call(verb, command));
        } catch (SemelException e) {
            failed(e);
            throw e;
        }
    }

    void finish(String result, Report report) {
        finish(result, report, usesReceipt);
    }

    /** An owner reports once. If the answer is lost, a different report could contradict the first. */
    private void finish(String result, Report report, boolean triesOnce) {
        if (!open.getAndSet(false)) {
            throw new IllegalStateException("This claim was already completed, released or suspended");
        }
        try {
            if (!isNested() && !cancelled) {
                client.reports().send(report, triesOnce ? api::onceUnlessDown : api::report);
            }
            api.telemetry().endRun(cancelled ? "expired" : result);
        } catch (SemelException e) {
            api.telemetry().endRun(result.equals("ran") ? "unrecorded" : result);
            throw e;
        } finally {
            stopRenewing();
        }
    }

    void stopRenewing() {
        client.reports().removeOwner(this);
        renewing = false;
        if (renewal != null) {
            renewal.cancel(false);
        }
    }
}
