package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConflictException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.SemelException;
import dev.semel.internal.OptionalLibraries;
import dev.semel.internal.Throwables;
import dev.semel.internal.jdbc.CapturedEntities;
import dev.semel.internal.jdbc.Conflicts;
import dev.semel.internal.jdbc.JpaSession;
import dev.semel.internal.jdbc.ReceiptScope;
import dev.semel.internal.jdbc.ReceiptTable;
import dev.semel.internal.jdbc.Transaction;
import dev.semel.internal.values.Refusals;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/** The receipt routine, with or without steps: it runs a handler between the lock on its receipt and the commit. */
final class ReceiptOwner {
    private static final Duration RETRY_DELAY = Duration.ofSeconds(1);

    private final JdbcReceipts receipts;
    private final Grant claim;
    private final Runnable confirmOwnership;
    private final String fingerprint;
    /** The digests of the claim's record, if they may differ from its own and have been read. */
    private List<String> recorded = List.of();
    private int isolation;
    /** A commit without an answer, until the locked row has shown what became of it. */
    private CommitUnknown doubt;

    /** {@code confirmOwnership} throws if the lease may have been taken over. */
    ReceiptOwner(JdbcReceipts receipts, Grant claim, String fingerprint, Runnable confirmOwnership) {
        this.receipts = receipts;
        this.claim = claim;
        this.fingerprint = fingerprint;
        this.isolation = receipts.isolation();
        this.confirmOwnership = confirmOwnership;
    }

    /** The transaction may have committed. Only its receipt can tell. */
    static final class CommitUnknown extends SQLException {
        private static final long serialVersionUID = 1L;

        CommitUnknown(Exception cause) {
            super("the result of COMMIT is unknown", "08007", cause);
        }
    }

    /** {@code hookError} is what a hook has thrown after the commit, or null. */
    record Written<T>(Outcome outcome, T value, boolean earlier, RuntimeException hookError) {
    }

    /**
     * Runs the handler in a transaction of its own, and again after a conflict. After a commit without an answer, the
     * next try finds its receipt, or else runs the handler again. The caller reports to the store.
     */
    <T> Written<T> commitAlone(Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        // A rollback detaches the entities that were loaded earlier, so changes to them would be lost.
        List<JpaSession> sessions = JpaSession.all();
        boolean hasEntities = sessions.stream().anyMatch(JpaSession::hasEntities);
        BooleanSupplier isUnchanged = OptionalLibraries.HIBERNATE ? CapturedEntities.watch(handler) : () -> true;
        for (int tries = 1; ; tries++) {
            int level = isolation;
            try {
                return transactOrRefuse(encode, handler);
            } catch (SQLException | RuntimeException e) {
                doubt = e instanceof CommitUnknown unknown ? unknown : doubt;
                boolean repeats =
                        e == doubt || isolation > level ? !hasEntities : Conflicts.isConflict(e) && sessions.isEmpty();
                if (repeats && Protocol.mayTryAgain(tries) && isUnchanged.getAsBoolean()) {
                    continue;
                }
                if (doubt == null || doubt == e) {
                    throw e;
                }
                doubt.addSuppressed(e);
                throw doubt;
            }
        }
    }

    /** A refusal gets a second transaction, because JPA would still flush the step's entities after a savepoint. */
    private <T> Written<T> transactOrRefuse(Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        int level = isolation;
        try {
            return transact(encode, handler);
        } catch (RuntimeException e) {
            Outcome refusal = Refusals.outcomeOf(e)
                    .filter(found -> claim.isStep && isolation == level).orElseThrow(() -> e);
            return transact(nothing -> refusal, db -> null);
        }
    }

    private <T> Written<T> transact(Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        try (OpenReceipt receipt = open()) {
            doubt = null;
            if (receipt.earlier != null) {
                return new Written<>(receipt.earlier, null, true, null);
            }
            T value;
            try {
                value = handler.handle(ReceiptScope.guarded(receipt.transaction.connection()));
                // A flush gives entities their generated values.
                receipt.flush();
            } catch (SQLException | RuntimeException e) {
                receipt.failure = e;
                throw e;
            }
            Outcome outcome = encode.apply(value);
            return new Written<>(outcome, value, false, receipt.commit(outcome));
        }
    }

    OpenReceipt open() throws SQLException {
        Transaction transaction;
        try {
            transaction = receipts.beginForHandler(isolation);
        } catch (SQLException e) {
            throw unreadable(e);
        }
        try {
            return new OpenReceipt(transaction, lock(transaction.connection(), true));
        } catch (SQLException | RuntimeException | Error e) {
            transaction.close();
            throw e;
        }
    }

