package dev.semel;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.core.StreamWriteFeature;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.deser.AbstractDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializerBase;
import com.fasterxml.jackson.databind.deser.DefaultDeserializationContext;
import com.fasterxml.jackson.databind.deser.impl.UnsupportedTypeDeserializer;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import dev.semel.exception.NotStoredException;
import java.io.IOException;
import java.lang.reflect.Type;
import java.util.Set;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.stream.BaseStream;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Converts payloads to fingerprints, and results to and from outcomes, in the form that all SDKs share. */
final class ValueCodec {
    static final ValueCodec DEFAULT = new ValueCodec(JsonMapper.builder()
            .addModules(new JavaTimeModule(), new Jdk8Module())
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS, SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS)
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
            .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
            .build());
    /** The Python decorator returns a value, rather than an outcome, only when this header is present. */
    private static final String VALUE_MARKER = "semel-python-value";

    private final ObjectMapper mapper;
    private final ObjectWriter payloadWriter;

    ValueCodec(ObjectMapper mapper) {
        this.mapper = mapper;
        // The fast writer gives the same digits on every Java version.
        this.payloadWriter = mapper.copy()
                .registerModule(new SimpleModule().addSerializer(Set.class, new SortedSetSerializer()))
                .writer()
                .with(StreamWriteFeature.USE_FAST_DOUBLE_WRITER);
    }

    Fingerprint fingerprint(Object payload, String... ignore) {
        return Fingerprint.ofJson(writePayload(payload), ignore);
    }

    String writePayload(Object payload) {
        return write(payloadWriter, payload);
    }

    <T> T readPayload(String json, Class<T> type) {
        try {
            return mapper.readerFor(type).with(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS).readValue(json);
        } catch (JsonProcessingException e) {
            throw new IllegalArgumentException("The kept request cannot be read as " + type.getName(), e);
        }
    }

    /** Resolves a result type, and rejects one that could never be replayed before any effect happens. */
    JavaType resultType(Type declared) {
        JavaType type = mapper.constructType(declared);
        if (type.hasRawClass(Outcome.class)) {
            return type;
        }
        if (Stream.of(Future.class, CompletionStage.class, BaseStream.class).anyMatch(type::isTypeOrSubTypeOf)) {
            throw new IllegalArgumentException("A handler that returns " + type.toCanonical()
                    + " has not finished when it returns. Wait inside the handler and return the value.");
        }
        try {
            JsonDeserializer<?> reader = ((DefaultDeserializationContext) mapper.getDeserializationContext())
                    .createDummyInstance(mapper.getDeserializationConfig())
                    .findRootValueDeserializer(type);
            if (reader instanceof AbstractDeserializer || reader instanceof UnsupportedTypeDeserializer
                    || reader instanceof BeanDeserializerBase bean && !bean.getValueInstantiator().canInstantiate()) {
                throw unsupported(type, null);
            }
        } catch (JsonMappingException e) {
            throw unsupported(type, e);
        }
        if (type.getContentType() != null && !type.getContentType().hasRawClass(type.getRawClass())) {
            resultType(type.getContentType());
        }
        return type;
    }

    Outcome encode(Object value, JavaType type) {
        if (value instanceof Outcome outcome) {
            return outcome;
        }
        // Erasure hides the element type of a container, and with it any polymorphic type ids.
        ObjectWriter writer = type != null && type.getContentType() != null ? mapper.writerFor(type) : mapper.writer();
        return Outcome.of(200, "application/json", write(writer, value)).withHeader(VALUE_MARKER, "1");
    }

    @SuppressWarnings("unchecked")
    <T> T decode(Outcome outcome, JavaType type) {
        if (type.hasRawClass(Outcome.class)) {
            return (T) outcome;
        }
        if (type.hasRawClass(Void.class) || type.hasRawClass(void.class)) {
            return null;
        }
        try {
            return mapper.readValue(outcome.body(), type);
        } catch (IOException e) {
            throw new NotStoredException("its stored result cannot be read as " + type.toCanonical(), e);
        }
    }

    private static String write(ObjectWriter writer, Object value) {
        try {
            return writer.writeValueAsString(value);
        } catch (JsonProcessingException | StackOverflowError e) {
            throw new IllegalArgumentException(value.getClass().getName() + " is not JSON-serializable", e);
        }
    }

    private static IllegalArgumentException unsupported(JavaType type, Exception cause) {
        return new IllegalArgumentException(type.toCanonical() + " cannot be read back from JSON. "
                + "Return a record, or configure the client's objectMapper for this type.", cause);
    }

    /** A set's iteration order can differ between JVM runs, which would turn a retry into a conflict. */
    private final class SortedSetSerializer extends JsonSerializer<Object> {
        @Override
        public void serialize(Object set, JsonGenerator out, SerializerProvider provider) throws IOException {
            out.writeRawValue(((Set<?>) set).stream()
                    .map(item -> CanonicalJson.of(write(payloadWriter, item)))
                    .sorted()
                    .collect(Collectors.joining(",", "[", "]")));
        }
    }
}
