package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.NotStoredException;
import dev.semel.exception.SemelException;
import java.util.Arrays;
import java.util.Base64;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;

/** What an operation produced, in the caller's own protocol. It is replayed byte for byte. Immutable. */
public final class Outcome {
    private static final String NOT_STORED = "semel-not-stored";
    /** The largest body that, in base64 and with headers, fits the API's 4 MiB request limit. */
    private static final int MAX_BODY_BYTES = (3 << 20) - (32 << 10);
    private static final Set<String> REJECTIONS = Set.of("outcome_too_large", "request_too_large", "invalid_argument");

    private final int status;
    private final String contentType;
    private final Map<String, String> headers;
    private final byte[] body;

    private Outcome(int status, String contentType, Map<String, String> headers, byte[] body) {
        this.status = status;
        this.contentType = contentType;
        this.headers = headers;
        this.body = body;
    }

    /** Creates an outcome. The content type may be null. */
    public static Outcome of(int status, String contentType, byte[] body) {
        return new Outcome(status, contentType, Map.of(), body.clone());
    }

    /** Creates an outcome with a UTF-8 body. */
    public static Outcome of(int status, String contentType, String body) {
        return new Outcome(status, contentType, Map.of(), body.getBytes(UTF_8));
    }

    /** Records that the operation completed, without a result. A retry gets {@link NotStoredException}. */
    public static Outcome notStored(int status) {
        return of(status, null, "").withHeader(NOT_STORED, "true");
    }

    /** Returns a copy with this header. An outcome holds up to 64 headers and 16 KiB of them. */
    public Outcome withHeader(String name, String value) {
        if (name.equalsIgnoreCase("content-type")) {
            return new Outcome(status, value, headers, body);
        }
        Map<String, String> more = new HashMap<>(headers);
        more.put(name.toLowerCase(Locale.ROOT), value);
        return new Outcome(status, contentType, Map.copyOf(more), body);
    }

    public int status() {
        return status;
    }

    public Optional<String> contentType() {
        return Optional.ofNullable(contentType);
    }

    /** The headers, by lower-case name. */
    public Map<String, String> headers() {
        return headers;
    }

    public byte[] body() {
        return body.clone();
    }

    public String bodyAsUtf8String() {
        return new String(body, UTF_8);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Outcome that && status == that.status && headers.equals(that.headers)
                && Objects.equals(contentType, that.contentType) && Arrays.equals(body, that.body);
    }

    @Override
    public int hashCode() {
        return Objects.hash(status, contentType, headers, Arrays.hashCode(body));
    }

    @Override
    public String toString() {
        return "Outcome(status=" + status + ", " + body.length + " bytes)";
    }

    long size() {
        return body.length + headers.values().stream().mapToLong(String::length).sum();
    }

    boolean isStored() {
        return !headers.containsKey(NOT_STORED);
    }

    /**
     * Sends this outcome and returns true, or only its status if Semel cannot keep it: a finished effect must not stay
     * in doubt.
     */
    boolean sendWithFallback(Consumer<ObjectNode> send) {
        String why = "too large";
        try {
            if (body.length <= MAX_BODY_BYTES) {
                send.accept(toJson());
                return true;
            }
        } catch (SemelException e) {
            if (!REJECTIONS.contains(e.code())) {
                throw e;
            }
            why = e.getMessage();
        }
        Log.warn("Completing a key without its result, which Semel cannot store: " + why);
        send.accept(withoutBody().toJson());
        return false;
    }

    Outcome withoutBody() {
        return Refusals.isRefusal(this) ? notStored(status).withHeader(Refusals.HEADER, "true") : notStored(status);
    }

    ObjectNode toJson() {
        ObjectNode json = Wire.object().put("status", status).put("content_type", contentType);
        headers.forEach(json.putObject("headers")::put);
        return json.put("body", Base64.getEncoder().encodeToString(body));
    }

    static Outcome fromJson(JsonNode json) {
        return new Outcome((int) Wire.number(json, "status"), json.path("content_type").textValue(),
                Wire.strings(json.path("headers")), Base64.getDecoder().decode(json.path("body").asText("")));
    }
}
