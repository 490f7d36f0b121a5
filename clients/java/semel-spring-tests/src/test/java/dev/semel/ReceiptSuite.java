package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.zaxxer.hikari.HikariDataSource;
import dev.semel.exception.ConflictException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.PendingException;
import dev.semel.integration.Database;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.Conflicts;
import dev.semel.internal.jdbc.Transaction;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.DynamicContainer;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.function.ThrowingConsumer;

/** Interprets conformance/receipts for one layer and one database. */
final class ReceiptSuite {
    private static final List<String> MODES = List.of("bare", "receipt", "durable");
    private static final Map<String, Integer> LEVELS = Map.of("read committed", Connection.TRANSACTION_READ_COMMITTED,
            "repeatable read", Connection.TRANSACTION_REPEATABLE_READ,
            "serializable", Connection.TRANSACTION_SERIALIZABLE);

    private final String database;
    private final Layer layer;
    private final JsonNode schema;
    private final HikariDataSource pool = new HikariDataSource();
    private final Connection observer;
    private final JdbcReceipts receipts;
    private final DurableFunction<Void, String> durable;
    private final List<String> events = new ArrayList<>();
    private JdbcReceipts.TransactionHandler<String> function;
    private String key;
    private Claim crashed;
    private Integer isolation;
    private boolean commitsBeside;
    /** Null unless the SQL that reaches the driver is being recorded. */
    private List<String> statements;
    private JdbcReceipts.TransactionHandler<Void> nextCommit;

    private ReceiptSuite(String driver, Layer layer, Path directory) throws SQLException {
        this.database = driver.equals("mariadb") ? "mysql" : driver;
        this.layer = layer;
        schema = read("schema").get(database);
        pool.setJdbcUrl(database.equals("sqlite") ? "jdbc:sqlite:" + directory.resolve("suite.db")
                : Database.create(driver));
        pool.setMinimumIdle(0);
        observer = DriverManager.getConnection(pool.getJdbcUrl());
        prepare("create");
        layer.connect(intercept(DataSource.class, pool, "getConnection", this::connect));
        receipts = JdbcReceipts.create(layer.client, layer.source);
        receipts.createTable();
        durable = DurableFunctions.of(layer.client).register("durable", Void.class, String.class,
                (steps, none) -> steps.transaction("write", receipts, String.class, function));
    }

    static Stream<DynamicContainer> of(Supplier<Layer> layer, Path directory) {
        return Stream.of("postgresql", "mariadb", "mysql", "sqlite").map(name -> DynamicContainer.dynamicContainer(
                name, assertDoesNotThrow(() -> new ReceiptSuite(name, layer.get(), directory)).tests()));
    }

    static JsonNode read(String file) {
        Path path = Path.of("../../../conformance/receipts", file + ".json");
        return assertDoesNotThrow(() -> Wire.JSON.readTree(path.toFile()));
    }

    private Stream<DynamicTest> tests() {
        Stream<DynamicTest> own = Stream.of(dynamicTest(database + ": a write after a rollback", this::lateWrite),
                dynamicTest(database + ": a new receipt takes two statements", this::twoStatements),
                dynamicTest(database + ": a level that the function sets", this::raisedLevel));
        return Stream.of(cases("transactions", this::compare), cases("protocol", this::follow),
                cases("commit-errors", this::failCommit), cases("lending", this::lend), own)
                .flatMap(tests -> tests).onClose(() -> {
                    layer.close();
                    pool.close();
                    assertDoesNotThrow(observer::close);
                });
    }

    private Stream<DynamicTest> cases(String file, ThrowingConsumer<JsonNode> test) {
        return read(file).valueStream()
                .filter(one -> lists(one, "databases", database))
                .filter(one -> one.path("database").asText(database).equals(database))
                .filter(one -> !one.has("needs") || layer.has(one.get("needs").asText()))
                .map(one -> dynamicTest(database + ": " + one.get("name").asText(), () -> {
                    isolation = LEVELS.get(one.path("isolation").asText());
                    test.accept(one);
                }));
    }

