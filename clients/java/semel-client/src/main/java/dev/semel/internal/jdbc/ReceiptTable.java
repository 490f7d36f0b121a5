package dev.semel.internal.jdbc;

import dev.semel.Outcome;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Outcomes;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLDataException;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.sql.SQLTransactionRollbackException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.Set;

/** The statements on the receipts table, for PostgreSQL, MySQL, MariaDB and SQLite, and for H2 in any mode. */
public final class ReceiptTable {
    /** Written before the handler runs. If the handler commits by itself, this keeps the key from running again. */
    private static final byte[] PROVISIONAL = Wire.bytes(Outcomes.toJson(Outcome.notStored(200)));
    private static final String COLUMNS = "fence, fingerprint, outcome";
    private static final String DUPLICATE_KEY = "23505";
    private static final Duration LOCK_TIMEOUT = Duration.ofSeconds(5);
    private static final Duration IDLE_TIMEOUT = Duration.ofSeconds(30);

    private final String name;
    private final Duration lockTimeout;
    /** The query that applies PostgreSQL's settings to a transaction. */
    private final String settings;
    private volatile boolean isInnoDb;

    /** A null timeout leaves the application's own in place. */
    public ReceiptTable(String name, Duration lockTimeout, Duration idleTimeout) {
        this.name = name;
        this.lockTimeout = lockTimeout;
        // Semel must never record an outcome whose commit a database crash could lose.
        this.settings = "SELECT count(set_config(name, value, true)) FROM (VALUES ('synchronous_commit', 'on', false), "
                + timeout("lock_timeout", lockTimeout, LOCK_TIMEOUT) + ", "
                + timeout("idle_in_transaction_session_timeout", idleTimeout, IDLE_TIMEOUT)
                + ") AS settings (name, value, is_given) WHERE is_given OR current_setting(name) IN ('0', 'off')";
    }

    /** The attempt that writes a receipt. The id is its downstream key. */
    public record Owner(String id, long fence) {
    }

    private enum Dialect { POSTGRES, MYSQL, SQLITE, H2 }

    /** Without an outcome it is a fence row, which stops owners with a smaller fence. */
    public record Row(long fence, String fingerprint, Outcome outcome) {
        public static final Row MISSING = new Row(0, "", null);
    }

    /** Only for a transaction that is not the application's. */
    public void configure(Connection db) throws SQLException {
        if (dialect(db) == Dialect.POSTGRES) {
            execute(db, settings);
        } else if (dialect(db) == Dialect.SQLITE) {
            SqliteRollbacks.begin(db);
        }
    }

    private static String timeout(String setting, Duration given, Duration usual) {
        return "('" + setting + "', '" + (given == null ? usual : given).toMillis() + "', " + (given != null) + ")";
    }

    public Duration lockTimeout() {
        return Objects.requireNonNullElse(lockTimeout, LOCK_TIMEOUT);
    }

    /** Keeps a handler from committing statements after its transaction has rolled back, until the result is run. */
    public static Runnable watch(Connection db) throws SQLException {
        return dialect(db) == Dialect.SQLITE ? SqliteRollbacks.watch(db) : () -> { };
    }

    public void create(Connection db) throws SQLException {
        if (dialect(db) == Dialect.POSTGRES) {
            // IF NOT EXISTS alone can fail when several instances start at once.
            execute(db, "SELECT pg_advisory_xact_lock(hashtext(?))", name);
        }
        String columns = " (id varchar(64)%s PRIMARY KEY, fence bigint NOT NULL, fingerprint %s, outcome %s,"
                + " touched_at %s NOT NULL)";
        execute(db, "CREATE TABLE IF NOT EXISTS " + name + switch (dialect(db)) {
            case POSTGRES -> columns.formatted("", "bytea", "bytea", "timestamptz");
            case MYSQL -> columns.formatted(" CHARACTER SET ascii COLLATE ascii_bin", "varbinary(32)", "longblob",
                    "datetime(6)") + " ENGINE=InnoDB";
            case SQLITE -> columns.formatted("", "blob", "blob", "text");
            case H2 -> columns.formatted("", "varbinary(32)", "varbinary", "timestamp with time zone");
        });
        if (dialect(db) == Dialect.MYSQL) {
            requireInnoDb(db);
        }
    }

