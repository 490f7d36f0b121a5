package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.ConflictException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.LeaseLostException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.junit.SemelExtension;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.postgresql.ds.PGSimpleDataSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;

@ExtendWith(SemelExtension.class)
class JdbcReceiptsTest {
    private final String schema = "java_" + UUID.randomUUID().toString().replace("-", "");
    private final SemelClient client = Fixtures.client();
    private final RunRequest.Builder request = Fixtures.request(schema).key("k").maxWait(Fixtures.PATIENCE);
    private final RecordId id = new RecordId(null, null, schema, "k");
    private final PGSimpleDataSource database = new PGSimpleDataSource();
    private final JdbcTemplate sql = new JdbcTemplate(database);
    private final JdbcReceipts receipts = JdbcReceipts.create(client, database);

    @BeforeAll
    static void requirePostgres() {
        Fixtures.require(System.getenv("SEMEL_TEST_POSTGRES") != null, "run under scripts/with-postgres");
    }

    @BeforeEach
    void createSchema() throws SQLException {
        URI url = URI.create(System.getenv("SEMEL_TEST_POSTGRES"));
        database.setUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
        database.setUser(url.getUserInfo());
        database.setCurrentSchema(schema);
        sql.execute("CREATE SCHEMA " + schema + "; CREATE TABLE orders (note text)");
        receipts.createTable();
    }

    @AfterEach
    void dropSchema() {
        sql.execute("DROP SCHEMA " + schema + " CASCADE");
    }

    private static String insert(Connection connection, String note) throws SQLException {
        try (connection; PreparedStatement insert = connection.prepareStatement("INSERT INTO orders VALUES (?)")) {
            insert.setString(1, note);
            insert.execute();
            return note;
        }
    }

    private RunResult<String> order(JdbcReceipts through, String note) throws SQLException {
        return through.runOnce(request.build(), String.class, connection -> insert(connection, note));
    }

    private List<String> orders() {
        return sql.queryForList("SELECT note FROM orders", String.class);
    }

    /** Receipts whose first call of a Connection method goes through the given interceptor. */
    private JdbcReceipts intercepting(String method, MethodInterceptor once) {
        AtomicBoolean used = new AtomicBoolean();
        return JdbcReceipts.create(client, new DelegatingDataSource(database) {
            @Override
            public Connection getConnection() throws SQLException {
                ProxyFactory proxy = new ProxyFactory(super.getConnection());
                proxy.addAdvice((MethodInterceptor) call -> call.getMethod().getName().equals(method)
                        && !used.getAndSet(true) ? once.invoke(call) : call.proceed());
                return (Connection) proxy.getProxy();
            }
        });
    }

    private void actAsOwner(String verb, String member) {
        JsonNode fence = client.api().call("get", id.command()).get("fence");
        client.api().call(verb, id.command().put(member, "test").set("fence", fence));
    }

    @Test
    void onlyAGivenTimeoutReplacesThatOfTheApplication() throws SQLException {
        database.setOptions("-c lock_timeout=47s -c synchronous_commit=off");
        JdbcReceipts.TransactionHandler<String> settings = db -> sql.queryForObject("""
                SELECT concat_ws(' ', current_setting('lock_timeout'), current_setting('synchronous_commit'),
                    current_setting('idle_in_transaction_session_timeout'))""", String.class);
        assertThat(receipts.runOnce(request.build(), String.class, settings).value()).isEqualTo("47s on 30s");
        JdbcReceipts given = JdbcReceipts.builder(client, database).lockTimeout(Duration.ofSeconds(9)).build();
        assertThat(given.runOnce(request.key("other").build(), String.class, settings).value()).isEqualTo("9s on 30s");
    }

