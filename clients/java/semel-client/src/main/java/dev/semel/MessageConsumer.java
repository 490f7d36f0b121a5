package dev.semel;

import static java.util.Objects.requireNonNull;

import dev.semel.exception.ExpiredException;
import dev.semel.exception.SemelException;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/** Handles each message of an at-least-once queue at most once, and says what to tell the broker. */
public final class MessageConsumer {
    private static final Duration MIN_DELAY = Duration.ofSeconds(1);
    private static final Duration DEFAULT_DELAY = Duration.ofSeconds(5);

    private final SemelClient client;

    private MessageConsumer(SemelClient client) {
        this.client = requireNonNull(client, "client");
    }

    /** What to tell the broker. */
    public enum Action {
        /** The effect has happened, or the key is cancelled. In a transaction, acknowledge only after its commit. */
        ACK,
        /** Deliver the message again after the delay. */
        RETRY_LATER,
        /**
         * No redelivery can succeed.
         *
         * <p>The cause is a conflict, an invalid key, or a message that is older than the evidence window or too large
         * to keep.
         */
        DEAD_LETTER
    }

    /** An action, the delay for {@code RETRY_LATER}, and the exception that led to it, if any. */
    public record Decision(Action action, Duration delay, Optional<Exception> cause) {
    }

    /** Performs a message's effect. */
    @FunctionalInterface
    public interface MessageHandler {
        void handle(Claim claim) throws Exception;
    }

    public static MessageConsumer create(SemelClient client) {
        return new MessageConsumer(client);
    }

    /** Processes one delivery. Failures are returned in the decision, not thrown. */
    public Decision process(Consumer<RunRequest.Builder> request, MessageHandler handler) {
        AtomicBoolean inHandler = new AtomicBoolean();
        try {
            client.runOnce(RunRequest.ofMessage(request), Void.class, claim -> {
                inHandler.set(true);
                handler.handle(claim);
                inHandler.set(false);
                return null;
            });
            return new Decision(Action.ACK, Duration.ZERO, Optional.empty());
        } catch (Exception e) {
            if (e instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            // A handler may throw a SemelException about some other key, which says nothing about this message.
            Action action = inHandler.get() ? Action.RETRY_LATER : actionFor(e);
            return new Decision(action, action == Action.RETRY_LATER ? delayFor(e) : Duration.ZERO, Optional.of(e));
        }
    }

    static Action actionFor(Exception error) {
        if (error instanceof ExpiredException expired) {
            return expired.reason().equals("too_old") ? Action.DEAD_LETTER : Action.ACK;
        }
        if (error instanceof SemelException semel) {
            return switch (semel.code()) {
                case "not_stored", "unrecorded", "declined" -> Action.ACK;
                case "conflict", "invalid_argument", "request_too_large", "key_missing", "key_invalid",
                        "principal_missing", "arguments_too_large" -> Action.DEAD_LETTER;
                default -> Action.RETRY_LATER;
            };
        }
        return error instanceof IllegalArgumentException ? Action.DEAD_LETTER : Action.RETRY_LATER;
    }

    private static Duration delayFor(Exception error) {
        Duration hint = error instanceof SemelException e ? e.retryAfter().orElse(DEFAULT_DELAY) : DEFAULT_DELAY;
        return hint.compareTo(MIN_DELAY) < 0 ? MIN_DELAY : hint;
    }
}
