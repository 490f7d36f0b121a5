package dev.semel;

import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConflictException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.SemelException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;

/** Runs the handler of a granted claim between the lock on its receipt and the commit. */
final class ReceiptOwner {
    private static final int MAX_ATTEMPTS = 5;
    private static final Duration RETRY_DELAY = Duration.ofSeconds(1);

    private final JdbcReceipts receipts;
    private final Claim claim;
    private final String fingerprint;
    /** The digests of the claim's record, if they may differ from its own and have been read. */
    private List<String> recorded = List.of();

    ReceiptOwner(JdbcReceipts receipts, Claim claim, String fingerprint) {
        this.receipts = receipts;
        this.claim = claim;
        this.fingerprint = fingerprint;
        claim.useReceipt();
    }

    /** The transaction may have committed. Only its receipt can tell. */
    static final class CommitUnknown extends SQLException {
        private static final long serialVersionUID = 1L;

        CommitUnknown(Exception cause) {
            super("the result of COMMIT is unknown", "08007", cause);
        }
    }

    record Written<T>(Outcome outcome, T value, boolean earlier) {
    }

    <T> RunResult<T> run(JavaType type, JdbcReceipts.TransactionHandler<T> handler) throws SQLException {
        Connection ambient = receipts.joinable();
        Written<T> written = ambient == null ? commitAlone(value -> receipts.codec().encode(value, type), handler)
                : runJoined(ambient, type, handler);
        if (ambient == null) {
            claim.complete(written.outcome());
        }
        JoinedSteps.returned(claim.id());
        T value = written.earlier() ? receipts.codec().decode(written.outcome(), type) : written.value();
        return new RunResult<>(value, written.earlier());
    }

    /** Runs the handler in a separate transaction. Reports a failure, and leaves the completion to the caller. */
    <T> Written<T> commitAlone(Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        Written<T> written = null;
        for (int attempt = 1; written == null; attempt++) {
            try {
                written = transactOrRefuse(encode, handler);
            } catch (CommitUnknown e) {
                claim.suspendEnded(e.getMessage());
                throw e;
            } catch (SQLException | RuntimeException e) {
                // The rollback has detached the entities that were loaded earlier, so changes to them would be lost.
                boolean hasStaleEntities = OptionalLibraries.SPRING_JDBC && SpringTransaction.hasOpenSession();
                if (attempt == MAX_ATTEMPTS || !Conflicts.isConflict(e) || hasStaleEntities) {
                    String evidence = Throwables.provesNoEffect(e)
                            ? Throwables.unwrap(e).getMessage() : e.getClass().getName();
                    // Otherwise the step would stay open, and its request could never record a refusal.
                    boolean isFenced = claim.isStep() && claim.isRecovering() && receipts.fenceOffEarlier(claim);
                    Background.bestEffort(() -> claim.release("the transaction rolled back: " + evidence, isFenced));
                    throw e;
                }
            }
        }
        return written;
    }

    /** A refusal gets a second transaction, because JPA would still flush the step's entities after a savepoint. */
    private <T> Written<T> transactOrRefuse(Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        try {
            return transact(encode, handler);
        } catch (RuntimeException e) {
            Outcome refusal = Throwables.refusal(e).filter(found -> claim.isStep()).orElseThrow(() -> e);
            return transact(nothing -> refusal, db -> null);
        }
    }

    private <T> Written<T> transact(Function<T, Outcome> encode, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        try (OpenReceipt receipt = open()) {
            if (receipt.earlier != null) {
                return new Written<>(receipt.earlier, null, true);
            }
            T value = handler.handle(guarded(receipt.transaction.connection()));
            // A flush gives entities their generated values.
            receipt.transaction.flush();
            Outcome outcome = encode.apply(value);
            receipt.commit(outcome);
            return new Written<>(outcome, value, false);
        }
    }

    private <T> Written<T> runJoined(Connection db, JavaType type, JdbcReceipts.TransactionHandler<T> handler)
            throws SQLException {
        AmbientTransaction ambient = AmbientTransaction.watch();
        ambient.setExclusive(true);
        AtomicBoolean wrote = new AtomicBoolean();
        try {
            Outcome earlier = lock(db);
            if (earlier != null) {
                return new Written<>(earlier, null, true);
            }
            T value = handler.handle(guarded(db));
            Outcome outcome = receipts.codec().encode(value, type);
            receipts.table().writeFinal(db, claim, outcome);
            wrote.set(true);
            return new Written<>(outcome, value, false);
        } catch (SQLException | RuntimeException | Error e) {
            // Uses up the evidence, which says nothing about an enclosing handler.
            Throwables.provesNoEffect(e);
            ambient.preventCommit(e);
            throw e;
        } finally {
            ambient.setExclusive(false);
            ambient.reportAtEnd(claim, ending -> report(db, ending, wrote.get()));
        }
    }