    @Test
    void failuresRollBackAndFreeTheKey() throws SQLException {
        assertThrows(SQLException.class, () -> receipts.runOnce(request.build(), Void.class, connection -> {
            insert(connection, "commits by itself");
            connection.commit();
            return null;
        }));
        assertThrows(IllegalArgumentException.class, () -> receipts.runOnce(
                request.build(), Object.class, c -> List.of(insert(c, "unserializable"), new Object())));
        assertThat(order(receipts, "a")).isEqualTo(new RunResult<>("a", false));
        assertThat(order(receipts, "b")).isEqualTo(new RunResult<>("a", true));
        assertThat(orders()).containsExactly("a");
    }

    @Test
    void aCommitThatFailedRunsAgain() throws SQLException {
        for (String state : List.of("40001", "08006")) {
            request.key(state);
            order(intercepting("commit", call -> {
                throw new SQLException("failed", state);
            }), state);
        }
        assertThat(orders()).containsExactly("40001", "08006");
    }

    @Test
    void aSwallowedSerializationFailureRunsAgain() throws SQLException {
        AtomicBoolean failed = new AtomicBoolean();
        receipts.runOnce(request.build(), Void.class, connection -> {
            insert(connection, failed.get() ? "second" : "first");
            if (!failed.getAndSet(true)) {
                assertThrows(RuntimeException.class, () -> sql.execute("DO 'BEGIN RAISE serialization_failure; END'"));
            }
            return null;
        });
        assertThat(orders()).containsExactly("second");
    }

    @Test
    void concurrentRetriesSettleACrashWithOneEffect() throws Exception {
        Fixtures.abandon(request.onFailure(OnFailure.RECEIPT).build());
        ExecutorService threads = Executors.newCachedThreadPool();
        Callable<Object> retry = () -> order(receipts, "a").value();
        List<Future<Object>> results = threads.invokeAll(Collections.nCopies(6, retry));
        threads.shutdown();
        for (Future<Object> result : results) {
            assertThat(result.get()).isEqualTo("a");
        }
        assertThat(orders()).containsExactly("a");
    }

    @Test
    void aPausedOwnerIsStoppedByTheFenceRow() {
        assertThrows(LeaseLostException.class, () -> order(intercepting("setAutoCommit", call -> {
            actAsOwner("suspend", "reason");
            Verdict verdict = receipts.resolve(ResolverRequest.fromJson(client.api().call("get", id.command())));
            assertThat(verdict.toString()).startsWith("no_effect");
            assertThat(verdict.toJson().path("basis").asText()).isEqualTo("receipt");
            return call.proceed();
        }), "late"));
        assertThat(orders()).isEmpty();
    }

    @Test
    void theReceiptDecidesWhenSemelHasLostTheKey() throws SQLException {
        assertThrows(UnrecordedException.class, () -> order(intercepting("commit", call -> {
            actAsOwner("release", "evidence");
            return call.proceed();
        }), "a"));
        request.payload(2);
        assertThrows(ConflictException.class, () -> order(receipts, "b"));
        request.payload(1);
        assertThat(order(receipts, "c")).isEqualTo(new RunResult<>("a", true));
        assertThat(orders()).containsExactly("a");
    }

    @Test
    void aDatabaseErrorLeavesTheKeyIndeterminate() {
        Fixtures.abandon(request.build());
        sql.execute("DROP TABLE semel_receipts");
        assertThat(assertThrows(IndeterminateException.class, () -> order(receipts, "a")).getSuppressed()).hasSize(1);
        Fixtures.abandon(request.key("promised").onFailure(OnFailure.RECEIPT).build());
        assertThat(assertThrows(IndeterminateException.class, () -> order(receipts, "a")).isHeld()).isFalse();
    }