    /**
     * Writes the provisional receipt in one statement, and returns false if the key has a row. With
     * {@code configures}, it also does the work of {@link #configure}.
     */
    public boolean insertNew(Connection db, Owner claim, String fingerprint, boolean configures) throws SQLException {
        Dialect dialect = dialect(db);
        String row = "?, ?, ?, ?, " + now(db);
        String source = "VALUES (" + row + ")";
        if (configures && dialect == Dialect.POSTGRES) {
            // The aggregate sets the timeouts before the insert waits for the row.
            source = "SELECT " + row + " FROM (" + settings + ") AS applied";
        } else if (configures) {
            configure(db);
        }
        if (dialect == Dialect.MYSQL) {
            requireInnoDb(db);
        }
        String insert = "INSERT INTO " + name + " (id, " + COLUMNS + ", touched_at) " + source + switch (dialect) {
            case POSTGRES, SQLITE -> " ON CONFLICT (id) DO NOTHING";
            // A changed row counts as 2. An unchanged one could count as 1, like a new one.
            case MYSQL -> " ON DUPLICATE KEY UPDATE touched_at = touched_at + INTERVAL 1 SECOND";
            case H2 -> "";
        };
        try {
            byte[] digest = HexFormat.of().parseHex(fingerprint);
            return execute(db, insert, claim.id, claim.fence, digest, PROVISIONAL) == 1;
        } catch (SQLException e) {
            if (dialect == Dialect.H2 && DUPLICATE_KEY.equals(e.getSQLState())) {
                return false;
            }
            throw e;
        }
    }

    /** Creates the row if it is missing, locks it and reads it. A plain SELECT would miss an uncommitted owner. */
    public Row lock(Connection db, String id) throws SQLException {
        String insert = "INSERT INTO " + name + " (id, fence, touched_at) VALUES (?, 0, " + now(db) + ")";
        if (dialect(db) == Dialect.POSTGRES || dialect(db) == Dialect.SQLITE) {
            return row(db, insert + " ON CONFLICT (id) DO UPDATE SET touched_at = " + now(db)
                    + " RETURNING " + COLUMNS, id);
        }
        if (dialect(db) == Dialect.H2) {
            upsertOnH2(db, insert, id);
        } else {
            requireInnoDb(db);
            execute(db, insert + " ON DUPLICATE KEY UPDATE touched_at = " + now(db), id);
        }
        // Without FOR UPDATE, REPEATABLE READ may answer from an older snapshot.
        return row(db, "SELECT " + COLUMNS + " FROM " + name + " WHERE id = ? FOR UPDATE", id);
    }

    /** H2's MERGE fails on a row that is inserted meanwhile. A failed statement leaves its transaction usable. */
    private void upsertOnH2(Connection db, String insert, String id) throws SQLException {
        try {
            execute(db, insert, id);
        } catch (SQLException e) {
            if (!DUPLICATE_KEY.equals(e.getSQLState())) {
                throw e;
            }
            if (execute(db, "UPDATE " + name + " SET touched_at = " + now(db) + " WHERE id = ?", id) != 1) {
                throw new SQLTransactionRollbackException("The receipt changed during this transaction", "40001", e);
            }
        }
    }

    public Row read(Connection db, String id) throws SQLException {
        return row(db, "SELECT " + COLUMNS + " FROM " + name + " WHERE id = ?", id);
    }

    public void writeProvisional(Connection db, Owner claim, String fingerprint) throws SQLException {
        String set = " SET fence = ?, fingerprint = ?, outcome = ?";
        byte[] digest = HexFormat.of().parseHex(fingerprint);
        String id = claim.id;
        if (dialect(db) == Dialect.POSTGRES) {
            writeOnPostgres(db, set, id, claim.fence, digest, PROVISIONAL);
        } else {
            execute(db, "UPDATE " + name + set + " WHERE id = ?", claim.fence, digest, PROVISIONAL, id);
        }
    }

