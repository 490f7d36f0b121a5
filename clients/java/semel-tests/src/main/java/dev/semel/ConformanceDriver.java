package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.AbortedException;
import dev.semel.exception.ConflictException;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.InProgressException;
import dev.semel.exception.IndeterminateException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Background;
import dev.semel.internal.Wire;
import dev.semel.internal.transport.Response;
import dev.semel.internal.transport.Sharing;
import dev.semel.internal.transport.Token;
import dev.semel.internal.transport.Transport;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.stream.IntStream;

/** Exposes the client to the conformance suite. The protocol is in conformance/clients/README.md. */
public final class ConformanceDriver {
    private static final ObjectMapper JSON = JsonMapper.builder()
            .enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
            .build();
    private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
    private static final Map<Class<?>, String> RESULTS = Map.of(
            ConflictException.class, "conflict",
            InProgressException.class, "in_progress",
            IndeterminateException.class, "indeterminate",
            ExpiredException.class, "expired",
            NoEffectException.class, "no_effect",
            IOException.class, "threw",
            AbortedException.class, "cancelled",
            UnrecordedException.class, "unrecorded",
            UnavailableException.class, "unavailable");
    private static final Duration FOREVER = Duration.ofHours(1);
    private static final ThreadLocal<Map<String, String>> TRACE = ThreadLocal.withInitial(Map::of);

    private final Map<String, Run> runs = new HashMap<>();
    private final Set<Exception> errors = ConcurrentHashMap.newKeySet();
    private volatile SemelClient client;

    private ConformanceDriver(SemelClient client) {
        this.client = client;
    }

    private record Run(Thread thread, CompletableFuture<JsonNode> instruction) {
    }

