package dev.semel.internal.transport;

import dev.semel.internal.Log;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** The event hooks, and the operation and trace headers that one run gives to all its calls, on any thread. */
public record Telemetry(List<Hook> hooks, Supplier<Map<String, String>> context, String operation,
        Map<String, String> trace, long startedAt) {
    private static final Pattern PARENT = Pattern.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}");
    private static final Pattern STATE = Pattern.compile("[ -~]{1,512}");

    /** Gets the parts of an event. */
    public interface Hook {
        void accept(String kind, String name, String operation, String result, Duration duration);
    }

    /** The current trace context comes before that of the incoming request. */
    Telemetry forRun(String name, Map<String, String> incoming) {
        Map<String, String> current = currentTrace();
        return new Telemetry(hooks, context, name, current.isEmpty() ? valid(incoming) : current, System.nanoTime());
    }

    Telemetry continuing(String parent) {
        return new Telemetry(hooks, context, operation, valid(Map.of("traceparent", parent)), startedAt);
    }

    public Map<String, String> headers() {
        return trace.isEmpty() ? currentTrace() : trace;
    }

    public void endRun(String result) {
        emit("run", "run", result, startedAt);
    }

    public void emit(String kind, String name, String result, long since) {
        for (Hook hook : hooks) {
            try {
                hook.accept(kind, name, operation, result, Duration.ofNanos(System.nanoTime() - since));
            } catch (Exception | AssertionError | LinkageError e) {
                Log.warn("An onEvent hook failed: " + e);
            }
        }
    }

    private Map<String, String> currentTrace() {
        try {
            return valid(context.get());
        } catch (RuntimeException e) {
            Log.warn("The traceContext function failed: " + e);
            return Map.of();
        }
    }

    private static Map<String, String> valid(Map<String, String> headers) {
        String parent = Objects.toString(headers.get("traceparent"), "");
        String state = Objects.toString(headers.get("tracestate"), "");
        if (!PARENT.matcher(parent).matches()) {
            return Map.of();
        }
        return STATE.matcher(state).matches()
                ? Map.of("traceparent", parent, "tracestate", state) : Map.of("traceparent", parent);
    }
}
