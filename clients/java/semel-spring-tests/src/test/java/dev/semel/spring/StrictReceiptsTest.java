package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import dev.semel.DurableFunctions;
import dev.semel.JdbcReceipts;
import dev.semel.RunRequest;
import dev.semel.integration.AutoConfigured;
import dev.semel.junit.SemelExtension;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.TableGenerator;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.UUID;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.function.Executable;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.AutoConfigurationPackage;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** The ways in which a transaction step can write beside its receipt's connection. */
@SpringBootTest(webEnvironment = SpringBootTest.WebEnvironment.NONE, properties = "semel.receipts.create-table=true")
class StrictReceiptsTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();
    private static final RunRequest REQUEST = RunRequest.builder().operation("strict").key("k").payload(1).build();
    private static final String INSERT = "INSERT INTO note VALUES (-1)";

    @Autowired
    App app;
    @Autowired
    HikariDataSource pool;
    @Autowired
    JdbcTemplate sql;
    @Autowired
    JdbcReceipts receipts;
    @Autowired
    EntityManagerFactory factory;
    @PersistenceContext
    EntityManager entities;

    @BeforeEach
    void reset() {
        sql.update("DELETE FROM note");
    }

    private void run(Executable work, boolean fails) {
        app.functions.register(UUID.randomUUID().toString(), Void.class, int.class,
                (steps, none) -> steps.transaction("write", receipts, int.class, db -> {
                    assertDoesNotThrow(work);
                    return Integer.parseInt(fails ? "fails" : "1");
                })).call(null, "k", "ann");
    }

    private int rows() {
        return sql.queryForObject("SELECT count(*) FROM note", int.class);
    }

    private void assertJoins(Executable write) throws SQLException {
        assertThrows(NumberFormatException.class, () -> run(write, true));
        assertThat(rows()).isZero();
        run(write, false);
        assertThat(rows()).isOne();
    }

    private void insertOnASecondConnection() throws SQLException {
        try (Connection second = pool.getConnection(); Statement statement = second.createStatement()) {
            statement.execute(INSERT);
        }
    }

    @Test
    void aTemplateOnAWrapperJoins() throws SQLException {
        assertJoins(() -> new JdbcTemplate(new LazyConnectionDataSourceProxy(pool)).update(INSERT));
    }

    @Test
    void anIdGeneratorKeepsItsOwnTransaction() throws SQLException {
        assertJoins(() -> entities.persist(new Note()));
    }

    @Test
    void aTransactionOfItsOwnIsRefused() {
        assertThatThrownBy(() -> run(() -> {
            try (EntityManager own = factory.createEntityManager()) {
                own.getTransaction().begin();
                own.createNativeQuery(INSERT).executeUpdate();
                own.getTransaction().commit();
            }
        }, false)).hasStackTraceContaining("Do not call commit in a handler");
        TransactionTemplate second = new TransactionTemplate(new DataSourceTransactionManager(pool));
        second.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        assertThatThrownBy(() -> run(() -> second.executeWithoutResult(status -> sql.update(INSERT)), false))
                .hasRootCauseInstanceOf(IllegalTransactionStateException.class);
        assertThat(rows()).isZero();
    }

    @Test
    void aReceiptOutsideAStepLeavesASecondConnectionAlone() {
        assertThrows(NumberFormatException.class, () -> receipts.runOnce(REQUEST, int.class, db -> {
            insertOnASecondConnection();
            return Integer.parseInt("fails");
        }));
        assertThat(rows()).isOne();
    }

    @Entity(name = "note")
    static class Note {
        @Id
        @TableGenerator(name = "ids", allocationSize = 1)
        @GeneratedValue(strategy = GenerationType.TABLE, generator = "ids")
        long id;
    }

    @Configuration(proxyBeanMethods = false)
    @AutoConfigurationPackage
    @AutoConfigured("DataSource|JdbcTemplate|HibernateJpa|Transaction")
    static class App {
        /** This field makes the starter proxy the data source. */
        @Autowired
        DurableFunctions functions;
    }
}
