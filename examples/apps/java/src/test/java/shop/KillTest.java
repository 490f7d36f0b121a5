package shop;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.File;
import java.io.IOException;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;

class KillTest extends ShopFixture {
    private static final Duration TIMEOUT = Duration.ofMinutes(5);

    @Test
    void anotherServerFinishesTheOrderOfAKilledOne(@Autowired DataSource database) throws Throwable {
        int otherPort = freePort();
        Process server = start(otherPort);
        try (Connection blocker = database.getConnection()) {
            Browser browser = await().atMost(TIMEOUT).pollInterval(Duration.ofSeconds(1)).ignoreExceptions()
                    .until(() -> new Browser(otherPort, "a"), loggedIn -> true);
            // Hold the order inside its transaction, so that the store is down by the time it commits.
            blocker.setAutoCommit(false);
            blocker.createStatement().execute("LOCK TABLE product");
            CompletableFuture.runAsync(() -> browser.order("1"));
            await().atMost(TIMEOUT)
                    .until(() -> !sql.queryForList("SELECT 1 FROM pg_locks WHERE NOT granted").isEmpty());
            semel.storeDown(() -> {
                blocker.rollback();
                await().atMost(TIMEOUT).until(() -> purchases.count() == 1);
                server.destroyForcibly().waitFor();
            });
        } finally {
            server.destroyForcibly();
        }

        // Nobody retries until the worker has sent the mail.
        await().atMost(TIMEOUT).until(() -> Files.size(MAILS) > 0);
        Browser browser = new Browser(port, "a");
        var retry = await().atMost(TIMEOUT).pollInterval(Duration.ofSeconds(1))
                .until(() -> browser.order("1"), response -> response.statusCode() != 503);
        assertEquals(201, retry.statusCode());
        assertEffects(1);
    }

    private static int freePort() throws IOException {
        try (ServerSocket socket = new ServerSocket(0)) {
            return socket.getLocalPort();
        }
    }

    private static Process start(int port) throws IOException {
        return new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Djava.io.tmpdir=target",
                        "-cp", System.getProperty("java.class.path"), Shop.class.getName(),
                        "--server.address=127.0.0.1", "--server.port=" + port, "--provider.url=" + providerUrl,
                        "--semel.endpoint=" + semel.endpoint())
                .redirectErrorStream(true)
                .redirectOutput(new File("target/killed-server.log"))
                .start();
    }
}
