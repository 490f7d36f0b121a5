package dev.semel.internal.transport;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import java.net.URI;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Supplier;

/** One attempt of a call. The body is made when it is needed, because a claim's has the wait that is left. */
record Outgoing(Target target, String verb, Supplier<JsonNode> body, Map<String, String> trace, long deadline) {
    /** The feature level whose rules this SDK relies on. */
    private static final int NEEDS_LEVEL = 8;

    /** Everything that calls must have in common to share a request. The token may be null. */
    record Target(URI node, String token, boolean noForward, String cluster) {
        Request request(String verb, String contentType, byte[] body) {
            Map<String, String> headers = new HashMap<>();
            headers.put("Content-Type", contentType);
            if (token != null) {
                headers.put("Authorization", "Bearer " + token);
            }
            if (noForward) {
                headers.put("Semel-No-Forward", "1");
            }
            if (!cluster.isEmpty()) {
                headers.put("Semel-Expect-Cluster", cluster);
            }
            return new Request(node, "/v1/" + verb, headers, body);
        }
    }

    /** A POST request. Its headers are sent as they are: {@link Token} and {@link Telemetry} have validated them. */
    record Request(URI node, String path, Map<String, String> headers, byte[] body) {
    }

    /** The request for this call's own route. */
    Request request() {
        Request request = target.request(verb, "application/json", bytes());
        request.headers().putAll(trace);
        return request;
    }

    byte[] bytes() {
        return Wire.bytes(withLevel(verb, body.get()));
    }

    /** Makes an older node refuse each claim. The member comes first: a node names only one unknown member. */
    private static JsonNode withLevel(String verb, JsonNode command) {
        if (verb.equals("claim")) {
            return Wire.object().put("needs_level", NEEDS_LEVEL).setAll((ObjectNode) command);
        }
        if (!verb.equals("batch")) {
            return command;
        }
        ObjectNode batch = Wire.object();
        ArrayNode items = batch.putArray("items");
        for (JsonNode item : command.get("items")) {
            items.add(item.has("claim") ? Wire.object().set("claim", withLevel("claim", item.get("claim"))) : item);
        }
        return batch;
    }

    long nanosLeft() {
        return deadline - System.nanoTime();
    }
}
