package dev.semel.internal.stored;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.StreamWriteFeature;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.ser.FilterProvider;
import java.io.IOException;
import java.io.StringWriter;
import java.math.BigDecimal;
import java.util.Set;
import java.util.stream.Collectors;

/** Writes a payload as JSON that is the same in every JVM. */
public final class PayloadWriter {
    private final ObjectWriter writer;
    private final boolean lossless;

    /** With {@code hidden}, the text is only for a fingerprint, and has everything that ordinary JSON would lose. */
    public PayloadWriter(ObjectMapper mapper, HiddenState hidden) {
        SimpleModule module = new SimpleModule().addSerializer(Set.class, new SortedSetSerializer());
        module.setSerializerModifier(hidden);
        // The fast writer gives the same digits on every Java version.
        writer = mapper.copy().registerModule(module).writer().with(StreamWriteFeature.USE_FAST_DOUBLE_WRITER);
        lossless = hidden != null;
    }

    public String write(Object payload) {
        return write(payload, writer.getConfig().getFilterProvider());
    }

    public String write(Object payload, FilterProvider filters) {
        StringWriter text = new StringWriter();
        try (JsonGenerator out = writer.createGenerator(text)) {
            // A tree is JSON already, and must get the fingerprint that its text has in every SDK.
            writer.with(filters)
                    .writeValue(lossless && !(payload instanceof JsonNode) ? new ExactDecimals(out) : out, payload);
        } catch (IOException | StackOverflowError e) {
            throw new IllegalArgumentException(payload.getClass().getName() + " is not JSON-serializable. "
                    + "Mark fields that are no part of the request as transient or @JsonIgnore.", e);
        }
        return text.toString();
    }

    /** A fingerprint rounds a fractional number to a double, so one with more digits is written as text. */
    private static final class ExactDecimals extends JsonGeneratorDelegate {
        ExactDecimals(JsonGenerator out) {
            super(out, false);
        }

        @Override
        public void writeNumber(BigDecimal value) throws IOException {
            if (value == null || new BigDecimal(CanonicalJson.of(value.toString())).compareTo(value) == 0) {
                super.writeNumber(value);
            } else {
                writeStartObject();
                writeStringField("#decimal", value.stripTrailingZeros().toString());
                writeEndObject();
            }
        }
    }

    /** A set's iteration order can differ between JVM runs, which would turn a retry into a conflict. */
    private final class SortedSetSerializer extends JsonSerializer<Object> {
        @Override
        public void serialize(Object set, JsonGenerator out, SerializerProvider provider) throws IOException {
            out.writeRawValue(((Set<?>) set).stream()
                    .map(item -> CanonicalJson.of(write(item, provider.getFilterProvider())))
                    .sorted()
                    .collect(Collectors.joining(",", "[", "]")));
        }
    }
}
