package dev.semel;

import dev.semel.exception.ConfigurationException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Comparator;
import java.util.List;
import javax.sql.DataSource;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A transaction that is started through Spring, so that JPA, JdbcTemplate and transactional methods take part. */
final class SpringTransaction implements Transaction {
    private final PlatformTransactionManager manager;
    private final TransactionStatus status;
    private final Connection connection;
    private final AmbientTransaction hooks;

    private SpringTransaction(PlatformTransactionManager manager, TransactionStatus status, Connection connection) {
        this.manager = manager;
        this.status = status;
        this.connection = connection;
        this.hooks = AmbientTransaction.watch();
        hooks.setExclusive(true);
    }

    /** Without Spring's proxy, which would hand out the connection of the current transaction. */
    static DataSource target(DataSource source) {
        return source instanceof TransactionAwareDataSourceProxy proxy ? proxy.getTargetDataSource() : source;
    }

    /** The connection of the application's open, writable transaction on this data source, or null. */
    static Connection joinable(DataSource source) throws SQLException {
        return AmbientTransaction.isOpen()
                && TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder holder
                && !holder.getConnection().getAutoCommit() ? holder.getConnection() : null;
    }

    /** Whether the thread has a JPA session that outlives its transactions, as with open-in-view. */
    static boolean hasOpenSession() {
        return TransactionSynchronizationManager.getResourceMap().values().stream()
                .anyMatch(holder -> holder.getClass().getName().startsWith("org.springframework.orm."));
    }

    static Transaction begin(DataSource source, List<?> managers) throws SQLException {
        PlatformTransactionManager manager = managerOf(source, managers);
        TransactionStatus status;
        try {
            status = manager.getTransaction(
                    new DefaultTransactionDefinition(TransactionDefinition.PROPAGATION_REQUIRES_NEW));
        } catch (TransactionException e) {
            throw sqlCause(e);
        }
        try {
            Connection connection = joinable(source);
            if (connection == null) {
                throw new ConfigurationException(manager.getClass().getName()
                        + " does not share its JDBC connection. Give it a JpaDialect, and leave synchronization on.");
            }
            return new SpringTransaction(manager, status, connection);
        } catch (SQLException | RuntimeException e) {
            manager.rollback(status);
            throw e;
        }
    }

    /** An ORM's manager comes first, because plain JDBC can join its transactions but not the reverse. */
    private static PlatformTransactionManager managerOf(DataSource source, List<?> managers) {
        return managers.stream()
                .filter(manager -> {
                    BeanWrapper bean = new BeanWrapperImpl(manager);
                    return bean.isReadableProperty("dataSource") && bean.getPropertyValue("dataSource") == source;
                })
                .map(PlatformTransactionManager.class::cast)
                .min(Comparator.comparing(DataSourceTransactionManager.class::isInstance))
                .orElseGet(() -> {
                    DataSourceTransactionManager plain = new DataSourceTransactionManager(source);
                    plain.setRollbackOnCommitFailure(true);
                    return plain;
                });
    }

    private static SQLException sqlCause(TransactionException error) {
        return Throwables.causes(error).filter(SQLException.class::isInstance).map(SQLException.class::cast)
                .findFirst().orElseThrow(() -> error);
    }

    @Override
    public Connection connection() {
        return connection;
    }

    @Override
    public void flush() {
        if (status.isRollbackOnly()) {
            throw new UnexpectedRollbackException("The handler returned, but its transaction is marked rollback-only");
        }
        status.flush();
    }

    @Override
    public void commit() throws SQLException {
        hooks.setExclusive(false);
        try {
            manager.commit(status);
        } catch (TransactionException e) {
            throw sqlCause(e);
        }
    }

    @Override
    public void close() {
        try {
            if (!status.isCompleted()) {
                manager.rollback(status);
            }
        } catch (RuntimeException e) {
            Log.warn("Could not roll back a transaction. " + e.getMessage());
        }
    }
}
