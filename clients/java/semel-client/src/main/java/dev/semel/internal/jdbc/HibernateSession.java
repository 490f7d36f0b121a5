package dev.semel.internal.jdbc;

import org.hibernate.SessionEventListener;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A JPA session of Hibernate 6 or later, through its public service provider interface. */
final class HibernateSession extends JpaSession {
    private final SessionImplementor session;

    private HibernateSession(SessionImplementor session) {
        this.session = session;
    }

    static JpaSession wrap(EntityManagerHolder holder) {
        return holder.getEntityManager().getDelegate() instanceof SessionImplementor session
                ? new HibernateSession(session) : new JpaSession();
    }

    @Override
    public boolean hasEntities() {
        return session.getStatistics().getEntityCount() > 0;
    }

    @Override
    @SuppressWarnings("serial")
    public void letIdGeneratorsCommit() {
        session.addEventListeners(new SessionEventListener() {
            /** In a transaction, a session asks for another connection only for work that commits by itself. */
            @Override
            public void jdbcConnectionAcquisitionStart() {
                ReceiptScope.pauseJoining(session.isTransactionInProgress());
            }

            @Override
            public void jdbcConnectionAcquisitionEnd() {
                ReceiptScope.pauseJoining(false);
            }
        });
    }

    /** The session takes another connection when it is used again. */
    @Override
    public void releaseConnection() {
        if (!TransactionSynchronizationManager.isActualTransactionActive() && !session.isJoinedToTransaction()) {
            session.getJdbcCoordinator().getLogicalConnection().manualDisconnect();
        }
    }
}
