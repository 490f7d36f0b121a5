package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.Effect;
import dev.semel.exception.LaterException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Log;
import dev.semel.internal.OptionalLibraries;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.AmbientTransaction;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.internal.jdbc.JpaSession;
import dev.semel.internal.jdbc.ReceiptScope;
import dev.semel.StepState.Ending;
import dev.semel.StepState.Finding;
import dev.semel.StepState.Kind;
import dev.semel.internal.values.DurableType;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.Refusals;
import java.lang.reflect.Type;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.function.Function;

/** What each kind of step does in a durable function. Any error but a refusal ends the attempt. */
final class DurableStep<T> {
    private static final int MAX_LABEL_BYTES = 256;
    /** The feature level whose items run side by side. */
    private static final int ITEMS_LEVEL = 10;
    /** The most items that run side by side. The store has the same limit. */
    private static final int MAX_LIMIT = 128;
    private static final long MIN_CHECK_PAUSE_MILLIS = 1000;
    private static final long MAX_CHECK_PAUSE_MILLIS = Duration.ofDays(28).toMillis();

    private final DurableAttempt attempt;
    private final String name;
    private final List<String> ids;
    private final Type declared;
    private final boolean isOptional;
    private Check<T> check;
    private DurableType<T> type;
    private Lane lane;
    /** Whether a transaction's function has started. */
    private boolean hasWritten;

    DurableStep(DurableAttempt attempt, String name, List<String> ids, Type declared, boolean isOptional) {
        this.attempt = attempt;
        this.name = name;
        this.ids = ids;
        this.declared = declared;
        this.isOptional = isOptional;
    }

    DurableStep<T> checkedBy(Check<T> given) {
        check = requireNonNull(given, "check");
        return this;
    }

    <E extends Exception> T retry(Steps.Call<T, E> function) throws E {
        return run(Kind.RETRY, OnFailure.RETRY, null, requireNonNull(function, "function"));
    }

    <E extends Exception> T once(Steps.Call<T, E> function) throws E {
        return run(Kind.ONCE, OnFailure.HOLD, null, requireNonNull(function, "function"));
    }

    <E extends Exception> T resend(Duration within, Steps.KeyedCall<T, E> function) throws E {
        requireNonNull(function, "function");
        return run(Kind.RESEND, OnFailure.RESEND, requireNonNull(within, "within"),
                () -> function.call(lane.grant.downstreamKey()));
    }

    T transaction(JdbcReceipts receipts, JdbcReceipts.TransactionHandler<T> function) throws SQLException {
        requireNonNull(function, "function");
        return this.<SQLException>perform(Kind.TRANSACTION, "receipt", () -> {
            if (receipts.client() != attempt.client) {
                throw new ConfigurationException("The step '" + name + "' needs JdbcReceipts of its own SemelClient");
            }
            if (receipts.joinable() != null) {
                throw new ConfigurationException("The step '" + name + "' commits its own transaction. Remove the "
                        + "@Transactional or other transaction around it, also from a test.");
            }
            if (attempt.client.hasUnjoinedDataSources) {
                throw new ConfigurationException("A second connection would not join the step '" + name + "', because "
                        + "the starter has found no bean with steps. Inject DurableFunctions into one of your beans.");
            }
            lane.isTransaction = true;
            lane.claiming = ask -> receipts.claim(ask, error -> Log.warn("Could not settle a step's receipt", error));
            lane.work = () -> transact(receipts, function);
        });
    }

    /** {@code within} is null if an item must not be sent again. */
    <I, E extends Exception> Steps.Counts each(Duration within, Iterable<I> items, int limit,
            Function<I, List<String>> id, Steps.ItemAction<? super I, E> action) throws E {
        this.<E>perform(Kind.EACH, "retry", () -> {
            refuseTransaction();
            if (limit < 1 || limit > MAX_LIMIT) {
                throw new ConfigurationException("Give steps.each a limit of 1 to " + MAX_LIMIT + ", not " + limit);
            }
            var recovery = new RecoveryOptions(within == null ? OnFailure.HOLD : OnFailure.RESEND, within, null);
            lane.claim.put("needs_level", ITEMS_LEVEL).withObject("/step_of").put("each", true);
            lane.work = () -> {
                attempt.host.stepAside().run();
                return new ItemPass<>(attempt, lane, recovery, limit, items, id, action).run();
            };
        });
        JsonNode counts = Wire.parse(lane.outcome.body());
        return new Steps.Counts(counts.path("done").asLong(-1), counts.path("declined").asLong(-1));
    }

