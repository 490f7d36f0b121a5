package dev.semel;

import static java.util.Objects.requireNonNull;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.Effect;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/**
 * A function that runs once for each key, and finishes even if its process dies and nobody retries. Get one from
 * {@link DurableFunctions#register}. Thread-safe.
 */
public final class DurableFunction<I, O> {
    /** How long a second caller, as after a double click, waits for the first one's result. */
    private static final Duration WAIT = Duration.ofSeconds(5);
    /** The errors that calls have thrown. Adapters answer these, and leave those of other entry points alone. */
    private static final Set<Throwable> THROWN =
            Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    private final SemelClient client;
    private final DurableWorker worker;
    private final DurableNames names;
    private final DurableType<I> inputType;
    private final DurableType<O> resultType;
    private final Body<I, O> body;
    private final ClassLoader loader = Thread.currentThread().getContextClassLoader();

    DurableFunction(SemelClient client, DurableWorker worker, DurableNames names, Class<I> input, Class<O> result,
            Body<I, O> body) {
        this.client = client;
        this.worker = worker;
        this.names = names;
        this.inputType = DurableType.of(client.codec(), input, "The input of '" + names.name() + "'");
        this.resultType = DurableType.of(client.codec(), result, "The result of '" + names.name() + "'");
        this.body = requireNonNull(body, "body");
    }

    /**
     * Put each effect, and each read that a later step uses, in a step. Every attempt runs on a new thread, without a
     * request, a login or any other thread-local value, so the input must have all that the function needs.
     */
    @FunctionalInterface
    public interface Body<I, O> {
        O run(Steps steps, I input) throws Exception;
    }

    /**
     * Runs the function, goes on with it, or returns its stored result. Call it outside any transaction. The function's
     * own exception reaches you only if nothing has taken effect, a checked one in a {@code CompletionException}.
     *
     * @param key the Idempotency-Key header, or a message's id: text, bytes, an integer or a UUID
     * @param principal the caller's id, or {@code "anonymous"} if there are no users. With the starter, also a login.
     * @throws DeclinedException if the call was refused for good
     * @throws PendingException if it has not finished. An interrupt only ends the wait, and the function goes on.
     */
    public O call(I input, Object key, Object principal) {
        try {
            RunRequest.Builder request = names.identify(key, client.principalText(principal));
            String kept = inputType.keep(input);
            ObjectNode members = Wire.object().put("durable", true);
            members.putArray("fingerprints").add(inputType.fingerprint(input));
            if (OptionalLibraries.SPRING_TX && AmbientTransaction.isActive()) {
                throw new ConfigurationException("A rollback would not undo a durable function, and it could not see "
                        + "uncommitted rows. Remove the @Transactional around the call, also from a test.");
            }
            JpaSession.all().forEach(JpaSession::releaseConnection);
            ClaimAnswer answer = claim(client.prepare(request.steps(true).keepJson(kept).withMembers(members).build()));
            return resultType.decode(answer.is("new") ? await(start(answer.granted(), kept)) : answer.outcome());
        } catch (SemelException e) {
            THROWN.add(e);
            throw e;
        }
    }

    static boolean hasThrown(Throwable error) {
        return THROWN.contains(error);
    }

    CompletableFuture<Outcome> start(Claim call, String kept) {
        DurableAttempt attempt = new DurableAttempt(call, worker);
        Steps steps = new Steps(() -> call, List.of(), attempt);
        CompletableFuture<Outcome> outcome = new CompletableFuture<>();
        Thread thread = Background.detached(() -> {
            // Closing the client waits for this thread, also if the caller has stopped waiting.
            client.reports().addOwner(call);
            try {
                outcome.complete(attempt.run(() -> resultType.encode(body.run(steps, inputType.restore(kept, call)))));
            } catch (Throwable e) {
                call.stopRenewing();
                outcome.completeExceptionally(e);
            }
        }, "semel-call");
        thread.setContextClassLoader(loader);
        try {
            thread.start();
        } catch (OutOfMemoryError e) {
            call.stopRenewing();
            outcome.completeExceptionally(new PendingException("no thread could be started", e));
        }
        return outcome;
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

    private ClaimAnswer claim(ObjectNode claim) {
        ClaimAnswer answer = null;
        try {
            answer = client.ask(claim, Duration.ZERO);
            answer = answer.is("in_progress") ? client.ask(claim, WAIT) : answer;
        } catch (SemelException e) {
            throw answer == null && e.effect() == Effect.NONE ? e : new PendingException("Semel has not answered", e);
        }
        JsonNode json = answer.json();
        if (answer.is("in_progress")) {
            throw new PendingException("another attempt is running, or has just failed", null);
        }
        if (answer.is("indeterminate")) {
            throw new PendingException(json.path("reason").asText(), answer.held(), Wire.retryAfter(json), null);
        }
        if (answer.granted() != null && !json.path("durable").asBoolean()) {
            answer.granted().close();
            throw Wire.unsupported("durable functions");
        }
        return answer;
    }
}
