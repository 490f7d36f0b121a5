package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.core.type.TypeReference;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.internal.stored.DownstreamUuid;
import java.io.Serializable;
import java.lang.reflect.Type;
import java.math.BigInteger;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * Runs each effect of a {@link DurableFunction} at most once. Put each in a step: code outside steps may run again.
 *
 * <p>A step that has finished is not run again, and a retry gets its stored result. For a definite refusal, such as a
 * declined card, throw {@link DeclinedException}, which is stored too. Any other exception ends the attempt, even if
 * you catch it. To run steps side by side, use {@link #map}.
 *
 * <pre>{@code
 * long order = steps.transaction("order", receipts, long.class, db -> insertOrder(db, cart));
 * Charge charge = steps.resend("charge", Duration.ofHours(23), Charge.class, key -> provider.charge(order, key));
 * steps.optional().once("mail", () -> mailer.confirm(order));
 * }</pre>
 */
public final class Steps {
    private static final int DEFAULT_LIMIT = 8;
    private static final List<Class<?>> ID_TYPES =
            List.of(String.class, Short.class, Integer.class, Long.class, BigInteger.class, UUID.class);

    private final DurableSteps source;
    private final List<String> ids;

    Steps(DurableSteps source, List<String> ids) {
        this.source = source;
        this.ids = ids;
    }

    /** An effect without a result. */
    @FunctionalInterface
    public interface Action<E extends Exception> {
        void run() throws E;
    }

    /** An effect with a result. */
    @FunctionalInterface
    public interface Call<T, E extends Exception> {
        T call() throws E;
    }

    /** A call to a provider, which must be sent this idempotency key. */
    @FunctionalInterface
    public interface KeyedCall<T, E extends Exception> {
        T call(String idempotencyKey) throws E;
    }

    /** Runs the steps for one item of {@link #map}. */
    @FunctionalInterface
    public interface ItemCall<I, T, E extends Exception> {
        T call(I item) throws E;
    }

    /** The effect for one item of {@link #each}. The key is that item's own, for a provider that takes one. */
    @FunctionalInterface
    public interface ItemAction<I, E extends Exception> {
        void run(I item, String idempotencyKey) throws E;
    }

    /**
     * The outcomes of the items of {@link #each}, in all attempts together. If a person has resolved the step without
     * its counts, reading one throws a {@link ConfigurationException}.
     */
    public record Counts(long done, long declined) implements Serializable {
        @Override
        public long done() {
            return known(done);
        }

        @Override
        public long declined() {
            return known(declined);
        }

        private static long known(long count) {
            if (count < 0) {
                throw new ConfigurationException("The step was resolved without its counts. Do without them.");
            }
            return count;
        }
    }

    /** The steps for one item of a loop. Its ids are strings, integers or UUIDs, and the same in every attempt. */
    public Steps forItem(Object... itemIds) {
        return new Steps(source, Stream.concat(ids.stream(), Stream.of(itemIds).map(Steps::idText)).toList());
    }

    /** Like {@link #map(Iterable, int, ItemCall)}, with up to 8 items at a time. */
    public <I, T, E extends Exception> List<T> map(Iterable<I> items, ItemCall<I, T, E> function) throws E {
        return map(items, DEFAULT_LIMIT, function);
    }

    /**
     * Runs steps side by side. It calls the function for each item, on up to {@code limit} threads, and waits for all
     * of them. Then it returns their results, or throws the first refusal, in the order of the items. So a
     * refund in your {@code catch} overtakes nothing. Any other exception goes before a refusal.
     *
     * <pre>{@code
     * List<String> parcels = steps.map(items, item -> steps.forItem(item.id()).once("ship", String.class, item::book));
     * }</pre>
     */
    public <I, T, E extends Exception> List<T> map(Iterable<I> items, int limit, ItemCall<I, T, E> function) throws E {
        return new StepBatch(source).run(items, limit, requireNonNull(function, "function"));
    }

    /**
     * One step that runs the action at most once for each of any number of items, one after the other.
     *
     * <p>Each attempt reads the items anew, and skips those that have an outcome. An item is like a {@link #once} step,
     * but the others go on if it fails. A {@link DeclinedException} is counted. After a {@code NoEffectException} the
     * item is tried again, and after any other exception it is held. The step ends when every item has an outcome.
     *
     * <p>An item runs on this thread, and ends before the next is read, so the iterator may reuse one object. If the
     * iterator throws a {@code LaterException}, the step pauses.
     *
     * <pre>{@code
     * Steps.Counts counts = steps.each("mail", users, User::id, (user, key) -> mailer.send(user));
     * }</pre>
     *
     * @param id gives an item's id as {@link #forItem} takes it, or a list of such. One that occurs twice runs once.
     *     If the two items differ in a field that is not transient, the call is held after the others have run.
     */
    public <I, E extends Exception> Counts each(
            String name, Iterable<I> items, Function<? super I, ?> id, ItemAction<? super I, E> action) throws E {
        return each(name, items, 1, id, action);
    }

    /**
     * A step with items that run on up to {@code limit} threads. The limit is 1 to 128, and a deploy may change it.
     *
     * <p>Above 1, items are read ahead. The step fails if that changes one, as with a reused object or a cursor.
     */
    public <I, E extends Exception> Counts each(String name, Iterable<I> items, int limit,
            Function<? super I, ?> id, ItemAction<? super I, E> action) throws E {
        return runEach(name, null, items, limit, id, action);
    }

    /** A step with items that are sent again after a failure, as by {@link #resend}. */
    public <I, E extends Exception> Counts each(String name, Duration within, Iterable<I> items,
            Function<? super I, ?> id, ItemAction<? super I, E> action) throws E {
        return each(name, within, items, 1, id, action);
    }

    /** A step with items that are sent again after a failure, and run on up to {@code limit} threads. */
    public <I, E extends Exception> Counts each(String name, Duration within, Iterable<I> items, int limit,
            Function<? super I, ?> id, ItemAction<? super I, E> action) throws E {
        return runEach(name, requireNonNull(within, "within"), items, limit, id, action);
    }

    private <I, E extends Exception> Counts runEach(String name, Duration within, Iterable<I> items, int limit,
            Function<? super I, ?> id, ItemAction<? super I, E> action) throws E {
        Function<I, List<String>> texts = item -> {
            Object given = id.apply(item);
            return given instanceof List<?> parts ? parts.stream().map(Steps::idText).toList() : List.of(idText(given));
        };
        return step(name, Void.class, false).each(within, items, limit, texts, requireNonNull(action, "action"));
    }

    /**
     * Whether this call takes a step that a deploy has added. It is false if the call is already past that place.
     *
     * <p>Ask once for each step, while no other runs. If it is true, that step must come next. It stores nothing, so
     * delete the {@code if} once the older calls have ended. For an item's step, ask {@link #forItem}'s steps.
     */
    public boolean added(String name) {
        return source.added(name, ids);
    }

    /** Labels the call as {@link Claim#label} does. Call it outside a step, so that a retry adds the label too. */
    public void label(String name, Object value) {
        source.label(name, value);
    }

    /** Steps that the call can do without. Put them last, or a person has to decide about one that fails. */
    public OptionalSteps optional() {
        return new OptionalSteps(this);
    }

    /**
     * Calls the function in a new transaction that also stores its result, and commits that before it returns. An
     * exception rolls back, and {@link DeclinedException} is then stored as the step's outcome.
     *
     * <p>With the starter, {@code dataSource.getConnection()} returns the step's connection, on which {@code commit} is
     * refused. For that it wraps the {@code DataSource} beans in proxies, if any bean uses durable functions.
     *
     * <p>If the function asks for a higher isolation level, with {@code setTransactionIsolation} or through a
     * {@code Transactional} method or a {@code TransactionTemplate} under the starter, it is rolled back and called
     * again at that level. A function that has changed a Hibernate entity that it captured is not called again: the
     * step fails. The exception of an after-commit hook reaches you, and the commit stands.
     */
    public <T> T transaction(String name, JdbcReceipts receipts, Class<T> type,
            JdbcReceipts.TransactionHandler<T> function) throws SQLException {
        return this.<T>step(name, type, false).transaction(receipts, function);
    }

    /** A transaction step with a generic result type. */
    public <T> T transaction(String name, JdbcReceipts receipts, TypeReference<T> type,
            JdbcReceipts.TransactionHandler<T> function) throws SQLException {
        return this.<T>step(name, type.getType(), false).transaction(receipts, function);
    }

    /**
     * Calls a provider that takes an idempotency key. After a failure, a retry calls it again with the same key.
     *
     * @param within a little less than the time for which the provider remembers a key
     */
    public <T, E extends Exception> T resend(String name, Duration within, Class<T> type, KeyedCall<T, E> function)
            throws E {
        return this.<T>step(name, type, false).resend(within, function);
    }

    /** A resend step with a generic result type. */
    public <T, E extends Exception> T resend(
            String name, Duration within, TypeReference<T> type, KeyedCall<T, E> function) throws E {
        return this.<T>step(name, type.getType(), false).resend(within, function);
    }

    /** A resend step whose check runs first after each attempt that is in doubt. */
    public <T, E extends Exception> T resend(
            String name, Duration within, Class<T> type, KeyedCall<T, E> function, Check<T> check) throws E {
        return this.<T>step(name, type, false).checkedBy(check).resend(within, function);
    }

    /** A resend step with a check and a generic result type. */
    public <T, E extends Exception> T resend(
            String name, Duration within, TypeReference<T> type, KeyedCall<T, E> function, Check<T> check) throws E {
        return this.<T>step(name, type.getType(), false).checkedBy(check).resend(within, function);
    }

    /** Calls the function at most once. After a failure, the step holds its call until it is resolved. */
    public <T, E extends Exception> T once(String name, Class<T> type, Call<T, E> function) throws E {
        return this.<T>step(name, type, false).once(function);
    }

    /** A once step with a generic result type. */
    public <T, E extends Exception> T once(String name, TypeReference<T> type, Call<T, E> function) throws E {
        return this.<T>step(name, type.getType(), false).once(function);
    }

    /** A once step with a check. If it is in doubt, the check settles it in place of a person. */
    public <T, E extends Exception> T once(String name, Class<T> type, Call<T, E> function, Check<T> check) throws E {
        return this.<T>step(name, type, false).checkedBy(check).once(function);
    }

    /** A once step with a check and a generic result type. */
    public <T, E extends Exception> T once(String name, TypeReference<T> type, Call<T, E> function, Check<T> check)
            throws E {
        return this.<T>step(name, type.getType(), false).checkedBy(check).once(function);
    }

    /** A once step without a result. */
    public <E extends Exception> void once(String name, Action<E> action) throws E {
        once(name, Void.class, withoutResult(action));
    }

    /** For a read, an id, a time or a call that is harmless to repeat. Its first stored result counts. */
    public <T, E extends Exception> T retry(String name, Class<T> type, Call<T, E> function) throws E {
        return this.<T>step(name, type, false).retry(function);
    }

    /** A retry step with a generic result type. */
    public <T, E extends Exception> T retry(String name, TypeReference<T> type, Call<T, E> function) throws E {
        return this.<T>step(name, type.getType(), false).retry(function);
    }

    /** A retry step without a result. */
    public <E extends Exception> void retry(String name, Action<E> action) throws E {
        retry(name, Void.class, withoutResult(action));
    }

    /** A resend step's key as a UUID, for providers that limit a key's length or form. */
    public static UUID uuidOf(String idempotencyKey) {
        return DownstreamUuid.of(idempotencyKey, "");
    }

    <T> DurableStep<T> step(String name, Type type, boolean isOptional) {
        return new DurableStep<>(source.attempt(), name, ids, type, isOptional);
    }

    static <E extends Exception> Call<Void, E> withoutResult(Action<E> action) {
        requireNonNull(action, "action");
        return () -> {
            action.run();
            return null;
        };
    }

    /** Only simple values count: an arbitrary toString may differ between attempts. */
    private static String idText(Object id) {
        if (Stream.ofNullable(id).map(Object::getClass).noneMatch(ID_TYPES::contains)) {
            throw new ConfigurationException("An item's id must be a string, an integer or a UUID, not "
                    + (id == null ? null : id.getClass().getName()));
        }
        return id.toString();
    }
}