    /** The committed row decides, because Spring does not see every rollback. In doubt, the retry reads the row. */
    private void report(Connection db, AmbientTransaction.Ending ending, boolean wrote) {
        if (wrote && ending != AmbientTransaction.Ending.AFTER_COMMIT) {
            // Until the row shows otherwise.
            JoinedSteps.undone(claim.id());
        }
        if (ending == AmbientTransaction.Ending.ROLLED_BACK) {
            claim.release("the transaction rolled back");
            return;
        }
        try {
            if (ending == AmbientTransaction.Ending.COMMITTED) {
                // On the same connection: waiting for a second one could exhaust the pool.
                ReceiptTable.Row row = receipts.table().read(db, claim.downstreamKey());
                if (row.outcome() != null && isOwn(row)) {
                    JoinedSteps.returned(claim.id());
                    claim.receiptCommitted();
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

    OpenReceipt open() throws SQLException {
        Transaction transaction;
        try {
            transaction = receipts.beginForHandler();
        } catch (SQLException e) {
            throw unreadable(e);
        }
        try {
            return new OpenReceipt(transaction, lock(transaction.connection()));
        } catch (SQLException | RuntimeException | Error e) {
            transaction.close();
            throw e;
        }
    }

    /** Returns an earlier attempt's outcome, or else writes the provisional receipt and returns null. */
    private Outcome lock(Connection db) throws SQLException {
        if (recorded.isEmpty() && claim.isRecovering() && claim.hasEmptyFields()) {
            recorded = readRecord();
        }
        ReceiptTable.Row row;
        try {
            row = receipts.table().lock(db, claim.downstreamKey());
        } catch (SQLException e) {
            throw unreadable(e);
        }
        if (row.outcome() != null) {
            if (!isOwn(row)) {
                throw new ConflictException();
            }
            claim.noteReceiptFence(row.fence());
            return row.outcome();
        }
        if (row.fence() > claim.fence()) {
            throw new LeaseLostException();
        }
        // During a long pause before the lock, another attempt may have committed, and cleanUp deleted its receipt.
        claim.confirmOwnership();
        boolean settles = recorded.isEmpty() || recorded.contains(fingerprint);
        receipts.table().writeProvisional(db, claim, settles ? fingerprint : recorded.get(0));
        claim.noteReceiptFence(claim.fence());
        return null;
    }

    /** A record keeps the digests of its first attempt, and is settled only by a receipt with one of them. */
    private List<String> readRecord() {
        try {
            JsonNode record = receipts.client().api().call("get", claim.id().command());
            // After a long pause it may be another request's.
            if (record.path("fence").asLong() != claim.fence()) {
                throw new LeaseLostException();
            }
            return record.path("fingerprints").findValuesAsText("digest");
        } catch (SemelException e) {
            IndeterminateException doubt = new IndeterminateException("could not read the record", RETRY_DELAY, false);
            doubt.addSuppressed(e);
            throw doubt;
        }
    }

    private boolean isOwn(ReceiptTable.Row row) {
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

    /** The connection as a handler gets it. Ending the transaction would separate the effect from its receipt. */
    private static Connection guarded(Connection connection) {
        InvocationHandler guard = (proxy, method, args) -> {
            String name = method.getName();
            if (name.equals("commit") || name.equals("rollback") && args == null
                    || name.equals("setAutoCommit") && (boolean) args[0]) {
                throw new SQLException("Do not call " + name + " in a handler: return to commit, throw to roll back");
            }
            try {
                return switch (name) {
                    case "close" -> null;
                    case "equals" -> proxy == args[0];
                    default -> method.invoke(connection, args);
                };
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        };
        Class<?>[] types = {Connection.class};
        return (Connection) Proxy.newProxyInstance(ReceiptOwner.class.getClassLoader(), types, guard);
    }

    final class OpenReceipt implements MiddlewareSupport.Receipt {
        private final Transaction transaction;
        private final Outcome earlier;

        private OpenReceipt(Transaction transaction, Outcome earlier) {
            this.transaction = transaction;
            this.earlier = earlier;
            if (earlier != null) {
                claim.receiptCommitted();
            }
        }

        @Override
        public Optional<Outcome> earlier() {
            return Optional.ofNullable(earlier);
        }

        @Override
        public void commit(Outcome outcome) throws SQLException {
            transaction.flush();
            receipts.table().writeFinal(transaction.connection(), claim, outcome);
            try {
                transaction.commit();
            } catch (SQLException | RuntimeException e) {
                if (Conflicts.refusedCommit(e)) {
                    throw e;
                }
                throw new CommitUnknown(e);
            }
            claim.receiptCommitted();
        }

        @Override
        public void close() {
            transaction.close();
        }
    }
}
