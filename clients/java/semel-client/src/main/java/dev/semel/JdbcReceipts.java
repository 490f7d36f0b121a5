package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import dev.semel.internal.OptionalLibraries;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.JdbcTransaction;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.internal.jdbc.ReceiptTable;
import dev.semel.internal.jdbc.SpringTransaction;
import dev.semel.internal.jdbc.Transaction;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.ValueCodec;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.sql.DataSource;

/**
 * Exactly one effect in your own PostgreSQL, MySQL, MariaDB or SQLite database, or H2 in tests. The change and its
 * receipt commit in one transaction, so the database can always say whether it happened, and a retry settles any crash.
 * An open Spring transaction on the same data source is joined.
 *
 * <p>The transaction must be the operation's whole effect. Put anything else, such as mail, in an outbox row.
 *
 * <p>Write only through the handler's connection or Spring's transaction. JPA needs the starter or an open transaction.
 * {@code REQUIRES_NEW} and {@code NOT_SUPPORTED} are refused. Writes through another connection, entity manager or
 * thread are outside the transaction, so a retry repeats them.
 *
 * <p>Unless it has joined a transaction or runs under open-in-view, the handler is called up to five times after a
 * serialization failure, a deadlock, MariaDB's error 1020, or a lost commit that left no receipt.
 *
 * <p>Let those errors propagate, and send no {@code COMMIT} or {@code ROLLBACK}. If the transaction ends inside the
 * handler, as after a MySQL deadlock that it catches, later writes may commit without a receipt. The handler then
 * never runs again: its key is completed without a result, and a durable function's step is held.
 *
 * <p>A failure with a joined receipt rolls the whole transaction back, even if you catch the exception. If that
 * transaction rolls back later, the enclosing run fails unless it repeats the call, and an enclosing handler's status
 * below 400 becomes 502. After a caught SQL error on PostgreSQL, the commit throws. The key stays in progress until the
 * transaction ends, and its lease is renewed for about 10 minutes after the handler returns.
 */
public final class JdbcReceipts implements Resolver {
    private static final int PAGE_SIZE = 1000;
    private static final String ACTOR = "jdbc-receipts";
    /** The reasons to hold a step that no receipt can settle. */
    private static final Set<String> OFF_PATH = Set.of("diverged", "passed", "stopped", "overdue");
    private static final Duration SETTLE_PAUSE = Duration.ofMillis(100);

    private final SemelClient client;
    private final DataSource dataSource;
    private final ReceiptTable table;
    private final boolean adopt;
    private final int isolation;
    private final int timeoutSeconds;

    private JdbcReceipts(Builder builder) {
        client = builder.client;
        dataSource = OptionalLibraries.SPRING_JDBC ? SpringTransaction.target(builder.dataSource) : builder.dataSource;
        table = new ReceiptTable(builder.table, builder.lockTimeout, builder.idleTimeout);
        adopt = builder.adopt;
        isolation = Transaction.DEFAULT;
        timeoutSeconds = Transaction.DEFAULT;
    }

    JdbcReceipts(JdbcReceipts usual, int isolation, int timeoutSeconds) {
        this.client = usual.client;
        this.dataSource = usual.dataSource;
        this.table = usual.table;
        this.adopt = usual.adopt;
        this.isolation = isolation;
        this.timeoutSeconds = timeoutSeconds;
    }

    /** Writes through this connection or Spring. Unless joined, it is called again after a serialization failure. */
    @FunctionalInterface
    public interface TransactionHandler<T> {
        T handle(Connection connection) throws SQLException;
    }

    public static JdbcReceipts create(SemelClient client, DataSource dataSource) {
        return builder(client, dataSource).build();
    }

    /** The data source must reach the primary, and hand out connections that are in no transaction. */
    public static Builder builder(SemelClient client, DataSource dataSource) {
        return new Builder(client, dataSource);
    }

    /** Creates the receipts table if it does not exist. */
    public void createTable() throws SQLException {
        try (Transaction transaction = open()) {
            table.create(transaction.connection());
            transaction.commit();
        }
    }

