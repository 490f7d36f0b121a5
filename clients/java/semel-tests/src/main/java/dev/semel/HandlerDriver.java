package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.zaxxer.hikari.HikariDataSource;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Background;
import dev.semel.internal.Throwables;
import dev.semel.internal.Wire;
import dev.semel.servlet.ErrorAnswer;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import javax.sql.DataSource;

/** Follows the orders of the runner for generated handlers. See conformance/handlers.md. */
public final class HandlerDriver {
    private static final Duration DEADLINE = Duration.ofSeconds(30);
    private static final Duration WITHIN = Duration.ofHours(1);
    private static final int CONNECTIONS = 8;
    private static final List<String> SUPPORTS =
            List.of("map", "calls", "later", "endings", "record", "context", "added", "holds", "each");
    private static final Map<String, Class<?>> SHAPES = Map.of("base", Base.class, "optional", WithNote.class,
            "required", WithTax.class, "smaller", Smaller.class, "renamed", Renamed.class, "retyped", Retyped.class);
    private static final ThreadLocal<String> CONTEXT = new ThreadLocal<>();

    private final SemelClient client = SemelClient.builder().context(String.class, new Context())
            .apiCallTimeout(DEADLINE).reportTimeout(DEADLINE).drainTimeout(Duration.ZERO).build();
    private final JdbcReceipts receipts = JdbcReceipts.create(client, pool());
    private final DurableFunctions functions = DurableFunctions.of(client);
    private final DurableFunction<Input, String> durable = register();
    private final ExecutorService threads = Background.cachedPool();
    private final Map<String, CompletableFuture<JsonNode>> questions = new ConcurrentHashMap<>();
    private final Map<String, Thread> commands = new ConcurrentHashMap<>();

    record Input(String argument) {
    }

    record Base(String id, long cents) {
    }

    record WithNote(String id, long cents, String note) {
    }

    record WithTax(String id, long cents, long tax) {
    }

    record Smaller(String id) {
    }

    record Renamed(String id, long amount) {
    }

    record Retyped(String id, List<String> cents) {
    }

    private static final class Context implements ContextHook<String> {
        @Override
        public String capture() {
            return CONTEXT.get();
        }

        @Override
        public void run(String context, Runnable work) {
            CONTEXT.set(context);
            work.run();
        }
    }

    private HandlerDriver() {
    }

    public static void main(String[] args) {
        HandlerDriver driver = new HandlerDriver();
        print(event("ready").put("hang_up", true).putPOJO("supports", SUPPORTS));
        new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines()
                .forEach(line -> driver.receive(Wire.parse(line.getBytes(UTF_8))));
    }

