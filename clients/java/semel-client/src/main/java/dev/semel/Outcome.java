package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.exception.NotStoredException;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;

/** What an operation produced, in the caller's own protocol. It is replayed byte for byte. Immutable. */
public final class Outcome {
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
        return of(status, null, "").withHeader("semel-not-stored", "true");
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
}
