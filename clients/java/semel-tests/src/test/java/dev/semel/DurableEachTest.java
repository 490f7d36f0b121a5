package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.NeedsPersonException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.Refusals;
import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Named;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Steps with items. conformance/durable.md explains the shared scenarios. */
class DurableEachTest extends DurableFixture {
    private final Map<String, String> keys = new TreeMap<>();
    private final StringBuffer ran = new StringBuffer();
    private volatile long notBefore = System.nanoTime();
    private volatile String items;

    static Stream<Named<JsonNode>> scenarios() throws IOException {
        return Wire.parse(Files.readAllBytes(Fixtures.ROOT.resolve("conformance/each.json"))).valueStream()
                .map(one -> Named.of(one.get("name").asText(), one));
    }

    @ParameterizedTest
    @MethodSource("scenarios")
    void aSharedScenarioIsFollowed(JsonNode scenario) throws Exception {
        Stream.of("mailing", "mail").forEach(operation -> Fixtures.setPolicy(operation, "effect_ms_max", 1));
        connect(settings -> settings);
        AtomicInteger attempts = new AtomicInteger();
        Steps.ItemAction<String, IOException> send = (item, key) -> send(scenario.path("faults").path(item), item, key);
        var mailing = functions.register("mailing", Void.class, Steps.Counts.class, (steps, none) -> {
            attempts.incrementAndGet();
            List<String> letters = items.chars().mapToObj(Character::toString).toList();
            Duration within = Duration.ofSeconds(scenario.path("within_s").asLong());
            return within.isZero() ? steps.each("mail", letters, id -> id, send)
                    : steps.each("mail", within, letters, id -> id, send);
        });
        items = scenario.get("items").asText();
        for (JsonNode line : scenario.get("script")) {
            items = line.path("items").asText(items);
            ran.setLength(0);
            attempts.set(0);
            if (line.has("resolve")) {
                resolve(held().get(line.at("/resolve/0").asText()), line.at("/resolve/1").asText());
            }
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
                assertThat(mailing.result("k", "ann"))
                        .isEqualTo(new Steps.Counts(line.at("/counts/0").asLong(), line.at("/counts/1").asLong()));
            }
            assertThat(String.join("", held().keySet())).isEqualTo(line.path("held").asText());
            if (!line.path("is_due").asBoolean(true)) {
                attempts.set(0);
                functions.finishDue();
                assertThat(attempts).hasValue(0);
            }
            assertThat(ran.toString()).isEqualTo(line.get("ran").asText());
        }
        assertThat(effects).as("tries that came early, or with another key").isEmpty();
        assertThat(keys.values()).doesNotHaveDuplicates();
    }

    private void send(JsonNode faults, String item, String key) throws IOException {
        ran.append(item);
        if (!keys.computeIfAbsent(item, first -> key).equals(key) || System.nanoTime() - notBefore < 0) {
            effects.add(item);
        }
        String[] fault = (faults.isEmpty() ? "" : ((ArrayNode) faults).remove(0).asText()).split(" ");
        DurableAttempt attempt = DurableAttempt.current().attempt();
        switch (fault[0]) {
            case "no_effect" -> {
                Duration delay = Duration.ofMillis(fault.length > 1 ? Long.parseLong(fault[1]) : 0);
                notBefore = System.nanoTime() + delay.toNanos();
                throw new NoEffectException("429", delay);
            }
            case "declined" -> throw new DeclinedException("bounced");
            case "error" -> throw new IOException("timed out");
            case "stop" -> client.api().call("stop", attempt.call.grant.id.command().put("reason", "wrong text"));
            case "hand_over" -> attempt.tell(CallProtocol::handOver);
            default -> assertThat(fault[0]).isEmpty();
        }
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

    @Test
    void itemsAreReadABatchAtATimeAndAnIdIsKnownBeyondItsBatch() {
        AtomicInteger read = new AtomicInteger();
        Iterable<Integer> numbers =
                () -> IntStream.range(0, 301).peek(at -> read.incrementAndGet()).map(at -> at % 300).iterator();
        var mailing = deploy(Void.class, (steps, none) -> "" + steps.each(
                "mail", numbers, at -> List.of("user", at), (at, key) -> effects.add(read.get())).done());
        assertThat(mailing.call(null, "k", "ann")).isEqualTo("300");
        assertThat(effects).hasSize(300).startsWith(256);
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
    void aBadIdIsExplainedBeforeAnyEffectOfItsBatch() {
        for (Object id : Arrays.asList(null, "", 1.5, List.of())) {
            var mailing = deploy(Void.class, (steps, none) ->
                    "" + steps.each("mail", Arrays.asList("a", id), one -> one, (one, key) -> effects.add(one)));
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
