package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.sun.net.httpserver.HttpServer;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.LaterException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnrecordedException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.Refusals;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Named;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Steps with items. conformance/durable.md explains the shared scenarios. */
class DurableEachTest extends DurableFixture {
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    private final Map<String, String> keys = new ConcurrentHashMap<>();
    private final StringBuffer ran = new StringBuffer();
    private final AtomicInteger running = new AtomicInteger();
    private volatile long notBefore = System.nanoTime();
    /** The scenario's settings, as its lines have changed them. */
    private final ObjectNode now = Wire.object().put("limit", 1).put("side_by_side", 1);
    private volatile DurableAttempt attempt;

    static Stream<Named<JsonNode>> scenarios() throws IOException {
        return Wire.parse(Files.readAllBytes(Fixtures.ROOT.resolve("conformance/each.json"))).valueStream()
                .map(one -> Named.of(one.get("name").asText(), one));
    }

    @ParameterizedTest
    @MethodSource("scenarios")
    void aSharedScenarioIsFollowed(ObjectNode scenario) throws Exception {
        Stream.of("mailing", "mail").forEach(operation -> Fixtures.setPolicy(operation, "effect_ms_max", 1));
        connect(settings -> settings);
        AtomicInteger attempts = new AtomicInteger();
        Steps.ItemAction<String, Exception> send = (item, key) -> send(scenario.path("faults").path(item), item, key);
        var mailing = functions.register("mailing", Void.class, Steps.Counts.class, (steps, none) -> {
            attempts.incrementAndGet();
            attempt = DurableAttempt.current().attempt();
            Iterable<String> letters = letters(now.get("items").asText());
            Duration within = Duration.ofSeconds(scenario.path("within_s").asLong());
            int limit = now.get("limit").asInt();
            return within.isZero() ? steps.each("mail", letters, limit, id -> id.toLowerCase(Locale.ROOT), send)
                    : steps.each("mail", within, letters, limit, id -> id.toLowerCase(Locale.ROOT), send);
        });
        now.setAll(scenario);
        for (JsonNode line : scenario.get("script")) {
            now.setAll((ObjectNode) line);
            ran.setLength(0);
            attempts.set(0);
            steer(line);
            if (line.has("work")) {
                Fixtures.await(() -> functions.finishDue() >= 0 && attempts.get() > 0);
            } else if (line.get("call").asText().equals("done")) {
                mailing.call(null, "k", "ann");
            } else {
                assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann"));
            }
            assertThat(client.status(r -> r.operation("mailing").key("k").principal("ann")).activity()
                    .map(one -> one.name().toLowerCase(Locale.ROOT).replaceAll("queued|running", "pending"))
                    .orElse("done"))
                    .isEqualTo(line.path("call").asText(line.path("work").asText()));
            if (line.has("counts")) {
                assertThat(mailing.result("k", "ann")).isEqualTo(countsOf(line.get("counts")));
            }
            if (line.has("progress")) {
                assertThat(assertThrows(PendingException.class, () -> mailing.result("k", "ann")).counts())
                        .isEqualTo(Map.of("mail", countsOf(line.get("progress"))));
            }
            assertThat(String.join("", held().keySet())).isEqualTo(line.path("held").asText());
            if (!line.path("is_due").asBoolean(true)) {
                attempts.set(0);
                functions.finishDue();
                assertThat(attempts).hasValue(0);
            }
            IntStream tries = now.get("limit").asInt() > 1 ? ran.chars().sorted() : ran.chars();
            assertThat(tries.mapToObj(Character::toString).collect(Collectors.joining()))
                    .isEqualTo(line.get("ran").asText());
        }
        assertThat(effects).as("tries that came early, beyond the limit, or with another key").isEmpty();
        assertThat(keys.values()).doesNotHaveDuplicates();
    }

    private static Steps.Counts countsOf(JsonNode pair) {
        return new Steps.Counts(pair.get(0).asLong(), pair.get(1).asLong());
    }

    private static Iterable<String> letters(String text) {
        return () -> text.chars().mapToObj(Character::toString).peek(letter -> {
            if (letter.equals("|")) {
                throw new LaterException(HOUR);
            }
        }).iterator();
    }

