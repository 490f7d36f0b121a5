package dev.semel.internal.jdbc;

import dev.semel.internal.Log;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** A transaction on a connection of its own. */
public record JdbcTransaction(Connection connection, boolean wasAutoCommit, int formerIsolation)
        implements Transaction {
    public static Transaction begin(DataSource dataSource, int isolation) throws SQLException {
        Connection connection;
        ReceiptScope.pauseJoining(true);
        try {
            connection = dataSource.getConnection();
        } finally {
            ReceiptScope.pauseJoining(false);
        }
        try {
            Transaction transaction = new JdbcTransaction(connection, connection.getAutoCommit(),
                    isolation == DEFAULT ? DEFAULT : connection.getTransactionIsolation());
            if (isolation != DEFAULT) {
                connection.setTransactionIsolation(isolation);
            }
            connection.setAutoCommit(false);
            return transaction;
        } catch (SQLException | RuntimeException e) {
            try (connection) {
                throw e;
            }
        }
    }

    @Override
    public void commit(Work last) throws SQLException {
        last.run();
        connection.commit();
    }

    @Override
    public void close() {
        try (connection) {
            if (!connection.isClosed() && !connection.getAutoCommit()) {
                connection.rollback();
                connection.setAutoCommit(wasAutoCommit);
                if (formerIsolation != DEFAULT) {
                    connection.setTransactionIsolation(formerIsolation);
                }
            }
        } catch (SQLException e) {
            Log.warn("Could not reset a database connection. " + e.getMessage());
        }
    }
}