    /** Returns an earlier attempt's outcome, or else writes the provisional receipt and returns null. */
    Outcome lock(Connection db, boolean ownsTransaction) throws SQLException {
        if (recorded.isEmpty() && claim.isRecovering() && claim.hasEmptyFields()) {
            recorded = readRecord();
        }
        String digest = digest();
        boolean isNew;
        ReceiptTable.Row row;
        try {
            isNew = receipts.table().insertNew(db, owner(), digest, ownsTransaction);
            row = isNew ? ReceiptTable.Row.MISSING : receipts.table().lock(db, claim.downstreamKey());
        } catch (SQLException e) {
            throw unreadable(e);
        }
        if (row.outcome() != null) {
            if (!isOwn(row)) {
                throw new ConflictException();
            }
            claim.receiptFence = row.fence();
            return row.outcome();
        }
        if (row.fence() > claim.fence) {
            throw new LeaseLostException();
        }
        // During a long pause before the lock, another attempt may have committed, and cleanUp deleted its receipt.
        confirmOwnership.run();
        if (!isNew) {
            receipts.table().writeProvisional(db, owner(), digest);
        }
        claim.receiptFence = claim.fence;
        return null;
    }

    /** See {@link ReceiptTable#holdIfLeft}. */
    void holdIfLeft(Connection db, Throwable failure) {
        receipts.table().holdIfLeft(db, owner(), digest(), failure);
    }

    private String digest() {
        return recorded.isEmpty() || recorded.contains(fingerprint) ? fingerprint : recorded.get(0);
    }

    /** A record keeps the digests of its first attempt, and is settled only by a receipt with one of them. */
    private List<String> readRecord() {
        try {
            JsonNode record = receipts.client().api().call("get", claim.id.command());
            // After a long pause it may be another request's.
            if (record.path("fence").asLong() != claim.fence) {
                throw new LeaseLostException();
            }
            return record.path("fingerprints").findValuesAsText("digest");
        } catch (SemelException e) {
            IndeterminateException doubt = new IndeterminateException("could not read the record", RETRY_DELAY, false);
            doubt.addSuppressed(e);
            throw doubt;
        }
    }

    ReceiptTable.Owner owner() {
        return new ReceiptTable.Owner(claim.downstreamKey(), claim.fence);
    }

    boolean isOwn(ReceiptTable.Row row) {
        String digest = row.fingerprint();
        return digest.equals(fingerprint) || claim.hasFingerprint(digest) || recorded.contains(digest);
    }

    /** A plain SQLException would say "rolled back", but an earlier attempt may have committed. */
    private SQLException unreadable(SQLException error) {
        if (!claim.isRecovering() || Conflicts.isConflict(error)) {
            return error;
        }
        IndeterminateException doubt = new IndeterminateException("could not read the receipt", RETRY_DELAY, false);
        doubt.addSuppressed(error);
        throw doubt;
    }

    /** A transaction in which the receipt is locked. Closing it without a commit rolls back. */
    final class OpenReceipt implements AutoCloseable {
        private final Transaction transaction;
        /** The outcome that an earlier transaction has committed, or null. */
        final Outcome earlier;
        /** The handler's exception, or null. */
        Throwable failure;
        private final Runnable endWatch;
        private final ReceiptScope scope;
        /** From then on, the transaction's manager may have rolled it back. */
        private boolean hasBegunCommit;
        private boolean hasSentCommit;

        private OpenReceipt(Transaction transaction, Outcome earlier) throws SQLException {
            this.transaction = transaction;
            this.earlier = earlier;
            this.endWatch = ReceiptTable.watch(transaction.connection());
            this.scope = new ReceiptScope(receipts.dataSource(), transaction.connection());
            if (earlier != null) {
                claim.hasCommittedReceipt = true;
            }
        }

        void flush() {
            transaction.flush();
        }

        /** Returns what a hook has thrown after the commit, or null. */
        RuntimeException commit(Outcome outcome) throws SQLException {
            scope.requireNoRestart();
            scope.end();
            hasBegunCommit = true;
            RuntimeException hookError = null;
            try {
                transaction.commit(() -> {
                    transaction.flush();
                    endWatch.run();
                    try {
                        receipts.table().writeFinal(transaction.connection(), owner(), outcome);
                    } catch (SQLException e) {
                        holdIfLeft(transaction.connection(), e);
                        throw e;
                    }
                    hasSentCommit = true;
                });
            } catch (SQLException | RuntimeException e) {
                if (transaction.hasCommitted()) {
                    // Uses up the evidence, which the commit contradicts.
                    Throwables.provesNoEffect(e);
                    hookError = Throwables.unchecked(e);
                } else if (!hasSentCommit || Conflicts.refusedCommit(e)) {
                    throw e;
                } else {
                    throw new CommitUnknown(e);
                }
            }
            claim.hasCommittedReceipt = true;
            return hookError;
        }

        @Override
        public void close() {
            scope.end();
            isolation = scope.neededIsolation() > 0 ? scope.neededIsolation() : isolation;
            endWatch.run();
            if (earlier == null && !hasBegunCommit) {
                holdIfLeft(transaction.connection(), failure);
            }
            transaction.close();
        }
    }
}
