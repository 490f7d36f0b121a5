package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import java.util.Map;
import java.util.Set;

/** The labels that a handler gives its record together with the outcome. Thread-safe. */
final class OutcomeLabels {
    private static final int MAX_LABELS = 16;
    private static final int MAX_NAME_BYTES = 64;
    private static final int MAX_VALUE_BYTES = 256;
    private static final Set<String> PROXY_LABELS = Set.of("method", "path", "request_id");

    private final ObjectNode labels = Wire.object();
    private final ObjectNode stored = Wire.object();
    private final boolean isBehindProxy;
    private final boolean sendsEarly;

    /** Behind a proxy, the record has only the proxy's labels, so those of the claim are left out too. */
    OutcomeLabels(JsonNode grant, JsonNode ofClaim) {
        this.isBehindProxy = grant.path("nested").asBoolean();
        this.sendsEarly = grant.path("steps").asBoolean();
        if (isBehindProxy) {
            ofClaim.properties().stream().map(Map.Entry::getKey).filter(name -> !PROXY_LABELS.contains(name))
                    .forEach(OutcomeLabels::warnBehindProxy);
        }
    }

    /** An effect may have happened by now, so a label that the server would refuse is cut or left out. */
    void add(String name, Object value) {
        if (isBehindProxy) {
            warnBehindProxy(name);
        } else if (!put(cut(name, MAX_NAME_BYTES), cut(value, MAX_VALUE_BYTES))) {
            Log.warn("A label was left out, because it has no text or there are " + MAX_LABELS + " already");
        }
    }

    private static void warnBehindProxy(String name) {
        Log.warn("The label " + name + " was left out, because the proxy in front records the outcome; "
                + "put the id in the response's Location header instead");
    }

    private synchronized boolean put(String name, String value) {
        boolean fits = !name.isEmpty() && !value.isEmpty() && (labels.size() < MAX_LABELS || labels.has(name));
        if (fits) {
            labels.put(name, value);
        }
        return fits;
    }

    synchronized void addTo(ObjectNode command) {
        if (!labels.isEmpty()) {
            command.set("labels", labels.deepCopy());
        }
    }

    /** Adds those that the store lacks to a step's {@code step_of} or to a suspend, if the request has steps. */
    synchronized ObjectNode addNewTo(ObjectNode command) {
        labels.properties().stream().filter(label -> sendsEarly && !label.getValue().equals(stored.get(label.getKey())))
                .forEach(label -> command.withObject("/labels").set(label.getKey(), label.getValue()));
        return command;
    }

    synchronized void noteStored(JsonNode sent) {
        sent.properties().forEach(label -> stored.set(label.getKey(), label.getValue()));
    }

    private static String cut(Object value, int maxBytes) {
        try {
            return value == null ? "" : Wire.truncate(value.toString(), maxBytes);
        } catch (RuntimeException | StackOverflowError e) {
            // The toString of an entity may load lazily, or follow a cycle.
            return "";
        }
    }
}
