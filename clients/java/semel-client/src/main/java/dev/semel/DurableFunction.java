package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.DurableAttempt.Host;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.Effect;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.internal.Background;
import dev.semel.internal.OptionalLibraries;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.internal.jdbc.AmbientTransaction;
import dev.semel.internal.jdbc.JpaSession;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.transport.Api;
import dev.semel.internal.values.CallContext;
import dev.semel.internal.values.DurableType;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.WeakHashMap;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.function.Supplier;

/**
 * A function that runs once for each key, and finishes even if its process dies and nobody retries. Get one from
 * {@link DurableFunctions#register}. Thread-safe.
 */
public final class DurableFunction<I, O> {
    /** How long a second caller, as after a double click, waits for the first one's result. */
    private static final Duration WAIT = Duration.ofSeconds(5);
    private static final Duration MAX_RESULT_WAIT = Duration.ofDays(28);
    /** The errors that calls have thrown. Adapters answer only these. The value is true for {@link #result}. */
    private static final Map<Throwable, Boolean> THROWN = Collections.synchronizedMap(new WeakHashMap<>());

    private final SemelClient client;
    private final DurableCalls calls;
    private final CallNames names;
    private final DurableType<I> inputType;
    private final DurableType<O> resultType;
    private final Body<I, O> body;
    private final ClassLoader loader = Thread.currentThread().getContextClassLoader();

    DurableFunction(SemelClient client, CallNames names, Class<I> input, Class<O> result, Body<I, O> body) {
        this.client = client;
        this.calls = new DurableCalls(client);
        this.names = names;
        this.inputType = DurableType.of(client.codec(), input, "The input of '" + names.name() + "'");
        this.resultType = DurableType.of(client.codec(), result, "The result of '" + names.name() + "'");
        this.body = requireNonNull(body, "body");
    }

    /**
     * Put each effect, and each read that a later step uses, in a step. Every attempt runs on a new thread, without a
     * request, a login or any other thread-local value. Pass what it needs in the input, or use a {@link ContextHook}.
     */
    @FunctionalInterface
    public interface Body<I, O> {
        O run(Steps steps, I input) throws Exception;
    }

    /**
     * Runs the function, goes on with it, or returns its stored result. Call it outside any transaction. The function's
     * own exception reaches you only if nothing has taken effect, a checked one in a {@code CompletionException}.
     *
     * <p>On the thread of another durable function, or of its {@link Steps#map}, the call is a step of that one.
     *
     * @param key the Idempotency-Key header, or a message's id: text, bytes, an integer or a UUID
     * @param principal the caller's id, or {@code "anonymous"} if there are no users. With the starter, also a login.
     * @throws DeclinedException if the call was refused for good
     * @throws PendingException if it has not finished. An interrupt only ends the wait, and the function goes on.
     * @throws SemelException if Semel is down or refuses the token. An earlier attempt may have had effects, so keep
     *     the key for the retry.
     */
    public O call(I input, Object key, Object principal) {
        return answerable(false, () -> resultType.decode(submit(input, key, principal, false)));
    }

    /**
     * Records the call for a worker, and returns at once, so that you can answer 202. It throws as {@link #call} does
     * if the key is invalid or has another input.
     */
    public void start(I input, Object key, Object principal) {
        answerable(false, () -> submit(input, key, principal, true));
    }

    /** Like {@link #result(Object, Object, Duration)}, without waiting. */
    public O result(Object key, Object principal) {
        return result(key, principal, Duration.ZERO);
    }

    /**
     * Returns or throws what {@link #call} would, but runs nothing. It waits up to this long for an open call.
     *
     * @throws SemelException with the code {@code not_found} if this user has no call with the key
     */
    public O result(Object key, Object principal, Duration wait) {
        if (wait.isNegative() || wait.compareTo(MAX_RESULT_WAIT) > 0) {
            throw new ConfigurationException("Wait 0 to 28 days for a result");
        }
        return answerable(true, () -> {
            ObjectNode query = names.identify(key, client.principalText(principal)).retain("record");
            query.withObject("/record").put("tenant", client.tenant());
            names.formerly().forEach(query.putArray("formerly")::add);
            return resultType.decode(DurableCalls.outcomeIn(calls.result(query, wait)));
        });
    }

    List<String> names() {
        return names.all();
    }

    static boolean hasThrown(Throwable error) {
        return THROWN.containsKey(error);
    }

    /** From any other entry point, {@code not_found} is a fault of the setup. */
    static boolean isUnknownCall(SemelException error) {
        return error.code().equals("not_found") && THROWN.getOrDefault(error, false);
    }

    static <R> R answerable(boolean isOfResult, Supplier<R> work) {
        try {
            return work.get();
        } catch (SemelException e) {
            THROWN.put(e, isOfResult);
            throw e;
        }
    }

