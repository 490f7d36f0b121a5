package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import java.util.Base64;
import java.util.Optional;
import java.util.Set;

/** A request that stopped between its steps, as {@code keepRequest} has kept it. */
public final class AbandonedRequest {
    private static final Set<String> HTTP_SCHEMES = Set.of("2", "3");

    private final RecordId id;
    private final String kept;
    private final ValueCodec codec;
    private final SemelClient client;
    private final boolean isRoute;

    AbandonedRequest(JsonNode record, SemelClient client) {
        this.id = RecordId.fromJson(record.path("record"));
        this.kept = Wire.text(record, "kept_request");
        this.codec = client.codec();
        this.client = client;
        this.isRoute = record.path("fingerprints").findValuesAsText("scheme").stream().anyMatch(HTTP_SCHEMES::contains);
    }

    public RecordId id() {
        return id;
    }

    /** The payload of a call. For a route, an object with {@code method}, {@code url} and {@code headers}. */
    public <T> T payload(Class<T> type) {
        return codec.readPayload(kept, type);
    }

    /** For a route: the id of the user. Empty for a call, whose payload could name anybody. */
    public Optional<String> principal() {
        return Optional.ofNullable(isRoute ? member("principal").textValue() : null);
    }

    /** For a route: the body, as it was sent. */
    public byte[] body() {
        JsonNode body = member("body");
        if (!body.isTextual()) {
            throw new ConfigurationException("This request did not come from a route. Read it with payload().");
        }
        return Base64.getDecoder().decode(body.textValue());
    }

    /** For a route: its JSON body, read with the client's object mapper. */
    public <T> T body(Class<T> type) {
        return codec.readPayload(new String(body(), UTF_8), type);
    }

    /** A JSON response to return for a route, if its status is not 200. */
    public Outcome response(int status, Object body) {
        Outcome json = codec.encode(rendered(body), null);
        return json.isStored() ? Outcome.of(status, "application/json", json.body()) : Outcome.notStored(status);
    }

    boolean isRoute() {
        return isRoute;
    }

    /** The outcome that the route's framework makes of a value, or else the value. */
    Object rendered(Object value) {
        return !isRoute || value == null || value instanceof Outcome
                ? value : client.routeResponse(id.operation(), value).map(Object.class::cast).orElse(value);
    }

    private JsonNode member(String name) {
        return Wire.parse(kept.getBytes(UTF_8)).path(name);
    }
}