    /**
     * Runs the handler in a transaction, or replays its value. An exception from the handler rolls back, and a
     * retry runs. After a crash, the retry takes the key over and finds the receipt if there is one.
     */
    public <T> RunResult<T> runOnce(RunRequest request, Class<T> type, TransactionHandler<T> handler)
            throws SQLException {
        return run(request, client.codec().resultType(type), claim -> handler);
    }

    /** Like {@link #runOnce(RunRequest, Class, TransactionHandler)}, building the request in place. */
    public <T> RunResult<T> runOnce(Consumer<RunRequest.Builder> request, Class<T> type, TransactionHandler<T> handler)
            throws SQLException {
        return runOnce(RunRequest.of(request), type, handler);
    }

    /** Like {@link #runOnce(RunRequest, Class, TransactionHandler)}, for a generic result type. */
    public <T> RunResult<T> runOnce(RunRequest request, TypeReference<T> type, TransactionHandler<T> handler)
            throws SQLException {
        return run(request, client.codec().resultType(type.getType()), claim -> handler);
    }

    /** Answers from the table. A missing receipt means no effect only if the attempt promised one or is adopted. */
    @Override
    public Verdict resolve(ResolverRequest request) throws SQLException {
        boolean promised = adopts(request) || request.onFailure().equals(Optional.of(OnFailure.RECEIPT));
        Optional<ReceiptTable.Row> receipt = findReceipt(request, promised);
        if (receipt.isPresent()) {
            Verdict completed = Verdict.completed(receipt.get().outcome(), "found its receipt in " + table);
            return request.wantsReceiptFence() ? completed.withReceiptFence(receipt.get().fence()) : completed;
        }
        String evidence = "no receipt for this request in " + table + "; earlier owners cannot commit";
        return promised ? Verdict.missingReceipt(evidence, adopts(request)) : Verdict.unknown();
    }

    private boolean adopts(ResolverRequest request) {
        return adopt && request.onFailure().isEmpty();
    }

    private Optional<ReceiptTable.Row> findReceipt(ResolverRequest request, boolean fenceOff) throws SQLException {
        try (Transaction transaction = open()) {
            ReceiptTable.Row receipt = table.lock(transaction.connection(), request.downstreamKey());
            if (receipt.outcome() == null) {
                if (!fenceOff) {
                    return Optional.empty();
                }
                // The version is a log position: above every earlier fence and below every later one.
                table.fenceOff(transaction.connection(), request.downstreamKey(), request.version());
            }
            transaction.commit();
            return Optional.of(receipt)
                    .filter(row -> row.outcome() != null && request.fingerprints().contains(row.fingerprint()));
        }
    }

    /**
     * Deletes receipts older than the evidence window, except those of keys that are open in any tenant, and returns
     * how many. Needs the {@code reconcile} permission.
     */
    public long cleanUp(Duration evidenceWindow) throws SQLException {
        if (evidenceWindow.toMillis() <= 0) {
            throw new IllegalArgumentException("evidenceWindow must be positive");
        }
        long deleted = 0;
        String after = "";
        while (true) {
            List<String> page;
            try (Transaction transaction = open()) {
                page = table.findOlderThan(transaction.connection(), evidenceWindow, after, PAGE_SIZE);
            }
            if (page.isEmpty()) {
                return deleted;
            }
            Set<String> closed = closedAmong(page);
            try (Transaction transaction = open()) {
                deleted += table.deleteIfOlderThan(transaction.connection(), evidenceWindow, closed);
                transaction.commit();
            }
            after = page.get(page.size() - 1);
        }
    }

    private Set<String> closedAmong(List<String> downstreamKeys) {
        ObjectNode query = Wire.object();
        downstreamKeys.forEach(query.putArray("downstream_keys")::add);
        JsonNode open = client.api().call("open-keys", query).path("open");
        if (!open.isArray()) {
            throw Wire.malformed("open");
        }
        Set<String> closed = new HashSet<>(downstreamKeys);
        open.forEach(key -> closed.remove(key.asText()));
        return closed;
    }

