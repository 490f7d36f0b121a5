package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Background;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.JoinedReceipts;
import dev.semel.internal.transport.Api;
import dev.semel.internal.transport.ClusterPin;
import dev.semel.internal.values.CallContext;
import dev.semel.internal.values.ValueCodec;
import java.lang.reflect.Type;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.LongSupplier;
import java.util.function.Supplier;

/**
 * A client of a Semel cluster. Thread-safe: create one and share it. Register its durable functions with {@link
 * DurableFunctions}.
 *
 * <pre>{@code
 * DurableFunctions functions = DurableFunctions.of(SemelClient.create());
 * DurableFunction<Order, String> pay = functions.register("pay", Order.class, String.class, (steps, order) ->
 *         steps.resend("charge", Duration.ofHours(23), String.class, key -> provider.charge(order, key)));
 * functions.startWorker();
 * String charge = pay.call(order, idempotencyKey, userId);
 * }</pre>
 */
public final class SemelClient implements AutoCloseable {
    private static final int MAX_TABLES = 64;

    /** The receipt tables that the worker cleans up, by data source and name. */
    final Map<List<Object>, Table> tables = new ConcurrentHashMap<>();
    private final ClusterPin pin;
    private final ReportQueue reports;
    private final boolean failureDetails;
    private final Api api;
    private final ValueCodec codec;
    private final String tenant;
    private final String service;
    private final Background background = new Background();
    private final AtomicReference<Worker> worker = new AtomicReference<>();
    /** Set by the starter if it has found no bean with steps, and so has left the data sources alone. */
    volatile boolean hasUnjoinedDataSources;
    /** Null without a context hook. */
    volatile CallContext<?> context;
    /** Tests let the machine sleep by replacing this. */
    volatile LongSupplier wallMillis = System::currentTimeMillis;
    private volatile boolean closed;
    // Set by the starter.
    volatile Supplier<List<?>> transactionManagers = List::of;
    volatile Function<Object, String> userIds = user -> null;
    volatile Consumer<List<String>> operationCheck = operations -> { };

    SemelClient(ClusterPin pin, Api api, ReportQueue reports, ValueCodec codec, String tenant, String service,
            boolean failureDetails) {
        this.pin = pin;
        this.reports = reports;
        this.failureDetails = failureDetails;
        this.api = api;
        this.codec = codec;
        this.tenant = tenant;
        this.service = service;
    }

    /** A table of receipts, which belongs to a higher layer. */
    interface Table {
        long cleanUp(Duration evidenceWindow) throws SQLException;
    }

    /** The worker for durable functions, which belongs to a higher layer. */
    interface Worker {
        /** Takes no more calls, and waits up to the drain timeout for those that it runs. */
        void stop();

        /** All names of the durable function that has this one, or none. */
        List<String> namesOf(String operation);
    }

    /** Creates a client from the {@code SEMEL_*} environment variables. */
    public static SemelClient create() {
        return builder().build();
    }

    public static SemelClientBuilder builder() {
        return new SemelClientBuilder(System.getenv());
    }

    /**
     * Runs the handler and records its value, or replays the value of an earlier run. Values are stored as JSON;
     * use {@code Outcome.class} for raw bytes and {@code Void.class} for none. Inside a Spring transaction, the value
     * is recorded after the commit, and a rollback counts as a failure.
     *
     * @throws E the handler's own exception. Unless it is a {@link NoEffectException}, the key is indeterminate, and
     *     {@link OnFailure} decides whether a retry runs.
     * @throws UnrecordedException if the handler returned but its value could not be recorded
     * @throws SemelException of any other kind if the handler did not run
     */
    public <T, E extends Throwable> RunResult<T> runOnce(RunRequest request, Class<T> type, Handler<T, E> handler)
            throws E {
        return run(request, type, true, handler);
    }

    /** Like {@link #runOnce(RunRequest, Class, Handler)}, building the request in place. */
    public <T, E extends Throwable> RunResult<T> runOnce(
            Consumer<RunRequest.Builder> request, Class<T> type, Handler<T, E> handler) throws E {
        return run(RunRequest.of(request), type, true, handler);
    }

    /** Like {@link #runOnce(RunRequest, Class, Handler)}, for a generic result type. */
    public <T, E extends Throwable> RunResult<T> runOnce(
            RunRequest request, TypeReference<T> type, Handler<T, E> handler) throws E {
        return run(request, type.getType(), true, handler);
    }

    /**
     * Claims a key for work that does not fit in one handler. Call {@link Claim#begin} before the first effect, and
     * always close the claim. Throws as {@code runOnce} does if the key is neither free nor replayable.
     */
    public ClaimResult claim(RunRequest request) {
        return resultOf(ask(prepare(request), request.maxWait()));
    }

    /** Tells what has become of a key, without running it. */
    public KeyStatus status(Consumer<KeyRequest> key) {
        return KeyStatus.fromAnswer(askAbout("key-status", key));
    }

    /**
     * Makes sure that no request runs with a key, unless an effect has begun. It has succeeded only if the result
     * {@link KeyStatus#isCancelled}; any other state tells what has happened instead.
     *
     * @throws SemelException if there is no answer. The key may be cancelled all the same, so call this again.
     */
    public KeyStatus cancel(Consumer<KeyRequest> key) {
        return KeyStatus.fromAnswer(askAbout("cancel", key));
    }

    /**
     * Makes the waiting calls of durable functions with this label due now, and returns how many. A wake carries no
     * message, so a lost, repeated or forged one can only cost time. It never releases a held call.
     */
    public int wake(String label, Object value) {
        OutcomeLabels stored = new OutcomeLabels(MissingNode.getInstance(), MissingNode.getInstance());
        stored.add(label, value);
        ObjectNode body = Wire.object().put("tenant", tenant);
        stored.addTo(body);
        // No call has an empty label.
        return body.has("labels") ? woken(api.call("wake", body)) : 0;
    }

