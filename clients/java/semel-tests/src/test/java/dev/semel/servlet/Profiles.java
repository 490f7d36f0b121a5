package dev.semel.servlet;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import dev.semel.SemelClient;
import jakarta.servlet.http.HttpServletRequest;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.springframework.util.ReflectionUtils;

/** Translates options under the proxy's names, as the vectors and conformance profiles have them, for the builder. */
final class Profiles {
    static final ObjectMapper JSON = new ObjectMapper();
    private static final Map<String, String> RENAMED = Map.ofEntries(
            Map.entry("key", "keyRequired"), Map.entry("fingerprint_without", "ignore"),
            Map.entry("release", "releaseOn"), Map.entry("lease_s", "lease"), Map.entry("replay_s", "replayWindow"),
            Map.entry("evidence_s", "evidenceWindow"), Map.entry("wait_s", "defaultWait"),
            Map.entry("wait_ms_max", "maxWait"), Map.entry("resend_for_s", "resendFor"),
            Map.entry("body_bytes_max", "maxBodyBytes"), Map.entry("buffer_bytes_max", "maxBufferedBytes"),
            Map.entry("outcome_bytes_max", "maxResponseBytes"));

    private Profiles() {
    }

    static String javaName(String option) {
        return RENAMED.getOrDefault(option,
                Pattern.compile("_(.)").matcher(option).replaceAll(found -> found.group(1).toUpperCase(Locale.ROOT)));
    }

    static IdempotencyFilter.Builder builder(SemelClient client, JsonNode options) {
        IdempotencyFilter.Builder builder = IdempotencyFilter.builder(client);
        options.properties().forEach(option -> set(builder, option.getKey(), option.getValue()));
        return builder;
    }

    private static Object set(IdempotencyFilter.Builder builder, String option, JsonNode value) {
        Function<HttpServletRequest, String> header = request -> request.getHeader(value.get("header").asText());
        String text = value.path("fixed").asText(value.asText());
        return switch (value.has("header") && !option.equals("key_from") ? option + "()" : option) {
            case "operation()" -> builder.operation(header);
            case "tenant()" -> builder.tenant(header);
            case "principal()" -> builder.principal(header);
            case "operation" -> builder.operation(text);
            case "tenant" -> builder.tenant(text);
            case "principal" -> value.has("fixed") ? builder.fixedPrincipal(text)
                    : text.equals("anonymous") ? builder : builder.shared(true);
            case "key" -> text.equals("ignore") ? builder.methods() : builder.keyRequired(text.equals("required"));
            case "key_from" -> builder.keyFrom((value.isArray() ? value.valueStream() : Stream.of(value))
                    .flatMap(JsonNode::propertyStream)
                    .map(source -> KeySource.parse(source.getKey() + ":" + source.getValue().asText()))
                    .toArray(KeySource[]::new));
            default -> {
                Method setter = Stream.of(builder.getClass().getMethods())
                        .filter(method -> method.getName().equals(javaName(option))).findFirst().orElseThrow();
                Object argument = convert(option, value, setter.getParameterTypes()[0]);
                yield ReflectionUtils.invokeMethod(setter, builder, argument);
            }
        };
    }

    private static Object convert(String option, JsonNode value, Class<?> type) {
        if (type == Duration.class) {
            return Duration.ofMillis(Math.round(value.asDouble() * (option.contains("_ms") ? 1 : 1000)));
        }
        return JSON.convertValue(type.isEnum() ? value.asText().toUpperCase(Locale.ROOT) : value, type);
    }
}