    @Test
    void aMissingReceiptFreesOnlyAKeyThatPromisedOneOrIsAdopted() throws SQLException {
        Fixtures.setPolicy(schema, "effect_ms_max", 0);
        Fixtures.abandon(request.build());
        assertThat(assertThrows(IndeterminateException.class, () -> order(receipts, "a")).isHeld()).isTrue();
        JsonNode held = Fixtures.get(schema, "k");
        assertThat(held.hasNonNull("investigation")).isFalse();
        assertThat(receipts.resolve(ResolverRequest.fromJson(held)).toString()).startsWith("unknown");
        assertThat(sql.queryForList("SELECT id FROM semel_receipts")).isEmpty();

        JdbcReceipts adopting = JdbcReceipts.builder(client, database).adopt(true).build();
        order(adopting, "adopted");
        Fixtures.abandon(request.key("declared").onFailure(OnFailure.HOLD).build());
        assertThrows(ConfigurationException.class, () -> order(adopting, "b"));
        request.onFailure(null);
        assertThrows(IndeterminateException.class, () -> order(adopting, "c"));
        Fixtures.abandon(request.key("foreign").service("payouts").build());
        request.service("shop");
        assertThrows(IndeterminateException.class, () -> order(adopting, "d"));
        assertThat(orders()).containsExactly("adopted");
    }

    @Test
    void aRenamedOperationSettlesTheRecordOfItsFormerName() throws SQLException {
        Fixtures.setPolicy(schema, "effect_ms_max", 0);
        Fixtures.abandon(request.build());
        request.operation(schema + ".v2").formerly(schema);
        order(JdbcReceipts.builder(client, database).adopt(true).build(), "renamed");
        assertThat(orders()).containsExactly("renamed");
    }

    @Test
    void aPausedOwnerCannotOutliveItsDeletedReceipt() {
        request.lease(Duration.ofSeconds(2));
        assertThrows(LeaseLostException.class, () -> order(intercepting("setAutoCommit", call -> {
            actAsOwner("suspend", "reason");
            Clock paused = client.newClock();
            request.lease(Fixtures.PATIENCE);
            order(receipts, "takeover");
            Fixtures.await(() -> paused.now() > 2000);
            sql.execute("UPDATE semel_receipts SET touched_at = now() - interval '31 days'");
            assertThat(receipts.cleanUp(Duration.ofDays(30))).isOne();
            return call.proceed();
        }), "late"));
        assertThat(orders()).containsExactly("takeover");
    }

    @Test
    void cleanUpDeletesNothingWithoutAnAnswerOrAfterATouch() throws Exception {
        sql.execute("INSERT INTO semel_receipts (id, fence, touched_at) VALUES ('a', 1, now() - interval '2 days')");
        try (FakeServer broken = new FakeServer(exchange -> FakeServer.reply(exchange, 200, "{}"))) {
            JdbcReceipts blind = JdbcReceipts.create(Fixtures.builder(broken.address()).build(), database);
            assertThrows(SemelException.class, () -> blind.cleanUp(Duration.ofDays(1)));
        }
        assertThat(intercepting("createArrayOf", call -> {
            assertThat(sql.update("UPDATE semel_receipts SET touched_at = now()")).isOne();
            return call.proceed();
        }).cleanUp(Duration.ofDays(1))).isZero();
        assertThat(sql.queryForList("SELECT id FROM semel_receipts")).hasSize(1);
    }

    @Test
    void cleanUpKeepsRecentAndOpenKeys() throws SQLException {
        order(receipts, "recent");
        String open = Fixtures.abandon(request.key("open").tenant("another").build()).downstreamKey();
        sql.update("INSERT INTO semel_receipts (id, fence, touched_at) SELECT id, 1, now() - interval '31 days'"
                + " FROM (SELECT generate_series(1, 1500)::text UNION SELECT ?) AS old (id)", open);
        assertThat(receipts.cleanUp(Duration.ofDays(30))).isEqualTo(1500);
        assertThat(sql.queryForList("SELECT id FROM semel_receipts", String.class)).hasSize(2).contains(open);
        assertThrows(IllegalArgumentException.class, () -> JdbcReceipts.builder(client, database).table("a; b"));
    }
}