    private static DataSource pool() {
        URI uri = URI.create(System.getenv("SEMEL_TEST_POSTGRES"));
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:postgresql://" + uri.getHost() + ":" + uri.getPort() + uri.getPath()
                + (uri.getRawQuery() == null ? "" : "?" + uri.getRawQuery()));
        pool.setUsername(uri.getUserInfo());
        pool.setMaximumPoolSize(CONNECTIONS);
        pool.setMinimumIdle(0);
        return pool;
    }

    private DurableFunction<Input, String> register() {
        return functions.register(
                "durable", Input.class, String.class, (steps, input) -> function(steps, input.argument()), "earlier");
    }

    private void receive(JsonNode message) {
        String id = message.get("id").asText();
        if (!message.has("op")) {
            questions.remove(id).complete(message);
            return;
        }
        commands.put(id, Background.daemon(() -> {
            ObjectNode done = event("done").set("id", message.get("id"));
            CONTEXT.set(message.path("context").textValue());
            if (attempt(done, () -> command(message)).orElse(null) instanceof SemelException error) {
                done.putPOJO("headers", ErrorAnswer.of(error).headers());
            }
            commands.remove(id);
            print(done);
        }));
        commands.get(id).start();
    }

    private String command(JsonNode command) throws Exception {
        String key = command.path("key").asText();
        String argument = command.path("argument").asText();
        String principal = command.path("principal").asText();
        Consumer<KeyRequest> named = r -> r.operation("durable").key(key).principal(principal);
        switch (command.get("op").asText()) {
            case "durable" -> {
                return durable.call(new Input(argument), key, principal);
            }
            case "start" -> durable.start(new Input(argument), key, principal);
            case "result" -> {
                return durable.result(key, principal, Duration.ofMillis(command.path("wait_ms").asLong()));
            }
            case "status" -> {
                return client.status(named).activity().map(one -> one.name().toLowerCase(Locale.ROOT)).orElse(null);
            }
            case "wake" -> {
                return "" + command.path("labels").properties().stream().findFirst()
                        .map(label -> client.wake(label.getKey(), label.getValue().asText()))
                        .orElseGet(() -> client.wake(named));
            }
            case "hang_up" -> commands.get(command.get("call").asText()).interrupt();
            case "work" -> functions.startWorker();
            case "pass" -> functions.finishDue();
            case "register" -> register();
            default -> throw new IllegalArgumentException("Unknown command: " + command);
        }
        return null;
    }

    private String function(Steps steps, String argument) throws Exception {
        ObjectNode enter = event("enter").put("argument", argument).put("context", CONTEXT.get());
        return follow(steps, UUID.randomUUID().toString(), enter);
    }

    private String follow(Steps steps, String lane, ObjectNode first) throws Exception {
        Exception lastError = null;
        ObjectNode next = first;
        while (true) {
            JsonNode order = ask(lane, next);
            String verb = order.get("do").asText();
            if (verb.equals("rethrow")) {
                throw wrapped(lastError, order);
            }
            if (!verb.matches("step|fork|spawn|label|block|added|each")) {
                return obey(order);
            }
            next = event("next");
            lastError = attempt(next, () -> perform(steps, order, event -> ask(lane, event))).orElse(lastError);
        }
    }

    private String perform(Steps steps, JsonNode order, Function<ObjectNode, JsonNode> provider) throws Exception {
        switch (order.get("do").asText()) {
            case "step" -> {
                return step(steps, order, provider);
            }
            case "call" -> {
                String key = order.get("key").asText();
                return durable.call(new Input(key), key, order.get("principal").asText());
            }
            case "added" -> {
                String item = order.path("item").asText("");
                return (item.isEmpty() ? steps : steps.forItem(item)).added(order.get("name").asText()) ? "yes" : "no";
            }
            case "each" -> {
                return each(steps, order);
            }
            case "label" -> steps.label(order.get("name").asText(), order.get("value").asText());
            case "fork" -> fork(steps, order.get("lanes"));
            case "spawn" -> threads.submit(() -> follow(steps, order.get("lane").asText(), event("next")));
            case "together" -> together(steps, order);
            default -> {
                try {
                    block(steps, order.get("orders"));
                } catch (DeclinedException e) {
                    if (!order.has("undo")) {
                        throw e;
                    }
                    block(steps, order.get("undo"));
                }
            }
        }
        return null;
    }

    /** Tells the runner what happens, and waits for it only inside a step's function. */
    private void block(Steps steps, JsonNode orders) {
        for (JsonNode order : orders) {
            print(event("begin").set("id", order.get("id")));
            ObjectNode next = event("next").set("id", order.get("id"));
            Optional<Exception> error = attempt(next, () -> perform(
                    steps, order, event -> ask(UUID.randomUUID().toString(), event.set("order", order.get("id")))));
            print(next);
            if (error.isPresent()) {
                throw Throwables.unchecked(error.get());
            }
        }
    }

    private String each(Steps steps, JsonNode order) {
        Duration pause = Duration.ofMillis(order.path("pause_ms").asLong());
        Stream<String> end = Stream.<String>generate(() -> {
            throw new LaterException(pause);
        });
        Iterable<String> items = Stream.concat(order.get("items").valueStream().map(JsonNode::asText),
                pause.isZero() ? Stream.empty() : end)::iterator;
        Function<String, String> id = item -> item.toLowerCase(Locale.ROOT);
        Steps.ItemAction<String, RuntimeException> act = (item, key) -> obey(ask(UUID.randomUUID().toString(),
                event("act").put("item", item).put("key", key).set("order", order.get("id"))));
        String name = order.get("name").asText();
        int limit = order.get("limit").asInt();
        Steps.Counts counts = order.path("resend").asBoolean() ? steps.each(name, WITHIN, items, limit, id, act)
                : steps.each(name, items, limit, id, act);
        return counts.done() + "/" + counts.declined();
    }

    private void together(Steps steps, JsonNode order) {
        List<Integer> lanes = IntStream.range(0, order.get("lanes").size()).boxed().toList();
        int limit = order.get("limit").asInt();
        List<Integer> results = steps.map(lanes, limit == 0 ? lanes.size() : limit, lane -> {
            block(steps, order.get("lanes").get(lane));
            return lane;
        });
        for (int turn = 0; turn < results.size(); turn++) {
            print(event("result").put("lane", results.get(turn)).set("id", order.get("id")));
            block(steps, order.get("then").get(turn));
        }
    }

    private String step(Steps all, JsonNode order, Function<ObjectNode, JsonNode> provider) throws Exception {
        String item = order.path("item").asText("");
        Steps steps = item.isEmpty() ? all : all.forItem(item);
        String name = order.get("name").asText();
        Function<String, JsonNode> reach = key -> {
            block(all, order.path("inside"));
            return provider.apply(event("act").put("key", key));
        };
        Steps.Call<String, Exception> act = () -> obey(reach.apply(null));
        Steps.KeyedCall<String, Exception> send = key -> obey(reach.apply(key));
        String kind = (order.path("optional").asBoolean() ? "optional " : "") + order.get("kind").asText();
        if (order.has("shape")) {
            return shaped(steps, name, SHAPES.get(order.get("shape").asText()), act);
        }
        if (order.has("settles_after_ms")) {
            Check<String> check = Check.of(Duration.ofMillis(order.get("settles_after_ms").asLong()),
                    key -> findingOf(provider.apply(event("check").put("key", key))));
            switch (kind) {
                case "optional once" -> steps.optional().once(name, String.class, act, check);
                case "optional resend" -> steps.optional().resend(name, WITHIN, String.class, send, check);
                default -> {
                    return kind.equals("once") ? steps.once(name, String.class, act, check)
                            : steps.resend(name, WITHIN, String.class, send, check);
                }
            }
            return null;
        }
        return switch (kind) {
            case "retry" -> steps.retry(name, String.class, act);
            case "once" -> steps.once(name, String.class, act);
            case "resend" -> steps.resend(name, WITHIN, String.class, send);
            case "optional retry" -> steps.optional().retry(name, String.class, act).orElse(null);
            case "optional once" -> steps.optional().once(name, String.class, act).orElse(null);
            case "optional resend" -> steps.optional().resend(name, WITHIN, String.class, send).orElse(null);
            case "transaction" -> steps.transaction(name, receipts, String.class, db -> write(db, reach.apply(null)));
            default -> throw new IllegalArgumentException("Unknown step: " + order);
        };
    }

    private static <T> String shaped(Steps steps, String name, Class<T> type, Steps.Call<String, Exception> act)
            throws Exception {
        return Wire.JSON.writeValueAsString(steps.retry(name, type, () -> Wire.JSON.readValue(act.call(), type)));
    }

    private static RuntimeException wrapped(Exception error, JsonNode order) {
        return switch (order.path("wrap").asText()) {
            case "cause" -> new IllegalStateException("wrapped: " + error.getMessage(), error);
            case "group" -> new CompletionException(error);
            default -> Throwables.unchecked(error);
        };
    }

    private static Check.Finding<String> findingOf(JsonNode order) {
        return switch (order.get("do").asText()) {
            case "found" -> Check.found(order.get("value").asText());
            case "not_found" -> Check.notFound();
            default -> {
                obey(order);
                yield null;
            }
        };
    }

    private static String write(Connection db, JsonNode order) throws SQLException {
        try (PreparedStatement insert = db.prepareStatement("INSERT INTO effects (value) VALUES (?)")) {
            insert.setString(1, order.path("value").asText());
            insert.execute();
        }
        return obey(order);
    }

    private void fork(Steps steps, JsonNode lanes) throws Exception {
        List<Callable<String>> tasks = new ArrayList<>();
        lanes.forEach(lane -> tasks.add(() -> follow(steps, lane.asText(), event("next"))));
        try {
            for (Future<String> lane : threads.invokeAll(tasks)) {
                lane.get();
            }
        } catch (ExecutionException e) {
            throw Throwables.unchecked(e.getCause());
        }
    }

    private static String obey(JsonNode order) {
        if (Thread.currentThread().isInterrupted()) {
            throw new CancellationException();
        }
        String value = order.path("value").asText();
        Duration delay = Duration.ofMillis(order.path("ms").asLong());
        return switch (order.get("do").asText()) {
            case "return" -> value;
            case "decline" -> throw wrapped(new DeclinedException(value), order);
            case "later" -> throw new LaterException(delay, Stream.<Object>iterate(value, inner -> List.of(inner))
                    .skip(order.path("depth").asInt()).findFirst().orElseThrow());
            case "no_effect" -> throw wrapped(new NoEffectException(value.isBlank() ? "told so" : value, delay), order);
            case "needs_person" -> throw wrapped(new NeedsPersonException(value), order);
            case "panic" -> throw new AssertionError(value);
            default -> throw new IllegalStateException(value);
        };
    }

    /** Adds the action's outcome to the event, and returns its error. */
    private static Optional<Exception> attempt(ObjectNode event, Callable<String> action) {
        try {
            event.put("value", action.call()).put("result", "ok");
            return Optional.empty();
        } catch (DeclinedException e) {
            event.put("result", "declined").put("value", e.data(String.class));
            return Optional.of(e);
        } catch (PendingException e) {
            event.put("result", "pending").put("value", e.getMessage()).put("accepted", e.isAccepted())
                    .put("data", e.data(String.class).orElse(null));
            return Optional.of(e);
        } catch (Exception e) {
            event.put("result", "error").put("value", e.getMessage());
            return Optional.of(e);
        }
    }

    private JsonNode ask(String lane, ObjectNode event) {
        CompletableFuture<JsonNode> order = new CompletableFuture<>();
        questions.put(lane, order);
        print(event.put("id", lane));
        return order.join();
    }

    private static ObjectNode event(String name) {
        return Wire.object().put("event", name);
    }

    private static void print(JsonNode event) {
        System.out.writeBytes((event + "\n").getBytes(UTF_8));
        System.out.flush();
    }
}
