package dev.semel.internal.values;

import com.fasterxml.jackson.annotation.JsonCreator;
import com.fasterxml.jackson.databind.cfg.MapperConfig;
import com.fasterxml.jackson.databind.introspect.Annotated;
import com.fasterxml.jackson.databind.introspect.AnnotatedMember;
import com.fasterxml.jackson.databind.introspect.AnnotatedParameter;
import com.fasterxml.jackson.databind.introspect.NopAnnotationIntrospector;
import dev.semel.internal.stored.StateFields;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.lang.reflect.Parameter;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;

/** Lets Jackson create a class through a constructor that takes all its fields, by name or in their order. */
@SuppressWarnings("serial")
final class AllArguments extends NopAnnotationIntrospector {
    private final transient StateFields fields;

    AllArguments(StateFields fields) {
        this.fields = fields;
    }

    @Override
    public JsonCreator.Mode findCreatorAnnotation(MapperConfig<?> config, Annotated creator) {
        return names(creator.getAnnotated()).isEmpty() ? null : JsonCreator.Mode.PROPERTIES;
    }

    @Override
    public String findImplicitPropertyName(AnnotatedMember member) {
        return member instanceof AnnotatedParameter parameter
                ? names(parameter.getMember()).stream().skip(parameter.getIndex()).findFirst().orElse(null) : null;
    }

    /** The field of each parameter. Empty unless this is such a constructor, and Jackson has no other. */
    private List<String> names(Object creator) {
        if (!(creator instanceof Constructor<?> constructor) || constructor.getDeclaringClass().isRecord()
                || Stream.of(constructor.getDeclaringClass().getDeclaredConstructors())
                        .anyMatch(one -> one.getParameterCount() == 0 || one.isAnnotationPresent(JsonCreator.class))) {
            return List.of();
        }
        List<Field> all = fields.of(constructor.getDeclaringClass());
        List<String> declared = all.stream().map(Field::getName).toList();
        List<String> given = Stream.of(constructor.getParameters()).map(Parameter::getName).toList();
        if (Set.copyOf(given).equals(Set.copyOf(declared))) {
            return given;
        }
        return all.stream().map(Field::getType).toList().equals(List.of(constructor.getParameterTypes()))
                ? declared : List.of();
    }
}
