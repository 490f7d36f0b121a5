package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.internal.Log;
import dev.semel.internal.stored.Digests;
import java.io.IOException;
import java.net.ProxySelector;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;

/** Replaces the connection pool when a PEM file changes, which is checked at most once a second. */
public final class Connections {
    private static final long REFRESH_NANOS = 1_000_000_000;

    private final List<Path> files;
    private final Supplier<SSLContext> tls;
    private List<String> contents;
    private ConnectionPool pool;
    private long checkedAt = System.nanoTime();

    private Connections(List<Path> files, Supplier<SSLContext> tls) {
        this.files = files;
        this.tls = tls;
        load();
    }

    /** A null context is the JVM's. */
    public static Connections of(SSLContext context) {
        return new Connections(List.of(), () -> context);
    }

    public static Connections ofPem(Path ca, Path certificate, Path key) {
        return new Connections(Stream.of(ca, certificate, key).filter(Objects::nonNull).toList(),
                () -> CredentialFiles.sslContext(ca, certificate, key));
    }

    Response send(Outgoing.Request request, long deadline) throws IOException, InterruptedException {
        return get().send(request, deadline);
    }

    private synchronized ConnectionPool get() {
        if (System.nanoTime() - checkedAt > REFRESH_NANOS) {
            checkedAt = System.nanoTime();
            try {
                load();
            } catch (IllegalArgumentException e) {
                Log.warn("Keeping the previous certificates. " + e.getMessage());
            }
        }
        return pool;
    }

    private void load() {
        List<String> current =
                files.stream().map(file -> Digests.sha256Hex(CredentialFiles.text(file).getBytes(UTF_8))).toList();
        if (!current.equals(contents)) {
            pool = new ConnectionPool(tls.get(), ProxySelector.getDefault());
            contents = current;
        }
    }
}
