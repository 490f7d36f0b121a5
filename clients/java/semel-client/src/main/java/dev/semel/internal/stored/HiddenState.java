package dev.semel.internal.stored;

import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.cfg.MapperConfig;
import com.fasterxml.jackson.databind.introspect.AnnotatedClass;
import com.fasterxml.jackson.databind.introspect.AnnotatedMember;
import com.fasterxml.jackson.databind.introspect.BeanPropertyDefinition;
import com.fasterxml.jackson.databind.introspect.VirtualAnnotatedMember;
import com.fasterxml.jackson.databind.ser.BeanPropertyWriter;
import com.fasterxml.jackson.databind.ser.BeanSerializerModifier;
import com.fasterxml.jackson.databind.ser.VirtualBeanPropertyWriter;
import com.fasterxml.jackson.databind.type.TypeFactory;
import com.fasterxml.jackson.databind.util.SimpleBeanPropertyDefinition;
import dev.semel.internal.introspection.Internals;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Adds to a payload's JSON what Jackson leaves out or masks, so that different requests get different fingerprints.
 * An object that hides nothing is written as usual.
 */
@SuppressWarnings("serial")
final class HiddenState extends BeanSerializerModifier {
    private final StateFields fields;

    HiddenState(StateFields fields) {
        this.fields = fields;
    }

    @Override
    public List<BeanPropertyWriter> orderProperties(
            SerializationConfig config, BeanDescription bean, List<BeanPropertyWriter> properties) {
        Class<?> type = bean.getBeanClass();
        Set<String> written = properties.stream().map(BeanPropertyWriter::getName).collect(Collectors.toSet());
        Map<String, AnnotatedMember> getters = new HashMap<>();
        Map<String, String> names = new HashMap<>();
        for (BeanPropertyDefinition property : bean.findProperties()) {
            names.put(property.getInternalName(), property.getName());
            if (written.contains(property.getName()) && property.getAccessor() != null) {
                getters.put(property.getInternalName(), property.getAccessor());
            }
        }
        Optional.ofNullable(bean.findAnyGetter()).ifPresent(getter -> getters.put("*", getter));
        getters.values().forEach(getter -> getter.fixAccess(true));
        Map<String, AnnotatedMember> unmatched = new HashMap<>(getters);
        fields.of(type).forEach(field -> unmatched.remove(field.getName()));

        List<BeanPropertyWriter> all = new ArrayList<>(properties);
        for (Field field : fields.of(type)) {
            AnnotatedMember getter = getters.get(field.getName());
            if (getter == null || field.getType().isPrimitive() || field.getType() == String.class) {
                Collection<AnnotatedMember> shown = getter == null ? unmatched.values() : List.of(getter);
                String name = names.getOrDefault(field.getName(), field.getName());
                all.add(new Extra(config, bean, written.add(name) ? name : "#" + name,
                        owner -> unlessShown(Internals.read(field, owner), owner, shown)));
            }
        }
        if (!bean.getClassAnnotations().has(JsonTypeInfo.class) && hasTwin(type)) {
            all.add(new Extra(config, bean, "#class", owner -> type.getSimpleName()));
        }
        return all;
    }

    private static Object unlessShown(Object value, Object owner, Collection<AnnotatedMember> getters) {
        return getters.stream().map(getter -> getter.getValue(owner))
                .anyMatch(shown -> Objects.deepEquals(shown, value) || Optional.ofNullable(value).equals(shown))
                ? null : value;
    }

    /** Whether another case of the same sealed type has the same fields, like a deposit and a withdrawal. */
    private boolean hasTwin(Class<?> type) {
        return Stream.<Class<?>>concat(Stream.of(type.getInterfaces()), Stream.ofNullable(type.getSuperclass()))
                .filter(Class::isSealed)
                .flatMap(parent -> Stream.of(parent.getPermittedSubclasses()))
                .anyMatch(other -> other != type && fieldNames(other).equals(fieldNames(type)));
    }

    private Set<String> fieldNames(Class<?> type) {
        return fields.of(type).stream().map(Field::getName).collect(Collectors.toSet());
    }

    /** A computed property that is left out when it is null. */
    private static final class Extra extends VirtualBeanPropertyWriter {
        private static final JavaType ANY = TypeFactory.unknownType();

        private final UnaryOperator<Object> getter;

        Extra(SerializationConfig config, BeanDescription bean, String name, UnaryOperator<Object> getter) {
            super(SimpleBeanPropertyDefinition.construct(config,
                    new VirtualAnnotatedMember(bean.getClassInfo(), bean.getBeanClass(), name, ANY)),
                    bean.getClassAnnotations(), ANY, null, null, null,
                    JsonInclude.Value.construct(JsonInclude.Include.NON_NULL, null), null);
            this.getter = getter;
        }

        @Override
        protected Object value(Object owner, JsonGenerator out, SerializerProvider provider) {
            return getter.apply(owner);
        }

        @Override
        public VirtualBeanPropertyWriter withConfig(
                MapperConfig<?> config, AnnotatedClass owner, BeanPropertyDefinition property, JavaType type) {
            return this;
        }
    }
}
