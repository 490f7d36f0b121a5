package dev.semel.internal.values;

import com.fasterxml.jackson.databind.JavaType;
import dev.semel.ContextHook;
import dev.semel.Outcome;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.NotStoredException;
import dev.semel.internal.Throwables;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;

/** A client's {@link ContextHook}, with its values as JSON. */
public record CallContext<T>(ValueCodec codec, JavaType type, ContextHook<T> hook) {
    private static final int MAX_BYTES = 8 << 10;

    /** Null if there is no context. */
    public String capture() {
        T value = hook.capture();
        if (value == null) {
            return null;
        }
        try {
            return codec.encodeVerified(value, type)
                    .filter(json -> json.body().length <= MAX_BYTES)
                    .filter(json -> !json.headers().containsKey(UntypedValues.HEADER))
                    .orElseThrow(IllegalArgumentException::new).bodyAsUtf8String();
        } catch (IllegalArgumentException e) {
            throw new ConfigurationException("The context cannot be stored. Capture a record of ids that JSON restores "
                    + "as " + type.toCanonical() + ", of up to " + MAX_BYTES + " bytes.");
        }
    }

    /** The hook sees neither the work's result nor its exception, so it cannot change them. */
    public <R> R within(String json, Callable<R> work) throws Exception {
        T value;
        try {
            value = codec.decode(Outcome.of(200, null, json), type);
        } catch (NotStoredException e) {
            throw new ConfigurationException(
                    "The stored context is no " + type.toCanonical() + ". Deploy the former type.");
        }
        FutureTask<R> task = new FutureTask<>(work);
        hook.run(value, task);
        if (task.cancel(false)) {
            throw new ConfigurationException("ContextHook.run must run its work before it returns");
        }
        try {
            return task.get();
        } catch (ExecutionException e) {
            throw Throwables.<Exception>rethrow(e.getCause());
        }
    }
}
