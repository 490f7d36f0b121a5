package dev.semel.internal.values;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.core.json.JsonWriteFeature;
import com.fasterxml.jackson.databind.AnnotationIntrospector;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.cfg.MapperConfig;
import com.fasterxml.jackson.databind.deser.AbstractDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializerBase;
import com.fasterxml.jackson.databind.deser.DefaultDeserializationContext;
import com.fasterxml.jackson.databind.deser.impl.UnsupportedTypeDeserializer;
import com.fasterxml.jackson.databind.introspect.Annotated;
import com.fasterxml.jackson.databind.introspect.AnnotationIntrospectorPair;
import com.fasterxml.jackson.databind.introspect.NopAnnotationIntrospector;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import dev.semel.Fingerprint;
import dev.semel.Outcome;
import dev.semel.exception.NotStoredException;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.LibraryTypes;
import dev.semel.internal.stored.PayloadDigests;
import dev.semel.internal.stored.PayloadWriter;
import dev.semel.internal.stored.StateFields;
import java.io.IOException;
import java.lang.reflect.Type;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.function.Function;
import java.util.stream.BaseStream;
import java.util.stream.Stream;

/** Converts payloads to fingerprints, and results to and from outcomes, in the form that all SDKs share. */
public final class ValueCodec {
    public static final ValueCodec DEFAULT = new ValueCodec(JsonMapper.builder()
            .addModules(new JavaTimeModule(), new Jdk8Module())
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS, SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS)
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
            .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
            .build());
    /** The Python decorator returns a value, rather than an outcome, only when this header is present. */
    private static final String VALUE_MARKER = "semel-python-value";

    private final ObjectMapper mapper;
    /** In the order in which they are tried. The last reads as release 0.3.0 did. */
    private final List<ObjectMapper> readers;
    private final List<ObjectMapper> resultReaders;
    private final StateFields fields;
    private final PayloadWriter payloadWriter;
    private final PayloadDigests digests;
    /** Made at first use. */
    private volatile ObjectMapper everyField;

    public ValueCodec(ObjectMapper given) {
        this.mapper = extend(given, new LibraryTypes());
        this.fields = new StateFields(given);
        this.payloadWriter = new PayloadWriter(mapper, null);
        this.digests = new PayloadDigests(given, fields);
        this.readers = List.of(mapper, extend(mapper, new AllArguments(fields)), given);
        this.resultReaders = readers.stream().map(reader -> reader.copy()
                .registerModule(UntypedValues.module().addAbstractTypeMapping(Set.class, LinkedHashSet.class))
                .setAnnotationIntrospector(new ReadAll(reader.getDeserializationConfig().getAnnotationIntrospector())))
                .toList();
    }

    /** The application's own annotations come first. */
    private static ObjectMapper extend(ObjectMapper usual, AnnotationIntrospector more) {
        return usual.copy().setAnnotationIntrospectors(
                AnnotationIntrospector.pair(usual.getSerializationConfig().getAnnotationIntrospector(), more),
                AnnotationIntrospector.pair(usual.getDeserializationConfig().getAnnotationIntrospector(), more));
    }

    public List<Fingerprint> fingerprints(Object payload, String... ignore) {
        return digests.of(payload, ignore);
    }

    public String writePayload(Object payload) {
        return payloadWriter.write(payload);
    }

    public <T> T readPayload(String json, Class<T> type) {
        try {
            return read(readers, json.getBytes(UTF_8),
                    reader -> reader.readerFor(type).with(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS));
        } catch (IOException e) {
            throw new IllegalArgumentException("The kept request cannot be read as " + type.getName(), e);
        }
    }

    private static <T> T read(List<ObjectMapper> mappers, byte[] json, Function<ObjectMapper, ObjectReader> reader)
            throws IOException {
        try {
            return reader.apply(mappers.get(0)).readValue(json);
        } catch (JsonMappingException e) {
            if (mappers.size() == 1) {
                throw e;
            }
            return read(mappers.subList(1, mappers.size()), json, reader);
        }
    }

    /** Resolves a result type, and rejects one that could never be replayed before any effect happens. */
    public JavaType resultType(Type declared) {
        JavaType type = mapper.constructType(declared);
        if (type.hasRawClass(Outcome.class)) {
            return type;
        }
        if (Stream.of(Future.class, CompletionStage.class, BaseStream.class).anyMatch(type::isTypeOrSubTypeOf)) {
            throw new IllegalArgumentException("A handler that returns " + type.toCanonical()
                    + " has not finished when it returns. Wait inside the handler and return the value.");
        }
        requireReadable(type, 0);
        if (type.getContentType() != null && !type.getContentType().hasRawClass(type.getRawClass())) {
            resultType(type.getContentType());
        }
        return type;
    }

    private void requireReadable(JavaType type, int readerIndex) {
        ObjectMapper one = readers.get(readerIndex);
        JsonMappingException cause = null;
        try {
            JsonDeserializer<?> reader = ((DefaultDeserializationContext) one.getDeserializationContext())
                    .createDummyInstance(one.getDeserializationConfig())
                    .findRootValueDeserializer(type);
            if (!(reader instanceof AbstractDeserializer || reader instanceof UnsupportedTypeDeserializer
                    || reader instanceof BeanDeserializerBase bean && !bean.getValueInstantiator().canInstantiate())) {
                return;
            }
        } catch (JsonMappingException e) {
            cause = e;
        }
        if (readerIndex == readers.size() - 1) {
            throw unsupported(type, cause);
        }
        requireReadable(type, readerIndex + 1);
    }

    StateFields fields() {
        return fields;
    }

    public Outcome encode(Object value, JavaType type) {
        return encodeVerified(value, type).orElseGet(() -> {
            Log.warn("Completing a key without its result, which would not be the same when read as "
                    + type.toCanonical() + ". Declare its exact type, and let Jackson see all its fields.");
            return Outcome.notStored(200);
        });
    }

    /** Empty if the value would replay as another. */
    Optional<Outcome> encodeVerified(Object value, JavaType type) {
        if (value instanceof Outcome outcome) {
            return Optional.of(outcome);
        }
        Outcome plain = encodeUnverified(value, type);
        // Other SDKs cannot read a zone's name, so it is written only where the value needs it.
        return type == null ? Optional.of(plain) : verified(plain, value, type).or(() -> verified(
                toOutcome(writerFor(type).with(SerializationFeature.WRITE_DATES_WITH_ZONE_ID), value), value, type));
    }

    Outcome encodeUnverified(Object value, JavaType type) {
        return toOutcome(writerFor(type), value);
    }

    /** The value's JSON with the fields that JsonInclude leaves out. */
    String writeEveryField(Object value, JavaType type, boolean withZones) {
        if (everyField == null) {
            everyField = mapper.copy().setAnnotationIntrospector(AnnotationIntrospector.pair(
                    new IncludeAll(), mapper.getSerializationConfig().getAnnotationIntrospector()));
        }
        ObjectWriter writer = type.getContentType() == null ? everyField.writer() : everyField.writerFor(type);
        return write(withZones ? writer.with(SerializationFeature.WRITE_DATES_WITH_ZONE_ID) : writer, value);
    }

    /** Erasure hides the element type of a container, and with it any polymorphic type ids. */
    private ObjectWriter writerFor(JavaType type) {
        return type != null && type.getContentType() != null ? mapper.writerFor(type) : mapper.writer();
    }

    private static Outcome toOutcome(ObjectWriter writer, Object value) {
        return Outcome.of(200, "application/json", write(writer, value)).withHeader(VALUE_MARKER, "1");
    }

    /** The outcome, with the types that JSON loses. Empty if it would replay as another value. */
    private Optional<Outcome> verified(Outcome outcome, Object value, JavaType type) {
        try {
            ValueComparison comparison = new ValueComparison(fields);
            if (comparison.same(value, decode(outcome, type), "")) {
                return Optional.of(outcome);
            }
            String types = write(Wire.JSON.writer().with(JsonWriteFeature.ESCAPE_NON_ASCII), comparison.lostTypes());
            return Optional.of(outcome.withHeader(UntypedValues.HEADER, types))
                    .filter(typed -> comparison.same(value, decode(typed, type), ""));
        } catch (RuntimeException | StackOverflowError e) {
            return Optional.empty();
        }
    }

    @SuppressWarnings("unchecked")
    public <T> T decode(Outcome outcome, JavaType type) {
        if (!Outcomes.isStored(outcome)) {
            throw new NotStoredException("its result was not stored", null);
        }
        if (type.hasRawClass(Outcome.class)) {
            return (T) outcome;
        }
        if (type.hasRawClass(Void.class) || type.hasRawClass(void.class)) {
            return null;
        }
        try {
            JsonNode types = Wire.parse(outcome.headers().getOrDefault(UntypedValues.HEADER, "").getBytes(UTF_8));
            return read(resultReaders, outcome.body(),
                    reader -> reader.readerFor(type).withAttribute(UntypedValues.HEADER, types));
        } catch (IOException e) {
            throw new NotStoredException("its stored result cannot be read as " + type.toCanonical(), e);
        }
    }

    /** A person who resolves a step may give it no body, which stands for no value. */
    <T> T decodeStep(Outcome outcome, JavaType type) {
        boolean isEmpty = Outcomes.isStored(outcome) && outcome.body().length == 0;
        return isEmpty && !type.isPrimitive() && !type.hasRawClass(Outcome.class) ? null : decode(outcome, type);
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

    private static final class IncludeAll extends NopAnnotationIntrospector {
        private static final long serialVersionUID = 1L;

        @Override
        public JsonInclude.Value findPropertyInclusion(Annotated member) {
            return JsonInclude.Value.construct(JsonInclude.Include.ALWAYS, JsonInclude.Include.ALWAYS);
        }
    }

    /** READ_ONLY keeps callers from setting a property, but a replay has to restore it. */
    private static final class ReadAll extends AnnotationIntrospectorPair {
        private static final long serialVersionUID = 1L;

        ReadAll(AnnotationIntrospector usual) {
            super(usual, nopInstance());
        }

        @Override
        public JsonProperty.Access findPropertyAccess(Annotated member) {
            return JsonProperty.Access.AUTO;
        }

        @Override
        public JsonIgnoreProperties.Value findPropertyIgnoralByName(MapperConfig<?> config, Annotated member) {
            return JsonIgnoreProperties.Value.forIgnoreUnknown(true);
        }
    }
}
