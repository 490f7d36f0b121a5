package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.exception.ConflictException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Background;
import dev.semel.junit.SemelExtension;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

@ExtendWith(SemelExtension.class)
class H2ReceiptsTest {
    private final SemelClient client = Fixtures.builder(Fixtures.KIT.endpoint()).build();
    private final RunRequest.Builder request = Fixtures.request("h2").key("k");
    private JdbcTemplate sql;
    private JdbcReceipts receipts;

    private void open(String mode) {
        sql = new JdbcTemplate(new DriverManagerDataSource(
                "jdbc:h2:mem:" + UUID.randomUUID() + ";DB_CLOSE_DELAY=-1;LOCK_TIMEOUT=60000;MODE=" + mode));
        sql.execute("CREATE TABLE orders (note varchar(20))");
        receipts = JdbcReceipts.create(client, sql.getDataSource());
    }

    @AfterEach
    void close() {
        sql.execute("SHUTDOWN");
        client.close();
    }

    private String order(String note, Runnable then) throws SQLException {
        return receipts.runOnce(request.build(), String.class, db -> {
            sql.update("INSERT INTO orders VALUES (?)", note);
            then.run();
            return note;
        }).value();
    }

    private List<String> orders() {
        return sql.queryForList("SELECT note FROM orders", String.class);
    }

    private void failCrashRetryAndCleanUp() throws SQLException {
        assertThrows(NumberFormatException.class, () -> order("failed", () -> Integer.parseInt("fails")));
        Fixtures.KIT.crashAfterEffect();
        assertThrows(UnrecordedException.class, () -> order("crashed", () -> { }));
        assertThat(order("retried", () -> { })).isEqualTo("crashed");
        request.payload(2);
        assertThrows(ConflictException.class, () -> order("other", () -> { }));
        assertThat(orders()).containsExactly("crashed");
        sql.update("UPDATE semel_receipts SET touched_at = touched_at - INTERVAL '29' DAY");
        assertThat(receipts.cleanUp(Duration.ofDays(30))).isZero();
        assertThat(receipts.cleanUp(Duration.ofDays(28))).isOne();
    }

    @Test
    void aNewReceiptTakesTwoStatements() throws SQLException {
        open("Regular");
        receipts.createTable();
        sql.execute("SET QUERY_STATISTICS TRUE");
        order("first", () -> { });
        assertThat(sql.queryForObject("SELECT sum(execution_count) FROM information_schema.query_statistics"
                + " WHERE sql_statement LIKE '%semel_receipts%'", int.class)).isEqualTo(2);
    }

    @ParameterizedTest
    @ValueSource(strings = {"Regular", "PostgreSQL", "PostgreSQL;DATABASE_TO_LOWER=TRUE", "MySQL", "MariaDB"})
    void worksInEveryMode(String mode) throws SQLException {
        open(mode);
        receipts.createTable();
        receipts.createTable();
        failCrashRetryAndCleanUp();
    }

    @ParameterizedTest
    @ValueSource(strings = {"PostgreSQL", "MySQL"})
    void takesTheMigrationOfTheProductionDatabase(String mode) throws SQLException {
        open(mode);
        sql.execute("CREATE TABLE semel_receipts " + (mode.equals("MySQL")
                ? "(id varchar(64) CHARACTER SET ascii COLLATE ascii_bin PRIMARY KEY, fence bigint NOT NULL,"
                        + " fingerprint varbinary(32), outcome longblob, touched_at datetime(6) NOT NULL) ENGINE=InnoDB"
                : "(id varchar(64) PRIMARY KEY, fence bigint NOT NULL, fingerprint bytea, outcome bytea,"
                        + " touched_at timestamp with time zone NOT NULL)"));
        failCrashRetryAndCleanUp();
    }

    record Order(String item, int tip) {
    }

    record OrderWithNote(String item, int tip, String note) {
    }

    /** Like every payload of release 0.3.0, a map has only scheme 1. */
    private static final Map<String, Object> PLAIN_ORDER = Map.of("item", "tea", "tip", 0);

