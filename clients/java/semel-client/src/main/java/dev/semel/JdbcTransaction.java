package dev.semel;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** A transaction on a connection of its own. */
record JdbcTransaction(Connection connection, boolean wasAutoCommit) implements Transaction {
    static Transaction begin(DataSource dataSource) throws SQLException {
        Connection connection = dataSource.getConnection();
        try {
            Transaction transaction = new JdbcTransaction(connection, connection.getAutoCommit());
            connection.setAutoCommit(false);
            return transaction;
        } catch (SQLException | RuntimeException e) {
            try (connection) {
                throw e;
            }
        }
    }

    @Override
    public void commit() throws SQLException {
        connection.commit();
    }

    @Override
    public void close() {
        try (connection) {
            if (!connection.isClosed() && !connection.getAutoCommit()) {
                connection.rollback();
                connection.setAutoCommit(wasAutoCommit);
            }
        } catch (SQLException e) {
            Log.warn("Could not reset a database connection. " + e.getMessage());
        }
    }
}
