package dev.semel.internal.jdbc;

import java.sql.Connection;
import java.sql.SQLException;

/** A database transaction that Semel has started. It rolls back on close unless it has committed. */
public interface Transaction extends AutoCloseable {
    /** Leaves an isolation level or a timeout as it is, as in Spring. */
    int DEFAULT = -1;

    /** Statements in a transaction. */
    interface Work {
        void run() throws SQLException;
    }

    Connection connection();

    /** Sends what an ORM has buffered, and throws if the transaction can no longer commit. */
    default void flush() {
    }

    /** Runs the application's before-commit hooks, then {@code last}, the commit, and the after-commit hooks. */
    void commit(Work last) throws SQLException;

    default void commit() throws SQLException {
        commit(() -> { });
    }

    /** After an error of {@code commit}, whether it came from an after-commit hook. */
    default boolean hasCommitted() {
        return false;
    }

    /** Never throws: a failure here changes nothing about whether the transaction committed. */
    @Override
    void close();
}
