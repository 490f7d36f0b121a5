package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.jdbc.JpaSession;
import dev.semel.internal.jdbc.ReceiptScope;
import dev.semel.internal.stored.CanonicalJson;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.Outcomes;
import java.lang.reflect.Type;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;

/** What the filter and the starter need from the client. Not for applications: it may change in any release. */
public final class MiddlewareSupport {
    private MiddlewareSupport() {
    }

    /** The store's answer in the API's form, with a begun claim if it was granted. */
    public record Answer(JsonNode json, Optional<Claim> claim) {
        public boolean is(String kind) {
            return json.path("answer").asText().equals(kind);
        }

        /** The outcome of a completed key. */
        public Outcome outcome() {
            return json.path("not_stored").asBoolean() ? Outcome.notStored(0) : Outcomes.fromJson(json.path("outcome"));
        }
    }

    /** The body of a claim that promises no receipt. {@code never_retake} lets the answer name another record. */
    public static ObjectNode prepare(SemelClient client, RunRequest request) {
        return client.prepare(request.requireNoReceipt()).put("never_retake", true);
    }

    /** For a handler that runs inside {@link #openReceipt}. */
    public static ObjectNode prepareWithReceipt(SemelClient client, RunRequest request) {
        return client.prepare(request);
    }

    /** Reports an exception that may have followed an effect. The advice is added to the record's reason. */
    public static void suspend(Claim claim, Throwable error, String advice) {
        claim.suspendAfter(error, advice);
    }

    /**
     * Claims and begins in one call, and waits for a concurrent attempt as long as the request says. The caller claims
     * again after a provisional answer, so that one ends no run for the hooks.
     */
    public static Answer claim(SemelClient client, RunRequest request, ObjectNode body, String eventOperation,
            Map<String, String> trace, Set<String> provisional) {
        Api run = client.api().forRun(eventOperation, trace);
        ClaimAnswer answer = ClaimAnswer.await(client, run, body.put("staged", false), request.maxWait(), provisional);
        Claim claim = answer.is("new") ? new Claim(client, answer) : null;
        if (claim != null) {
            claim.enter(false);
        }
        return new Answer(answer.json(), Optional.ofNullable(claim));
    }

    /** The record without its outcome, or a missing node if the token finds none. */
    public static JsonNode find(SemelClient client, JsonNode record) {
        return client.find(RecordId.fromJson(record));
    }

    /** Like {@link Fingerprint#ofJson}, but empty if exponents expand the text beyond the limit. */
    public static Optional<Fingerprint> fingerprintJson(String json, long maxBytes, String... ignore) {
        return CanonicalJson.bounded(json, maxBytes, ignore).map(Fingerprint::ofCanonicalJson);
    }

    /** A transaction in which a claim's receipt is locked. Closing it without a commit rolls back. */
    public static final class Receipt {
        private final JdbcReceipts receipts;
        private final Grant claim;
        private final ReceiptOwner.OpenReceipt open;

        private Receipt(JdbcReceipts receipts, Grant claim, ReceiptOwner.OpenReceipt open) {
            this.receipts = receipts;
            this.claim = claim;
            this.open = open;
        }

        /** The outcome that an earlier attempt committed. If there is one, the handler must not run. */
        public Optional<Outcome> earlier() {
            return Optional.ofNullable(open.earlier);
        }

        public void commit(Outcome outcome) throws SQLException {
            // Once the commit has begun, Spring may roll back before the receipt is looked at.
            open.flush();
            RuntimeException hookError = open.commit(outcome);
            if (hookError != null) {
                throw hookError;
            }
        }

        /**
         * Returns whether a first attempt was rolled back, and a fence row now proves that it had no effect. The
         * failure is the handler's exception, or null.
         */
        public boolean close(Throwable failure) {
            open.failure = failure;
            open.close();
            if (claim.hasCommittedReceipt || claim.isRecovering() || claim.isNested()) {
                return false;
            }
            // Under open-in-view, waiting for a second connection could exhaust the pool.
            JpaSession.all().forEach(JpaSession::releaseConnection);
            return receipts.fenceOffEarlier(claim);
        }
    }

