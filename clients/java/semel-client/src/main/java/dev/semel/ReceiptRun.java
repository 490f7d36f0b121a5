package dev.semel;

import com.fasterxml.jackson.databind.JavaType;
import dev.semel.exception.IndeterminateException;
import dev.semel.internal.Background;
import dev.semel.internal.Log;
import dev.semel.internal.Throwables;
import dev.semel.internal.jdbc.AmbientTransaction;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.internal.jdbc.ReceiptScope;
import dev.semel.internal.jdbc.ReceiptTable;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;

/** Runs a {@link Claim}'s handler with a receipt, in its own or a joined transaction, and reports the result. */
final class ReceiptRun {
    private final JdbcReceipts receipts;
    private final Claim claim;
    final ReceiptOwner routine;

    /** A null fingerprint is the claim's own. */
    ReceiptRun(JdbcReceipts receipts, Claim claim, String fingerprint) {
        this.receipts = receipts;
        this.claim = claim;
        this.routine = new ReceiptOwner(receipts, claim.grant,
                fingerprint == null ? claim.grant.fingerprint() : fingerprint, claim::confirmLease);
        claim.useReceipt();
    }

    /** Reports a failure, and leaves the completion to the caller. */
    private <T> ReceiptOwner.Written<T> commitAlone(
            Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler) throws SQLException {
        try {
            return routine.commitAlone(encode, handler);
        } catch (ReceiptOwner.CommitUnknown e) {
            claim.suspendEnded(e.getMessage());
            IndeterminateException doubt = new IndeterminateException(e.getMessage(), Duration.ZERO, false);
            doubt.addSuppressed(e);
            throw doubt;
        } catch (SQLException | RuntimeException e) {
            String evidence = Throwables.provesNoEffect(e) ? Throwables.unwrap(e).getMessage() : e.getClass().getName();
            Background.bestEffort(() -> claim.release("the transaction rolled back: " + evidence));
            throw e;
        }
    }

    <T> RunResult<T> run(JavaType type, JdbcReceipts.TransactionHandler<T> handler) throws SQLException {
        Connection ambient = receipts.joinable();
        ReceiptOwner.Written<T> written = ambient != null ? runJoined(ambient, type, handler)
                : commitAlone(value -> receipts.codec().encode(value, type), handler);
        if (ambient == null) {
            claim.complete(written.outcome());
        }
        JoinedReceipts.returned(claim.id());
        if (written.hookError() != null) {
            throw written.hookError();
        }
        T value = written.earlier() ? receipts.codec().decode(written.outcome(), type) : written.value();
        return new RunResult<>(value, written.earlier());
    }

    private <T> ReceiptOwner.Written<T> runJoined(Connection db, JavaType type,
            JdbcReceipts.TransactionHandler<T> handler) throws SQLException {
        AmbientTransaction ambient = AmbientTransaction.watch();
        ambient.setExclusive(true);
        AtomicBoolean wrote = new AtomicBoolean();
        boolean hasStarted = false;
        try {
            Outcome earlier = routine.lock(db, false);
            if (earlier != null) {
                return new ReceiptOwner.Written<>(earlier, null, true, null);
            }
            Runnable endWatch = ReceiptTable.watch(db);
            hasStarted = true;
            T value;
            try {
                value = handler.handle(ReceiptScope.guarded(db));
            } finally {
                endWatch.run();
            }
            Outcome outcome = receipts.codec().encode(value, type);
            receipts.table().writeFinal(db, routine.owner(), outcome);
            wrote.set(true);
            return new ReceiptOwner.Written<>(outcome, value, false, null);
        } catch (SQLException | RuntimeException | Error e) {
            // Uses up the evidence, which says nothing about an enclosing handler.
            Throwables.provesNoEffect(e);
            ambient.preventCommit(e);
            if (hasStarted) {
                routine.holdIfLeft(db, e);
            }
            throw e;
        } finally {
            ambient.setExclusive(false);
            claim.reportAtEnd(ambient, ending -> report(db, ending, wrote.get()));
        }
    }

    /** The committed row decides, because Spring does not see every rollback. In doubt, the retry reads the row. */
    private void report(Connection db, AmbientTransaction.Ending ending, boolean wrote) {
        if (wrote && ending != AmbientTransaction.Ending.AFTER_COMMIT) {
            // Until the row shows otherwise.
            JoinedReceipts.undone(claim.id());
        }
        if (ending == AmbientTransaction.Ending.ROLLED_BACK) {
            claim.release("the transaction rolled back");
            return;
        }
        try {
            if (ending == AmbientTransaction.Ending.COMMITTED) {
                // On the same connection: waiting for a second one could exhaust the pool.
                ReceiptTable.Row row = receipts.table().read(db, claim.downstreamKey());
                if (row.outcome() != null && routine.isOwn(row)) {
                    JoinedReceipts.returned(claim.id());
                    claim.grant.hasCommittedReceipt = true;
                    claim.complete(row.outcome());
                    return;
                }
            }
        } catch (SQLException | RuntimeException e) {
            Log.warn("A committed receipt is not recorded yet. " + e.getMessage());
        }
        if (claim.isOpen()) {
            claim.suspendEnded("no committed receipt was seen");
        }
    }
}
