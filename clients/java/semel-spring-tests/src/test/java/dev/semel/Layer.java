package dev.semel;

import dev.semel.internal.jdbc.Transaction;
import dev.semel.junit.SemelExtension;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;

/** How an application reaches its database in the receipt suite. This one is plain JDBC. */
class Layer {
    SemelClient client;
    DataSource source;

    void connect(DataSource pool) {
        client = new SemelExtension().clientBuilder().build();
        source = pool;
    }

    void close() {
        client.close();
    }

    boolean has(String need) {
        return false;
    }

    String bare(JdbcReceipts.TransactionHandler<String> function) throws SQLException {
        try (Connection db = source.getConnection()) {
            db.setAutoCommit(false);
            String result = function.handle(db);
            db.commit();
            return result;
        }
    }

    void insert(Connection db, String name) throws SQLException {
        sql(db, "INSERT INTO items VALUES ('" + name + "')");
    }

    List<String> sql(Connection db, String sql) throws SQLException {
        return execute(db, sql);
    }

    void savepoint(Connection db, Transaction.Work work) throws SQLException {
        Savepoint savepoint = db.setSavepoint();
        try {
            work.run();
            db.releaseSavepoint(savepoint);
        } catch (SQLException | RuntimeException e) {
            db.rollback(savepoint);
            throw e;
        }
    }

    void afterCommit(Transaction.Work work) {
        throw new AssertionError("JDBC has no hooks");
    }

    static List<String> execute(Connection db, String sql) throws SQLException {
        try (Statement statement = db.createStatement()) {
            List<String> values = new ArrayList<>();
            ResultSet rows = statement.execute(sql) ? statement.getResultSet() : null;
            while (rows != null && rows.next()) {
                values.add(rows.getString(1));
            }
            return values;
        }
    }
}
