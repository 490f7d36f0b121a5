package dev.semel.internal.jdbc;

import dev.semel.internal.Log;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.sqlite.ProgressHandler;
import org.sqlite.SQLiteCommitListener;
import org.sqlite.SQLiteConnection;
import org.sqlite.SQLiteErrorCode;

/**
 * Some errors end SQLite's transaction, and its driver starts no other. If a handler catches one, its next writes would
 * commit without a receipt, so this interrupts them. This class needs sqlite-jdbc.
 */
final class SqliteRollbacks extends ProgressHandler implements SQLiteCommitListener {
    private final SQLiteConnection db;
    private boolean isInterrupting;

    private SqliteRollbacks(SQLiteConnection db) {
        this.db = db;
    }

    /** After such a rollback, also one of a pooled connection's last user, the driver assumes a transaction. */
    static void begin(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute("BEGIN");
        } catch (SQLException e) {
            // The generic code says that one is open already.
            if (e.getErrorCode() != SQLiteErrorCode.SQLITE_ERROR.code) {
                throw e;
            }
        }
    }

    static Runnable watch(Connection connection) throws SQLException {
        SqliteRollbacks watcher = new SqliteRollbacks(connection.unwrap(SQLiteConnection.class));
        watcher.db.addCommitListener(watcher);
        return watcher::end;
    }

    @Override
    public void onCommit() {
        // The provisional receipt commits too.
    }

    @Override
    public void onRollback() {
        try {
            isInterrupting = true;
            setHandler(db, 1, this);
        } catch (SQLException e) {
            throw new IllegalStateException("SQLite has rolled the transaction back", e);
        }
    }

    @Override
    protected int progress() {
        return 1;
    }

    private void end() {
        db.removeCommitListener(this);
        if (isInterrupting) {
            isInterrupting = false;
            try {
                clearHandler(db);
                begin(db);
            } catch (SQLException e) {
                Log.warn("Could not reset a database connection. " + e.getMessage());
            }
        }
    }
}
