package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpExchange;
import dev.semel.exception.Effect;
import dev.semel.exception.PendingException;
import dev.semel.exception.UnavailableException;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** What each entry point does when a node refuses {@code needs_level}. conformance/clients has the refusal itself. */
class OlderNodesTest extends DurableFixture {
    private static final String ADVICE = "this node is older than the SDK; upgrade the nodes before the SDKs";

    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private FakeServer relay;
    /** While this is set, claims need a level that the node lacks. */
    private volatile boolean isLater;

    @BeforeEach
    void connectThroughRelay() throws IOException {
        relay = new FakeServer(this::forward);
        connect(settings -> settings.endpoints(relay.address()));
    }

    @AfterEach
    void closeRelay() {
        client.close();
        relay.close();
    }

    private void forward(HttpExchange exchange) throws IOException {
        String body = new String(exchange.getRequestBody().readAllBytes(), UTF_8);
        String sent = isLater ? body.replace("\"needs_level\":8", "\"needs_level\":1000") : body;
        HttpRequest request = HttpRequest.newBuilder(URI.create(Fixtures.KIT.endpoint() + exchange.getRequestURI()))
                .header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(sent)).build();
        HttpResponse<String> response = http.sendAsync(request, HttpResponse.BodyHandlers.ofString()).join();
        FakeServer.reply(exchange, response.statusCode(), response.body());
    }

    @Test
    void aCallIsNeitherRunNorStartedAndAMessageIsDeliveredAgain() {
        isLater = true;
        var checkout = functions.register("checkout", String.class, String.class, (steps, item) -> {
            effects.add(item);
            return item;
        });
        for (Executable call : List.<Executable>of(
                () -> checkout.call("tea", "k", "ann"), () -> checkout.start("tea", "k", "ann"))) {
            UnavailableException error = assertThrows(UnavailableException.class, call);
            assertThat(error).hasMessageContaining(ADVICE);
            assertThat(error.effect()).isEqualTo(Effect.NONE);
        }
        assertThat(MessageConsumer.create(client).process(r -> r.operation("consume").key("k").payload(1), effects::add)
                .action()).isEqualTo(MessageConsumer.Action.RETRY_LATER);
        assertThat(effects).isEmpty();
        assertThat(status("k").state()).isEqualTo(KeyStatus.State.NOT_STARTED);
    }

    @Test
    void aCallWhoseLaterStepIsRefusedStaysOpenAndAWorkerSaysWhy() throws Exception {
        var checkout = functions.register("checkout", String.class, String.class, (steps, item) -> {
            steps.once("order", Boolean.class, () -> {
                isLater = true;
                return effects.add("order");
            });
            steps.once("charge", Boolean.class, () -> effects.add("charge"));
            return item;
        });
        assertThat(assertThrows(PendingException.class, () -> checkout.call("tea", "k", "ann")).held()).isEmpty();
        client.wake(r -> r.operation("checkout").key("k").principal("ann"));
        assertThat(assertThrows(UnavailableException.class, functions::finishDue)).hasMessageContaining(ADVICE);
        assertThat(effects).containsExactly("order");
        isLater = false;
        finish("k");
        assertThat(effects).containsExactly("order", "charge");
    }
}
