package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.awaitility.Awaitility.await;

import dev.semel.JdbcReceipts;
import dev.semel.exception.NotStoredException;
import dev.semel.junit.SemelExtension;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** MariaDB or MySQL ends a receipt's transaction by itself. It runs with {@code innodb_rollback_on_timeout}. */
class MariaDbRollbackTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();

    private final AtomicInteger calls = new AtomicInteger();
    private final List<Integer> errors = new ArrayList<>();
    private JdbcTemplate sql;

    @ParameterizedTest
    @CsvSource({
        // MySQL has no snapshot conflicts.
        "mariadb,mariadb,1020,thrown", "mysql,mariadb,1020,thrown", "mariadb,mariadb,1020,caught",
        "mariadb,mariadb,1020,nested",
        "mariadb,mariadb,1205,caught", "mysql,mariadb,1205,caught", "mariadb,mariadb,1205,joined",
        "mariadb,mariadb,1205,thrown", "mysql,mysql,1205,thrown",
        "mariadb,mysql,1205,caught", "mysql,mysql,1205,caught", "mysql,mysql,1205,joined",
        "mariadb,mariadb,1213,thrown", "mariadb,mariadb,1213,caught", "mariadb,mariadb,1213,nested",
        "mariadb,mariadb,1213,joined",
        "mysql,mysql,1213,thrown", "mysql,mysql,1213,caught", "mysql,mysql,1213,nested", "mysql,mysql,1213,joined"})
    void onlyAHandlerThatLetsTheErrorPropagateRunsAgain(String driver, String server, int error, String how)
            throws SQLException {
        sql = new JdbcTemplate(new DriverManagerDataSource(Database.create(driver, server)));
        assertThat(sql.queryForObject("SELECT @@innodb_rollback_on_timeout", boolean.class)).isTrue();
        sql.execute("CREATE TABLE orders (attempt int)");
        sql.execute("CREATE TABLE stock (id int PRIMARY KEY, n int)");
        sql.batchUpdate("INSERT INTO stock VALUES (?, 0)",
                IntStream.rangeClosed(1, 50).mapToObj(id -> new Object[] {id}).toList());
        JdbcReceipts receipts = JdbcReceipts.create(semel.client(), sql.getDataSource());
        receipts.createTable();
        TransactionTemplate nested = new TransactionTemplate(new DataSourceTransactionManager(sql.getDataSource()));
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        Runnable first = () -> provoke(error);
        JdbcReceipts.TransactionHandler<Integer> handler = db -> {
            if (calls.incrementAndGet() == 1) {
                switch (how) {
                    case "thrown" -> first.run();
                    case "nested" -> nested.executeWithoutResult(status -> first.run());
                    default -> catchThrowable(first::run);
                }
            }
            sql.update("INSERT INTO orders VALUES (?)", calls.get());
            return calls.get();
        };
        if (how.equals("joined")) {
            // The transaction is the application's, so the retry is too.
            Assertions.assertThrows(IllegalStateException.class, () -> nested.executeWithoutResult(
                    status -> catchThrowable(() -> receipts.runOnce(TransactionsTest.REQUEST, int.class, handler))));
        }
        if (how.matches("caught|joined")) {
            Assertions.assertThrows(
                    NotStoredException.class, () -> receipts.runOnce(TransactionsTest.REQUEST, int.class, handler));
            assertThat(calls).hasValue(1);
            assertThat(sql.queryForList("SELECT attempt FROM orders", int.class)).isEmpty();
        } else {
            if (error == 1205) {
                // Only one of the drivers reports a lock time-out as a conflict, which is tried again at once.
                catchThrowable(() -> receipts.runOnce(TransactionsTest.REQUEST, int.class, handler));
            }
            assertThat(receipts.runOnce(TransactionsTest.REQUEST, int.class, handler).value()).isEqualTo(2);
            assertThat(sql.queryForList("SELECT attempt FROM orders", int.class)).containsExactly(2);
        }
        assertThat(errors).containsExactly(error);
    }

    private void provoke(int error) {
        try (Connection other = sql.getDataSource().getConnection(); Statement rival = other.createStatement()) {
            if (error == 1020) {
                sql.execute("SET innodb_snapshot_isolation = ON");
                sql.queryForList("SELECT * FROM stock");
                rival.execute("UPDATE stock SET n = 1");
            } else {
                other.setAutoCommit(false);
                // The larger transaction survives a deadlock.
                rival.execute("UPDATE stock SET n = 1 WHERE id > 1");
            }
            if (error == 1205) {
                sql.execute("SET innodb_lock_wait_timeout = 0");
            } else if (error == 1213) {
                sql.update("UPDATE stock SET n = 2 WHERE id = 1");
                new Thread(new FutureTask<>(() -> rival.execute("UPDATE stock SET n = 1 WHERE id = 1"))).start();
                await().until(() -> sql.queryForObject("SHOW GLOBAL STATUS LIKE 'innodb_row_lock_current_waits'",
                        (row, index) -> row.getInt(2) > 0));
            }
            sql.update("UPDATE stock SET n = 2 WHERE id = 2");
        } catch (SQLException e) {
            throw new AssertionError(e);
        } catch (RuntimeException e) {
            errors.add(((SQLException) NestedExceptionUtils.getRootCause(e)).getErrorCode());
            throw e;
        }
    }
}
