package dev.semel.internal.jdbc;

import dev.semel.internal.Background;
import dev.semel.internal.OptionalLibraries;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import java.util.function.Consumer;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Follows the Spring transaction around a handler, so that its key is reported only when that has ended. */
public final class AmbientTransaction implements TransactionSynchronization {
    private static final String TEST_TRANSACTION = "org.springframework.test.context.transaction.TestTransaction";
    private static final ClassLoader LOADER = AmbientTransaction.class.getClassLoader();
    private static final Method IS_TEST_ACTIVE = ClassUtils.isPresent(TEST_TRANSACTION, LOADER)
            ? ClassUtils.getMethod(ClassUtils.resolveClassName(TEST_TRANSACTION, LOADER), "isActive") : null;

    private final Set<Object> laterSavepoints = Collections.newSetFromMap(new IdentityHashMap<>());
    private Consumer<Ending> onEnd = ending -> { };
    private boolean exclusive;
    private boolean awaitsCommit;
    private boolean undone;
    private boolean sawCommit;
    private boolean sawCompletion;
    private Throwable veto;

    private AmbientTransaction() {
    }

    /** What became of the handler's writes. {@code AFTER_COMMIT}: it ran in a callback of a finished commit. */
    public enum Ending { COMMITTED, AFTER_COMMIT, ROLLED_BACK, UNKNOWN }

    /** False in a {@code TransactionalEventListener}, which runs after synchronization has ended. */
    public static boolean isActive() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && TransactionSynchronizationManager.isSynchronizationActive();
    }

    public static boolean isOpen() {
        return isActive() && !TransactionSynchronizationManager.isCurrentTransactionReadOnly();
    }

    /** The transaction that Spring's test framework puts around a test never commits. */
    public static boolean isOfTest() {
        return IS_TEST_ACTIVE != null && (boolean) ReflectionUtils.invokeMethod(IS_TEST_ACTIVE, null);
    }

    public static AmbientTransaction watch() {
        AmbientTransaction hooks = new AmbientTransaction();
        TransactionSynchronizationManager.registerSynchronization(hooks);
        return hooks;
    }

    /** While set, no other transaction can start on this thread. */
    public void setExclusive(boolean exclusive) {
        this.exclusive = exclusive;
    }

    /** A savepoint would not do: JPA would still flush the failed handler's entities at the commit. */
    public void preventCommit(Throwable cause) {
        veto = cause;
    }

    /** Returns false if it has reported at once. */
    public boolean reportAtEnd(Consumer<Ending> report) {
        if (isOfTest()) {
            report.accept(veto == null ? Ending.COMMITTED : Ending.ROLLED_BACK);
            return false;
        }
        awaitsCommit = true;
        onEnd = report;
        return true;
    }

    /** First, so that a refused suspend leaves the others untouched, and event listeners find the key complete. */
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public void suspend() {
        if (exclusive) {
            throw new IllegalTransactionStateException("A handler with a receipt must stay in the receipt's "
                    + "transaction. Remove REQUIRES_NEW or NOT_SUPPORTED. For JPA without the Spring Boot starter, "
                    + "call JdbcReceipts inside @Transactional.");
        }
    }

    @Override
    public void savepoint(Object savepoint) {
        laterSavepoints.add(savepoint);
    }

    @Override
    public void savepointRollback(Object savepoint) {
        undone |= !laterSavepoints.contains(savepoint);
    }

    @Override
    public void beforeCommit(boolean readOnly) {
        if (veto != null && !undone) {
            // Not a TransactionException, after which Spring would leave the transaction open.
            throw new IllegalStateException("Rolled back, because a handler with a receipt failed", veto);
        }
        if (awaitsCommit && OptionalLibraries.SPRING_JDBC) {
            AmbientConnections.requireNotAborted();
        }
        sawCommit = true;
    }

    @Override
    public void beforeCompletion() {
        sawCompletion = true;
    }

    @Override
    public void afterCompletion(int status) {
        Background.bestEffort(() -> onEnd.accept(ending(status)));
    }

    private Ending ending(int status) {
        if (status == STATUS_COMMITTED && !undone) {
            return sawCompletion ? Ending.COMMITTED : Ending.AFTER_COMMIT;
        }
        // Spring also says "rolled back" after a commit whose answer was lost.
        return status == STATUS_ROLLED_BACK && !sawCommit ? Ending.ROLLED_BACK : Ending.UNKNOWN;
    }
}
