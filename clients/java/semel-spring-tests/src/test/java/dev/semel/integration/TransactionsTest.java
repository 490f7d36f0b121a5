package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.Claim;
import dev.semel.Fingerprint;
import dev.semel.JdbcReceipts;
import dev.semel.MessageConsumer;
import dev.semel.OnFailure;
import dev.semel.Replay;
import dev.semel.ResolverRequest;
import dev.semel.RunRequest;
import dev.semel.RunResult;
import dev.semel.Verdict;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.UnrecordedException;
import dev.semel.spring.CurrentClaim;
import jakarta.persistence.EntityManager;
import java.net.http.HttpResponse;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs on PostgreSQL, and through its subclasses on MariaDB, MySQL and H2. */
class TransactionsTest extends ShopFixture {
    static final Runnable NOTHING = () -> { };
    static final Runnable FAIL = () -> Integer.parseInt("fails");
    static final RunRequest REQUEST = RunRequest.builder().operation("direct").key("k").payload(1).build();

    @Autowired
    Shop.Orders orders;
    @Autowired
    TransactionTemplate transaction;
    @Autowired
    JdbcReceipts receipts;

    int rows() {
        return sql.queryForObject("SELECT count(*) FROM purchase", int.class);
    }

    void commit(Executable work) {
        transaction.executeWithoutResult(status -> Assertions.assertDoesNotThrow(work));
    }

    void rollBack(Executable work) {
        transaction.executeWithoutResult(status -> {
            Assertions.assertDoesNotThrow(work);
            status.setRollbackOnly();
        });
    }

    RunResult<UUID> saveWith(JdbcReceipts through, Runnable then) throws SQLException {
        return through.runOnce(REQUEST, UUID.class, connection -> {
            UUID id = orders.save().id;
            then.run();
            return id;
        });
    }

    private MessageConsumer.Action consume(OnFailure onFailure) {
        return MessageConsumer.create(semel.client()).process(
                r -> r.operation("consume").key(onFailure.name()).payload(1).onFailure(onFailure),
                claim -> orders.save()).action();
    }

    @Test
    void rolledBackWorkIsAFailure() {
        rollBack(() -> consume(OnFailure.HOLD));
        assertThat(consume(OnFailure.HOLD)).isEqualTo(MessageConsumer.Action.RETRY_LATER);
        rollBack(() -> consume(OnFailure.RETRY));
        commit(() -> consume(OnFailure.RETRY));
        assertThat(consume(OnFailure.RETRY)).isEqualTo(MessageConsumer.Action.ACK);
        assertThat(rows()).isOne();
    }

    @Test
    @Transactional
    void theTransactionOfATestDoesNotCount() {
        assertThat(consume(OnFailure.HOLD)).isEqualTo(consume(OnFailure.HOLD));
        assertThat(orders.place("k", NOTHING).id).isEqualTo(orders.place("k", NOTHING).id);
    }

    @Test
    void jpaWritesAreInTheReceiptsTransactionOrRefused() throws SQLException {
        assertThrows(NumberFormatException.class, () -> saveWith(receipts, FAIL));
        assertThrows(IllegalTransactionStateException.class, () -> saveWith(receipts, () -> orders.audit("beside")));
        JdbcReceipts withoutStarter = JdbcReceipts.create(semel.client(), sql.getDataSource());
        assertThrows(IllegalTransactionStateException.class, () -> saveWith(withoutStarter, NOTHING));
        assertThat(rows()).isZero();
        assertThat(saveWith(receipts, NOTHING).value()).isEqualTo(saveWith(receipts, FAIL).value());
        assertThat(rows()).isOne();
    }

    @Test
    void aJoinedReceiptCountsOnlyAfterTheCommit() {
        rollBack(() -> saveWith(receipts, NOTHING));
        assertThrows(IllegalStateException.class,
                () -> commit(() -> assertThrows(NumberFormatException.class, () -> saveWith(receipts, FAIL))));
        assertThat(rows()).isZero();
        commit(() -> {
            saveWith(receipts, NOTHING);
            assertThrows(InProgressException.class, () -> saveWith(receipts, NOTHING));
        });
        assertThat(semel.client().claim(REQUEST)).isInstanceOf(Replay.class);
        assertThat(rows()).isOne();
    }

