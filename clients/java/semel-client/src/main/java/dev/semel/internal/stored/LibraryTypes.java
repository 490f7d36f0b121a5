package dev.semel.internal.stored;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.introspect.Annotated;
import com.fasterxml.jackson.databind.introspect.AnnotatedClass;
import com.fasterxml.jackson.databind.introspect.NopAnnotationIntrospector;
import dev.semel.internal.Wire;
import java.io.IOException;
import java.util.Objects;
import java.util.stream.Stream;

/** Converts the types that only their own library can write and read. It uses reflection, to depend on none of them. */
@SuppressWarnings("serial")
public final class LibraryTypes extends NopAnnotationIntrospector {
    private static final String JACKSON_3 = "tools.jackson.databind.JsonNode";
    private static final String GSON = "com.google.gson.JsonElement";
    private static final String STRIPE = "com.stripe.model.StripeObject";
    private static final ObjectReader TREES =
            Wire.JSON.reader().without(DeserializationFeature.FAIL_ON_TRAILING_TOKENS);

    public static boolean includes(Class<?> type) {
        return Stream.of(JACKSON_3, GSON, STRIPE).anyMatch(base -> inherits(type, base));
    }

    private static boolean inherits(Class<?> type, String base) {
        return Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass)
                .anyMatch(one -> one.getName().equals(base));
    }

    public static String write(Object value) {
        try {
            return !inherits(value.getClass(), STRIPE) ? value.toString() : Wire.JSON
                    .readTree((String) value.getClass().getMethod("toJson").invoke(value)).toString();
        } catch (ReflectiveOperationException | IOException e) {
            throw new IllegalArgumentException(value.getClass().getName() + " is not JSON-serializable", e);
        }
    }

    private static Object read(JsonNode json, Class<?> type) throws ReflectiveOperationException, IOException {
        ClassLoader loader = type.getClassLoader();
        if (inherits(type, JACKSON_3)) {
            Object mapper = loader.loadClass("tools.jackson.databind.json.JsonMapper").getMethod("shared").invoke(null);
            Object tree = mapper.getClass().getMethod("readTree", String.class).invoke(mapper, json.toString());
            if (TREES.readTree(tree.toString()).toString().equals(json.toString())) {
                return tree;
            }
            // Doubles would lose digits, so the result had decimals.
            Class<?> feature = loader.loadClass("tools.jackson.databind.DeserializationFeature");
            Object exact = mapper.getClass().getMethod("reader", feature)
                    .invoke(mapper, feature.getField("USE_BIG_DECIMAL_FOR_FLOATS").get(null));
            return exact.getClass().getMethod("readTree", String.class).invoke(exact, json.toString());
        }
        if (inherits(type, GSON)) {
            return loader.loadClass("com.google.gson.JsonParser").getMethod("parseString", String.class)
                    .invoke(null, json.toString());
        }
        if (json.properties().stream().anyMatch(one -> one.getKey().chars().anyMatch(Character::isUpperCase))) {
            throw new IllegalArgumentException("An earlier release stored this as a bean, and not as Stripe's JSON");
        }
        Object gson = loader.loadClass("com.stripe.net.ApiResource").getField("GSON").get(null);
        return gson.getClass().getMethod("fromJson", String.class, Class.class).invoke(gson, json.toString(), type);
    }

    @Override
    public Object findSerializer(Annotated type) {
        return !(type instanceof AnnotatedClass) || !includes(type.getRawType()) ? null : new JsonSerializer<>() {
            @Override
            public void serialize(Object value, JsonGenerator out, SerializerProvider provider) throws IOException {
                out.writeRawValue(write(value));
            }
        };
    }

    @Override
    public Object findDeserializer(Annotated type) {
        return !(type instanceof AnnotatedClass) || !includes(type.getRawType()) ? null : new JsonDeserializer<>() {
            @Override
            public Object deserialize(JsonParser in, DeserializationContext context) throws IOException {
                try {
                    return type.getRawType().cast(read(TREES.readTree(in), type.getRawType()));
                } catch (ReflectiveOperationException | RuntimeException e) {
                    throw JsonMappingException.from(in, "Cannot read " + type.getName(), e);
                }
            }
        };
    }
}
