package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;

/** The connection pool. It is replaced when a PEM file changes, which is checked at most once a second. */
final class Connections {
    private static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(3);
    private static final long REFRESH_NANOS = 1_000_000_000;

    private final List<Path> files;
    private final Supplier<SSLContext> tls;
    private List<Fingerprint> contents;
    private HttpClient http;
    private long checkedAt = System.nanoTime();

    private Connections(List<Path> files, Supplier<SSLContext> tls) {
        this.files = files;
        this.tls = tls;
        load();
    }

    /** A null context is the JVM's. */
    static Connections of(SSLContext context) {
        return new Connections(List.of(), () -> context);
    }

    static Connections ofPem(Path ca, Path certificate, Path key) {
        return new Connections(Stream.of(ca, certificate, key).filter(Objects::nonNull).toList(),
                () -> CredentialFiles.sslContext(ca, certificate, key));
    }

    HttpResponse<byte[]> send(HttpRequest.Builder request, long deadline) throws IOException, InterruptedException {
        request.timeout(Duration.ofNanos(Math.max(1, deadline - System.nanoTime())));
        return get().send(request.build(), head -> new BoundedBody(deadline));
    }

    private synchronized HttpClient get() {
        if (System.nanoTime() - checkedAt > REFRESH_NANOS) {
            checkedAt = System.nanoTime();
            try {
                load();
            } catch (IllegalArgumentException e) {
                Log.warn("Keeping the previous certificates. " + e.getMessage());
            }
        }
        return http;
    }

    private void load() {
        List<Fingerprint> current =
                files.stream().map(file -> Fingerprint.ofBytes(CredentialFiles.text(file).getBytes(UTF_8))).toList();
        if (!current.equals(contents)) {
            HttpClient.Builder builder =
                    HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).connectTimeout(CONNECT_TIMEOUT);
            Optional.ofNullable(tls.get()).ifPresent(builder::sslContext);
            http = builder.build();
            contents = current;
        }
    }
}