    /**
     * A connection that works but lacks its provisional receipt has had a rollback inside the handler, which sent
     * ROLLBACK or caught a deadlock. Writes after that may have committed, so this commits the provisional receipt
     * alone. The failure is the handler's exception, or null.
     */
    public void holdIfLeft(Connection db, Owner claim, String fingerprint, Throwable failure) {
        try {
            boolean mayHaveWritten = switch (dialect(db)) {
                // No error ends its transaction.
                case POSTGRES -> true;
                // No write follows a deadlock that propagates.
                case MYSQL, H2 -> !Conflicts.reportsRollback(failure);
                // SqliteRollbacks has refused them.
                case SQLITE -> false;
            };
            if (mayHaveWritten && read(db, claim.id).outcome() == null) {
                db.setAutoCommit(false);
                db.rollback();
                if (lock(db, claim.id).outcome() == null) {
                    writeProvisional(db, claim, fingerprint);
                }
                db.commit();
            }
        } catch (SQLException e) {
            // The transaction has failed or its connection is lost, which the handler's own error reports.
        }
    }

    /** Throws if the provisional receipt is gone, as after a MySQL deadlock that the handler swallowed. */
    public void writeFinal(Connection db, Owner claim, Outcome outcome) throws SQLException {
        String set = " SET outcome = ?, touched_at = " + now(db);
        byte[] json = Wire.bytes(Outcomes.toJson(outcome));
        String id = claim.id;
        if (dialect(db) == Dialect.POSTGRES) {
            writeOnPostgres(db, set + " WHERE r.fence = ? AND r.outcome = ?", id, json, claim.fence, PROVISIONAL);
        } else if (execute(db, "UPDATE " + name + set + " WHERE id = ? AND fence = ? AND outcome = ?",
                json, id, claim.fence, PROVISIONAL) != 1) {
            throw new Conflicts.EndedInHandler();
        }
    }

    /**
     * Under SERIALIZABLE, an UPDATE takes a predicate lock on its index page or table, so unrelated requests would
     * fail each other. An upsert takes none. If the row is gone, it leaves an empty one, as {@link #lock} does.
     */
    private void writeOnPostgres(Connection db, String set, Object... idAndValues) throws SQLException {
        String upsert = "INSERT INTO " + name + " AS r (id, fence, touched_at) VALUES (?, 0, now())"
                + " ON CONFLICT (id) DO UPDATE" + set + " RETURNING (outcome IS NOT NULL)::text";
        if (!strings(db, upsert, idAndValues).contains("true")) {
            throw new Conflicts.EndedInHandler();
        }
    }

    public void fenceOff(Connection db, String id, long version) throws SQLException {
        execute(db, "UPDATE " + name + " SET fence = ? WHERE id = ? AND fence < ?", version, id, version);
    }

    public List<String> findOlderThan(Connection db, Duration age, String afterId, int limit) throws SQLException {
        return strings(db, "SELECT id FROM " + name + " WHERE " + isOlder(db, age) + " AND id > ? ORDER BY id LIMIT ?",
                afterId, limit);
    }

    /** Checks the age again, because an owner may have touched its row since it was found. */
    public int deleteIfOlderThan(Connection db, Duration age, Set<String> ids) throws SQLException {
        String select = "SELECT id FROM " + name + " WHERE " + isOlder(db, age) + " AND id ";
        String delete = "DELETE FROM " + name + " WHERE id ";
        if (dialect(db) == Dialect.POSTGRES) {
            return execute(db, delete + "IN (" + select + "= ANY (?) FOR UPDATE SKIP LOCKED)",
                    db.createArrayOf("varchar", ids.toArray()));
        }
        int deleted = 0;
        String list = "IN (NULL" + ", ?".repeat(ids.size()) + ")";
        if (dialect(db) == Dialect.SQLITE) {
            return execute(db, delete + "IN (" + select + list + ")", ids.toArray());
        }
        // One by one, because a DELETE with a long list scans the table and waits for every locked row.
        for (String id : strings(db, select + list + " FOR UPDATE SKIP LOCKED", ids.toArray())) {
            deleted += execute(db, delete + "= ?", id);
        }
        return deleted;
    }

