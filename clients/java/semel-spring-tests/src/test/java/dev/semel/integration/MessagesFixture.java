package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import dev.semel.Claim;
import dev.semel.RunRequest;
import dev.semel.junit.SemelExtension;
import dev.semel.spring.SemelClientCustomizer;
import java.net.URI;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import org.awaitility.core.ConditionFactory;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;

/** For listeners in this process. Each has a separate operation, and a message's text is its key. */
public abstract class MessagesFixture {
    @RegisterExtension
    protected static final SemelExtension SEMEL = new SemelExtension();
    protected static final ConditionFactory PATIENTLY = await().atMost(Duration.ofMinutes(3));
    /** What the listeners have done. */
    protected static final List<String> EFFECTS = new CopyOnWriteArrayList<>();
    private static final ObjectMapper JSON = new ObjectMapper();

    private final List<String> claims = new CopyOnWriteArrayList<>();
    private final AtomicInteger recorded = new AtomicInteger();
    protected final ApplicationContextRunner application = new ApplicationContextRunner()
            .withBean(SemelClientCustomizer.class, () -> client -> client.onEvent(event -> {
                if (event.kind().equals("run")) {
                    claims.add(event.operation());
                    recorded.addAndGet(event.result().equals("ran") ? 1 : 0);
                }
            }));

    @BeforeEach
    void forgetEffects() {
        EFFECTS.clear();
    }

    /** Waits until each of the operations has asked the store this many more times. */
    protected void awaitClaims(int count, List<String> operations) {
        claims.clear();
        PATIENTLY.untilAsserted(() -> assertThat(operations)
                .allMatch(one -> Collections.frequency(claims, one) >= count));
    }

    /** Also waits for their keys to complete, so that an outage can follow. */
    protected void awaitEffects(List<String> expected) {
        PATIENTLY.untilAsserted(() -> assertThat(EFFECTS).containsExactlyInAnyOrderElementsOf(expected));
        PATIENTLY.until(() -> recorded.get() == expected.size());
    }

    /** Keeps the key in progress until the claim is closed. */
    protected static Claim occupy(String operation, String key) {
        return (Claim) SEMEL.client().claim(RunRequest.builder().operation(operation).key(key).payload(key).build());
    }

    protected static void hold(String operation, String key) {
        Claim claim = occupy(operation, key);
        claim.begin();
        claim.fail(new IllegalStateException());
    }

    protected static void resolveAsNoEffect(String operation, String key) throws Exception {
        call("policy/set", Map.of("policy", Map.of("effect_ms_max", 0)));
        Map<String, String> record = Map.of("operation", operation, "key", key);
        JsonNode version = call("get", Map.of("record", record)).findValue("version");
        call("resolve", Map.of("record", record, "version", version, "verdict", "no_effect", "evidence", "a test"));
    }

    private static JsonNode call(String name, Object body) throws Exception {
        HttpResponse<String> answer = ShopFixture.HTTP.send(
                HttpRequest.newBuilder(URI.create(SEMEL.endpoint() + "/v1/" + name))
                        .POST(HttpRequest.BodyPublishers.ofString(JSON.writeValueAsString(body))).build(),
                HttpResponse.BodyHandlers.ofString());
        assertThat(answer.statusCode()).as(answer.body()).isEqualTo(200);
        return JSON.readTree(answer.body());
    }
}
