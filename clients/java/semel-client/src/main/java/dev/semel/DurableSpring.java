package dev.semel;

import dev.semel.exception.ConfigurationException;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Prepares a Spring thread to wait for a durable function. This class needs spring-tx. */
final class DurableSpring {
    private DurableSpring() {
    }

    static void beforeCall() {
        if (!TransactionSynchronizationManager.isActualTransactionActive()) {
            TransactionSynchronizationManager.getResourceMap().values().stream()
                    .filter(holder -> holder.getClass().getName().startsWith("org.springframework.orm."))
                    .forEach(DurableSpring::releaseConnection);
        } else if (TransactionSynchronizationManager.isSynchronizationActive()) {
            throw new ConfigurationException("A rollback would not undo a durable function, and it could not see "
                    + "uncommitted rows. Remove the @Transactional around the call, also from a test.");
        }
    }

    /**
     * Under open-in-view, Hibernate keeps a connection until the request ends, so waiting callers could hold all that
     * their functions need. The session takes another when it is used again. Hibernate is no dependency of the client.
     */
    private static void releaseConnection(Object holder) {
        try {
            Object manager = invoke(holder, "getEntityManager");
            Object session = invoke(manager, "getDelegate");
            if (session.getClass().getName().startsWith("org.hibernate.")
                    && !(boolean) invoke(manager, "isJoinedToTransaction")) {
                invoke(invoke(invoke(session, "getJdbcCoordinator"), "getLogicalConnection"), "manualDisconnect");
            }
        } catch (ReflectiveOperationException e) {
            Log.warn("A caller keeps its connection while it waits. Set spring.jpa.open-in-view=false. " + e);
        }
    }

    private static Object invoke(Object target, String method) throws ReflectiveOperationException {
        return target.getClass().getMethod(method).invoke(target);
    }
}
