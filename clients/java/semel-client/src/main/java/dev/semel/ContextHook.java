package dev.semel;

/**
 * Carries thread-local state, such as a login, a tenant or a language, from the caller of a durable function to each of
 * its attempts. The first caller's context counts. It is encrypted like the input, and is no part of the fingerprint.
 * Only a client with a hook continues such a call. Give it to {@link SemelClientBuilder#context}.
 */
public interface ContextHook<T> {
    /** Called on the caller's thread. Returns a value of up to 8 KiB as JSON, or null if there is no context. */
    T capture();

    /**
     * Runs the work on this thread within the context. It is an attempt, a thread of {@link Steps#map}, or an item of
     * {@link Steps#each} with a limit above 1.
     */
    void run(T context, Runnable work) throws Exception;
}
