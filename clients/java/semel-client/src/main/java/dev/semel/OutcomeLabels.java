package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;

/** The labels that a handler gives its record together with the outcome. Thread-safe. */
final class OutcomeLabels {
    private static final int MAX_LABELS = 16;
    private static final int MAX_NAME_BYTES = 64;
    private static final int MAX_VALUE_BYTES = 256;
    /** The store indexes no more values of one call. */
    private static final int MAX_VALUES = 512;
    private static final Set<String> PROXY_LABELS = Set.of("method", "path", "request_id");

    private final ObjectNode labels = Wire.object();
    private final ObjectNode stored = Wire.object();
    /** Each name and value that a call has had, and whether the store has it. Every one of them wakes the call. */
    private final Map<Map.Entry<String, String>, Boolean> values = new LinkedHashMap<>();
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
            if (sendsEarly && values.size() < MAX_VALUES) {
                values.putIfAbsent(Map.entry(name, value), false);
            } else if (sendsEarly && !values.containsKey(Map.entry(name, value))) {
                Log.warn("A wake may miss this value of the label " + name + ". The call has had " + MAX_VALUES + ".");
            }
        }
        return fits;
    }

    synchronized void addTo(ObjectNode command) {
        if (!labels.isEmpty()) {
            command.set("labels", labels.deepCopy());
        }
        addReplacedTo(command);
    }

    /** Adds those that the store lacks to a step's {@code step_of} or to a suspend, if the request has steps. */
    synchronized ObjectNode addNewTo(ObjectNode command) {
        labels.properties().stream().filter(label -> sendsEarly && !label.getValue().equals(stored.get(label.getKey())))
                .forEach(label -> command.withObject("/labels").set(label.getKey(), label.getValue()));
        addReplacedTo(command);
        return command;
    }

    /** Adds the values that were replaced before they were sent. */
    private void addReplacedTo(ObjectNode command) {
        values.forEach((label, isStored) -> {
            if (!isStored && !labels.get(label.getKey()).asText().equals(label.getValue())) {
                command.withArray("replaced_labels").addObject().put("name", label.getKey())
                        .put("value", label.getValue());
            }
        });
    }

    /** The store has taken a command that {@link #addNewTo} has filled. */
    synchronized void noteStored(JsonNode command) {
        Wire.strings(command.path("labels")).forEach((name, value) -> {
            stored.put(name, value);
            values.replace(Map.entry(name, value), true);
        });
        command.path("replaced_labels")
                .forEach(one -> values.replace(Map.entry(Wire.text(one, "name"), Wire.text(one, "value")), true));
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
