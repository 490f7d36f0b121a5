package dev.semel.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

/** Forwards calls to the real node. It moves them into the current test's tenants, and injects its faults. */
final class Relay {
    private static final int MAX_DUE_WAIT_MILLIS = 500;
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Duration TIMEOUT = Duration.ofMinutes(2);
    /** Beyond a client's default deadlines, so that it gives up at once. */
    private static final int DOWN_RETRY_MILLIS = 61_000;

    private final URI node;
    private final HttpServer server;
    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private volatile TestState state = new TestState();

    /** What one test has asked for. */
    static final class TestState {
        final String id = UUID.randomUUID().toString();
        final Queue<String> lostAnswers = new ConcurrentLinkedQueue<>();
        final AtomicBoolean crash = new AtomicBoolean();
        final AtomicInteger outages = new AtomicInteger();
        private final Set<String> tenants = ConcurrentHashMap.newKeySet();
        private long crashedFence;

        /** A crash also ends the attempts that began earlier, such as the route around a step. */
        private synchronized boolean crashes(long fence) {
            if (crash.getAndSet(false)) {
                crashedFence = Math.max(crashedFence, fence);
            }
            return fence <= crashedFence;
        }

        private synchronized boolean isStepOfCrashed(JsonNode command) {
            return command.has("step_of") && command.at("/step_of/fence").asLong() <= crashedFence;
        }

        /** If a call that carries a step's completion is refused, the client sends that alone, to meet its fault. */
        private synchronized boolean needsCompletionAlone(JsonNode command) {
            return command.has("after") && (crash.get() || lostAnswers.contains("complete")
                    || command.at("/after/fence").asLong() <= crashedFence);
        }

        private String tenant(String named) {
            if (tenants.contains(named)) {
                return named;
            }
            String mapped = UUID.nameUUIDFromBytes((id + named).getBytes(UTF_8)).toString();
            tenants.add(mapped);
            return mapped;
        }
    }

    Relay(URI node) throws IOException {
        this.node = node;
        // Without this, the JDK's server delays every response by 40 ms.
        System.getProperties().putIfAbsent("sun.net.httpserver.nodelay", "true");
        ExecutorService daemons = Executors.newCachedThreadPool(task -> {
            Thread thread = new Thread(task, "semel-relay");
            thread.setDaemon(true);
            return thread;
        });
        server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/v1/", this::handle);
        server.setExecutor(daemons);
        // The server's own thread is a daemon only if a daemon starts it.
        CompletableFuture.runAsync(server::start, daemons).join();
    }

    String endpoint() {
        return "http://127.0.0.1:" + server.getAddress().getPort();
    }

    TestState state() {
        return state;
    }

    void reset() {
        state = new TestState();
    }

    private void handle(HttpExchange exchange) throws IOException {
        try (exchange) {
            TestState test = state;
            String call = exchange.getRequestURI().getPath().substring("/v1/".length());
            JsonNode body = JSON.readTree(exchange.getRequestBody());
            List<Map.Entry<String, JsonNode>> commands = new ArrayList<>(List.of(Map.entry(call, body)));
            body.path("items").forEach(item -> commands.addAll(item.properties()));
            commands.forEach(command -> moveToTenant(test, command.getKey(), command.getValue()));
            List<JsonNode> completions =
                    commands.stream().filter(one -> one.getKey().equals("complete")).map(Map.Entry::getValue).toList();
            if (test.outages.get() > 0) {
                reply(exchange, 503, problem("unavailable", "storeDown()").put("retry_after_ms", DOWN_RETRY_MILLIS));
            } else if (test.isStepOfCrashed(body) || test.needsCompletionAlone(body)) {
                reply(exchange, 409, problem("stale_fence", "crashAfterEffect()"));
            } else if (!completions.isEmpty() && test.crashes(lastFence(completions))) {
                crash(exchange, body, completions);
            } else {
                HttpResponse<String> answer = forward(call, body);
                if (commands.stream().map(Map.Entry::getKey).noneMatch(test.lostAnswers::remove)) {
                    reply(exchange, answer.statusCode(), answer.body());
                }
            }
        }
    }

    private static long lastFence(List<JsonNode> completions) {
        return completions.stream().mapToLong(one -> one.path("fence").asLong()).max().orElseThrow();
    }

    private static void moveToTenant(TestState test, String call, JsonNode command) {
        if (call.equals("due") && command instanceof ObjectNode due && due.has("wait_ms")) {
            // A worker may outlive this test, and must not go on waiting for the calls of its tenant.
            due.put("wait_ms", MAX_DUE_WAIT_MILLIS);
        }
        boolean isWhole = call.matches("due|list|find|policy/.*") || call.equals("wake") && !command.has("record");
        JsonNode holder = isWhole ? command : command.path("record");
        List<JsonNode> records = new ArrayList<>(List.of(holder, command.at("/link/call"), command.at("/link/inside")));
        command.path("reached").forEach(records::add);
        for (JsonNode record : records) {
            if (record instanceof ObjectNode named) {
                named.put("tenant", test.tenant(named.path("tenant").asText("default")));
            }
        }
        Stream.of("step_of", "item_of", "after").filter(command::has)
                .forEach(part -> moveToTenant(test, call, command.get(part)));
        command.path("reads").forEach(read -> moveToTenant(test, call, read));
    }

    /** Leaves the records as a crash does once its lease and effect time are over. A final refusal stops resends. */
    private void crash(HttpExchange exchange, JsonNode body, List<JsonNode> completions) throws IOException {
        for (JsonNode completion : completions) {
            ObjectNode policy = completion.get("record").<ObjectNode>deepCopy().retain("tenant");
            policy.putObject("policy").put("effect_ms_max", 0);
            forward("policy/set", policy);
            forward("suspend", completion.<ObjectNode>deepCopy().retain("record", "fence")
                    .put("reason", "lease_lapsed").put("in_flight", true));
        }
        ObjectNode refusal = problem("stale_fence", "crashAfterEffect()");
        ObjectNode batch = JSON.createObjectNode();
        body.path("items").forEach(item -> batch.withArray("items").addObject().set("refused", refusal));
        reply(exchange, batch.isEmpty() ? 409 : 200, batch.isEmpty() ? refusal : batch);
    }

    private HttpResponse<String> forward(String call, JsonNode body) throws IOException {
        HttpRequest request = HttpRequest.newBuilder(node.resolve("/v1/" + call)).timeout(TIMEOUT)
                .header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofString(body.toString())).build();
        try {
            return http.send(request, HttpResponse.BodyHandlers.ofString());
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new IOException(e);
        }
    }

    private static ObjectNode problem(String code, String fault) {
        return JSON.createObjectNode().put("code", code).put("effect", "none").put("detail", "injected by " + fault);
    }

    private static void reply(HttpExchange exchange, int status, Object json) throws IOException {
        byte[] bytes = json.toString().getBytes(UTF_8);
        exchange.getResponseHeaders().set("Content-Type", "application/json");
        exchange.sendResponseHeaders(status, bytes.length);
        exchange.getResponseBody().write(bytes);
    }
}
