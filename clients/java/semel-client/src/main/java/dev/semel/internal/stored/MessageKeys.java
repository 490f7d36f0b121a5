package dev.semel.internal.stored;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.UUID;
import java.util.regex.Pattern;

/** Turns the id of a message or row into a key, in the same way as every other SDK. */
public final class MessageKeys {
    private static final Pattern PLAIN = Pattern.compile("[ -~]{1,255}");
    private static final List<Class<?>> TEXTUAL = List.of(
            CharSequence.class, UUID.class, Long.class, Integer.class, Short.class, Byte.class, BigInteger.class);

    private MessageKeys() {
    }

    public static String of(Object id) {
        boolean isText = TEXTUAL.stream().anyMatch(type -> type.isInstance(id))
                || id instanceof BigDecimal number && number.scale() == 0;
        Object encoded = isText && UTF_8.newEncoder().canEncode(id.toString()) ? id.toString().getBytes(UTF_8) : id;
        if (!(encoded instanceof byte[] bytes) || bytes.length == 0) {
            throw new IllegalArgumentException("key must be non-empty text or bytes, an integer or a UUID");
        }
        String text = new String(bytes, StandardCharsets.ISO_8859_1);
        return PLAIN.matcher(text).matches() ? text : "sha256-" + Digests.sha256Hex(bytes);
    }
}
