package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.DeclinedException;
import dev.semel.exception.NoEffectException;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.CallNames;
import dev.semel.internal.values.DurableType;
import dev.semel.internal.values.Outcomes;
import dev.semel.internal.values.Refusals;
import dev.semel.internal.values.ValueCodec;
import dev.semel.servlet.ErrorAnswer;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** The shared vectors of durable functions (conformance/http/vectors/README.md). */
class DurableVectorsTest {
    private static List<JsonNode> vectors(String function) throws IOException {
        List<JsonNode> found = Wire.parse(Files.readAllBytes(Path.of("../../../conformance/http/vectors/durable.json")))
                .valueStream().filter(one -> one.get("function").asText().equals(function)).toList();
        assertThat(found).isNotEmpty();
        return found;
    }

    @Test
    void aCallHasThePublishedNames() throws IOException {
        for (JsonNode one : vectors("call")) {
            CallNames names = new CallNames(
                    one.get("operation").asText(), one.get("formerly").valueStream().map(JsonNode::asText).toList());
            ObjectNode actual;
            try {
                actual = names.identify(Wire.JSON.convertValue(one.get("key"), Object.class),
                        one.get("principal").asText());
                actual.retain("record", "formerly").findParents("key").forEach(id -> ((ObjectNode) id).removeNulls());
            } catch (SemelException e) {
                actual = Wire.object().put("invalid", e.code());
            }
            assertThat(actual).as(one.get("name").asText()).isEqualTo(one.get("expect"));
        }
    }

    @Test
    void anEmptyFieldIsNotFingerprinted() throws IOException {
        record Input(String user, String currency) {
        }

        for (JsonNode one : vectors("arguments")) {
            // A record's only default is null.
            String currency = one.at("/arguments/currency").asText("EUR");
            JsonNode digest = DurableType.of(ValueCodec.DEFAULT, Input.class, "It").fingerprint(
                    new Input(one.at("/arguments/user").asText(), currency.equals("EUR") ? null : currency));
            assertThat(digest.get("scheme") + ":" + digest.get("digest").asText())
                    .isEqualTo(one.at("/expect/fingerprint").asText());
        }
    }

    @Test
    void aRefusalHasThePublishedOutcome() throws IOException {
        for (JsonNode one : vectors("refusal")) {
            Outcome outcome = Refusals.outcome(new DeclinedException(one.get("data")));
            assertThat(Outcomes.toJson(outcome).put("body", outcome.bodyAsUtf8String())).isEqualTo(one.get("expect"));
        }
        assertThat(new DeclinedException("x".repeat(16 << 10)).json()).isEqualTo("null");
    }

    @Test
    void anErrorHasThePublishedAnswers() throws IOException {
        for (JsonNode one : vectors("failure")) {
            ErrorAnswer answer = ErrorAnswer.of(error(one.get("error")));
            answer = one.path("allow_202").asBoolean() ? answer.allow202() : answer;
            JsonNode actual = Wire.JSON.valueToTree(Map.of("status", answer.status(), "headers", answer.headers(),
                    "json", Wire.parse(answer.body()), "grpc", List.of(answer.grpcCode(), answer.grpcMessage())));
            assertThat(actual).as(one.get("name").asText()).isEqualTo(one.get("expect"));
        }
    }

    @Test
    void aBrowsersFormGetsThePublishedPages() throws IOException {
        for (JsonNode one : vectors("page")) {
            ErrorAnswer json = ErrorAnswer.of(error(one.get("error")));
            ErrorAnswer answer = json.forRequest(name -> one.get("headers").path(name).textValue());
            JsonNode actual = Arrays.equals(answer.body(), json.body()) ? Wire.JSON.nullNode()
                    : Wire.JSON.valueToTree(Map.of("status", answer.status(), "headers", answer.headers(),
                            "body", new String(answer.body(), UTF_8)));
            assertThat(actual).as(one.get("name").asText()).isEqualTo(one.get("expect"));
        }
    }

    @Test
    void onlyAMistakeAndAFailureOfTheStoreAreLogged() throws IOException {
        Logger logger = Logger.getLogger(ErrorAnswer.class.getName());
        List<Throwable> logged = new ArrayList<>();
        logger.setFilter(entry -> !logged.add(entry.getThrown()));
        try {
            for (JsonNode one : vectors("failure")) {
                SemelException error = error(one.get("error"));
                ErrorAnswer.of(error);
                assertThat(logged.contains(error)).as(one.get("name").asText())
                        .isEqualTo(one.at("/expect/json/code").asText().matches("internal|store_unavailable"));
            }
        } finally {
            logger.setFilter(null);
        }
    }

    private static SemelException error(JsonNode given) {
        return switch (given.get("kind").asText()) {
            case "declined" -> new DeclinedException(given.get("data"));
            case "pending" -> DurableCalls.pending(null, given.get("answer"), false, null);
            case "result" -> assertThrows(SemelException.class, () -> DurableFunction.answerable(true, () -> {
                throw Wire.error(given);
            }));
            case "invalid" -> CallNames.invalid(given.get("code").asText(), "secret");
            case "no_effect" -> new NoEffectException("secret", Wire.retryAfter(given));
            case "answer" -> assertThrows(SemelException.class,
                    () -> Replay.fromAnswer(((ObjectNode) given).put("not_stored", true)));
            default -> Wire.error(given);
        };
    }
}
