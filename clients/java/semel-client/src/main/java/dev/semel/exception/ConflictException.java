package dev.semel.exception;

/** The key was already used for a different request. The handler did not run. */
public final class ConflictException extends SemelException {
    private static final long serialVersionUID = 1L;

    public ConflictException() {
        super("conflict", "This key was already used for a different request, which may have taken effect. "
                + "To retry it, send it unchanged. Use another key only for a request that should take effect as well.",
                Effect.NONE, null, null);
    }
}
