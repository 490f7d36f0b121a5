package dev.semel.internal.stored;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.UUID;

/** Derives a UUID from a downstream key, in the same way as every other SDK. */
public final class DownstreamUuid {
    private DownstreamUuid() {
    }

    public static UUID of(String downstreamKey, String step) {
        String name = step.isEmpty() ? downstreamKey : downstreamKey + "/" + step;
        byte[] digest = Digests.sha256().digest(name.getBytes(UTF_8));
        // Version 4 and the RFC 9562 variant, which some providers check.
        digest[6] = (byte) (digest[6] & 0x0f | 0x40);
        digest[8] = (byte) (digest[8] & 0x3f | 0x80);
        ByteBuffer bytes = ByteBuffer.wrap(digest);
        return new UUID(bytes.getLong(), bytes.getLong());
    }
}