    private void compare(JsonNode test) throws SQLException {
        if (hidesRollback(test)) {
            lend(test);
            return;
        }
        Throwable bare = null;
        for (String mode : MODES.stream().filter(one -> lists(test, "modes", one)).toList()) {
            ObjectNode expected = test.get("expect").deepCopy();
            if (!mode.equals("bare") && test.has("with_semel")) {
                expected.setAll((ObjectNode) test.get("with_semel"));
            }
            prepare("reset");
            commitsBeside = test.path("needs").asText().equals("guard");
            Throwable error = catchThrowable(
                    () -> assertThat(call(mode, db -> perform(db, test.get("do"), "done"))).isEqualTo("done"));
            assertThat(Throwables.causes(error)).as(mode).noneMatch(Error.class::isInstance);
            bare = mode.equals("bare") ? error : bare;
            String kind = expected.get("error").asText().replace("as_bare", bare == null ? "none" : "same");
            assertThat(error == null).as("%s: %s", mode, error).isEqualTo(kind.equals("none"));
            if (kind.equals("same")) {
                assertThat(Throwables.causes(error)).as("%s: %s", mode, bare).anyMatch(bare.getClass()::isInstance);
            }
            List<String> rows = texts(expected.get("rows"));
            assertThat(rows()).as(mode).isEqualTo(rows);
            if (!mode.equals("bare")) {
                call(mode, db -> insert(db, "retry"));
                assertThat(rows()).as(mode).isEqualTo(rows.isEmpty() ? List.of("retry") : rows);
            }
            assertThat(events).as(mode).isEqualTo(texts(expected.get("events")));
            if (commitsBeside && !mode.equals("bare")) {
                assertJoins(mode, test.get("do"));
            }
        }
    }

    private void lend(JsonNode test) throws SQLException {
        prepare("reset");
        pool.getHikariPoolMXBean().softEvictConnections();
        commitsBeside = false;
        String actions = test.get("do").toString();
        Throwable error = catchThrowable(() -> call("durable", db -> perform(db, test.get("do"), "done")));
        assertThat(Throwables.causes(error)).noneMatch(Error.class::isInstance);
        List<String> rows = rows();
        if (error == null) {
            assertThat(actions).doesNotContain("fail");
            assertThat(rows).isEqualTo(actions.contains("\"b\"") ? List.of("a", "b") : List.of("a"));
            assertThat(call("durable", db -> insert(db, "retry"))).isEqualTo("done");
        } else if (!rows.isEmpty() || hidesRollback(test)) {
            assertThat(actions.contains("[\"sql\",\"COMMIT\"]") || hidesRollback(test)).isTrue();
            assertThat(error).isInstanceOf(PendingException.class);
            assertThat(assertThrows(PendingException.class, () -> call("durable", db -> insert(db, "retry"))).held())
                    .contains("code");
        } else {
            call("durable", db -> insert(db, "retry"));
        }
        assertThat(rows()).isEqualTo(rows.isEmpty() && !hidesRollback(test) ? List.of("retry") : rows);
    }

    /** Whether the SDK must assume that writes after the case's rollback have committed. In SQLite it refuses them. */
    private boolean hidesRollback(JsonNode test) {
        return !database.equals("sqlite")
                && Stream.of("[\"sql\",\"ROLLBACK\"]", "[\"try\",[[\"sql\",\"CALL deadlock()\"]]]")
                        .anyMatch(test.get("do").toString()::contains);
    }

    /** Java refuses only the second connection's commit. Without one, its statement is part of the step. */
    private void assertJoins(String mode, JsonNode actions) throws SQLException {
        prepare("reset");
        commitsBeside = false;
        assertThrows(NumberFormatException.class, () -> call(mode, db -> "" + Long.valueOf(perform(db, actions, ""))));
        assertThat(rows()).isEmpty();
        call(mode, db -> perform(db, actions, ""));
        assertThat(rows()).containsExactly("a", "b");
    }

    private void twoStatements() throws SQLException {
        isolation = null;
        for (String mode : MODES.subList(1, MODES.size())) {
            prepare("reset");
            List<String> sent = new ArrayList<>();
            statements = sent;
            try {
                call(mode, db -> insert(db, "a"));
            } finally {
                statements = null;
            }
            assertThat(sent).as(mode).filteredOn(sql -> !sql.equals("BEGIN") && !sql.contains("items")).hasSize(2);
            assertThat(rows()).containsExactly("a");
        }
    }

