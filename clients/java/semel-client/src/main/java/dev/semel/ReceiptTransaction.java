package dev.semel;

import dev.semel.exception.SemelException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLDataException;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;

/** One transaction on the receipts table. It rolls back on close unless it has committed. */
final class ReceiptTransaction implements AutoCloseable {
    private static final String IS_OLD = "touched_at < now() - ? * interval '1 millisecond'";

    private final Connection connection;
    private final String table;
    private boolean restoreAutoCommit;

    ReceiptTransaction(Connection connection, String table) {
        this.connection = connection;
        this.table = table;
    }

    /** A locked row. Without an outcome it is a fence row, which stops owners with a smaller fence. */
    record Receipt(long fence, String fingerprint, Outcome outcome) {
    }

    void begin(Duration lockTimeout, Duration idleTimeout) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        if (!product.equals("PostgreSQL")) {
            throw new SQLFeatureNotSupportedException("JdbcReceipts needs PostgreSQL, not " + product);
        }
        restoreAutoCommit = connection.getAutoCommit();
        connection.setAutoCommit(false);
        // Semel must never record an outcome whose commit a database crash could lose.
        execute("SET LOCAL lock_timeout = " + lockTimeout.toMillis()
                + "; SET LOCAL idle_in_transaction_session_timeout = " + idleTimeout.toMillis()
                + "; SELECT set_config('synchronous_commit', 'on', true)"
                + " WHERE current_setting('synchronous_commit') = 'off'");
    }

    void createTable() throws SQLException {
        // IF NOT EXISTS alone can fail when several instances start at once.
        execute("SELECT pg_advisory_xact_lock(hashtext(?))", table);
        execute("CREATE TABLE IF NOT EXISTS " + table + " (id varchar(64) PRIMARY KEY, fence bigint NOT NULL,"
                + " fingerprint bytea, outcome bytea, touched_at timestamptz NOT NULL)");
    }

    /** Creates the row if it is missing, locks it and reads it. A plain SELECT would miss an uncommitted owner. */
    Receipt lock(String id) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement("INSERT INTO " + table
                + " (id, fence, touched_at) VALUES (?, 0, now()) ON CONFLICT (id) DO UPDATE SET touched_at = now()"
                + " RETURNING fence, coalesce(encode(fingerprint, 'hex'), ''), outcome")) {
            statement.setString(1, id);
            try (ResultSet row = statement.executeQuery()) {
                row.next();
                byte[] json = row.getBytes(3);
                Outcome outcome = json == null ? null : Outcome.fromJson(Wire.parse(json));
                return new Receipt(row.getLong(1), row.getString(2), outcome);
            } catch (SemelException | IllegalArgumentException e) {
                throw new SQLDataException("The outcome of receipt " + id + " in " + table + " is corrupt", e);
            }
        }
    }

    void write(String id, Receipt receipt) throws SQLException {
        execute("UPDATE " + table + " SET fence = ?, fingerprint = decode(?, 'hex'), outcome = ? WHERE id = ?",
                receipt.fence(), receipt.fingerprint(), Wire.bytes(receipt.outcome().toJson()), id);
    }

    void fenceOff(String id, long version) throws SQLException {
        execute("UPDATE " + table + " SET fence = greatest(fence, ?) WHERE id = ?", version, id);
    }

    List<String> findOlderThan(Duration age, String afterId, int limit) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(
                "SELECT id FROM " + table + " WHERE " + IS_OLD + " AND id > ? ORDER BY id LIMIT ?")) {
            statement.setLong(1, age.toMillis());
            statement.setString(2, afterId);
            statement.setInt(3, limit);
            List<String> ids = new ArrayList<>();
            try (ResultSet rows = statement.executeQuery()) {
                while (rows.next()) {
                    ids.add(rows.getString(1));
                }
            }
            return ids;
        }
    }

    /** Checks the age again, because an owner may have touched its row since it was found. */
    int deleteIfOlderThan(Duration age, Set<String> ids) throws SQLException {
        return execute("DELETE FROM " + table + " WHERE id IN (SELECT id FROM " + table
                + " WHERE " + IS_OLD + " AND id = ANY (?) FOR UPDATE SKIP LOCKED)",
                age.toMillis(), connection.createArrayOf("varchar", ids.toArray()));
    }

    void commit() throws SQLException {
        connection.commit();
    }

    /** The connection as a handler gets it. Ending the transaction would separate the effect from its receipt. */
    Connection guarded() {
        InvocationHandler guard = (proxy, method, args) -> {
            String name = method.getName();
            if (name.equals("commit") || name.equals("rollback") && args == null
                    || name.equals("setAutoCommit") && (boolean) args[0]) {
                throw new SQLException("Do not call " + name + " in a handler: return to commit, throw to roll back");
            }
            try {
                return switch (name) {
                    case "close" -> null;
                    case "equals" -> proxy == args[0];
                    default -> method.invoke(connection, args);
                };
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        };
        Class<?>[] types = {Connection.class};
        return (Connection) Proxy.newProxyInstance(getClass().getClassLoader(), types, guard);
    }

    /** Never throws: a failure here changes nothing about whether the transaction committed. */
    @Override
    public void close() {
        try (connection) {
            if (!connection.isClosed() && !connection.getAutoCommit()) {
                connection.rollback();
                connection.setAutoCommit(restoreAutoCommit);
            }
        } catch (SQLException e) {
            SemelClient.warn("Could not reset a database connection. " + e.getMessage());
        }
    }

    private int execute(String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            for (int at = 0; at < values.length; at++) {
                statement.setObject(at + 1, values[at]);
            }
            statement.execute();
            return statement.getUpdateCount();
        }
    }
}
