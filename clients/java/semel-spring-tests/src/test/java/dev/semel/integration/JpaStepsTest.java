package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import dev.semel.DurableFunction;
import dev.semel.JdbcReceipts;
import dev.semel.Steps;
import dev.semel.integration.Bank.Account;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.ThrowingConsumer;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Import;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.TransactionTimedOutException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Steps with Hibernate and Spring's transaction hooks, on PostgreSQL. */
@Import(Bank.class)
class JpaStepsTest extends ShopFixture {
    @Autowired
    Bank bank;
    @Autowired
    JdbcReceipts receipts;
    @Autowired
    TransactionTemplate transaction;
    @PersistenceContext
    EntityManager entities;
    private final AtomicInteger calls = new AtomicInteger();

    record Wrapped(Map<String, List<Account>> accounts) {
    }

    @BeforeEach
    void openAccount() {
        sql.execute("DELETE FROM account; INSERT INTO account (id, balance) VALUES (1, 100)");
    }

    private void write(Steps steps, String name, Runnable work) throws SQLException {
        steps.transaction(name, receipts, Void.class, db -> {
            work.run();
            return null;
        });
    }

    private Account load() {
        return entities.find(Account.class, 1L);
    }

    private String column(String name) {
        return sql.queryForObject("SELECT " + name + " FROM account", String.class);
    }

    private void failOnce(Steps steps) {
        steps.resend("charge", Duration.ofHours(1), int.class, key -> 1 / calls.getAndIncrement());
    }

    @Test
    void aTransactionAroundAStepIsRefusedBeforeItsEffect() throws Exception {
        List<ThrowingConsumer<Steps>> kinds = List.of(this::failOnce, steps -> steps.once("a", calls::incrementAndGet),
                steps -> steps.retry("b", calls::incrementAndGet),
                steps -> steps.optional().once("c", calls::incrementAndGet));
        for (ThrowingConsumer<Steps> kind : kinds) {
            assertThatThrownBy(() -> call((steps, none) -> transaction.execute(
                    status -> "" + catchThrowable(() -> kind.accept(steps))))).hasMessageContaining("@Transactional");
        }
        assertThat(calls).hasValue(0);
    }

    private String call(DurableFunction.Body<Void, String> body) {
        return bank.functions().register(UUID.randomUUID().toString(), Void.class, String.class, body)
                .call(null, "k", "ann");
    }

    @ParameterizedTest
    @CsvSource({"before, fail, planned, 100", "before, timeout, planned, 100", "before, swallow, aborted, 100",
        "before, step, inside the step, 100", "after, fail, planned, 90", "after, step, inside the step, 90",
        "completion, step, inside the step, 90"})
    void aHooksFailureIsReported(String phase, String action, String message, String balance) throws Exception {
        ThrowingConsumer<Steps> handler = steps -> write(steps, "debit", () -> {
            calls.incrementAndGet();
            load().balance -= 10;
            hook(phase, () -> {
                switch (action) {
                    case "step" -> steps.once("mail", calls::incrementAndGet);
                    case "swallow" -> catchThrowable(() -> sql.execute("SELECT * FROM missing"));
                    case "timeout" -> throw new TransactionTimedOutException("planned");
                    default -> throw new ArithmeticException("planned");
                }
            });
        });
        assertThatThrownBy(() -> call((steps, none) -> "" + catchThrowable(() -> handler.accept(steps))))
                .hasStackTraceContaining(message);
        assertThat(column("balance")).isEqualTo(balance);
        assertThat(calls).hasValue(1);
    }

    private static void hook(String phase, Runnable work) {
        Consumer<String> reach = now -> Optional.of(work).filter(unused -> now.equals(phase)).ifPresent(Runnable::run);
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                reach.accept("before");
            }

            @Override
            public void afterCommit() {
                reach.accept("after");
            }

            @Override
            public void afterCompletion(int status) {
                reach.accept("completion");
            }
        });
    }

    @Test
    void receiptsDoNotMakeUnrelatedSerializableStepsConflict() {
        overlap(3);
        assertThat(calls).hasValue(3);
    }

    /** Each step stays open until the next one has committed. */
    private String overlap(int count) {
        return count == 0 ? "" : call((steps, none) -> steps.transaction("a", receipts, String.class, db -> {
            bank.level();
            calls.incrementAndGet();
            return CompletableFuture.supplyAsync(() -> overlap(count - 1), task -> new Thread(task).start()).join();
        }));
    }

    @Test
    void aTemplatesIsolationLevelApplies() {
        TransactionTemplate own = new TransactionTemplate(context.getBean(JpaTransactionManager.class));
        own.setIsolationLevel(TransactionTemplate.ISOLATION_SERIALIZABLE);
        assertThat(call((steps, none) -> steps.transaction("a", receipts, String.class,
                db -> own.execute(status -> sql.queryForObject("SHOW transaction_isolation", String.class)))))
                .isEqualTo("serializable");
    }

    @ParameterizedTest
    @CsvSource({"conflict, 10, 40001, 100", "level, 10, inside the step, 100", "conflict, 0, , 99", "level, 0, , 99"})
    void aRestartDoesNotRepeatAChangeToADetachedEntity(String cause, int debit, String refusal, String balance) {
        Throwable error = catchThrowable(() -> call((steps, none) -> {
            Wrapped outside = new Wrapped(Map.of("all", List.of(load())));
            write(steps, "debit", () -> {
                Account account = outside.accounts().get("all").get(0);
                account.balance -= debit;
                entities.merge(account).balance -= 1;
                if (cause.equals("level")) {
                    bank.level();
                } else if (calls.getAndIncrement() == 0) {
                    sql.execute("DO $$ BEGIN RAISE EXCEPTION USING errcode = '40001'; END $$");
                }
            });
            return "";
        }));
        assertThat(column("balance")).isEqualTo(balance);
        if (refusal == null) {
            assertThat(error).isNull();
        } else {
            assertThat(error).hasMessageContaining(refusal);
        }
    }

    @Test
    void aDeclaredIsolationLevelAppliesOrIsRefused() throws Exception {
        assertThat(post("/bank/level", "ann").body()).isEqualTo("serializable");
        assertThat(bank.levelOfMethod("k")).isEqualTo("read uncommitted, timeout true");
        DurableFunction.Body<Void, String> body = (steps, in) -> steps.transaction("a", receipts, String.class, db -> {
            load().balance -= 10;
            // Catching the signal to restart changes nothing.
            catchThrowable(bank::level);
            return sql.queryForObject("SHOW transaction_isolation", String.class);
        });
        assertThat(call(body)).isEqualTo("serializable");
        assertThat(column("balance")).isEqualTo("90");
    }
}
