package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.internal.stored.CanonicalJson;
import dev.semel.internal.stored.Digests;
import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/** A scheme 1 digest of a request. It tells a retry from a different request, and is the same in every SDK. */
public final class Fingerprint {
    private final char form;
    private final byte[] digest;

    Fingerprint(char form, byte[] digest) {
        this.form = form;
        this.digest = digest;
    }

    /** One part of a multipart body. Name, filename and content type may be null. */
    public record Part(String name, String filename, String contentType, byte[] content) {
    }

    /**
     * Fingerprints JSON text by value, without the parts that the JSON pointers in {@code ignore} name.
     *
     * @throws IllegalArgumentException if the text is not JSON or is ambiguous, as with a duplicate member
     */
    public static Fingerprint ofJson(String json, String... ignore) {
        return ofCanonicalJson(CanonicalJson.of(json, ignore).getBytes(UTF_8));
    }

    static Fingerprint ofCanonicalJson(byte[] text) {
        return new Fingerprint('j', start('j').digest(text));
    }

    /** Fingerprints bytes as they are. */
    public static Fingerprint ofBytes(byte[] bytes) {
        return new Fingerprint('r', start('r').digest(bytes));
    }

    /** Fingerprints the parts of a multipart body in order, whatever the boundary. */
    public static Fingerprint ofMultipart(List<Part> parts) {
        MessageDigest hash = start('m');
        for (Part part : parts) {
            add(hash, part.name(), part.filename(), part.contentType());
            hash.update(Digests.sha256().digest(part.content()));
        }
        return new Fingerprint('m', hash.digest());
    }

    /** Fingerprints an HTTP request. Headers count in iteration order; an absent query or header value is null. */
    public static Fingerprint ofHttp(
            String method, String path, String query, Map<String, String> headers, Fingerprint body) {
        MessageDigest hash = start('h');
        add(hash, method, path, query);
        addLength(hash, headers.size());
        headers.forEach((name, value) -> add(hash, name.toLowerCase(Locale.ROOT), value));
        hash.update((byte) body.form);
        return new Fingerprint('h', hash.digest(body.digest));
    }

    /** The digest as 64 lower-case hexadecimal digits. */
    public String hex() {
        return HexFormat.of().formatHex(digest);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Fingerprint that && Arrays.equals(digest, that.digest);
    }

    @Override
    public int hashCode() {
        return Arrays.hashCode(digest);
    }

    @Override
    public String toString() {
        return hex();
    }

    private static MessageDigest start(char form) {
        MessageDigest hash = Digests.sha256();
        hash.update(("semel-fp\1" + form).getBytes(UTF_8));
        return hash;
    }

    private static void add(MessageDigest hash, String... values) {
        for (String value : values) {
            if (value == null) {
                addLength(hash, -1);
            } else {
                byte[] bytes = value.getBytes(UTF_8);
                addLength(hash, bytes.length);
                hash.update(bytes);
            }
        }
    }

    private static void addLength(MessageDigest hash, int length) {
        hash.update(ByteBuffer.allocate(Integer.BYTES).putInt(length).array());
    }
}