    @Override
    public String toString() {
        return name;
    }

    private void requireInnoDb(Connection db) throws SQLException {
        if (isInnoDb) {
            return;
        }
        int dot = name.indexOf('.');
        isInnoDb = strings(db, "SELECT engine FROM information_schema.tables"
                + " WHERE table_schema = coalesce(?, database()) AND table_name = ?",
                dot < 0 ? null : name.substring(0, dot), name.substring(dot + 1)).equals(List.of("InnoDB"));
        if (!isInnoDb) {
            throw new SQLException(name + " is missing or is not an InnoDB table. Create it, or set ENGINE=InnoDB.");
        }
    }

    private static Dialect dialect(Connection db) throws SQLException {
        String product = db.getMetaData().getDatabaseProductName();
        return switch (product) {
            case "PostgreSQL" -> Dialect.POSTGRES;
            case "MySQL", "MariaDB" -> Dialect.MYSQL;
            case "SQLite" -> Dialect.SQLITE;
            case "H2" -> Dialect.H2;
            default -> throw new SQLFeatureNotSupportedException(
                    "Receipts need PostgreSQL, MySQL, MariaDB, SQLite or H2, not " + product);
        };
    }

    private static String now(Connection db) throws SQLException {
        return switch (dialect(db)) {
            case POSTGRES -> "now()";
            case MYSQL -> "UTC_TIMESTAMP(6)";
            case SQLITE, H2 -> "CURRENT_TIMESTAMP";
        };
    }

    private static String isOlder(Connection db, Duration age) throws SQLException {
        return "touched_at < " + switch (dialect(db)) {
            case POSTGRES -> "now() - " + age.toMillis() + " * interval '1 millisecond'";
            case MYSQL -> now(db) + " - INTERVAL " + age.toMillis() + "000 MICROSECOND";
            case SQLITE -> "datetime('now', '-" + age.plusMillis(999).toSeconds() + " seconds')";
            case H2 -> now(db) + " - " + age.toMillis() + " * INTERVAL '0.001' SECOND";
        };
    }

    private Row row(Connection db, String sql, String id) throws SQLException {
        try (PreparedStatement statement = db.prepareStatement(sql);
                ResultSet row = bind(limit(db, statement), id).executeQuery()) {
            if (!row.next()) {
                return Row.MISSING;
            }
            String fingerprint = HexFormat.of().formatHex(Objects.requireNonNullElse(row.getBytes(2), new byte[0]));
            byte[] json = row.getBytes(3);
            return new Row(row.getLong(1), fingerprint, json == null ? null : Outcomes.fromJson(Wire.parse(json)));
        } catch (SemelException | IllegalArgumentException e) {
            throw new SQLDataException("The outcome of receipt " + id + " in " + name + " is corrupt", e);
        }
    }

    private static List<String> strings(Connection db, String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = db.prepareStatement(sql);
                ResultSet rows = bind(statement, values).executeQuery()) {
            List<String> found = new ArrayList<>();
            while (rows.next()) {
                found.add(rows.getString(1));
            }
            return found;
        }
    }

    private int execute(Connection db, String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = db.prepareStatement(sql)) {
            bind(limit(db, statement), values).execute();
            return statement.getUpdateCount();
        }
    }

    /** Bounds the wait for a lock without changing the session's settings. */
    private PreparedStatement limit(Connection db, PreparedStatement statement) throws SQLException {
        // H2 would keep the limit for the whole session. Its own LOCK_TIMEOUT applies.
        if (dialect(db) != Dialect.H2) {
            statement.setQueryTimeout((int) lockTimeout().toSeconds() + 1);
        }
        return statement;
    }

    private static PreparedStatement bind(PreparedStatement statement, Object... values) throws SQLException {
        for (int at = 0; at < values.length; at++) {
            statement.setObject(at + 1, values[at]);
        }
        return statement;
    }
}