    private void crashBeforeCommit(Object payload) throws SQLException {
        open("Regular");
        receipts.createTable();
        crashAfterCommit(payload);
        sql.execute("DELETE FROM orders; DELETE FROM semel_receipts");
    }

    private void crashAfterCommit(Object payload) {
        request.payload(payload);
        Fixtures.KIT.crashAfterEffect();
        assertThrows(UnrecordedException.class, () -> order("crashed", () -> { }));
    }

    @Test
    void aRetryWritesAReceiptThatSettlesARecordWithoutScheme4() throws SQLException {
        crashBeforeCommit(PLAIN_ORDER);
        crashAfterCommit(new Order("tea", 0));
        assertThat(receipts.resolve(ResolverRequest.fromJson(Fixtures.get("h2", "k"))).outcome()).isPresent();
    }

    @Test
    void aRetryFindsAReceiptWithAnotherDigestOfTheRecord() throws SQLException {
        crashBeforeCommit(new Order("tea", 0));
        crashAfterCommit(PLAIN_ORDER);
        request.payload(new OrderWithNote("tea", 0, null));
        assertThat(order("retried", () -> { })).isEqualTo("crashed");
    }

    @Test
    void aRetryThatCannotReadItsOwnRecordDoesNotRun() throws Exception {
        crashBeforeCommit(PLAIN_ORDER);
        request.payload(new Order("tea", 0)).onFailure(OnFailure.RECEIPT);
        try (Claim claim = (Claim) client.claim(request.build())) {
            claim.begin();
            // The record is no longer this attempt's once the next one has taken it over.
            client.api().call("suspend", claim.id().command().put("fence", Long.toString(claim.fence())));
            Fixtures.abandon(request.build());
            assertThrows(IndeterminateException.class, () -> MiddlewareSupport.openReceipt(receipts, claim, null));
        }
    }

    @Test
    void aSettlerWaitsForTheOwnerWhoseSessionKeepsItsSettings() throws Exception {
        open("Regular");
        receipts.createTable();
        FutureTask<Verdict> settler =
                new FutureTask<>(() -> receipts.resolve(ResolverRequest.fromJson(Fixtures.get("h2", "k"))));
        receipts.runOnce(request.build(), int.class, db -> {
            new Thread(settler).start();
            assertThrows(TimeoutException.class, () -> settler.get(500, TimeUnit.MILLISECONDS));
            try (Statement statement = db.createStatement()) {
                assertThat(statement.getQueryTimeout()).isZero();
            }
            return 7;
        });
        assertThat(settler.get().outcome().orElseThrow().bodyAsUtf8String()).isEqualTo("7");
    }

    @Test
    void aReceiptAnswersWithoutWaitingForTheStore() throws Exception {
        open("Regular");
        receipts.createTable();
        for (boolean commits : List.of(false, true)) {
            CompletableFuture<Void> entered = new CompletableFuture<>();
            CompletableFuture<Void> down = new CompletableFuture<>();
            // This caller would wait out the test kit's outage, which ends only after it has returned.
            try (SemelClient patient =
                    Fixtures.builder(Fixtures.KIT.endpoint()).reportTimeout(Duration.ofHours(1)).build()) {
                receipts = JdbcReceipts.create(patient, sql.getDataSource());
                FutureTask<String> call = new FutureTask<>(() -> order("first", () -> {
                    entered.complete(null);
                    down.join();
                    Integer.parseInt(commits ? "1" : "fails");
                }));
                Background.daemon(call).start();
                entered.get();
                Fixtures.KIT.storeDown(() -> {
                    down.complete(null);
                    Fixtures.await(call::isDone);
                });
                if (commits) {
                    assertThat(call.get()).isEqualTo("first");
                } else {
                    assertThatThrownBy(call::get).hasCauseInstanceOf(NumberFormatException.class);
                }
                Fixtures.await(() -> patient.reports().size() == 0);
            }
        }
        assertThat(Fixtures.get("h2", "k").path("state").asText()).isEqualTo("completed");
        assertThat(orders()).containsExactly("first");
    }
}