    /** Claims a due call for a worker, and starts its attempt. Empty if another attempt has it. */
    Optional<CompletableFuture<Outcome>> resume(JsonNode due, Host worker) {
        ObjectNode claim = calls.newClaim(RecordId.fromJson(due.path("record")).command(), due.get("fingerprints"))
                .put("steps", true).put("durable", true).put("resumes", true);
        ClaimAnswer claimed = calls.claimCall(claim, Duration.ZERO, false);
        if (!claimed.is("new")) {
            return Optional.empty();
        }
        // It belongs to the trace of its caller, and not to that of whoever runs the pass.
        Api run = claimed.run().continuing(claimed.json().path("traceparent").asText());
        return Optional.of(attempt(new ClaimAnswer(run, claimed.claim(), claimed.json(), claimed.clock()),
                Wire.text(due, "kept_request"), worker));
    }

    private Outcome submit(I input, Object key, Object principal, boolean isStart) {
        ObjectNode claim = names.identify(key, client.principalText(principal));
        claim.put("kept_request", inputType.keep(input)).put("steps", true).put("durable", true);
        claim.put("hashed_principal", true);
        calls.newClaim(claim, claim.arrayNode().add(inputType.fingerprint(input)));
        DurableAttempt.Place outer = DurableAttempt.current();
        if (OptionalLibraries.SPRING_TX && AmbientTransaction.isActive()) {
            String advice = outer != null && outer.step() != null && outer.step().isTransaction
                    ? "Make the call before or after the transaction step '" + outer.step().name + "'."
                    : "Remove the @Transactional around the call, also from a test.";
            throw new ConfigurationException("A rollback would not undo a durable function, and it could not see "
                    + "uncommitted rows. " + advice);
        }
        Optional.ofNullable(client.context).map(CallContext::capture).ifPresent(json -> claim.put("context", json));
        if (isStart) {
            claim.put("start", true);
        }
        JpaSession.all().forEach(JpaSession::releaseConnection);
        if (outer == null) {
            if (client.isClosed()) {
                // As during a shutdown. Another process may serve the retry.
                throw new UnavailableException("this SemelClient is closed", Effect.NONE, Duration.ZERO, null);
            }
            return claimAndRun(claim, new Host(client.reports()::isDrainEnding, false, () -> { }));
        }
        // A call inside a step is part of that step, which a worker finishes before it hands over.
        Host around = outer.attempt().host;
        Host host = outer.step() == null ? around
                : new Host(client.reports()::isDrainEnding, false, around.stepAside());
        return DurableSteps.link(outer.attempt(), client, names.all(), claim, () -> claimAndRun(claim, host));
    }

    private Outcome claimAndRun(ObjectNode claim, Host host) {
        ClaimAnswer claimed = null;
        try {
            claimed = calls.claimCall(claim, Duration.ZERO, false);
            claimed = isWorthWaiting(claimed) ? calls.claimCall(claim, WAIT, false) : claimed;
            // This caller is about to be told that the call is pending, so the store must keep it.
            claimed = isWorthWaiting(claimed) ? calls.claimCall(claim, Duration.ZERO, true) : claimed;
        } catch (SemelException e) {
            throw claimed == null && e.effect() == Effect.NONE ? e : new PendingException("Semel has not answered", e);
        }
        JsonNode answer = claimed.json();
        if (claimed.is("new")) {
            return await(attempt(claimed, Wire.text(claim, "kept_request"), host));
        }
        if (claim.has("start") && (claimed.is("completed") || answer.has("feature_level"))) {
            return Outcome.of(200, "application/json", "null");
        }
        return DurableCalls.outcomeIn(answer);
    }

    private static boolean isWorthWaiting(ClaimAnswer claimed) {
        JsonNode answer = claimed.json();
        boolean isPaused = answer.path("accepted").asBoolean() && answer.path("activity").asText().equals("queued")
                && Wire.retryAfter(answer).compareTo(WAIT) > 0;
        return claimed.is("in_progress") && !claimed.claim().has("start") && !answer.has("waiting") && !isPaused;
    }

    /** {@code kept} counts only if the grant has no input from an earlier attempt. */
    private CompletableFuture<Outcome> attempt(ClaimAnswer granted, String kept, Host host) {
        DurableAttempt attempt = new DurableAttempt(client, granted, host);
        DurableSteps source = new DurableSteps(attempt);
        Grant call = attempt.call.grant;
        Callable<Outcome> function = source.carry(() -> resultType.encode(body.run(new Steps(source, List.of()),
                inputType.restore(call.grant.path("kept_request").asText(kept), call::hasFingerprint))));
        CompletableFuture<Outcome> outcome = new CompletableFuture<>();
        Thread thread = Background.detached(() -> {
            try {
                outcome.complete(attempt.run(function));
            } catch (Throwable e) {
                outcome.completeExceptionally(e);
            }
        }, "semel-call");
        thread.setContextClassLoader(loader);
        // Closing the client waits for this thread, also if the caller has stopped waiting.
        client.reports().addOwner(call, thread);
        CompletableFuture<Outcome> ended = outcome.whenComplete((done, error) -> client.reports().removeOwner(call));
        try {
            thread.start();
        } catch (OutOfMemoryError e) {
            outcome.completeExceptionally(new PendingException("no thread could be started", e));
        }
        return ended;
    }

    private static Outcome await(Future<Outcome> outcome) {
        try {
            return outcome.get();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new PendingException("its caller has stopped waiting", e);
        } catch (ExecutionException e) {
            throw Throwables.unchecked(e.getCause());
        }
    }
}
