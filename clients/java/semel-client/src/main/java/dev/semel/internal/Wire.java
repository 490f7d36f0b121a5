package dev.semel.internal;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.cfg.JsonNodeFeature;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.OnFailure;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.exception.UnavailableException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CodingErrorAction;
import java.time.Duration;
import java.util.Collections;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Encoding rules of the HTTP API. */
public final class Wire {
    public static final ObjectMapper JSON = JsonMapper.builder()
            .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
            // Amounts in a kept request must reach the resolver with all their digits.
            .enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
            .disable(JsonNodeFeature.STRIP_TRAILING_BIGDECIMAL_ZEROES)
            .build();
    private static final int MAX_STATEMENT_BYTES = 1024;
    private static final Pattern REFUSED_SETTING = Pattern.compile("\\b(on_failure|resend_for_s)\\b");
    private static final Pattern REFUSED_LEVEL = Pattern.compile("(items\\[\\d+]\\.claim\\.)?needs_level\\b");

    private Wire() {
    }

    /** The cause of an {@link UnavailableException} that another node may not give, but that waiting does not cure. */
    public static final class OlderNode extends Exception {
        private static final long serialVersionUID = 1L;

        OlderNode(String detail) {
            super(detail, null, false, false);
        }
    }

    public static ObjectNode object() {
        return JSON.createObjectNode();
    }

    /** A command as an item of a batch. */
    public static JsonNode item(String verb, JsonNode command) {
        return object().set(verb, command);
    }

    public static byte[] bytes(JsonNode json) {
        try {
            return JSON.writeValueAsBytes(json);
        } catch (JsonProcessingException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Returns a missing node for anything that is not JSON. */
    public static JsonNode parse(byte[] json) {
        try {
            return JSON.readTree(json);
        } catch (IOException | NumberFormatException e) {
            return MissingNode.getInstance();
        }
    }

    public static String text(JsonNode json, String name) {
        if (!json.path(name).isTextual()) {
            throw malformed(name);
        }
        return json.get(name).textValue();
    }

    /** Reads an integer. The API writes those of 64 bits as strings. */
    public static long number(JsonNode json, String name) {
        try {
            return Long.parseLong(json.path(name).asText());
        } catch (NumberFormatException e) {
            throw malformed(name);
        }
    }

    public static Map<String, String> strings(JsonNode json) {
        Map<String, String> strings = new TreeMap<>();
        json.properties().forEach(member -> strings.put(member.getKey(), member.getValue().asText()));
        return Collections.unmodifiableMap(strings);
    }

    public static Optional<OnFailure> onFailure(JsonNode json) {
        String name = json.path("on_failure").textValue();
        // A method from a later release is still a declared one, about which this client can promise nothing.
        return Optional.ofNullable(name).map(declared -> Stream.of(OnFailure.values())
                .filter(method -> method.name().equalsIgnoreCase(declared))
                .findFirst()
                .orElse(OnFailure.HOLD));
    }

    public static Duration retryAfter(JsonNode json) {
        return Duration.ofMillis(json.path("retry_after_ms").asLong());
    }

    /** Truncates a reason or evidence, so that a long exception message cannot get a report rejected. */
    public static String statement(String text) {
        return truncate(text.strip(), MAX_STATEMENT_BYTES);
    }

    /** The whole characters that fit into this many bytes of UTF-8. */
    public static String truncate(String text, int maxBytes) {
        ByteBuffer bytes = ByteBuffer.allocate(maxBytes);
        UTF_8.newEncoder()
                .onMalformedInput(CodingErrorAction.REPLACE)
                .encode(CharBuffer.wrap(text), bytes, true);
        return new String(bytes.array(), 0, bytes.position(), UTF_8);
    }

    public static SemelException error(JsonNode problem) {
        String code = text(problem, "code");
        String detail = problem.path("detail").asText();
        Effect effect = "none".equals(problem.path("effect").asText()) ? Effect.NONE : Effect.UNKNOWN;
        if (code.equals("unavailable") || code.equals("result_unknown")) {
            return new UnavailableException(detail, effect, retryAfter(problem), null);
        }
        if (code.equals("invalid_argument")) {
            if (REFUSED_LEVEL.matcher(detail).lookingAt()) {
                return new UnavailableException("this node is older than the SDK; upgrade the nodes before the SDKs",
                        Effect.NONE, Duration.ZERO, new OlderNode(detail));
            }
            if (REFUSED_SETTING.matcher(detail).find()) {
                return new ConfigurationException(detail);
            }
        }
        Duration retryAfter = problem.path("retryable").asBoolean() ? retryAfter(problem) : null;
        return new SemelException(code, code + ": " + detail, effect, retryAfter, null);
    }

    public static SemelException malformed(String name) {
        String message = "The message from Semel has no valid '" + name + "'.";
        return new SemelException("protocol", message, Effect.UNKNOWN, null, null);
    }
}