    /** A null fingerprint is the claim's own. */
    public static Receipt openReceipt(JdbcReceipts receipts, Claim claim, String fingerprint) throws SQLException {
        if (receipts.joinable() != null) {
            throw new ConfigurationException("A handler with onFailure = RECEIPT starts its own transaction. "
                    + "Remove the one that a filter, interceptor, aspect or test puts around it.");
        }
        return new Receipt(receipts, claim.grant, new ReceiptRun(receipts, claim, fingerprint).routine.open());
    }

    /** Like {@code runOnce}. Without {@code awaitsCommit}, the handler is known to leave an open transaction alone. */
    public static <E extends Throwable> RunResult<Object> run(
            SemelClient client, RunRequest request, Type type, boolean awaitsCommit, Handler<Object, E> handler)
            throws E {
        return client.run(request, type, awaitsCommit, handler);
    }

    public static RunResult<Object> runWithReceipt(
            JdbcReceipts receipts, RunRequest request, Type type, Handler<Object, SQLException> handler)
            throws SQLException {
        return receipts.run(request, receipts.codec().resultType(type), claim -> connection -> handler.handle(claim));
    }

    /** The same receipts, whose own transactions have this JDBC isolation level and timeout; -1 is the default. */
    public static JdbcReceipts withTransaction(JdbcReceipts receipts, int isolation, int timeoutSeconds) {
        return new JdbcReceipts(receipts, isolation, timeoutSeconds);
    }

    /** Says that the data source beans do not ask {@link ReceiptScope#connectionFor}, although they could. */
    public static void noteUnjoinedDataSources(SemelClient client) {
        client.hasUnjoinedDataSources = true;
    }

    public static void completeAfterCommit(Claim claim, Outcome outcome) {
        claim.completeAfterCommit(outcome);
    }

    /** Whether the outcome is still being sent, rather than refused for good. */
    public static boolean isQueued(UnrecordedException error) {
        return error.getCause() instanceof SemelException cause && !Report.isFinal(cause);
    }

    /** Gives receipts the application's PlatformTransactionManagers. */
    public static void useTransactionManagers(SemelClient client, Supplier<List<?>> managers) {
        client.transactionManagers = managers;
    }

    /** Lets {@link KeyRequest#principal} take user objects. The function returns null for one that it cannot name. */
    public static void useUserIds(SemelClient client, Function<Object, String> ids) {
        client.userIds = ids;
    }

    /** The check gets the operation and the former names of each status and cancel, and throws to refuse it. */
    public static void useOperationCheck(SemelClient client, Consumer<List<String>> check) {
        client.operationCheck = check;
    }

    /** Replays only to this caller. Others get a conflict, or with {@code ownKeys} their own record. */
    public static void bindCaller(RunRequest.Builder request, String caller, boolean ownKeys) {
        request.bindCaller(caller, ownKeys);
    }

    /** What a consumer does about an exception that its handler did not throw. */
    public static MessageConsumer.Action actionFor(Exception error) {
        return MessageConsumer.actionFor(error);
    }

    /** Whether it is a refusal, or comes from a call of a durable function. */
    public static boolean isAnswerable(SemelException error) {
        return error instanceof DeclinedException || DurableFunction.hasThrown(error);
    }

    /** Whether it comes from {@link DurableFunction#result}, and says that the user has no call with the key. */
    public static boolean isUnknownCall(SemelException error) {
        return DurableFunction.isUnknownCall(error);
    }

    public static void stopWorker(SemelClient client) {
        client.stopWorker();
    }

    public static int queuedReports(SemelClient client) {
        return client.reports().size();
    }

    public static void checkHealth(SemelClient client) {
        client.checkHealth();
    }
}
