package dev.semel.internal.stored;

import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.ser.BeanPropertyWriter;
import com.fasterxml.jackson.databind.ser.BeanSerializerModifier;
import com.fasterxml.jackson.databind.ser.PropertyWriter;
import com.fasterxml.jackson.databind.ser.impl.SimpleBeanPropertyFilter;
import com.fasterxml.jackson.databind.ser.std.BeanSerializerBase;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;

/** Fingerprint scheme 4, which leaves a typed payload's empty fields out, so that a deploy can add one (FORMAT.md). */
@SuppressWarnings("serial")
public final class EmptyFields extends BeanSerializerModifier {
    public static final int SCHEME = 4;
    private static final List<Object> ZEROS =
            List.of(false, (byte) 0, (short) 0, '\0', 0, 0L, 0f, 0d, "", List.of(), Set.of(), Map.of());

    private final transient Map<Class<?>, Shape> shapes = new ConcurrentHashMap<>();

    /** {@code blank} comes from a constructor without arguments, or is null. */
    private record Shape(Object blank, boolean needsName) {
    }

    /** After a conflict, makes a claim match the records of release 0.3.0. True if it is worth sending again. */
    public static boolean listAsFormer(ObjectNode claim, JsonNode answer) {
        JsonNode last = claim.at("/fingerprints/1");
        if (!answer.path("answer").asText().equals("conflict") || last.path("scheme").asInt() != SCHEME
                || last.get("digest").equals(claim.at("/fingerprints/0/digest"))) {
            return false;
        }
        claim.withArray("formerly").insert(0, claim.get("record").<ObjectNode>deepCopy().without("tenant"));
        for (JsonNode former : claim.get("formerly")) {
            if (!former.path("shared").asBoolean()) {
                ((ObjectNode) former).putArray("fingerprints").add(last.<ObjectNode>deepCopy().put("scheme", 1));
            }
        }
        return true;
    }

    @Override
    public JsonSerializer<?> modifySerializer(
            SerializationConfig config, BeanDescription bean, JsonSerializer<?> usual) {
        Class<?> type = bean.getBeanClass();
        if (!(usual instanceof BeanSerializerBase properties) || LibraryTypes.includes(type)) {
            return usual;
        }
        // Without their empty fields, two cases of one type could look alike.
        boolean isCase = Stream.<Class<?>>concat(Stream.of(type.getInterfaces()), Stream.of(type.getSuperclass()))
                .anyMatch(base -> base != null && !base.getName().startsWith("java")
                        && (base.isSealed() || Modifier.isAbstract(base.getModifiers())));
        shapes.put(type, new Shape(blank(bean), isCase && !bean.getClassAnnotations().has(JsonTypeInfo.class)));
        return properties.withFilterId(SCHEME);
    }

    private static Object blank(BeanDescription bean) {
        try {
            return bean.instantiateBean(true);
        } catch (IllegalArgumentException e) {
            return null;
        }
    }

    private static Object plain(Object value) {
        return value instanceof Optional<?> optional ? optional.orElse(null) : value;
    }

    /** Leaves out the empty fields of one payload. */
    final class Filter extends SimpleBeanPropertyFilter {
        boolean isTyped;

        @Override
        public void serializeAsField(
                Object owner, JsonGenerator out, SerializerProvider provider, PropertyWriter writer) throws Exception {
            Shape shape = shapes.get(owner.getClass());
            isTyped |= shape != null;
            if (shape != null && shape.needsName() && !out.getOutputContext().hasCurrentName()) {
                out.writeStringField("#case", owner.getClass().getSimpleName());
            }
            if (shape == null || !(writer instanceof BeanPropertyWriter field) || field.isVirtual()) {
                writer.serializeAsField(owner, out, provider);
                return;
            }
            // Only one value of a field may be left out, or two requests would get the same digest.
            Object value = plain(field.get(owner));
            Object usual = shape.blank() == null ? null : usual(field, shape.blank());
            boolean isEmpty = shape.blank() == null && field.getType().isPrimitive() ? ZEROS.contains(value)
                    : Objects.equals(value, usual) && (usual == null || ZEROS.contains(usual));
            if (!isEmpty && value == null) {
                out.writeNullField(field.getName());
            } else if (!isEmpty) {
                writer.serializeAsField(owner, out, provider);
            }
        }

        private Object usual(BeanPropertyWriter field, Object blank) {
            try {
                return plain(field.get(blank));
            } catch (Exception e) {
                // A computed property, such as a total, may fail on an object without data.
                return null;
            }
        }
    }
}