    static String labelOf(List<String> ids) {
        return Wire.truncate(String.join(", ", ids), MAX_LABEL_BYTES);
    }

    private void refuseTransaction() {
        if (isInTransaction()) {
            throw new ConfigurationException("A rollback would not undo the step '" + name + "'. Remove the "
                    + "@Transactional or other transaction around it, and put the writes in a transaction step.");
        }
    }

    private <E extends Exception> T run(Kind kind, OnFailure method, Duration within, Steps.Call<T, E> function)
            throws E {
        return this.<E>perform(kind, method.name().toLowerCase(Locale.ROOT), () -> {
            refuseTransaction();
            new RecoveryOptions(method, within, null).addTo(lane.claim, null);
            String item = labelOf(ids);
            if (kind != Kind.RETRY && !item.isEmpty()) {
                // The key has only a digest, which tells a person nothing.
                lane.claim.putObject("labels").put("id", item);
            }
            if (check != null) {
                lane.claim.put("settles_after_ms", check.settlesAfter.toMillis());
            }
            lane.work = () -> call(kind, function);
        });
    }

    private <E extends Exception> T perform(Kind kind, String onFailure, Steps.Action<E> prepare) throws E {
        try {
            lane = DurableSteps.newLane(attempt, name, ids, onFailure);
            lane.claim.withObject("/step_of").put("optional", isOptional);
            lane.check = this::ask;
            type = DurableType.of(attempt.client.codec(), declared, "The result of the step '" + name + "'");
            if (attempt.enclosing() == null) {
                // The protocol rejects a step inside another, with better advice.
                prepare.run();
            }
            Outcome outcome = attempt.<E>step(lane, kind, isOptional);
            return outcome == null ? goOn() : valueOf(outcome, kind);
        } catch (DeclinedException e) {
            throw e;
        } catch (Throwable e) {
            attempt.fail(e, lane);
            throw e;
        }
    }

    /** Whether this thread is in a Spring transaction that may write. */
    static boolean isInTransaction() {
        return OptionalLibraries.SPRING_TX && AmbientTransaction.isOpen() && !AmbientTransaction.isOfTest();
    }

    private T goOn() {
        if (lane.error != null) {
            Log.warn("The call goes on without its optional step '" + name + "': " + attempt.call.grant.describe(),
                    lane.error);
        }
        if (lane.error instanceof InterruptedException) {
            Thread.currentThread().interrupt();
        }
        return null;
    }

    /** The first attempt gets what a replay would, so that both take the same path. */
    private T valueOf(Outcome outcome, Kind kind) {
        Refusals.throwIfRefusal(outcome);
        // A receipt without a result may be the provisional one of a function that committed half of its writes.
        if (!Outcomes.isStored(outcome) && type.type().hasRawClass(Void.class) && kind != Kind.TRANSACTION) {
            return null;
        }
        try {
            T value = type.decode(outcome);
            if (lane.isReplayed) {
                type.refuseRename(outcome, value);
            }
            return value;
        } catch (NotStoredException e) {
            throw new ConfigurationException("The result of the step `" + name + "` cannot be used. " + e.getMessage()
                    + (kind == Kind.TRANSACTION ? "" : " If nothing uses it, declare Void.class."));
        }
    }

    private Ending call(Kind kind, Steps.Call<T, ?> function) {
        try (JoinedReceipts joined = new JoinedReceipts()) {
            Outcome outcome;
            try {
                outcome = type.encode(function.call());
            } catch (Exception e) {
                outcome = Refusals.outcomeOf(e).orElseThrow(() -> e);
            }
            joined.requireNoneUndone();
            return lane.endWith(outcome);
        } catch (Exception e) {
            lane.error = e;
            lane.later = Throwables.unwrap(e) instanceof LaterException later ? later : null;
            if (lane.later == null && !(lane.hasLinks && DurableSteps.waitsForCall(lane))) {
                return Throwables.provesNoEffect(e) ? Ending.NO_EFFECT : Ending.ERROR;
            }
        }
        long window = lane.claim.path("resend_for_s").asLong() * 1000;
        if (kind != Kind.RETRY && check == null && Writes.millis(lane.later) >= window) {
            lane.later = null;
            throw new ConfigurationException("The step '" + name + "' must wait, but cannot be sent again by then. "
                    + "Give it a check, or return an id and wait in a retry step.");
        }
        return Ending.LATER;
    }