    private void lateWrite() throws SQLException {
        prepare("reset");
        assertThrows(Exception.class, () -> call("durable", db -> {
            layer.sql(db, "ROLLBACK");
            return insert(db, "late");
        }));
        if (!database.equals("sqlite")) {
            assertThrows(PendingException.class, () -> call("durable", db -> insert(db, "retry")));
            assertThat(rows()).isEmpty();
        } else {
            call("durable", db -> insert(db, "retry"));
            assertThat(rows()).containsExactly("retry");
        }
    }

    private void raisedLevel() throws SQLException {
        isolation = null;
        for (String mode : MODES.subList(1, MODES.size())) {
            prepare("reset");
            assertThat(call(mode, db -> {
                insert(db, "a");
                db.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
                return "" + db.getTransactionIsolation();
            })).isEqualTo("" + Connection.TRANSACTION_SERIALIZABLE);
            assertThat(rows()).containsExactly("a");
        }
    }

    /** An error that is not definite comes after a commit that has taken effect. */
    private void failCommit(JsonNode test) throws SQLException {
        prepare("reset");
        boolean isDefinite = test.get("definite").asBoolean();
        var planned = new SQLException("planned", test.get("sqlstate").asText(), test.path("number").asInt());
        assertThat(Conflicts.refusedCommit(planned)).isEqualTo(isDefinite);
        failNextCommit(!isDefinite, planned);
        AtomicInteger calls = new AtomicInteger();
        Throwable error = catchThrowable(() -> call("receipt", db -> insert(db, "" + calls.incrementAndGet())));
        if (isDefinite && !test.get("retry").asBoolean()) {
            assertThat(Throwables.causes(error)).contains(planned);
            assertThat(record().isMissingNode()).isTrue();
        } else {
            assertThat(error).isNull();
            assertThat(rows()).containsExactly(isDefinite ? "2" : "1");
        }
    }

    private void follow(JsonNode test) throws SQLException {
        prepare("reset");
        for (JsonNode step : test.get("steps")) {
            String result = null;
            switch (step.get("do").asText()) {
                case "run" -> result = run(step);
                case "crash" -> {
                    OnFailure method = OnFailure.valueOf(step.get("on_failure").asText().toUpperCase(Locale.ROOT));
                    crashed = (Claim) layer.client.claim(request().onFailure(method).build());
                    crashed.begin();
                    crashed.suspendEnded("crashed");
                }
                case "receipt" -> observe(schema.get("receipt").asText()
                        .replace("{fingerprint}", step.get("fingerprint").asText())
                        .replace("{outcome}", HexFormat.of().formatHex(step.get("outcome").asText().getBytes(UTF_8))));
                case "sql" -> result = observe(step.get("sql").asText());
                case "resolve" ->
                    result = receipts.resolve(ResolverRequest.fromJson(record())).toJson().get("verdict").asText();
                case "state" -> result = record().path("state").asText("absent");
                case "lose_commit_answer" -> failNextCommit(true, new SQLException("connection reset", "08006"));
                case "clean_up" -> receipts.cleanUp(Duration.ofDays(1));
                default -> throw new AssertionError("unknown step " + step);
            }
            assertThat(result).as("%s", step).isEqualTo(step.path("gives").asText(result));
        }
        assertThat(rows()).isEqualTo(texts(test.get("rows")));
    }

    private String run(JsonNode step) {
        try {
            return receipts.runOnce(request().payload(step.path("request").asInt(1)).build(), String.class,
                    db -> perform(db, step.path("then"), insert(db, step.get("name").asText()))).value();
        } catch (SQLException | RuntimeException e) {
            return e instanceof ConflictException ? "conflict"
                    : e instanceof IndeterminateException ? "indeterminate" : "error";
        }
    }

    private String call(String mode, JdbcReceipts.TransactionHandler<String> body) throws SQLException {
        function = body;
        return switch (mode) {
            case "bare" -> layer.bare(body);
            case "receipt" -> receipts.runOnce(request().build(), String.class, body).value();
            default -> durable.call(null, key, "ann");
        };
    }

