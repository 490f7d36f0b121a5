package dev.semel.internal.jdbc;

import dev.semel.exception.ConfigurationException;
import dev.semel.internal.Log;
import dev.semel.internal.Throwables;
import java.lang.reflect.UndeclaredThrowableException;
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
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A transaction that is started through Spring, so that JPA, JdbcTemplate and transactional methods take part. */
public final class SpringTransaction implements Transaction {
    private final PlatformTransactionManager manager;
    private final TransactionStatus status;
    private final Connection connection;
    private final AmbientTransaction hooks;
    private boolean hasCommitted;

    private SpringTransaction(PlatformTransactionManager manager, TransactionStatus status, Connection connection) {
        this.manager = manager;
        this.status = status;
        this.connection = connection;
        this.hooks = AmbientTransaction.watch();
        hooks.setExclusive(true);
    }

    /** Without Spring's proxy, which would hand out the connection of the current transaction. */
    public static DataSource target(DataSource source) {
        return source instanceof TransactionAwareDataSourceProxy proxy ? proxy.getTargetDataSource() : source;
    }

    /** The connection of the application's open, writable transaction on this data source, or null. */
    public static Connection joinable(DataSource source) throws SQLException {
        return AmbientTransaction.isOpen()
                && TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder holder
                && !holder.getConnection().getAutoCommit() ? holder.getConnection() : null;
    }

    public static Transaction begin(DataSource source, List<?> managers, int isolation, int timeout)
            throws SQLException {
        PlatformTransactionManager manager = managerOf(source, managers);
        var definition = new DefaultTransactionDefinition(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        definition.setIsolationLevel(isolation);
        definition.setTimeout(timeout);
        TransactionStatus status;
        try {
            status = manager.getTransaction(definition);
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

    private static SQLException sqlCause(RuntimeException error) {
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
    public void commit(Work last) throws SQLException {
        hooks.setExclusive(false);
        // It has the lowest precedence and is the newest, so Spring calls it after the application's.
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                try {
                    last.run();
                } catch (SQLException | TransactionException e) {
                    // After a TransactionException, Spring would leave the transaction open.
                    throw new UndeclaredThrowableException(e);
                }
            }

            @Override
            public void afterCompletion(int ending) {
                hasCommitted = ending == STATUS_COMMITTED;
                if (ending == STATUS_UNKNOWN) {
                    // If a hook has thrown a TransactionException, Spring's return to autocommit would commit.
                    rollBack(connection::rollback);
                }
            }
        });
        try {
            manager.commit(status);
        } catch (TransactionException | UndeclaredThrowableException e) {
            if (hasCommitted) {
                throw e;
            }
            throw sqlCause(e.getCause() instanceof TransactionException wrapped ? wrapped : e);
        }
    }

    @Override
    public boolean hasCommitted() {
        return hasCommitted;
    }

    @Override
    public void close() {
        if (!status.isCompleted()) {
            rollBack(() -> manager.rollback(status));
        }
    }

    private static void rollBack(Work rollback) {
        try {
            rollback.run();
        } catch (SQLException | RuntimeException e) {
            Log.warn("Could not roll back a transaction. " + e.getMessage());
        }
    }
}