    private void steer(JsonNode line) throws InterruptedException {
        Thread.sleep(line.path("sleep_ms").asLong());
        if (line.has("resolve")) {
            resolve(item(line.at("/resolve/0").asText()), line.at("/resolve/1").asText());
        }
        if (line.has("continue")) {
            client.api().call("continue", attempt.call.grant.id.command().put("reason", "one is enough"));
        }
        if (line.has("wake")) {
            client.wake(r -> r.operation("mailing").key("k").principal("ann"));
        }
    }

    private void send(JsonNode faults, String item, String key) throws Exception {
        boolean isEarly = System.nanoTime() - notBefore < 0;
        boolean isBeyondLimit = running.incrementAndGet() > now.get("limit").asInt();
        ran.append(item);
        if (!keys.computeIfAbsent(item, first -> key).equals(key) || isEarly || isBeyondLimit) {
            effects.add(item);
        }
        try {
            Fixtures.await(() -> ran.length() >= now.get("side_by_side").asInt());
            String[] fault = (faults.isEmpty() ? "" : ((ArrayNode) faults).remove(0).asText()).split(" ");
            Duration delay = Duration.ofMillis(fault.length > 1 ? Long.parseLong(fault[1]) : 0);
            switch (fault[0]) {
                case "no_effect" -> {
                    notBefore = System.nanoTime() + delay.toNanos();
                    throw new NoEffectException("429", delay);
                }
                case "declined" -> throw new DeclinedException("bounced");
                case "error" -> throw new IOException("timed out");
                case "later" -> throw new LaterException(delay);
                case "needs_person" -> throw new NeedsPersonException("two addresses");
                case "slow" -> Thread.sleep(200);
                case "stop" -> client.api().call("stop", attempt.call.grant.id.command().put("reason", "wrong"));
                case "frees_a" -> {
                    Thread.sleep(50);
                    resolve(item("a"), "no_effect");
                }
                case "hand_over" -> attempt.tell(CallProtocol::handOver);
                default -> assertThat(fault[0]).isEmpty();
            }
        } finally {
            running.decrementAndGet();
        }
    }

    /** The record of an item of the step "mail" of {@link #attempt}. */
    private JsonNode item(String id) {
        Lane step = List.copyOf(attempt.lanes.values()).getLast();
        return Fixtures.get("mail", step.grant.downstreamKey() + CallNames.stepSuffix(List.of(id)));
    }

    private Map<String, JsonNode> held() {
        Map<String, JsonNode> found = new TreeMap<>();
        client.api().call("list", Wire.object().put("needs_person", true)).path("records").valueStream()
                .filter(one -> one.path("labels").has("id"))
                .forEach(one -> found.put(one.at("/labels/id").asText(), one));
        return found;
    }

    private void resolve(JsonNode record, String verdict) {
        ObjectNode command = record.<ObjectNode>deepCopy().retain("record", "version").put("evidence", "the log");
        client.api().call("resolve", !verdict.equals("declined") ? command.put("verdict", verdict)
                : command.put("verdict", "completed")
                        .set("outcome", Outcomes.toJson(Refusals.outcome(new DeclinedException("bounced")))));
    }

    /** Shows each batch's commands to a test, which says whether the answer is lost. */
    private static FakeServer relay(Predicate<JsonNode> losesAnswer) throws IOException {
        HttpServer server = HttpServer.create();
        // A renewal must not wait for a batch.
        server.setExecutor(Executors.newVirtualThreadPerTaskExecutor());
        return new FakeServer(server, exchange -> {
            byte[] body = exchange.getRequestBody().readAllBytes();
            HttpRequest request = HttpRequest.newBuilder(URI.create(Fixtures.KIT.endpoint() + exchange.getRequestURI()))
                    .header("Content-Type", "application/json")
                    .POST(HttpRequest.BodyPublishers.ofByteArray(body)).build();
            HttpResponse<String> answer = HTTP.sendAsync(request, HttpResponse.BodyHandlers.ofString(UTF_8)).join();
            if (Wire.parse(body).has("items") && losesAnswer.test(Wire.parse(body).get("items"))) {
                exchange.close();
            } else {
                FakeServer.reply(exchange, answer.statusCode(), answer.body());
            }
        });
    }

