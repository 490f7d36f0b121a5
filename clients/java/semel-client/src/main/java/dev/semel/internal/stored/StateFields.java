package dev.semel.internal.stored;

import com.fasterxml.jackson.databind.AnnotationIntrospector;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.introspect.AnnotatedField;
import com.fasterxml.jackson.databind.introspect.BeanPropertyDefinition;
import dev.semel.internal.introspection.Internals;
import java.lang.reflect.Field;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Finds the fields that make up an object's value: all but static, transient, generated and ignored ones. */
public final class StateFields {
    private final DeserializationConfig config;
    private final Map<Class<?>, List<Field>> byClass = new ConcurrentHashMap<>();

    public StateFields(ObjectMapper mapper) {
        config = mapper.getDeserializationConfig();
    }

    /** Empty for the JDK's classes, whose fields cannot be read. */
    public List<Field> of(Class<?> type) {
        return byClass.computeIfAbsent(type, this::find);
    }

    private List<Field> find(Class<?> type) {
        if (type.isInterface() || type.getName().startsWith("java.")) {
            return List.of();
        }
        BeanDescription bean = config.introspect(config.constructType(type));
        Set<String> ignored = new HashSet<>();
        AnnotationIntrospector annotations = config.getAnnotationIntrospector();
        Set<String> getters = new HashSet<>();
        bean.getClassInfo().memberMethods().forEach(method -> {
            if (annotations.hasIgnoreMarker(method) && method.getParameterCount() == 0) {
                getters.add(method.getName().replaceFirst("^(get|is)(?=\\p{Lu})", "").toLowerCase(Locale.ROOT));
            }
        });
        for (AnnotatedField field : bean.getClassInfo().fields()) {
            if (annotations.hasIgnoreMarker(field) || getters.contains(field.getName().toLowerCase(Locale.ROOT))) {
                ignored.add(field.getName());
            }
        }
        // An ignored getter beside an explicit setter hides a value that the caller has sent.
        bean.findProperties().stream().filter(BeanPropertyDefinition::hasSetter)
                .forEach(property -> ignored.remove(property.getInternalName()));
        bean.findProperties().stream()
                .filter(one -> one.findReferenceType() != null && one.findReferenceType().isBackReference())
                .forEach(property -> ignored.add(property.getInternalName()));
        Optional.ofNullable(config.getDefaultPropertyIgnorals(type, bean.getClassInfo()))
                .filter(names -> !names.getAllowGetters() && !names.getAllowSetters())
                .ifPresent(names -> ignored.addAll(names.getIgnored()));
        return Internals.fieldsOf(type).stream().filter(field -> !ignored.contains(field.getName())).toList();
    }
}
