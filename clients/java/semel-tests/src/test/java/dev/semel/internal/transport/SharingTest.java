package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.quicktheories.QuickTheory.qt;
import static org.quicktheories.generators.SourceDSL.integers;
import static org.quicktheories.generators.SourceDSL.lists;
import static org.quicktheories.generators.SourceDSL.strings;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.ConformanceDriver;
import dev.semel.FakeServer;
import dev.semel.Fixtures;
import dev.semel.internal.Background;
import dev.semel.internal.Wire;
import java.io.IOException;
import java.net.ProtocolException;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.Test;

/** How threads share requests. conformance/clients has the rules that all clients follow. */
class SharingTest {
    private static final Duration FOREVER = Duration.ofHours(1);
    private static final Duration HOLD = Sharing.Timing.DEFAULT.hold();

    private final List<String> paths = new CopyOnWriteArrayList<>();
    private final List<Thread> silent = new ArrayList<>();
    private final FakeServer node;
    private Sharing sharing;

    SharingTest() throws IOException {
        node = new FakeServer(exchange -> {
            String path = exchange.getRequestURI().getPath();
            String body = new String(exchange.getRequestBody().readAllBytes(), UTF_8);
            exchange.getResponseHeaders().set("Semel-Calls", "64");
            if (!path.matches("/v1/(silent|due)")) {
                paths.add(path);
                FakeServer.reply(exchange, 200, body.replace("get - ", "200 "));
            }
        });
    }

    @AfterEach
    void stop() {
        silent.forEach(Thread::interrupt);
        node.close();
    }

    @Test
    void manyCallersEachGetTheirOwnAnswerOnVirtualThreadsToo() throws Exception {
        busy(HOLD, FOREVER);
        ExecutorService callers = Executors.newVirtualThreadPerTaskExecutor();
        Callable<Object> caller = () -> send("get");
        Fixtures.await(() -> {
            for (Future<Object> result : callers.invokeAll(Collections.nCopies(32, caller))) {
                result.get();
            }
            return paths.contains("/v1/calls");
        });
        callers.shutdown();
    }

    @Test
    void aLoneCallerIsNotHeldEvenBesideOldRequests() throws Exception {
        busy(FOREVER, Duration.ZERO);
        send("get");
        assertThat(paths).containsExactly("/v1/list", "/v1/get");
    }

    @Test
    void aWorkersWaitHoldsNoCaller() throws Exception {
        busy(FOREVER, FOREVER, "due");
        send("get");
        assertThat(silent).as("the waits").allMatch(Thread::isAlive);
    }

    @Test
    void aGroupOfOneGoesToItsOwnRouteWhenItsTimeIsUp() throws Exception {
        busy(HOLD, FOREVER);
        send("get");
        assertThat(paths).containsExactly("/v1/list", "/v1/get");
    }

    @Test
    void splitsAnyTextAndRejectsAnyTruncation() {
        qt().withExamples(100).forAll(
                lists().of(strings().betweenCodePoints(0, 0x2030).ofLengthBetween(0, 20)).ofSizeBetween(1, 5),
                integers().allPositive()).checkAssert((texts, cut) -> {
                    byte[] body = texts.stream().map(text -> "200 " + Wire.object().put("a", text) + "\n")
                            .collect(Collectors.joining()).getBytes(UTF_8);
                    assertThat(Assertions.assertDoesNotThrow(() -> Reply.split(null, body, texts.size())))
                            .map(reply -> reply.orElseThrow().json().get("a").asText()).isEqualTo(texts);
                    byte[] truncated = Arrays.copyOf(body, cut % body.length);
                    assertThrows(ProtocolException.class, () -> Reply.split(null, truncated, texts.size()));
                });
    }

    @Test
    void aSenderIsADaemonWithoutItsCallersThreadLocals() throws Exception {
        ThreadLocal<String> user = new InheritableThreadLocal<>();
        Callable<Boolean> isNeutral = () -> user.get() == null && Thread.currentThread().isDaemon();
        user.set("caller");
        assertThat(Background.cachedPool().submit(isNeutral).get()).isTrue();
    }

    private void busy(Duration hold, Duration recent) throws Exception {
        busy(hold, recent, "silent");
    }

    /** Leaves two requests in flight. */
    private void busy(Duration hold, Duration recent, String verb) throws Exception {
        sharing = new Sharing(Connections.of(null), true, new Sharing.Timing(hold, recent, FOREVER));
        send("list");
        while (silent.size() < 2) {
            silent.add(ConformanceDriver.untilWaiting(ConformanceDriver.start(() -> send(verb))));
        }
    }

    /** Makes a call, whose answer must repeat its body. */
    private Object send(String verb) throws Exception {
        Outgoing.Target target = new Outgoing.Target(URI.create("http://" + node.address()), null, false, "");
        JsonNode body = Wire.object().put("caller", "é\n" + UUID.randomUUID());
        long deadline = System.nanoTime() + Fixtures.PATIENCE.toNanos();
        Reply reply = sharing.send(new Outgoing(target, verb, () -> body, Map.of(), deadline));
        return assertThat(reply.json()).isEqualTo(body);
    }
}
