package dev.semel.internal.transport;

import dev.semel.internal.Log;
import java.nio.file.Path;

/** A bearer token, given directly or as {@code @FILE}. A file is read again every second and after a 401. */
public final class Token {
    private static final int MAX_BYTES = 64 << 10;
    private static final long REFRESH_NANOS = 1_000_000_000;

    private final Path file;
    private volatile String value;
    private volatile long readAt = System.nanoTime();

    public Token(String setting) {
        file = setting.startsWith("@") ? Path.of(setting.substring(1)) : null;
        value = validate(file == null ? setting : CredentialFiles.text(file));
    }

    String get() {
        return System.nanoTime() - readAt > REFRESH_NANOS ? refresh() : value;
    }

    public String refresh() {
        readAt = System.nanoTime();
        try {
            if (file != null) {
                value = validate(CredentialFiles.text(file));
            }
        } catch (IllegalArgumentException e) {
            Log.warn("Keeping the previous token. " + e.getMessage());
        }
        return value;
    }

    private static String validate(String text) {
        String token = text.replace("\uFEFF", "").strip();
        if (token.isEmpty()) {
            throw new IllegalArgumentException(
                    "The token or token file is empty. `semel token create --help` says how to get one.");
        }
        if (token.length() > MAX_BYTES || !token.matches("[!-~]+")) {
            throw new IllegalArgumentException("A token must be one line of printable ASCII without spaces");
        }
        return token;
    }
}
