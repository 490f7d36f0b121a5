package dev.semel.internal.jdbc;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The JDBC connections of this thread's Spring transaction. This class needs spring-jdbc. */
final class AmbientConnections {
    private AmbientConnections() {
    }

    /** After a failed statement, PostgreSQL answers COMMIT with a rollback, which its driver reports as a success. */
    static void requireNotAborted() {
        for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
            if (resource instanceof ConnectionHolder holder && holder.getConnectionHandle() != null) {
                probe(holder.getConnection());
            }
        }
    }

    private static void probe(Connection db) {
        try (Statement statement = db.createStatement()) {
            if (db.getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
                statement.execute("SELECT 1");
            }
        } catch (SQLException e) {
            // Not a TransactionException, after which Spring would leave the transaction open.
            throw new IllegalStateException("Rolled back, because an earlier statement of the transaction failed", e);
        }
    }
}