    private ObjectNode prepare(RunRequest request) {
        RecoveryOptions recovery = request.recovery();
        if (recovery.resendFor() != null || recovery.onFailure() != null && recovery.onFailure() != OnFailure.RECEIPT) {
            throw new ConfigurationException("JdbcReceipts sets RECEIPT itself. Remove onFailure and resendFor.");
        }
        return client.prepare(request).put("on_failure", "receipt");
    }

    <T> RunResult<T> run(RunRequest request, JavaType type, Function<Claim, TransactionHandler<T>> handler)
            throws SQLException {
        List<Exception> errors = new ArrayList<>();
        ClaimAnswer answer = claim(() -> client.ask(prepare(request), request.maxWait()), errors::add);
        try {
            if (!answer.is("new")) {
                RunResult<T> replay = answer.replay(codec(), type);
                JoinedReceipts.returned(answer.id());
                return replay;
            }
        } catch (IndeterminateException e) {
            errors.forEach(e::addSuppressed);
            throw e;
        }
        try (Claim claim = new Claim(client, answer)) {
            claim.begin();
            return new ReceiptRun(this, claim, null).run(type, handler.apply(claim));
        }
    }

    /** Claims a key or a step, and again after settling a held one from its receipt. */
    ClaimAnswer claim(Supplier<ClaimAnswer> ask, Consumer<Exception> onError) {
        for (int tries = 1; ; tries++) {
            ClaimAnswer answer = ask.get();
            try {
                if (!answer.is("indeterminate") || OFF_PATH.contains(answer.json().path("held").asText())
                        || !Protocol.mayTryAgain(tries) || !settle(answer)) {
                    return answer;
                }
            } catch (SQLException | SemelException e) {
                onError.accept(e);
                return answer;
            }
        }
    }

    /** Completes a held key that has a receipt, or frees an adopted one without. False if it stays held. */
    private boolean settle(ClaimAnswer answer) throws SQLException {
        Api api = client.api();
        RecordId id = answer.id();
        ObjectNode command = id.command().put("actor", ACTOR);
        Stream.of("", answer.claim().path("service").asText()).distinct().forEach(command.putArray("services")::add);
        try {
            JsonNode current = api.call("get", id.command());
            if (!current.path("state").asText().equals("indeterminate")) {
                return true;
            }
            // Read first, so that retries of a held key do not get in its resolver's way.
            ResolverRequest held = ResolverRequest.fromJson(current);
            if (!adopts(held) && findReceipt(held, false).isEmpty()) {
                return false;
            }
            // Concurrent retries share one investigation. A new one would invalidate the others' version.
            // A step has no concurrent retries, and only this answer says whether to report its receipt's fence.
            if (!current.hasNonNull("investigation") || current.has("step_count")) {
                long lease = table.lockTimeout().plusSeconds(1).toMillis();
                current = api.call("investigate", command.deepCopy().put("lease_ms", lease));
            }
            ResolverRequest question = ResolverRequest.fromJson(current);
            Verdict verdict = resolve(question);
            ObjectNode body = command
                    .put("version", Long.toString(question.version()))
                    .put("request_id", UUID.randomUUID().toString())
                    .setAll(verdict.toJson());
            verdict.outcome().ifPresentOrElse(outcome ->
                    Outcomes.sendWithFallback(outcome, json -> api.call("resolve", body.set("outcome", json))),
                    () -> api.call("resolve", body));
        } catch (SemelException e) {
            if (!Set.of("version_changed", "wrong_state", "not_found").contains(e.code())) {
                throw e;
            }
            // Another caller is settling the same key.
            Api.sleep(SETTLE_PAUSE.toNanos());
        }
        return true;
    }

