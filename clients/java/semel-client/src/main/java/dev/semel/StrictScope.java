package dev.semel;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Optional;
import javax.sql.DataSource;

/**
 * The handler of a strict receipt on this thread. A data source that asks {@link #connectionFor} gives it the
 * receipt's connection in place of a second one, whose writes would outlive a rollback.
 */
record StrictScope(DataSource source, Connection connection) {
    private static final ThreadLocal<StrictScope> CURRENT = new ThreadLocal<>();
    /** These commit by themselves. An id generator that rolled back would hand out its cached ids twice. */
    private static final List<String> INDEPENDENT = List.of(JdbcTransaction.class.getName(), "org.hibernate.id.",
            "org.eclipse.persistence.sequencing.", "org.springframework.jdbc.support.incrementer.");

    static Optional<Connection> connectionFor(DataSource asked) {
        return Optional.ofNullable(CURRENT.get())
                .filter(scope -> scope.source == asked && !isCallerIndependent())
                .map(StrictScope::connection);
    }

    private static boolean isCallerIndependent() {
        return StackWalker.getInstance().walk(frames -> frames
                .anyMatch(frame -> INDEPENDENT.stream().anyMatch(frame.getClassName()::startsWith)));
    }

    <T> T run(JdbcReceipts.TransactionHandler<T> handler) throws SQLException {
        StrictScope outer = CURRENT.get();
        CURRENT.set(this);
        try {
            return handler.handle(connection);
        } finally {
            CURRENT.set(outer);
        }
    }
}
