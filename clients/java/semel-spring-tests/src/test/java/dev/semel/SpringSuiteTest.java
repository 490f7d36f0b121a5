package dev.semel;

import dev.semel.integration.AutoConfigured;
import dev.semel.internal.jdbc.Transaction;
import dev.semel.junit.SemelExtension;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.DynamicContainer;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.function.ThrowingSupplier;

/** The receipt suite with the starter, on Spring's JDBC transactions and on Hibernate. */
@ExtendWith(SemelExtension.class)
class SpringSuiteTest {
    @TestFactory
    Stream<DynamicContainer> spring(@TempDir Path directory) {
        return ReceiptSuite.of(() -> new SpringLayer(false), directory);
    }

    @TestFactory
    Stream<DynamicContainer> jpa(@TempDir Path directory) {
        return ReceiptSuite.of(() -> new SpringLayer(true), directory);
    }

    @Entity(name = "items")
    static class Item {
        @Id
        String name;
    }

    @AutoConfigured("DataSourceTransactionManager|Transaction")
    static class JdbcApp {
        @Autowired
        DurableFunctions functions;
    }

    @AutoConfigured("HibernateJpa|Transaction")
    static class JpaApp {
        JpaApp(DurableFunctions functions) {
        }

        @Bean
        static PersistenceManagedTypes entities() {
            return PersistenceManagedTypes.of(Item.class.getName());
        }
    }

    private static final class SpringLayer extends Layer {
        private final boolean isJpa;
        private ConfigurableApplicationContext context;

        SpringLayer(boolean isJpa) {
            this.isJpa = isJpa;
        }

        @Override
        void connect(DataSource pool) {
            context = new SpringApplicationBuilder(isJpa ? JpaApp.class : JdbcApp.class).web(WebApplicationType.NONE)
                    .initializers(own -> ((GenericApplicationContext) own).registerBean(DataSource.class, () -> pool))
                    .run();
            client = context.getBean(SemelClient.class);
            source = context.getBean(DataSource.class);
        }

        @Override
        void close() {
            context.close();
        }

        @Override
        boolean has(String need) {
            return true;
        }

        @Override
        String bare(JdbcReceipts.TransactionHandler<String> function) throws SQLException {
            try {
                return context.getBean(TransactionTemplate.class).execute(status ->
                        ThrowingSupplier.of(() -> function.handle(DataSourceUtils.getConnection(source))).get());
            } catch (TransactionSystemException e) {
                // JdbcReceipts declares SQLException, and has always thrown that for a failed commit.
                throw (SQLException) e.getCause();
            }
        }

        @Override
        void insert(Connection db, String name) throws SQLException {
            if (!isJpa) {
                super.insert(db, name);
                return;
            }
            EntityManager entities =
                    SharedEntityManagerCreator.createSharedEntityManager(context.getBean(EntityManagerFactory.class));
            Item item = new Item();
            item.name = name;
            entities.persist(item);
            entities.flush();
        }

        @Override
        List<String> sql(Connection db, String sql) {
            return new JdbcTemplate(source).execute((Connection joined) -> execute(joined, sql));
        }

        @Override
        void savepoint(Connection db, Transaction.Work work) throws SQLException {
            if (isJpa) {
                super.savepoint(db, work);
                return;
            }
            var nested = new TransactionTemplate(context.getBean(TransactionTemplate.class).getTransactionManager());
            nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
            nested.executeWithoutResult(status -> unchecked(work));
        }

        @Override
        void afterCommit(Transaction.Work work) {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    unchecked(work);
                }
            });
        }

        private static void unchecked(Transaction.Work work) {
            try {
                work.run();
            } catch (SQLException e) {
                throw new IllegalStateException(e);
            }
        }
    }
}