    @Test
    void aRolledBackSavepointIsNoSuccess() throws SQLException {
        commit(() -> {
            sql.execute("SAVEPOINT unseen");
            receipts.runOnce(REQUEST, int.class, connection -> 1);
            sql.execute("ROLLBACK TO SAVEPOINT unseen");
        });
        assertThat(receipts.runOnce(REQUEST, int.class, connection -> 2).value()).isEqualTo(2);

        RunRequest plain = RunRequest.builder().operation("plain").key("k").payload(1).build();
        transaction = new TransactionTemplate(new DataSourceTransactionManager(sql.getDataSource()));
        transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        commit(() -> rollBack(() -> semel.client().runOnce(plain, int.class, claim -> 1)));
        assertThrows(IndeterminateException.class, () -> semel.client().claim(plain));
    }

    @Test
    void aHandlerThatRollsBackItselfIsNoSuccess() throws SQLException {
        Throwable error = catchThrowable(() -> saveWith(receipts, () -> sql.execute("ROLLBACK")));
        assertThat(rows()).isZero();
        assertThat(error).isInstanceOf(NotStoredException.class);
        assertThrows(NotStoredException.class, () -> saveWith(receipts, NOTHING));
        assertThat(rows()).isZero();
    }

    @Test
    void aJoinedHandlerThatWritesAfterItsOwnRollbackDoesNotRunAgain() {
        Runnable escape = () -> {
            context.getBean(EntityManager.class).flush();
            sql.execute("ROLLBACK");
            orders.save();
            context.getBean(EntityManager.class).flush();
            sql.execute("COMMIT");
        };
        assertThrows(IllegalStateException.class,
                () -> commit(() -> assertThrows(SQLException.class, () -> saveWith(receipts, escape))));
        assertThrows(NotStoredException.class, () -> saveWith(receipts, NOTHING));
        assertThat(rows()).isOne();
    }

    @Test
    void aHandlerThatCommitsItselfHasAtMostOneEffect() {
        assertThrows(NumberFormatException.class, () -> saveWith(receipts, () -> {
            sql.execute("COMMIT");
            FAIL.run();
        }));
        assertThrows(NotStoredException.class, () -> saveWith(receipts, NOTHING));
    }

    @Test
    void aRetrySeesAReceiptThatIsNewerThanItsSnapshot() {
        commit(() -> {
            assertThat(rows()).isZero();
            semel.crashAfterEffect();
            assertThatThrownBy(CompletableFuture.runAsync(() -> orders.place("k", NOTHING))::join)
                    .hasCauseInstanceOf(UnrecordedException.class);
            assertThat(orders.place("k", FAIL).id).isNotNull();
        });
        assertThat(rows()).isOne();
    }

    @Test
    void aSettlerWaitsForTheOwnerAndSeesItsReceipt() throws Exception {
        List<FutureTask<Verdict>> settlers = new ArrayList<>();
        UUID id = orders.place("k", () -> {
            Claim owner = CurrentClaim.get();
            ResolverRequest question = new ResolverRequest(owner.id(), owner.downstreamKey(), owner.fence(),
                    owner.fence() + 1, List.of(Fingerprint.ofJson("1").hex()), "", null, Map.of(), Optional.empty());
            settlers.add(new FutureTask<>(() -> receipts.resolve(question)));
            new Thread(settlers.get(0)).start();
            assertThrows(TimeoutException.class, () -> settlers.get(0).get(500, TimeUnit.MILLISECONDS));
        }).id;
        assertThat(settlers.get(0).get().outcome().orElseThrow().bodyAsUtf8String()).contains(id.toString());
    }

    @Test
    void aRouteRollsBackAFailureAndSurvivesACrashAfterItsCommit() throws Exception {
        Shop.DENYING.add("result");
        assertThat(post("/orders", "ann").statusCode()).isEqualTo(403);
        assertThat(rows()).isZero();
        Shop.DENYING.clear();
        semel.crashAfterEffect();
        assertThat(post("/orders", "ann").headers().firstValue("Semel-Effect")).contains("unknown");
        HttpResponse<String> retry = post("/orders", "ann");
        assertThat(retry.statusCode()).isEqualTo(201);
        assertThat(retry.body()).contains("id").isEqualTo(post("/orders", "ann").body());
        assertThat(rows()).isOne();
        assertThat(post("/orders", "bob").body()).contains("id").isEqualTo(post("/orders", "bob").body());
    }

