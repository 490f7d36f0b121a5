package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import java.net.URI;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Supplier;

/** One attempt of a call. The body is made when it is needed, because a claim's has the wait that is left. */
record Outgoing(Target target, String verb, Supplier<JsonNode> body, Map<String, String> trace, long deadline) {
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
        Request request = target.request(verb, "application/json", Wire.bytes(body.get()));
        request.headers().putAll(trace);
        return request;
    }

    long nanosLeft() {
        return deadline - System.nanoTime();
    }
}
