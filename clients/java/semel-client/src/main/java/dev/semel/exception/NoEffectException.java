package dev.semel.exception;

import java.time.Duration;

/**
 * Thrown by a handler that knows that nothing happened and nothing can still happen. It frees the key, unless an
 * earlier attempt may have had an effect: then only the same request can run again. A timeout is not such knowledge.
 */
public final class NoEffectException extends SemelException {
    private static final long serialVersionUID = 1L;

    public NoEffectException() {
        this("the handler says so");
    }

    public NoEffectException(String evidence) {
        super("no_effect", evidence, Effect.NONE, Duration.ZERO, null);
        if (evidence == null || evidence.isBlank()) {
            throw new IllegalArgumentException("evidence must say how you know that nothing happened");
        }
    }
}