    private Ending transact(JdbcReceipts receipts, JdbcReceipts.TransactionHandler<T> function) {
        Grant grant = lane.grant;
        try {
            var written = new ReceiptOwner(receipts, grant, grant.fingerprint(), () -> attempt.confirmLease(lane))
                    .commitAlone(this::beforeCommit, db -> write(function, db));
            lane.error = written.hookError();
            lane.isReplayed = written.earlier();
            if (lane.error != null) {
                attempt.fail(lane.error, lane);
            }
            return lane.endWith(written.outcome());
        } catch (ReceiptOwner.CommitUnknown e) {
            lane.error = e;
            return Ending.ERROR;
        } catch (SQLException | RuntimeException e) {
            // Uses up the evidence, which says nothing about an enclosing handler.
            Throwables.provesNoEffect(e);
            Optional<Outcome> halfDone = hasWritten ? receipts.committedBy(grant) : Optional.empty();
            if (halfDone.isPresent()) {
                Log.warn("The step '" + name + "' has sent COMMIT or ROLLBACK, or caught an error that ended its "
                        + "transaction. Leave both to Semel, and let database errors propagate.", e);
                return lane.endWith(halfDone.get());
            }
            lane.error = !(Throwables.unwrap(e) instanceof LaterException) ? e : new ConfigurationException(
                    "The transaction '" + name + "' has thrown a LaterException. Wait in a retry step.");
        }
        if (lane.hasLinks && DurableSteps.waitsForCall(lane)) {
            return Ending.LATER;
        }
        // Otherwise the step would stay open, and its call could never record a refusal.
        lane.isFenced = grant.isRecovering() && receipts.fenceOffEarlier(grant);
        return Ending.NO_EFFECT;
    }

    private T write(JdbcReceipts.TransactionHandler<T> function, Connection db) throws SQLException {
        if (lane.hasLinks) {
            // Only in a new attempt does the store check that the inner call has the same key.
            throw new UnavailableException(
                    "the step '" + name + "' was rolled back after an inner call", Effect.NONE, Duration.ZERO, null);
        }
        JpaSession.all().forEach(JpaSession::letIdGeneratorsCommit);
        hasWritten = true;
        ReceiptScope.setJoining(true);
        try {
            return function.handle(db);
        } finally {
            ReceiptScope.setJoining(false);
        }
    }

    private Outcome beforeCommit(T value) {
        Outcome outcome = type.encode(value);
        if (!type.isUsable(outcome)) {
            throw new ConfigurationException("The result of the step '" + name + "' cannot be stored. Return an id or "
                    + "plain data. It is too large, or JSON does not restore its declared type.");
        }
        return outcome;
    }

    /** Leaves in the lane the outcome for a finding that counts, and the error for one that does not. */
    private Finding ask(JsonNode terms) {
        if (check == null) {
            throw new ConfigurationException(
                    "The step '" + name + "' has an unknown outcome, but no check. Restore it.");
        }
        // Each pause is as long as the time since the attempt, so an effect that shows soon is found soon.
        long left = terms.path("settles_in_ms").asLong();
        long pause = Math.min(left, Math.max(MIN_CHECK_PAUSE_MILLIS, check.settlesAfter.toMillis() - left));
        LaterException tooEarly = new LaterException(Duration.ofMillis(Math.min(pause, MAX_CHECK_PAUSE_MILLIS)));
        try {
            Check.Finding<T> finding = check.lookUp.call(lane.grant.downstreamKey());
            if (finding == null) {
                throw new ConfigurationException("The check of the step '" + name + "' has returned null, which "
                        + "settles nothing. Return Check.found(result) or Check.notFound().");
            }
            if (finding.isFound) {
                lane.outcome = type.encode(finding.result);
                return Finding.FOUND;
            }
            // A step that may be sent waits only if its lease is spent.
            lane.error = terms.path("may_send").asBoolean() ? new LaterException(Duration.ZERO)
                    : left > 0 ? tooEarly : null;
            return Finding.NOT_FOUND;
        } catch (Exception e) {
            if (Throwables.unwrap(e) instanceof DeclinedException refusal) {
                lane.outcome = Refusals.outcome(refusal);
                lane.error = left > 0 ? tooEarly : null;
                return Finding.REFUSED;
            }
            if (Throwables.unwrap(e) instanceof LaterException later) {
                lane.error = later;
                return Finding.LATER;
            }
            if (Throwables.unwrap(e) instanceof NeedsPersonException why) {
                lane.error = why;
                lane.needsPerson = why;
                return Finding.NEEDS_PERSON;
            }
            Log.warn("The check of the step '" + name + "' has failed: " + attempt.call.grant.describe(), e);
            lane.error = Throwables.unchecked(e);
            return Finding.UNDECIDED;
        }
    }
}