    @Test
    void aRouteThatCommitsAnswersAlthoughTheStoreIsDown() throws Exception {
        Shop.DENYING.addAll(List.of("start", "end"));
        CompletableFuture<HttpResponse<String>> first =
                HTTP.sendAsync(request("/orders", "ann"), HttpResponse.BodyHandlers.ofString());
        await().until(() -> !Shop.DENYING.contains("start"));
        semel.storeDown(() -> {
            Shop.DENYING.clear();
            assertThat(first.get().statusCode()).isEqualTo(201);
        });
        assertThat(post("/orders", "ann").body()).isEqualTo(first.get().body());
        assertThat(rows()).isOne();
    }

    @Test
    void aSwallowedSqlErrorIsNoSilentRollback() {
        for (Executable work : List.<Executable>of(() -> consume(OnFailure.RETRY), () -> orders.place("k", NOTHING))) {
            reset();
            Throwable error = catchThrowable(() -> commit(() -> {
                work.execute();
                context.getBean(EntityManager.class).flush();
                assertThrows(DataAccessException.class, () -> sql.execute("SELECT * FROM missing"));
            }));
            // PostgreSQL aborts the transaction, and MariaDB goes on.
            assertThat(rows()).isEqualTo(error == null ? 1 : 0);
            commit(work);
            assertThat(rows()).isOne();
        }
    }

    @Test
    void aRouteWhoseStepRolledBackIsNoSuccess() throws Exception {
        Shop.DENYING.add("commit");
        assertThat(post("/step", "ann").statusCode()).isEqualTo(502);
        assertThat(post("/step", "ann").statusCode()).isEqualTo(200);
        assertThat(rows()).isOne();
    }

    @Test
    void aRunWhoseStepRolledBackFailsUnlessItRepeatsTheStep() {
        RunRequest outer = RunRequest.builder().operation("o").key("k").payload(1).onFailure(OnFailure.RETRY).build();
        assertThrows(IllegalStateException.class, () -> semel.client().runOnce(outer, int.class, claim -> {
            rollBack(() -> orders.place("k", NOTHING));
            return 1;
        }));
        semel.client().runOnce(outer, int.class, claim -> {
            rollBack(() -> orders.place("k", NOTHING));
            commit(() -> orders.place("k", NOTHING));
            return 2;
        });
        assertThat(rows()).isOne();
    }

    @Test
    void aResponseIsRecordedOnlyIfAnOuterFiltersTransactionCommits() throws Exception {
        Shop.DENYING.add("commit");
        // The container may abort this response.
        catchThrowable(() -> post("/outer/step", "ann"));
        assertThat(post("/outer/step", "ann").body()).contains("id").isEqualTo(post("/outer/step", "ann").body());
        assertThat(rows()).isOne();
    }

    @Test
    void aCrashInAStepEndsItsRouteToo() throws Exception {
        semel.crashAfterEffect();
        assertThat(post("/step", "ann").statusCode()).isEqualTo(502);
        assertThat(post("/step", "ann").statusCode()).isEqualTo(200);
        assertThat(rows()).isOne();
    }

    @Test
    void eventListenersAndNewTransactionsRunOnce() {
        for (int round = 0; round < 2; round++) {
            commit(() -> context.publishEvent("k"));
            rollBack(() -> orders.audit("k"));
        }
        assertThat(Shop.EFFECTS).hasValue(1);
        assertThat(rows()).isOne();
    }

    @Test
    void eachTryOfARetryableMethodIsAClaim() {
        assertThrows(IndeterminateException.class, () -> orders.charge("a", IllegalStateException::new));
        assertThat(Shop.EFFECTS).hasValue(1);
        assertThrows(NoEffectException.class, () -> orders.charge("b", () -> new NoEffectException("refused")));
        assertThat(Shop.EFFECTS).hasValue(4);
    }

    @Test
    void aManualAcknowledgmentFollowsTheCommitAndAReplay() {
        List<Boolean> inTransaction = new ArrayList<>();
        Acknowledgment ack = () -> inTransaction.add(TransactionSynchronizationManager.isActualTransactionActive());
        orders.onRecord(new ConsumerRecord<>("orders", 0, 1, "k", "pizza"), ack);
        orders.onRecord(new ConsumerRecord<>("orders", 0, 2, "k", "pizza"), ack);
        assertThat(inTransaction).containsExactly(false, false);
        assertThat(rows()).isOne();
    }
}
