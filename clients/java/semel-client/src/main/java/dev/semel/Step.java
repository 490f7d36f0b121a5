package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JavaType;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.SemelException;
import java.lang.reflect.Type;
import java.math.BigInteger;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** One call of a step: a run under the step's own record. The store decides what may run; see conformance/steps.md. */
final class Step<T> {
    /** Set by the test kit: a result that cannot be stored is then an error at once, and not only in a retry. */
    static volatile boolean isTesting;
    private static final List<Class<?>> ID_TYPES =
            List.of(String.class, Short.class, Integer.class, Long.class, BigInteger.class, UUID.class);

    private final Claim request;
    private final SemelClient client;
    private final String name;
    private final String key;
    private final JavaType type;
    private final boolean isOptional;
    /** Null unless the function has started. */
    private Claim own;
    private T value;
    private boolean hasReturned;

    Step(Claim request, String name, List<String> ids, Type type, boolean isOptional) {
        if (!request.isOpen()) {
            throw new ConfigurationException(
                    "The step '" + name + "' comes after its request has ended. Call it before the handler returns.");
        }
        this.request = request;
        this.client = request.client();
        this.name = name;
        this.key = request.downstreamKey() + keySuffix(ids);
        try {
            this.type = client.codec().resultType(type);
        } catch (IllegalArgumentException e) {
            throw unstorable(e);
        }
        this.isOptional = isOptional;
    }

    /** Keys are stored, so this never changes. The vectors are in tests/vectors/step-keys.json. */
    static String keySuffix(List<String> ids) {
        String joined = ids.stream().map(id -> id.getBytes(UTF_8).length + ":" + id).collect(Collectors.joining());
        return ids.isEmpty() ? "" : "/" + Fingerprint.sha256Hex(joined.getBytes(UTF_8));
    }

    /** Only simple values count: an arbitrary toString may differ between attempts. */
    static String idText(Object id) {
        if (Stream.ofNullable(id).map(Object::getClass).noneMatch(ID_TYPES::contains)) {
            throw new ConfigurationException("An item's id must be a string, an integer or a UUID, not "
                    + (id == null ? null : id.getClass().getName()));
        }
        return id.toString();
    }

    static <E extends Exception> Steps.Call<Void, E> withoutResult(Steps.Action<E> action) {
        requireNonNull(action, "action");
        return () -> {
            action.run();
            return null;
        };
    }

    T transaction(JdbcReceipts receipts, JdbcReceipts.TransactionHandler<T> function) throws SQLException {
        requireNonNull(function, "function");
        RunRequest run = newRequest().build();
        RunResult<T> result = during(() -> {
            requireOwnTransaction(receipts);
            try {
                return receipts.runStrict(run, type, claim -> db -> {
                    own = claim;
                    hasReturned = false;
                    T returned = function.handle(db);
                    hasReturned = true;
                    return returned;
                });
            } catch (IllegalArgumentException e) {
                if (!hasReturned) {
                    throw e;
                }
                // This is no refusal by the function, so the step stays open.
                own = null;
                throw unstorable(e);
            } finally {
                request.refreshMethod();
            }
        });
        value = result.value();
        return result.replayed() ? value : recorded();
    }

    /** Applications often answer an IllegalArgumentException with a 4xx, which would be recorded. */
    private ConfigurationException unstorable(IllegalArgumentException cause) {
        return new ConfigurationException("The result of the step '" + name + "' cannot be stored. Return an id or "
                + "plain data. " + cause.getMessage());
    }

    private void requireOwnTransaction(JdbcReceipts receipts) throws SQLException {
        if (receipts.client() != client) {
            throw new ConfigurationException("The step '" + name + "' needs JdbcReceipts of its request's SemelClient");
        }
        if (receipts.joinable() != null) {
            throw new ConfigurationException("The step '" + name + "' commits its own transaction. Remove the "
                    + "@Transactional or other transaction around it, also from a test.");
        }
    }

    <E extends Exception> T resend(Duration within, Steps.KeyedCall<T, E> function) throws E {
        requireNonNull(function, "function");
        return run(newRequest().onFailure(OnFailure.RESEND).resendFor(requireNonNull(within, "within")).build(),
                () -> function.call(own.downstreamKey()));
    }

    <E extends Exception> T once(Steps.Call<T, E> function) throws E {
        return run(newRequest().onFailure(OnFailure.HOLD).build(), requireNonNull(function, "function"));
    }

    private RunRequest.Builder newRequest() {
        return RunRequest.builder().tenant(request.id().tenant()).operation(name).key(key)
                .withMembers(request.stepMembers(isOptional));
    }

    private <E extends Exception> T run(RunRequest run, Steps.Call<T, E> function) throws E {
        Handler<Outcome, E> handler = claim -> {
            own = claim;
            value = function.call();
            return client.outcomeOf(value, type);
        };
        RunResult<Outcome> result = this.<RunResult<Outcome>, E>during(() -> {
            try {
                // No rollback of the application's undoes this effect, so it does not wait for a commit.
                return client.run(run, Outcome.class, false, handler);
            } catch (Exception e) {
                if (!isOptional || !isQueued(e)) {
                    throw e;
                }
                if (e instanceof InterruptedException) {
                    Thread.currentThread().interrupt();
                }
                Log.warn("The request goes on without its optional step '" + name + "': " + e);
                return null;
            }
        });
        if (result == null) {
            return null;
        }
        return result.replayed() ? client.codec().decodeStep(result.value(), type) : recorded();
    }

    private <R, E extends Exception> R during(StepProgress.Work<R, E> work) throws E {
        try {
            return request.progress().during(name, key, () -> own != null, work);
        } catch (SemelException e) {
            throw own == null ? request.explain(e) : e;
        }
    }

    /** After any other error the step may have no record, and would be lost. */
    private boolean isQueued(Exception error) {
        return own != null || error instanceof IndeterminateException || error instanceof InProgressException
                || error instanceof NotStoredException;
    }

    /** The first run returns what a replay would, so that a retry takes the same path. */
    private T recorded() {
        Outcome outcome = own.recorded();
        if (outcome != null && outcome.isStored()) {
            return client.codec().decodeStep(outcome, type);
        }
        String problem = "The result of the step '" + name + "' cannot be stored, so a retry could not go on after it. "
                + "Return an id or a small record.";
        if (isTesting) {
            throw new ConfigurationException(problem);
        }
        Log.warn(problem);
        return value;
    }
}