    private String perform(Connection db, JsonNode actions, String result) throws SQLException {
        for (JsonNode action : actions) {
            String text = action.path(1).asText();
            Transaction.Work nested = () -> perform(db, action.get(1), null);
            switch (action.get(0).asText()) {
                case "insert" -> layer.insert(db, text);
                case "sql" -> layer.sql(db, text);
                case "read" -> events.addAll(layer.sql(db, text));
                case "end" -> end(db, text);
                case "beside" -> beside(text);
                case "outside" -> Layer.execute(observer, text);
                case "peek" -> events.add("" + rows().size());
                case "fail" -> throw new ArithmeticException("planned");
                case "try" -> Optional.ofNullable(catchThrowable(nested::run))
                        .ifPresent(error -> events.add(error instanceof Exception ? "caught" : error.toString()));
                case "savepoint" -> layer.savepoint(db, nested);
                case "after_commit" -> layer.afterCommit(nested);
                default -> throw new AssertionError("unknown action " + action);
            }
        }
        return result;
    }

    /** In JDBC, closing a connection is also how to release it. */
    private static void end(Connection db, String how) throws SQLException {
        switch (how) {
            case "commit" -> db.commit();
            case "rollback" -> db.rollback();
            default -> db.close();
        }
    }

    private void beside(String sql) throws SQLException {
        if (sql.equals("COMMIT")) {
            // It is another request's. On the step's own thread, the starter would hand out the step's connection.
            CompletableFuture.runAsync(() -> assertDoesNotThrow(() -> onSecondConnection(sql))).join();
        } else {
            onSecondConnection(sql);
        }
    }

    private void onSecondConnection(String sql) throws SQLException {
        try (Connection second = layer.source.getConnection()) {
            if (commitsBeside) {
                second.setAutoCommit(false);
            }
            Layer.execute(second, sql);
            if (commitsBeside) {
                second.commit();
            }
        }
    }

    private String insert(Connection db, String name) throws SQLException {
        layer.insert(db, name);
        return name;
    }

    private void failNextCommit(boolean takesEffect, SQLException error) {
        nextCommit = db -> {
            nextCommit = null;
            Transaction.Work end = takesEffect ? db::commit : db::rollback;
            end.run();
            throw error;
        };
    }

    private Connection connect() throws SQLException {
        Connection db = pool.getConnection();
        if (isolation != null) {
            db.setTransactionIsolation(isolation);
        }
        if (statements != null) {
            return recording(Connection.class, db, statements);
        }
        return nextCommit == null ? db : intercept(Connection.class, db, "commit", () -> nextCommit.handle(db));
    }

    private static <T> T recording(Class<T> type, Object target, List<String> sent) {
        return proxy(type, (proxy, method, arguments) -> {
            if (method.getName().matches("prepare.*|execute.*|addBatch") && arguments != null) {
                sent.addAll(List.of(arguments[0].toString().split(";")));
            }
            Object result = method.invoke(target, arguments);
            return method.getName().equals("createStatement") ? recording(Statement.class, result, sent) : result;
        });
    }

    private static <T> T intercept(Class<T> type, T target, String name, Callable<?> instead) {
        return proxy(type, (proxy, method, arguments) ->
                method.getName().equals(name) ? instead.call() : method.invoke(target, arguments));
    }

    private static <T> T proxy(Class<T> type, InvocationHandler calls) {
        InvocationHandler handler = (proxy, method, arguments) -> {
            try {
                return calls.invoke(proxy, method, arguments);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        };
        return type.cast(Proxy.newProxyInstance(Layer.class.getClassLoader(), new Class<?>[] {type}, handler));
    }

    private void prepare(String part) throws SQLException {
        for (JsonNode sql : schema.get(part)) {
            Layer.execute(observer, sql.asText());
        }
        events.clear();
        key = UUID.randomUUID().toString();
    }

    private RunRequest.Builder request() {
        return RunRequest.builder().operation("suite").key(key).payload(1).maxWait(Duration.ofSeconds(30));
    }

    private JsonNode record() {
        return layer.client.find(new RecordId(null, null, "suite", key));
    }

    private String observe(String sql) throws SQLException {
        return String.join(",", Layer.execute(observer, crashed == null ? sql
                : sql.replace("{id}", crashed.downstreamKey()).replace("{fence}", "" + crashed.fence())));
    }

    private List<String> rows() throws SQLException {
        return Layer.execute(observer, "SELECT name FROM items ORDER BY name");
    }

    private static boolean lists(JsonNode test, String member, String value) {
        return !test.has(member) || texts(test.get(member)).contains(value);
    }

    private static List<String> texts(JsonNode array) {
        return array.valueStream().map(JsonNode::asText).toList();
    }
}
