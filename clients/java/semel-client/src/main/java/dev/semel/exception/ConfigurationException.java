package dev.semel.exception;

/** A recovery setting is wrong, or the server is too old for it. The request at hand is not at fault. */
public final class ConfigurationException extends SemelException {
    private static final long serialVersionUID = 1L;

    public ConfigurationException(String message) {
        super("configuration", message, Effect.NONE, null, null);
    }
}
