package dev.semel.internal;

/** The client's log. Applications configure it by its name. */
public final class Log {
    private static final System.Logger LOG = System.getLogger("dev.semel.SemelClient");

    private Log() {
    }

    public static void warn(String message, Throwable cause) {
        LOG.log(System.Logger.Level.WARNING, message.replaceAll("\\p{Cc}", " "), cause);
    }

    public static void error(String message) {
        LOG.log(System.Logger.Level.ERROR, message.replaceAll("\\p{Cc}", " "));
    }

    public static void warn(String message) {
        LOG.log(System.Logger.Level.WARNING, message.replaceAll("\\p{Cc}", " "));
    }
}
