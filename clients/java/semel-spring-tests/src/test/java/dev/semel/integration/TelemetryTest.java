package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;

import com.sun.net.httpserver.HttpServer;
import dev.semel.SemelClient;
import dev.semel.SemelClientBuilder;
import dev.semel.SemelOpenTelemetry;
import dev.semel.servlet.IdempotencyFilter;
import io.micrometer.core.instrument.MeterRegistry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.testing.junit5.OpenTelemetryExtension;
import io.opentelemetry.sdk.trace.data.SpanData;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import org.springframework.mock.web.MockFilterChain;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;

class TelemetryTest extends ShopFixture {
    private static final String PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    @Test
    void metricsNameNoPathAndHealthFollowsTheStore() throws Exception {
        MeterRegistry meters = context.getBean(MeterRegistry.class);
        var replays = meters.timer("semel.run.duration", "semel.operation", "POST", "semel.result", "replayed");
        long before = replays.count();
        post("/pay", "ann");
        post("/pay", "ann");
        assertThat(replays.count()).isEqualTo(before + 1);
        assertThat(meters.get("semel.reports.queued").gauge().value()).isZero();
        assertThat(health()).contains("\"UP\"");
        semel.storeDown(() -> assertThat(health()).contains("\"DOWN\""));
    }

    private String health() throws Exception {
        HttpRequest request = HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + "/actuator/health/semel"))
                .header("Authorization", basic("ann")).build();
        return HTTP.send(request, HttpResponse.BodyHandlers.ofString()).body();
    }

    @Test
    void callsCarryTheCurrentTraceOrElseTheIncomingOne() throws Exception {
        List<String> parents = new CopyOnWriteArrayList<>();
        HttpServer spy = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        spy.createContext("/", exchange -> {
            parents.add(exchange.getRequestHeaders().getFirst("traceparent"));
            HttpRequest call = HttpRequest.newBuilder(URI.create(semel.endpoint() + exchange.getRequestURI()))
                    .POST(HttpRequest.BodyPublishers.ofByteArray(exchange.getRequestBody().readAllBytes())).build();
            var answer = HTTP.sendAsync(call, HttpResponse.BodyHandlers.ofByteArray()).join();
            exchange.sendResponseHeaders(answer.statusCode(), 0);
            exchange.getResponseBody().write(answer.body());
            exchange.close();
        });
        spy.start();
        OpenTelemetryExtension telemetry = OpenTelemetryExtension.create();
        SemelClientBuilder builder = semel.clientBuilder().endpoints("127.0.0.1:" + spy.getAddress().getPort())
                .onEvent(event -> Integer.parseInt("a hook that fails"));
        try (SemelClient client = SemelOpenTelemetry.instrument(builder, telemetry.getOpenTelemetry()).build()) {
            Span span = telemetry.getOpenTelemetry().getTracer("test").spanBuilder("outer").startSpan();
            Context.current().with(span).wrap(
                    () -> client.runOnce(r -> r.operation("op").key("secret").payload(1), int.class, c -> 1)).call();
            assertThat(parents).hasSize(3).allMatch(parent -> parent.contains(span.getSpanContext().getTraceId()));
            assertThat(telemetry.getSpans()).map(SpanData::getName)
                    .containsExactly("semel.claim", "semel.begin", "semel.complete", "semel.run");
            assertThat(telemetry.getSpans() + " " + telemetry.getMetrics())
                    .contains("semel.run.duration", "semel.call.duration").doesNotContain("secret");

            parents.clear();
            MockHttpServletRequest request = new MockHttpServletRequest("POST", "/orders");
            Map.of("Idempotency-Key", "k", "traceparent", PARENT).forEach(request::addHeader);
            IdempotencyFilter.builder(client).shared(true).releaseOn(401).build()
                    .doFilter(request, new MockHttpServletResponse(), new MockFilterChain());
            assertThat(parents).containsExactly(PARENT, PARENT);
        } finally {
            spy.stop(0);
        }
    }
}
