package dev.semel;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.internal.Background;
import dev.semel.internal.Wire;
import dev.semel.spring.SemelAutoConfiguration;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;

/** The worker's request that waits. The test plays the node, and no time-out of the client can end a request. */
class DurableWaitTest {
    private static final Duration HOUR = Duration.ofHours(1);
    private static final int PATIENCE_MILLIS = (int) Fixtures.PATIENCE.toMillis();
    private static final String NOTHING = "{\"records\": []}";
    private static final String ONE_CALL = """
            {"records": [{"record": {"operation": "checkout", "key": "k"}, "fingerprints": []}]}""";
    private static final String TAKEN = "{\"answer\": \"in_progress\"}";

    private final List<SemelEvent> events = new CopyOnWriteArrayList<>();
    private final List<Socket> connections = new ArrayList<>();
    private ServerSocket node;
    private SemelClient client;

    private record Request(Socket connection, JsonNode body) {
        boolean waits() {
            return body.has("wait_ms");
        }

        void answer(String json) throws IOException {
            try (connection) {
                connection.getOutputStream().write(("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: "
                        + json.length() + "\r\n\r\n" + json).getBytes(US_ASCII));
            }
        }

        void awaitEnd() throws IOException {
            assertThat(connection.getInputStream().read()).isEqualTo(-1);
        }
    }

    @BeforeEach
    void startWorker() throws IOException {
        node = new ServerSocket(0, 0, InetAddress.ofLiteral("127.0.0.1"));
        node.setSoTimeout(PATIENCE_MILLIS);
        client = Fixtures.builder("127.0.0.1:" + node.getLocalPort()).apiCallTimeout(HOUR).apiCallAttemptTimeout(HOUR)
                .drainTimeout(HOUR).onEvent(events::add).build();
        register("checkout");
        DurableFunctions.of(client).startWorker();
        next(false).answer(NOTHING);
    }

    @AfterEach
    void close() throws IOException {
        client.close();
        node.close();
        for (Socket connection : connections) {
            connection.close();
        }
    }

    private void register(String name) {
        DurableFunctions.of(client).register(name, Void.class, String.class, (steps, none) -> "done");
    }

    private Request next(boolean waits) throws IOException {
        Socket connection = node.accept();
        connections.add(connection);
        connection.setSoTimeout(PATIENCE_MILLIS);
        BufferedReader in = new BufferedReader(new InputStreamReader(connection.getInputStream(), US_ASCII));
        int length = 0;
        for (String line = in.readLine(); !line.isEmpty(); line = in.readLine()) {
            length = line.startsWith("Content-Length: ") ? Integer.parseInt(line.split(" ")[1]) : length;
        }
        byte[] body = new byte[length];
        for (int at = 0; at < length; at++) {
            body[at] = (byte) in.read();
        }
        Request request = new Request(connection, Wire.parse(body));
        assertThat(request.waits()).as("whether %s waits", request.body()).isEqualTo(waits);
        return request;
    }

    @ParameterizedTest
    @ValueSource(strings = {"close", "exit", "spring"})
    void aShutdownAbandonsTheWait(String how) throws IOException {
        Request wait = next(true);
        switch (how) {
            case "close" -> client.close();
            case "exit" -> client.reports().startExit();
            default -> {
                try (var context = new AnnotationConfigApplicationContext()) {
                    // The context does not close such a bean, so only its shutdown can stop the worker.
                    context.getBeanFactory().registerSingleton("semel", client);
                    context.register(SemelAutoConfiguration.class);
                    context.refresh();
                }
                assertThat(client.isClosed()).isFalse();
            }
        }
        wait.awaitEnd();
    }

    @Test
    void aStopDuringAClaimEndsWhenThatIsRefused() throws Exception {
        next(true).answer(ONE_CALL);
        Request claim = next(false);
        FutureTask<Void> stop = new FutureTask<>(client::stopWorker, null);
        Thread stopping = Background.daemon(stop);
        stopping.start();
        Fixtures.await(() -> stopping.getState() == Thread.State.TIMED_WAITING);
        claim.answer(TAKEN);
        stop.get(PATIENCE_MILLIS, TimeUnit.MILLISECONDS);
    }

    @Test
    void aNewFunctionReplacesTheWait() throws IOException {
        Request wait = next(true);
        register("refund");
        wait.awaitEnd();
        assertThat(next(true).body().path("operations")).map(JsonNode::asText)
                .containsExactlyInAnyOrder("checkout", "refund");
    }

    @Test
    void neitherACutConnectionNorALostClaimMakesItSpinOrReportAFailure() throws IOException {
        Request wait = next(true);
        long since = System.nanoTime();
        wait.connection().close();
        next(false).answer(NOTHING);
        next(true).connection().close();
        next(false).answer(NOTHING);
        next(true).answer(ONE_CALL);
        next(false).answer(TAKEN);
        next(true);
        // Only the last two rests are known to have begun after that time.
        assertThat(Duration.ofNanos(System.nanoTime() - since)).isGreaterThanOrEqualTo(Duration.ofSeconds(1));
        assertThat(events).filteredOn(event -> event.name().equals("due")).map(SemelEvent::result)
                .containsExactly("ok", "ok", "ok");
    }
}