    @ParameterizedTest
    @EnumSource
    void anItemThatTheNextReadChangesGetsItsOwnValuesOrIsRefused(ChangingRows rows) {
        var mailing = deploy(Integer.class, (steps, limit) ->
                "" + steps.each("mail", rows, limit, rows::idOf, (row, key) -> effects.add(rows.contentOf(row))));
        assertThat(assertThrows(PendingException.class, () -> mailing.call(16, "wide", "ann")))
                .hasMessageContaining("use a limit of 1");
        assertThat(effects).isEmpty();
        mailing.call(1, "narrow", "ann");
        assertThat(effects).isEqualTo(rows.contents());
    }

    @Test
    void itemsWithOneIdThatAreTooLargeToCompareCountAsDifferent() {
        List<List<Integer>> items = Stream.of(1, 2).map(last ->
                Stream.concat(Collections.nCopies(300, 0).stream(), Stream.of(last)).toList()).toList();
        var mailing = deploy(Void.class, (steps, none) ->
                "" + steps.each("mail", items, List::getFirst, (item, key) -> effects.add(item.getLast())));
        assertThatThrownBy(() -> mailing.call(null, "k", "ann")).hasMessageContaining("different items have the id");
        assertThat(effects).containsExactly(1);
    }

    @Test
    void aResumedPassClaimsNoFinishedItem() throws IOException {
        AtomicInteger claims = new AtomicInteger();
        AtomicBoolean isResumed = new AtomicBoolean();
        Iterable<Integer> numbers = () -> IntStream.rangeClosed(0, 4200).peek(at -> {
            if (at == 4200 && !isResumed.getAndSet(true)) {
                throw new LaterException(HOUR);
            }
        }).iterator();
        try (FakeServer relay = relay(batch -> claims.addAndGet(batch.findValues("item_of").size()) < 0)) {
            connect(settings -> settings.endpoints(relay.address()));
            var mailing = functions.register("mailing", Void.class, Long.class, (steps, none) ->
                    steps.each("mail", numbers, 32, at -> List.of("user", at), (at, key) -> effects.add(at)).done());
            assertThat(assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann")).state())
                    .contains(PendingException.State.WAITING);
            claims.set(0);
            assertThat(mailing.call(null, "k", "ann")).isEqualTo(4201);
        }
        assertThat(claims).hasValue(1);
        assertThat(effects).hasSize(4201).doesNotHaveDuplicates();
    }

    @Test
    void aReportTravelsAheadOfTheNextClaim() throws IOException {
        List<String> batches = new CopyOnWriteArrayList<>();
        try (FakeServer relay = relay(batch -> !batches.add(
                batch.valueStream().map(one -> one.fieldNames().next()).collect(Collectors.joining(" "))))) {
            connect(settings -> settings.endpoints(relay.address()));
            functions.register("mailing", Void.class, Steps.Counts.class, (steps, none) ->
                    steps.each("mail", letters("abcdefgh"), id -> id, (id, key) -> { })).call(null, "k", "ann");
        }
        batches.removeIf("renew"::equals);
        assertThat(batches).contains("complete claim");
        assertThat(String.join(" ", batches)).isEqualTo(String.join(" ", Collections.nCopies(8, "claim complete")));
    }

    @Test
    void aResultIsReportedWhileTheSourceIsSlow() {
        Iterable<String> slow = () -> Stream.of("a", "b").peek(id -> assertDoesNotThrow(() ->
                Fixtures.await(() -> id.equals("a") || item("a").path("state").asText().equals("completed"))))
                .iterator();
        var mailing = deploy(Void.class, (steps, none) -> {
            attempt = DurableAttempt.current().attempt();
            return "" + steps.each("mail", slow, id -> id, (id, key) -> { }).done();
        });
        assertThat(mailing.call(null, "k", "ann")).isEqualTo("2");
    }

    @Test
    void theLeasesOfRunningItemsAreRenewed() {
        var mailing = deploy(Void.class, (steps, none) -> {
            attempt = DurableAttempt.current().attempt();
            return "" + steps.each("mail", letters("ab"), 2, id -> id, (id, key) -> {
                JsonNode first = item(id).get("lease_deadline");
                Fixtures.await(() -> !first.equals(item(id).required("lease_deadline")));
            }).done();
        });
        assertThat(mailing.call(null, "k", "ann")).isEqualTo("2");
    }

    @Test
    void anUnansweredClaimIsWithdrawn() throws Exception {
        AtomicBoolean isCut = new AtomicBoolean(true);
        try (FakeServer relay = relay(batch -> isCut.get())) {
            connect(settings -> settings.endpoints(relay.address()).apiCallTimeout(Duration.ofSeconds(3)));
            var mailing = functions.register("checkout", Void.class, String.class, (steps, none) -> {
                attempt = DurableAttempt.current().attempt();
                return "" + steps.each("mail", letters("ab"), 2, id -> id, (id, key) -> effects.add(id)).done();
            });
            assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann"));
            isCut.set(false);
            Fixtures.await(() -> client.reports().size() == 0);
            assertThat(effects).isEmpty();
            assertThat(item("a").path("reason").asText()).as("it is released").isEqualTo("unfinished");
            finish("k");
        }
        assertThat(effects).containsExactlyInAnyOrder("a", "b");
    }

    @Test
    void theTestKitCrashesAtAReportThatTravelsWithAClaim() throws Exception {
        var mailing = deploy(Void.class, (steps, none) -> "" + steps.each("mail", letters("abc"), id -> id, (id, _) -> {
            effects.add(id);
            if (id.equals("b")) {
                Fixtures.KIT.crashAfterEffect();
            }
        }));
        assertThat(assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann")))
                .hasCauseInstanceOf(UnrecordedException.class);
        assertThat(effects).containsExactly("a", "b");
        assertThat(assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann")).state())
                .contains(PendingException.State.WAITING);
        assertThat(effects).containsExactly("a", "b", "c");
        assertThat(held()).containsOnlyKeys("b");
    }

    @Test
    void anItemWhoseInnerCallWaitsIsSentAgain() {
        AtomicBoolean isPaid = new AtomicBoolean();
        connect(settings -> settings);
        var order = functions.register("order", Void.class, Integer.class, (steps, none) ->
                steps.retry("paid", int.class, () -> {
                    if (!isPaid.get()) {
                        throw new LaterException(HOUR);
                    }
                    return 1;
                }));
        var mailing = functions.register("mailing", Void.class, Long.class, (steps, none) ->
                steps.each("mail", HOUR, letters("abcde"), id -> id, (id, key) -> order.call(null, id, "ann")).done());
        assertThat(assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann")).state())
                .contains(PendingException.State.WAITING);
        assertThat(held()).isEmpty();
        isPaid.set(true);
        assertThat(mailing.call(null, "k", "ann")).isEqualTo(5);
    }

    @ParameterizedTest
    @ValueSource(ints = {1, 2})
    void aCallInsideAnItemDoesNotMakeAReplayDiverge(int limit) throws Exception {
        connect(settings -> settings);
        var inner = functions.register("one", String.class, String.class,
                (steps, id) -> steps.retry("read", String.class, () -> id));
        var mailing = functions.register("checkout", Void.class, Long.class, (steps, none) ->
                steps.each("mail", letters("abc"), limit, id -> id, (id, key) -> {
                    effects.add(inner.call(id, id, "ann"));
                    if (id.equals("b") && Collections.frequency(effects, id) == 1) {
                        throw new NoEffectException();
                    }
                }).done());
        assertThat(assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann")))
                .hasMessageContaining("the item 'b'");
        finish("k");
        assertThat(mailing.result("k", "ann")).isEqualTo(3);
        assertThat(effects).containsExactlyInAnyOrder("a", "b", "c", "b");
    }

    @Test
    void theThreadsOfItemsHaveTheCallsContextAndClassLoader() {
        ThreadLocal<String> user = new ThreadLocal<>();
        connect(settings -> settings.context(String.class, new ContextHook<>() {
            @Override
            public String capture() {
                return "ann";
            }

            @Override
            public void run(String value, Runnable work) {
                user.set(value);
                work.run();
                user.remove();
            }
        }));
        ClassLoader loader = new ClassLoader() { };
        Steps.Call<Boolean, RuntimeException> look = () ->
                effects.add(user.get() + " " + (Thread.currentThread().getContextClassLoader() == loader));
        functions.register("mailing", Void.class, Steps.Counts.class, (steps, none) -> {
            Thread.currentThread().setContextClassLoader(loader);
            steps.map(List.of(1), at -> look.call());
            return steps.each("mail", letters("ab"), 2, id -> id, (id, key) -> look.call());
        }).call(null, "k", "ann");
        assertThat(effects).containsExactly("ann true", "ann true", "ann true");
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 129})
    void aLimitOutOfRangeIsRefused(int limit) {
        var mailing = deploy(Void.class, (steps, none) ->
                "" + steps.each("mail", letters("a"), limit, id -> id, (id, key) -> effects.add(id)));
        assertThatThrownBy(() -> mailing.call(null, "k", "ann")).isInstanceOf(ConfigurationException.class)
                .hasMessageContaining("a limit of 1 to 128");
    }

    @Test
    void aSourceMayPauseBeforeItsFirstItemButNotAskForAPerson() {
        var mailing = deploy(Boolean.class, (steps, pauses) -> "" + steps.<String, RuntimeException>each("mail", () -> {
            throw pauses ? new LaterException(HOUR, "quota") : new NeedsPersonException("no list");
        }, id -> id, (id, key) -> effects.add(id)));
        assertThat(assertThrows(PendingException.class, () -> mailing.call(true, "1", "ann")).data(String.class))
                .contains("quota");
        assertThat(assertThrows(PendingException.class, () -> mailing.call(false, "2", "ann")).held()).contains("code");
    }

    @Test
    void anInterruptedItemEndsTheAttempt() {
        var mailing = deploy(Void.class, (steps, no) -> "" + steps.each("mail", List.of(1, 2), at -> at, (at, key) -> {
            effects.add(at);
            throw new InterruptedException();
        }));
        assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann"));
        assertThat(effects).containsExactly(1);
        assertThat(held()).containsOnlyKeys("1");
    }

    @Test
    void anItemThatNeedsAPersonIsHeldWithItsReason() {
        var mailing = deploy(Void.class, (steps, no) -> "" + steps.each("mail", List.of(1), at -> at, (at, key) -> {
            throw new NeedsPersonException("two addresses");
        }));
        assertThrows(PendingException.class, () -> mailing.call(null, "k", "ann"));
        assertThat(held().get("1").path("reason").asText()).isEqualTo("two addresses");
    }

    @Test
    void aBadIdIsExplainedBeforeItsEffect() {
        for (Object id : Arrays.asList(null, "", 1.5, List.of())) {
            var mailing = deploy(Void.class, (steps, none) -> "" + steps.each(
                    "mail", Arrays.<Object>asList(id, "a"), one -> one, (one, key) -> effects.add(one)));
            var error = assertThrows(SemelException.class, () -> mailing.call(null, "k" + id, "ann"));
            assertThat(error).hasMessageMatching(".*(id must be|an empty id).*");
            assertThat(error.retryable()).isFalse();
        }
        assertThat(effects).isEmpty();
    }

    @Test
    void mapRefusesMoreItemsThanItCanFinishBeforeTheFirst() {
        var mailing = deploy(Void.class, (steps, none) -> {
            steps.retry("read", int.class, () -> 1);
            return "" + steps.map(Collections.nCopies(256, 1), effects::add);
        });
        assertThatThrownBy(() -> mailing.call(null, "k", "ann")).isInstanceOf(ConfigurationException.class)
                .hasMessageContaining("Use steps.each");
        assertThat(effects).isEmpty();
    }
}