    /** Like {@link #wake(String, Object)}, for one call, which is named as for {@link #status}. */
    public int wake(Consumer<KeyRequest> key) {
        return woken(askAbout("wake", key));
    }

    private static int woken(JsonNode answer) {
        return answer.path("woken").asInt();
    }

    private JsonNode askAbout(String verb, Consumer<KeyRequest> key) {
        KeyRequest request = new KeyRequest();
        key.accept(request);
        ObjectNode body = request.toJson(tenant, userIds, verb.equals("cancel"));
        List<String> given = request.operations();
        operationCheck.accept(given);
        // A call may be recorded under any name of its function.
        List<String> names = Optional.ofNullable(worker.get()).map(own -> own.namesOf(given.get(0))).orElse(List.of());
        names.stream().filter(name -> !given.contains(name)).forEach(body.withArray("formerly")::add);
        if (!names.isEmpty() && body.withArray("formerly").isEmpty()) {
            // That tells the store that the name is not misspelled.
            body.withArray("formerly").add(given.get(0));
        }
        return api.call(verb, body);
    }

    ClaimAnswer ask(ObjectNode body, Duration maxWait) {
        Api run = api.forRun(body.at("/record/operation").asText(), Map.of());
        return ClaimAnswer.await(this, run, body, maxWait, Set.of());
    }

    /** Throws unless the key is free or replayable. */
    ClaimResult resultOf(ClaimAnswer answer) {
        return answer.is("new") ? new Claim(this, answer) : Replay.fromAnswer(answer.json());
    }

    /** Accepts this cluster after a {@code cluster_changed} error, once you know that it is the intended restore. */
    public void trustCluster(String clusterId) {
        pin.trust(requireNonNull(clusterId, "clusterId"));
    }

    /** Stops new claims, waits up to {@code drainTimeout} for handlers and their reports, and logs what is left. */
    @Override
    public void close() {
        closed = true;
        reports.close();
    }

    <T, E extends Throwable> RunResult<T> run(
            RunRequest request, Type declared, boolean awaitsCommit, Handler<T, E> handler) throws E {
        requireNonNull(handler, "handler");
        JavaType type = codec.resultType(declared);
        ClaimAnswer answer = ask(prepare(request.requireNoReceipt()), request.maxWait());
        if (!answer.is("new")) {
            return answer.replay(codec, type);
        }
        try (Claim claim = new Claim(this, answer)) {
            claim.begin();
            T value = invoke(claim, handler);
            if (claim.isOpen() && awaitsCommit) {
                claim.completeAfterCommit(outcomeOf(value, type));
            } else if (claim.isOpen()) {
                claim.complete(outcomeOf(value, type));
            }
            return new RunResult<>(value, false);
        }
    }

    private static <T, E extends Throwable> T invoke(Claim claim, Handler<T, E> handler) throws E {
        try (JoinedReceipts receipts = new JoinedReceipts()) {
            T value = handler.handle(claim);
            receipts.requireNoneUndone();
            return value;
        } catch (Throwable e) {
            if (claim.isOpen()) {
                claim.fail(e);
            }
            throw e;
        }
    }

    private Outcome outcomeOf(Object value, JavaType type) {
        try {
            return codec.encode(value, type);
        } catch (IllegalArgumentException e) {
            Log.warn("Completing a key without its result: " + e.getMessage());
            return Outcome.notStored(200);
        }
    }

    ObjectNode prepare(RunRequest request) {
        requireOpen();
        return request.toClaim(tenant, service, codec);
    }

    /** An exception's message may quote the request. */
    String reasonFor(Throwable error) {
        return failureDetails ? error.toString() : error.getClass().getName();
    }

    Worker worker(Supplier<Worker> create) {
        return worker.updateAndGet(known -> known == null ? create.get() : known);
    }

    void addTable(List<Object> id, Table table) {
        if (tables.size() < MAX_TABLES) {
            tables.put(id, table);
        }
    }

    void stopWorker() {
        Optional.ofNullable(worker.get()).ifPresent(Worker::stop);
    }

    private void requireOpen() {
        if (closed) {
            throw new IllegalStateException("This SemelClient is closed");
        }
    }

    /** False if the two clients are known to use different clusters. */
    boolean mayShareCluster(SemelClient other) {
        return pin.expectation().isEmpty() || pin.expectation().equals(other.pin.expectation());
    }

    boolean isClosed() {
        return closed;
    }

    String principalText(Object principal) {
        return new KeyRequest().principal(principal).principalText(userIds);
    }

    /** Throws unless a linearizable read is answered and new claims are admitted. */
    void checkHealth() {
        RecordId unused = new RecordId(tenant, null, "semel.health", "health");
        reports.admit(unused);
        find(unused);
    }

    /** The record, or a missing node. */
    JsonNode find(RecordId id) {
        try {
            return api.callFailingFast("get", id.command());
        } catch (SemelException e) {
            // A token may be limited to other operations.
            if (!Set.of("not_found", "forbidden").contains(e.code())) {
                throw e;
            }
            return MissingNode.getInstance();
        }
    }

    String tenant() {
        return tenant;
    }

    String service() {
        return service;
    }

    ReportQueue reports() {
        return reports;
    }

    Api api() {
        return api;
    }

    ValueCodec codec() {
        return codec;
    }

    Clock newClock() {
        return new Clock(wallMillis);
    }

    Background background() {
        return background;
    }
}
