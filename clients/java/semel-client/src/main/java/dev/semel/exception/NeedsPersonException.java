package dev.semel.exception;

/**
 * Throw it in a step or a check that cannot decide, such as after a payment of the wrong amount. The call is held at
 * once, until a person resolves the step or continues the call.
 */
public final class NeedsPersonException extends SemelException {
    private static final long serialVersionUID = 1L;

    /** The first 1,024 bytes of the reason are stored for that person. */
    public NeedsPersonException(String reason) {
        super("needs_person", reason == null || reason.isBlank() ? "no reason was given" : reason.strip(),
                Effect.UNKNOWN, null, null);
    }
}
