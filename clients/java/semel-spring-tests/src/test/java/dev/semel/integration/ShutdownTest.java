package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import com.sun.net.httpserver.HttpServer;
import dev.semel.spring.Idempotent;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringApplication;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

class ShutdownTest {
    private static final byte[] GRANT = """
            {"answer": "new", "fence": "1", "lease_ms": 600000, "attempt": 1, "downstream_key": "d"}""".getBytes();

    /** Every other limit is an hour, so only the drain timeout can end the wait. */
    @Test
    void sigtermEndsARequestThatWaitsForTheStore(@TempDir Path directory) throws Exception {
        CompletableFuture<Void> reporting = new CompletableFuture<>();
        HttpServer store = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        store.createContext("/v1/claim", exchange -> {
            exchange.sendResponseHeaders(200, GRANT.length);
            exchange.getResponseBody().write(GRANT);
            exchange.close();
        });
        store.createContext("/", exchange -> {
            exchange.close();
            reporting.complete(null);
        });
        store.start();
        Path port = directory.resolve("port");
        Path log = directory.resolve("log");
        Process app = new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC", "-cp", System.getProperty("java.class.path"), "-Djava.io.tmpdir=" + directory,
                App.class.getName(), port.toString(), "--server.address=127.0.0.1", "--server.port=0",
                "--semel.endpoint=127.0.0.1:" + store.getAddress().getPort(), "--semel.drain-timeout=2s",
                "--semel.report-timeout=1h", "--spring.lifecycle.timeout-per-shutdown-phase=1h")
                .redirectErrorStream(true).redirectOutput(log.toFile()).start();
        try {
            await().atMost(Duration.ofMinutes(2)).until(() -> port.toFile().length() > 0);
            ShopFixture.HTTP.sendAsync(
                    HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + Files.readString(port) + "/pay"))
                            .header("Idempotency-Key", "k").POST(HttpRequest.BodyPublishers.noBody()).build(),
                    HttpResponse.BodyHandlers.ofString());
            reporting.get(1, TimeUnit.MINUTES);
            app.destroy();
            assertThat(app.waitFor(1, TimeUnit.MINUTES)).isTrue();
            assertThat(log).content().contains("a report is not recorded at shutdown");
        } finally {
            app.destroyForcibly();
            store.stop(0);
        }
    }

    @RestController
    @AutoConfigured("TomcatServletWebServer|DispatcherServlet|WebMvc|Lifecycle")
    static class App {
        public static void main(String[] args) throws IOException {
            String port = SpringApplication.run(App.class, args).getEnvironment().getProperty("local.server.port");
            Files.writeString(Path.of(args[0]), port);
        }

        @Idempotent(shared = true, releaseOn = 401)
        @PostMapping("/pay")
        String pay() {
            return "paid";
        }
    }
}
