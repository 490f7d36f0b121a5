package dev.semel.exception;

/** A setting is wrong, or the code misuses the SDK. The request at hand is not at fault. */
public final class ConfigurationException extends SemelException {
    private static final long serialVersionUID = 1L;

    public ConfigurationException(String message) {
        super("configuration", message, Effect.NONE, null, null);
    }
}
