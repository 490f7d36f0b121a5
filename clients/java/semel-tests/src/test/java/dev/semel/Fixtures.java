package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import dev.semel.junit.SemelExtension;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.Assumptions;

/** Requests, records and waits for the tests. The node and its faults are those of {@link SemelExtension}. */
public final class Fixtures {
    static final Path ROOT = Path.of("../../..").toAbsolutePath().normalize();
    public static final Duration PATIENCE = Duration.ofSeconds(60);
    static final SemelExtension KIT = new SemelExtension();
    private static final SemelClient CLIENT = builder(KIT.endpoint()).build();

    private Fixtures() {
    }

    static SemelClient client() {
        return CLIENT;
    }

    static SemelClientBuilder builder(String endpoints) {
        return new SemelClientBuilder(Map.of("SEMEL_ENDPOINT", endpoints))
                .apiCallTimeout(PATIENCE).drainTimeout(Duration.ZERO);
    }

    static RunRequest.Builder request(String operation) {
        return RunRequest.builder().operation(operation).key(UUID.randomUUID().toString()).payload(1);
    }

    static void setPolicy(String operation, String name, Object value) {
        ObjectNode body = Wire.object().put("operation", operation);
        body.putObject("policy").putPOJO(name, value);
        client().api().call("policy/set", body);
    }

    /** The record, with its kept request. */
    static JsonNode get(String operation, String key) {
        return client().api().call("get", new RecordId(null, null, operation, key).command().put("with_outcome", true));
    }

    /** Takes a claim that nothing renews, like that of a process that crashed or is paused. */
    static Grant abandon(RunRequest request) {
        return abandon(CLIENT, request);
    }

    static Grant abandon(SemelClient client, RunRequest request) {
        ObjectNode body = client.prepare(request).put("staged", false).put("lease_ms", 100);
        return new Grant(client.api(), body, client.api().call("claim", body));
    }

    static void require(boolean available, String advice) {
        if ("true".equals(System.getenv("CI"))) {
            assertThat(available).as(advice).isTrue();
        }
        Assumptions.assumeTrue(available, advice);
    }

    public static void await(Callable<Boolean> condition) throws Exception {
        Instant deadline = Instant.now().plus(PATIENCE);
        while (!condition.call()) {
            assertThat(Instant.now()).as("waiting for a condition").isBefore(deadline);
            Thread.sleep(50);
        }
    }

    public static String cli(String... arguments) throws Exception {
        ProcessBuilder command = new ProcessBuilder(System.getenv().getOrDefault("SEMEL_BIN", "semel"));
        command.command().addAll(List.of(arguments));
        Process run = command.redirectErrorStream(true).start();
        String output = new String(run.getInputStream().readAllBytes(), UTF_8);
        assertThat(run.waitFor()).as(output).isZero();
        return output;
    }
}
