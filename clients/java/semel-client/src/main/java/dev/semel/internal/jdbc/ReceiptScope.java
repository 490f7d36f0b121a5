package dev.semel.internal.jdbc;

import dev.semel.exception.ConfigurationException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Optional;
import javax.sql.DataSource;

/** The transaction that Semel has started for a handler on this thread, as the application's code meets it. */
public final class ReceiptScope {
    private static final ThreadLocal<ReceiptScope> CURRENT = new ThreadLocal<>();

    private final ReceiptScope outer = CURRENT.get();
    private final DataSource source;
    private final Connection connection;
    private boolean joins;
    private boolean isPaused;
    private int neededIsolation;

    /** Lasts until {@link #end}. */
    public ReceiptScope(DataSource source, Connection connection) {
        this.source = source;
        this.connection = connection;
        CURRENT.set(this);
    }

    /** Is on during a step's function. A second connection's writes would outlive a rollback, so it gets the step's. */
    public static void setJoining(boolean joins) {
        CURRENT.get().joins = joins;
    }

    public static Optional<Connection> connectionFor(DataSource asked) {
        return Optional.ofNullable(CURRENT.get())
                .filter(scope -> scope.source == asked && !scope.isPaused && scope.joins)
                .map(scope -> guarded(scope.connection));
    }

    /** For work that must commit by itself. An id generator that rolled back would hand out its cached ids twice. */
    static void pauseJoining(boolean isPaused) {
        Optional.ofNullable(CURRENT.get()).ifPresent(scope -> scope.isPaused = isPaused);
    }

    /** The level cannot change once the receipt is locked, and Spring and MySQL would ignore the request. */
    public static void requireIsolation(int level) throws SQLException {
        ReceiptScope scope = CURRENT.get();
        if (scope != null && level > scope.connection.getTransactionIsolation()) {
            scope.neededIsolation = level;
            scope.requireNoRestart();
        }
    }

    /** The higher level that the handler has asked for, or 0. */
    public int neededIsolation() {
        return neededIsolation;
    }

    public void requireNoRestart() {
        if (neededIsolation > 0) {
            throw new ConfigurationException("This code needs a higher isolation level than its receipt's transaction "
                    + "has. Declare the level in @Transactional on the RECEIPT method, or on the pool. A step restarts "
                    + "at that level, unless it has changed an entity from outside. Load entities inside the step.");
        }
    }

    public void end() {
        CURRENT.set(outer);
    }

    /** The connection as a handler gets it. Ending the transaction would separate the effect from its receipt. */
    public static Connection guarded(Connection connection) {
        InvocationHandler guard = (proxy, method, args) -> {
            String name = method.getName();
            if (name.equals("commit") || name.equals("rollback") && args == null
                    || name.equals("setAutoCommit") && (boolean) args[0]) {
                throw new SQLException("Do not call " + name + " in a handler: return to commit, throw to roll back");
            }
            if (name.equals("setTransactionIsolation") && CURRENT.get() != null) {
                requireIsolation((int) args[0]);
                return null;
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
        return (Connection) Proxy.newProxyInstance(ReceiptScope.class.getClassLoader(), types, guard);
    }
}
