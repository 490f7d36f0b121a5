package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.NoEffectException;
import java.io.IOException;
import java.io.PrintStream;
import java.time.Duration;

/** The driver's commands {@code steps} and {@code finish}, which conformance/steps.md describes. */
final class StepPlan {
    private static final Duration WITHIN = Duration.ofHours(1);

    private final JsonNode command;
    private final PrintStream out;
    private Steps steps;

    StepPlan(JsonNode command, PrintStream out) {
        this.command = command;
        this.out = out;
    }

    void run(SemelClient client, ObjectNode done) throws Exception {
        if (command.get("op").asText().equals("finish")) {
            ArrayNode kept = done.putArray("kept");
            int count = Steps.finish(client, command.get("operation").asText(), Duration.ZERO, (request, given) -> {
                kept.add(request.payload(JsonNode.class));
                return follow(given);
            });
            done.put("result", "finished").put("value", count);
            return;
        }
        RunResult<JsonNode> result =
                client.runOnce(ConformanceDriver.request(command), JsonNode.class, claim -> follow(Steps.of(claim)));
        done.put("result", result.replayed() ? "replayed" : "ran").set("value", result.value());
        if (command.has("afterwards")) {
            try {
                take(command.get("afterwards"));
            } catch (ConfigurationException e) {
                done.put("afterwards", "error");
            }
        }
    }

    private JsonNode follow(Steps given) throws IOException {
        steps = given;
        ArrayNode results = Wire.JSON.createArrayNode();
        for (JsonNode item : command.get("plan")) {
            try {
                results.add(take(item));
            } catch (IOException | RuntimeException e) {
                if (!item.path("catch").asBoolean()) {
                    throw e;
                }
            }
        }
        return results;
    }

    private JsonNode take(JsonNode item) throws IOException {
        String kind = item.get("kind").asText();
        if (kind.equals("throw")) {
            throw new IOException("the handler failed");
        }
        String name = item.get("name").asText();
        Steps own = steps.forItem(item.path("ids").valueStream().map(JsonNode::asText).toArray());
        if (item.path("optional").asBoolean()) {
            return (kind.equals("resend")
                    ? own.optional().resend(name, WITHIN, JsonNode.class, key -> effect(item, key))
                    : own.optional().once(name, JsonNode.class, () -> effect(item, null))).orElse(null);
        }
        return kind.equals("resend")
                ? own.resend(name, WITHIN, JsonNode.class, key -> effect(item, key))
                : own.once(name, JsonNode.class, () -> effect(item, null));
    }

    private JsonNode effect(JsonNode item, String key) throws IOException {
        out.println(ConformanceDriver.event("handler", command).put("step", item.get("name").asText()).put("key", key));
        if (item.has("inside")) {
            take(item.get("inside"));
        }
        return switch (item.get("then").asText()) {
            case "return" -> item.get("value");
            case "no_effect" -> throw new NoEffectException("nothing was sent");
            default -> throw new IOException("the step failed");
        };
    }
}