    public static void main(String[] args) throws Exception {
        Duration timeout = Duration.ofMillis(Long.parseLong(System.getenv("CONFORMANCE_DEADLINE_MS")));
        ConformanceDriver driver = new ConformanceDriver(SemelClient.builder()
                .apiCallTimeout(timeout).reportTimeout(timeout).drainTimeout(Duration.ZERO).build());
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        OUT.println(JSON.createObjectNode().put("event", "ready").put("cancel", true).put("connect", true)
                .put("fails_fast", true)
                .put("knows_unsent", true).put("imports", true).put("imports_by_row", true));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            driver.dispatch(JSON.readTree(line));
        }
    }

    private void dispatch(JsonNode command) throws Exception {
        String id = command.get("id").asText();
        switch (command.get("op").asText()) {
            case "run", "try", "close", "connect", "import", "status", "cancel_key" -> {
                CompletableFuture<JsonNode> instruction = new CompletableFuture<>();
                runs.put(id, new Run(start(() -> finish(command, instruction)), instruction));
            }
            case "together" -> together(command.get("commands"));
            case "token" -> {
                Files.writeString(Path.of(command.get("path").asText()), command.get("text").asText());
                field(transport(), "token", Token.class).refresh();
            }
            case "cancel" -> runs.get(id).thread().interrupt();
            default -> runs.get(id).instruction().complete(command);
        }
    }

    /** Two requests that are never answered keep the client busy. Ending them sends the held calls. */
    private void together(JsonNode commands) throws Exception {
        Callable<JsonNode> silent = () -> transport().post("silent", Wire::object, Map.of(), FOREVER.toNanos());
        List<Thread> busy = List.of(untilWaiting(start(silent)), untilWaiting(start(silent)));
        for (JsonNode command : commands) {
            dispatch(command);
            Run run = runs.get(command.get("id").asText());
            if (command.get("op").asText().matches("cancel|expire")) {
                run.thread().join();
            } else if (run != null) {
                untilWaiting(run.thread());
            }
        }
        for (Thread thread : busy) {
            thread.interrupt();
            thread.join();
        }
    }

    public static Thread start(Callable<?> task) {
        Thread thread = Background.daemon(new FutureTask<>(task));
        thread.start();
        return thread;
    }

    /** Returns once the thread waits for an answer, or has ended. */
    public static Thread untilWaiting(Thread thread) throws InterruptedException {
        while (thread.isAlive() && !isWaiting(thread)) {
            thread.join(1);
        }
        return thread;
    }

    /** A shared call waits for a future, and any other reads its own response. */
    private static boolean isWaiting(Thread thread) {
        String reader = Response.class.getName();
        return String.valueOf(LockSupport.getBlocker(thread)).contains("CompletableFuture")
                || List.of(thread.getStackTrace()).stream().anyMatch(frame -> frame.getClassName().equals(reader));
    }

    private Transport transport() throws ReflectiveOperationException {
        return field(client.api(), "transport", Transport.class);
    }

    private static <T> T field(Object owner, String name, Class<T> type) throws ReflectiveOperationException {
        Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return type.cast(field.get(owner));
    }

    /** Does the work of a command, and prints its {@code done} event. */
    private Void finish(JsonNode command, Future<JsonNode> instruction) {
        ObjectNode done = event("done", command);
        String op = command.get("op").asText();
        try {
            switch (op) {
                case "run" -> {
                    RunResult<JsonNode> result = run(command, instruction);
                    done.put("result", result.replayed() ? "replayed" : "ran").set("value", result.value());
                }
                case "status", "cancel_key" -> askAboutKey(command, done);
                case "import" -> runImport(command, instruction, done);
                case "try" -> done.put("result", "answered").set("answer", attempt(command));
                case "connect" -> {
                    client = connect(command);
                    done.put("result", "connected");
                }
                default -> {
                    client.close();
                    done.put("result", "closed");
                }
            }
        } catch (Exception e) {
            done.put("result", RESULTS.getOrDefault(e.getClass(), "error")).put("detail", e.toString());
            if (e instanceof InterruptedException) {
                done.put("result", "cancelled");
                done.put("effect", e instanceof Sharing.NotSentException ? "none" : "unknown");
            } else if (e instanceof AbortedException && !Thread.interrupted()) {
                done.put("result", "error").put("detail", "the interrupt was swallowed");
            } else if (e instanceof SemelException error) {
                done.put("code", error.code()).put("effect", error.effect().name().toLowerCase(Locale.ROOT));
                if (op.equals("try") && errors.add(e)) {
                    done.put("result", "failed");
                }
            }
        }
        OUT.println(done);
        return null;
    }

    private void runImport(JsonNode command, Future<JsonNode> instruction, ObjectNode done) throws Exception {
        var started = done.put("result", "imported").putArray("value");
        Importer<Integer> importer = Importer.<Integer>builder(client)
                .request((row, request) -> configure(request, command).key(row.toString()).payload(row)).build();
        importer.run(IntStream.range(0, command.get("rows").asInt()).boxed().toList(), row -> {
            started.add(row.value());
            if (command.get("pause_at").valueStream().anyMatch(at -> at.asInt() == row.value())) {
                OUT.println(event("handler", command));
                if (!instruction.get().get("op").asText().equals("return")) {
                    throw new IOException("the handler failed");
                }
            }
        });
    }

    private void askAboutKey(JsonNode command, ObjectNode done) throws IOException {
        Consumer<KeyRequest> name = key -> key
                .operation(command.get("operation").asText())
                .key(command.get("key").asText())
                .principal(command.path("principal").textValue())
                .formerly(command.path("formerly").valueStream().map(JsonNode::asText).toArray(String[]::new))
                .reason(command.path("reason").textValue());
        KeyStatus status = command.get("op").asText().equals("status") ? client.status(name) : client.cancel(name);
        done.put("result", status.state().name().toLowerCase(Locale.ROOT));
        if (status.outcome().isPresent()) {
            done.set("value", JSON.readTree(status.outcome().get().body()));
        }
    }

    private static SemelClient connect(JsonNode command) {
        Map<String, String> environment = new HashMap<>();
        command.get("env").properties().forEach(entry -> environment.put(entry.getKey(), entry.getValue().asText()));
        SemelClientBuilder builder = new SemelClientBuilder(environment)
                .apiCallTimeout(millis(command, "deadline_ms"))
                .reportTimeout(millis(command, command.has("report_ms") ? "report_ms" : "deadline_ms"))
                .drainTimeout(millis(command, "drain_ms"))
                .reportsMax(command.get("reports_max").asInt())
                .traceContext(TRACE::get)
                .onEvent(event -> {
                    if (event.kind().equals("report")) {
                        OUT.println(event("report", command).put("result", event.result()));
                    }
                });
        if (command.hasNonNull("share_requests")) {
            builder.shareRequests(command.get("share_requests").asBoolean());
        }
        if (command.path("hold").asBoolean()) {
            builder.sharingTiming(new Sharing.Timing(FOREVER, FOREVER, Sharing.Timing.DEFAULT.pause()));
        }
        return builder.build();
    }

    private JsonNode attempt(JsonNode command) throws Exception {
        TRACE.set(Map.of("traceparent", command.get("traceparent").asText(), "tracestate", "a=b"));
        return transport().post(command.get("verb").asText(), () -> command.get("body"),
                client.api().telemetry().headers(), millis(command, "timeout_ms").toNanos());
    }

    private RunResult<JsonNode> run(JsonNode command, Future<JsonNode> instruction) throws Exception {
        Handler<JsonNode, Exception> handler = claim -> {
            OUT.println(event("handler", command)
                    .put("fence", Long.toString(claim.fence()))
                    .put("attempt", claim.attempt())
                    .put("recovering", claim.isRecovering())
                    .put("downstream_uuid", claim.downstreamUuid().toString())
                    .put("downstream_key", claim.downstreamKey()));
            JsonNode next = instruction.get();
            return switch (next.get("op").asText()) {
                case "return" -> next.get("value");
                case "no_effect" -> throw new NoEffectException(next.get("evidence").asText());
                default -> throw new IOException("the handler failed");
            };
        };
        RunRequest request = request(command);
        if (!command.path("staged").asBoolean(true)) {
            ObjectNode body = client.prepare(request).put("staged", false);
            return runWithClaim(client.resultOf(client.ask(body, Duration.ZERO)), handler);
        }
        return command.path("on_failure").asText().equals("receipt")
                ? runWithClaim(client.claim(request), handler)
                : client.runOnce(request, JsonNode.class, handler);
    }

    private static Duration millis(JsonNode command, String name) {
        return Duration.ofMillis(command.get(name).asLong());
    }

    static RunRequest request(JsonNode command) {
        return configure(RunRequest.builder(), command)
                .key(command.get("key").asText()).payload(command.get("request")).build();
    }

    private static RunRequest.Builder configure(RunRequest.Builder request, JsonNode command) {
        request.operation(command.get("operation").asText())
                .service(command.path("service").textValue())
                .keepRequest(command.path("keep_request").asBoolean())
                .maxWait(Duration.ofMillis(command.path("wait_ms").asLong()));
        if (command.hasNonNull("lease_ms")) {
            request.lease(millis(command, "lease_ms"));
        }
        if (command.hasNonNull("on_failure")) {
            request.onFailure(OnFailure.valueOf(command.get("on_failure").asText().toUpperCase(Locale.ROOT)));
        }
        if (command.hasNonNull("resend_for_s")) {
            request.resendFor(Duration.ofSeconds(command.get("resend_for_s").asLong()));
        }
        if (command.hasNonNull("formerly")) {
            request.formerly(JSON.convertValue(command.get("formerly"), String[].class));
        }
        return request.reserveFormer(command.path("reserve_former").asBoolean(true));
    }

    /** Only an explicit claim, which is what JdbcReceipts uses, may promise a receipt. */
    private static RunResult<JsonNode> runWithClaim(ClaimResult result, Handler<JsonNode, Exception> handler)
            throws Exception {
        if (result instanceof Replay replay) {
            return new RunResult<>(JSON.readTree(replay.outcome().body()), true);
        }
        try (Claim claim = (Claim) result) {
            claim.begin();
            JsonNode value;
            try {
                value = handler.handle(claim);
            } catch (Exception e) {
                claim.fail(e);
                throw e;
            }
            claim.complete(Outcome.of(200, "application/json", value.toString()));
            return new RunResult<>(value, false);
        }
    }

    static ObjectNode event(String name, JsonNode command) {
        return JSON.createObjectNode().put("event", name).set("id", command.get("id"));
    }
}
