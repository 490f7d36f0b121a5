package dev.semel.internal.jdbc;

import dev.semel.internal.Throwables;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.util.Set;
import java.util.stream.Stream;

/** The errors after which a whole transaction has rolled back, also inside the wrappers of JdbcTemplate and JPA. */
public final class Conflicts {
    private static final String SERIALIZATION_OR_DEADLOCK = "40001|40P01";
    /**
     * MariaDB's "record has changed since last read", and the missing savepoint that hides a conflict in a nested
     * transaction. Neither has a SQLSTATE of its own.
     */
    private static final Set<String> MYSQL_ERRORS = Set.of("HY000/1020", "42000/1305");
    /** With {@code innodb_rollback_on_timeout}, it ends the whole transaction. */
    private static final String MYSQL_LOCK_TIMEOUT = "HY000/1205";

    private Conflicts() {
    }

    /** The handler returned, but its provisional receipt was gone. */
    static final class EndedInHandler extends SQLTransactionRollbackException {
        private static final long serialVersionUID = 1L;

        EndedInHandler() {
            super("The transaction was rolled back inside the handler. Let database errors propagate.", "40000");
        }
    }

    /** Whether to run the transaction again. PostgreSQL's driver gives a swallowed error as the next one's cause. */
    public static boolean isConflict(Exception error) {
        return sqlErrors(error).anyMatch(sql -> sql instanceof EndedInHandler
                || hasState(sql, SERIALIZATION_OR_DEADLOCK)
                || MYSQL_ERRORS.contains(code(sql)));
    }

    /** Whether MySQL, MariaDB or H2 reports a rollback of its own with this error. A null one is none. */
    static boolean reportsRollback(Throwable error) {
        return sqlErrors(error).anyMatch(sql -> hasState(sql, SERIALIZATION_OR_DEADLOCK)
                || MYSQL_ERRORS.contains(code(sql)) || code(sql).equals(MYSQL_LOCK_TIMEOUT));
    }

    /** Conflicts, deferred constraints (19 in SQLite) and deferred triggers are certain rollbacks. */
    public static boolean refusedCommit(Exception error) {
        return sqlErrors(error).limit(1).anyMatch(sql -> hasState(sql, SERIALIZATION_OR_DEADLOCK + "|23...|P0001")
                || code(sql).matches("HY000/1020|null/19"));
    }

    private static Stream<SQLException> sqlErrors(Throwable error) {
        return Throwables.causes(error).filter(SQLException.class::isInstance).map(SQLException.class::cast);
    }

    private static String code(SQLException error) {
        return error.getSQLState() + "/" + error.getErrorCode();
    }

    private static boolean hasState(SQLException error, String pattern) {
        return String.valueOf(error.getSQLState()).matches(pattern);
    }
}
