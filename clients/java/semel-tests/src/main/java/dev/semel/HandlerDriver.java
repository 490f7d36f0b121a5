package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.zaxxer.hikari.HikariDataSource;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import javax.sql.DataSource;

/** Follows the orders of the runner for generated handlers. See conformance/handlers.md. */
public final class HandlerDriver {
    private static final Duration DEADLINE = Duration.ofSeconds(30);
    private static final Duration WITHIN = Duration.ofHours(1);
    private static final int CONNECTIONS = 8;

    private final SemelClient client = SemelClient.builder()
            .apiCallTimeout(DEADLINE).reportTimeout(DEADLINE).drainTimeout(Duration.ZERO).build();
    private final JdbcReceipts receipts = JdbcReceipts.create(client, pool());
    private final DurableFunctions functions = DurableFunctions.of(client);
    private final DurableFunction<String, String> durable = register();
    private final ExecutorService threads = Background.cachedPool();
    private final Map<String, CompletableFuture<JsonNode>> questions = new ConcurrentHashMap<>();
    private final Map<String, Thread> commands = new ConcurrentHashMap<>();

    private HandlerDriver() {
    }

    public static void main(String[] args) {
        HandlerDriver driver = new HandlerDriver();
        print(event("ready").put("hang_up", true));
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

    private DurableFunction<String, String> register() {
        return functions.register("durable", String.class, String.class, this::function);
    }

    private void receive(JsonNode message) {
        String id = message.get("id").asText();
        if (!message.has("op")) {
            questions.remove(id).complete(message);
            return;
        }
        commands.put(id, Background.daemon(() -> {
            ObjectNode done = event("done").set("id", message.get("id"));
            attempt(done, () -> command(message));
            commands.remove(id);
            print(done);
        }));
        commands.get(id).start();
    }

    private String command(JsonNode command) throws Exception {
        String key = command.path("key").asText();
        String argument = command.path("argument").asText();
        switch (command.get("op").asText()) {
            case "durable" -> {
                return durable.call(argument, key, command.path("principal").asText());
            }
            case "steps" -> {
                return client.runOnce(r -> r.operation("steps").key(key).payload(argument).steps(true), String.class,
                        claim -> function(Steps.of(claim), argument)).value();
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
        return follow(steps, UUID.randomUUID().toString(), event("enter").put("argument", argument));
    }

    private String follow(Steps steps, String lane, ObjectNode first) throws Exception {
        Exception lastError = null;
        ObjectNode next = first;
        while (true) {
            JsonNode order = ask(lane, next);
            Callable<String> action = switch (order.get("do").asText()) {
                case "step" -> () -> step(steps, lane, order);
                case "fork" -> () -> fork(steps, order.get("lanes"));
                case "label" -> () -> {
                    steps.label(order.get("name").asText(), order.get("value").asText());
                    return null;
                };
                case "rethrow" -> throw lastError;
                default -> null;
            };
            if (action == null) {
                return obey(order);
            }
            next = event("next");
            lastError = attempt(next, action).orElse(lastError);
        }
    }

    private String step(Steps all, String lane, JsonNode order) throws Exception {
        String item = order.path("item").asText("");
        Steps steps = item.isEmpty() ? all : all.forItem(item);
        String name = order.get("name").asText();
        Steps.Call<String, Exception> act = () -> obey(ask(lane, event("act")));
        Steps.KeyedCall<String, Exception> send = key -> obey(ask(lane, event("act").put("key", key)));
        return switch ((order.path("optional").asBoolean() ? "optional " : "") + order.get("kind").asText()) {
            case "retry" -> steps.retry(name, String.class, act);
            case "once" -> steps.once(name, String.class, act);
            case "resend" -> steps.resend(name, WITHIN, String.class, send);
            case "optional retry" -> steps.optional().retry(name, String.class, act).orElse(null);
            case "optional once" -> steps.optional().once(name, String.class, act).orElse(null);
            case "optional resend" -> steps.optional().resend(name, WITHIN, String.class, send).orElse(null);
            case "transaction" -> steps.transaction(name, receipts, String.class, db -> write(db, lane));
            default -> throw new IllegalArgumentException("Unknown step: " + order);
        };
    }

    private String write(Connection db, String lane) throws SQLException {
        JsonNode order = ask(lane, event("act"));
        try (PreparedStatement insert = db.prepareStatement("INSERT INTO effects (value) VALUES (?)")) {
            insert.setString(1, order.path("value").asText());
            insert.execute();
        }
        return obey(order);
    }

    private String fork(Steps steps, JsonNode lanes) throws Exception {
        List<Callable<String>> tasks = new ArrayList<>();
        lanes.forEach(lane -> tasks.add(() -> follow(steps, lane.asText(), event("next"))));
        try {
            for (Future<String> lane : threads.invokeAll(tasks)) {
                lane.get();
            }
            return null;
        } catch (ExecutionException e) {
            throw Throwables.unchecked(e.getCause());
        }
    }

    private static String obey(JsonNode order) {
        if (Thread.currentThread().isInterrupted()) {
            throw new CancellationException();
        }
        String value = order.path("value").asText();
        return switch (order.get("do").asText()) {
            case "return" -> value;
            case "decline" -> throw new DeclinedException(value);
            case "no_effect" -> throw value.isBlank() ? new NoEffectException() : new NoEffectException(value);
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
        } catch (Exception e) {
            event.put("result", e instanceof PendingException ? "pending" : "error").put("value", e.getMessage());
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