    /** Stops earlier attempts from committing. Returns false if the key has a receipt, or if that is unknown. */
    boolean fenceOffEarlier(Grant claim) {
        try (Transaction transaction = open()) {
            if (table.lock(transaction.connection(), claim.downstreamKey()).outcome() != null) {
                return false;
            }
            table.fenceOff(transaction.connection(), claim.downstreamKey(), claim.fence);
            transaction.commit();
            return true;
        } catch (SQLException | RuntimeException e) {
            Log.warn("Could not read a receipt, so its key stays open for a retry. " + e.getMessage());
            return false;
        }
    }

    /** The receipt that a handler which has failed has committed itself, with COMMIT as SQL. Empty if unknown. */
    Optional<Outcome> committedBy(Grant claim) {
        try (Transaction transaction = open()) {
            ReceiptTable.Row row = table.read(transaction.connection(), claim.downstreamKey());
            return Optional.ofNullable(row.outcome()).filter(outcome -> row.fence() == claim.fence);
        } catch (SQLException | RuntimeException e) {
            Log.warn("Could not read the receipt of a step that has failed. " + e.getMessage());
            return Optional.empty();
        }
    }

    SemelClient client() {
        return client;
    }

    ReceiptTable table() {
        return table;
    }

    ValueCodec codec() {
        return client.codec();
    }

    Connection joinable() throws SQLException {
        return OptionalLibraries.SPRING_JDBC ? SpringTransaction.joinable(dataSource) : null;
    }

    DataSource dataSource() {
        return dataSource;
    }

    int isolation() {
        return isolation;
    }

    /** {@link ReceiptTable#insertNew} configures this transaction. */
    Transaction beginForHandler(int level) throws SQLException {
        return OptionalLibraries.SPRING_JDBC
                ? SpringTransaction.begin(dataSource, client.transactionManagers.get(), level, timeoutSeconds)
                : JdbcTransaction.begin(dataSource, level);
    }

    private Transaction open() throws SQLException {
        Transaction transaction = JdbcTransaction.begin(dataSource, Transaction.DEFAULT);
        try {
            table.configure(transaction.connection());
            return transaction;
        } catch (SQLException | RuntimeException e) {
            transaction.close();
            throw e;
        }
    }

    /** Configures receipts. */
    public static final class Builder {
        private final SemelClient client;
        private final DataSource dataSource;
        private String table = "semel_receipts";
        private Duration lockTimeout;
        private Duration idleTimeout;
        private boolean adopt;

        private Builder(SemelClient client, DataSource dataSource) {
            this.client = requireNonNull(client, "client");
            this.dataSource = requireNonNull(dataSource, "dataSource");
        }

        /** The table's name, with an optional schema. Default: {@code semel_receipts}. */
        public Builder table(String table) {
            if (!table.matches("[A-Za-z_]\\w{0,62}(\\.[A-Za-z_]\\w{0,62})?")) {
                throw new IllegalArgumentException("table must look like semel_receipts or billing.receipts");
            }
            this.table = table;
            return this;
        }

        /** How long to wait for a receipt's row, and PostgreSQL's {@code lock_timeout}. Default: 5 s where unset. */
        public Builder lockTimeout(Duration timeout) {
            this.lockTimeout = RunRequest.duration("lockTimeout", timeout, 1);
            return this;
        }

        /** How long a paused handler may keep its PostgreSQL transaction idle. Default: 30 s where unset. */
        public Builder idleTimeout(Duration timeout) {
            this.idleTimeout = RunRequest.duration("idleTimeout", timeout, 1);
            return this;
        }

        /**
         * Vouches that attempts which declared no recovery method, such as those of SDK 0.2.0, wrote their receipts
         * to this table too. Without it, a missing receipt does not free their keys. Needs {@code reconcile}.
         */
        public Builder adopt(boolean adopt) {
            this.adopt = adopt;
            return this;
        }

        public JdbcReceipts build() {
            JdbcReceipts receipts = new JdbcReceipts(this);
            // A worker in a process of its own may never run a step.
            client.addTable(List.of(receipts.dataSource, table), receipts::cleanUp);
            return receipts;
        }
    }
}
