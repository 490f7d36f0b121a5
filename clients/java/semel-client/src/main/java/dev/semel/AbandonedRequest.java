package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.exception.ConfigurationException;
import java.util.Base64;
import java.util.Optional;

/** A request that stopped between its steps, as {@code keepRequest} has kept it. */
public final class AbandonedRequest {
    private final RecordId id;
    private final String kept;
    private final ValueCodec codec;

    AbandonedRequest(RecordId id, String kept, ValueCodec codec) {
        this.id = id;
        this.kept = kept;
        this.codec = codec;
    }

    public RecordId id() {
        return id;
    }

    /** The payload of a call. For a route, an object with {@code method}, {@code url} and {@code headers}. */
    public <T> T payload(Class<T> type) {
        return codec.readPayload(kept, type);
    }

    /** For a route: the id of the user. */
    public Optional<String> principal() {
        return Optional.ofNullable(member("principal").textValue());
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
        return Outcome.of(status, "application/json", codec.encode(body, null).body());
    }

    private JsonNode member(String name) {
        return Wire.parse(kept.getBytes(UTF_8)).path(name);
    }
}
