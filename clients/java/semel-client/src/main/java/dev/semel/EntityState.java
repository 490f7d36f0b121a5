package dev.semel;

import jakarta.persistence.CascadeType;
import jakarta.persistence.Column;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.ManyToMany;
import jakarta.persistence.OneToMany;
import jakarta.persistence.OneToOne;
import jakarta.persistence.Transient;
import java.lang.annotation.Annotation;
import java.lang.reflect.Field;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Date;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Stream;

/** A snapshot of what saving a JPA entity would write. Other entities are not followed. */
final class EntityState {
    /** Each value that is not null, by a path such as {@code .address.city.}. */
    final TreeMap<String, Object> values = new TreeMap<>();
    /** The paths of the fields that JSON leaves out, and that a save overwrites. */
    final List<String> hidden = new ArrayList<>();
    private final Set<Object> ancestors = Collections.newSetFromMap(new IdentityHashMap<>());
    private final StateFields fields;

    EntityState(Object entity, StateFields fields) {
        this.fields = fields;
        addFields("", entity);
    }

    /** What a field means to the database. {@code CASCADE}: the inverse side, through which new rows are saved. */
    private enum Mapping { NONE, CASCADE, COLUMN }

    static Stream<Object> entitiesIn(Object result, StateFields fields) {
        Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        List<Object> pending = new ArrayList<>(Collections.singleton(result));
        while (!pending.isEmpty()) {
            Object value = pending.remove(pending.size() - 1);
            if (value != null && seen.add(value)) {
                if (items(value) != null) {
                    pending.addAll(items(value));
                } else if (!isSimple(value)) {
                    fields.of(value.getClass()).forEach(field -> pending.add(StateFields.read(field, value)));
                }
            }
        }
        return seen.stream().filter(EntityState::isEntity);
    }

    /** The values at and below this path. A slash is the character after the dot. */
    Map<String, Object> at(String path) {
        return values.subMap(path + ".", path + "/");
    }

    private void addFields(String path, Object owner) {
        for (Field field : Internals.fieldsOf(owner.getClass())) {
            Object value = StateFields.read(field, owner);
            Mapping mapping = mapping(field);
            // Jackson restores a back reference to the parent.
            if (mapping == Mapping.COLUMN && !fields.of(owner.getClass()).contains(field) && !isEntity(value)) {
                hidden.add(path + "." + field.getName());
            }
            if (mapping != Mapping.NONE) {
                add(path + "." + field.getName(), value);
            }
        }
    }

    private void add(String path, Object value) {
        if (value == null || !ancestors.add(value)) {
            return;
        }
        if (items(value) != null) {
            int index = 0;
            for (Object item : items(value)) {
                add(path + "." + index++, item);
            }
        } else if (isEntity(value) || isSimple(value)) {
            values.put(path + ".", value instanceof byte[] bytes ? ByteBuffer.wrap(bytes.clone())
                    : value instanceof Date date ? date.clone() : value);
        } else {
            addFields(path, value);
        }
        ancestors.remove(value);
    }

    /** Null unless the value is a container. */
    private static Collection<?> items(Object value) {
        return value instanceof Map<?, ?> map ? List.of(map.keySet(), map.values())
                : value instanceof Object[] array ? Arrays.asList(array)
                : value instanceof Optional<?> optional ? optional.stream().toList()
                : value instanceof Collection<?> all ? all : null;
    }

    private static boolean isSimple(Object value) {
        return value.getClass().getClassLoader() == null || value.getClass().getName().startsWith("java.")
                || value instanceof Enum || LibraryTypes.includes(value.getClass());
    }

    /** A lazy proxy is a subclass of its entity. */
    private static boolean isEntity(Object value) {
        return value != null && Stream.<Class<?>>iterate(value.getClass(), Objects::nonNull, Class::getSuperclass)
                .anyMatch(type -> type.isAnnotationPresent(Entity.class));
    }

    private static Mapping mapping(Field field) {
        for (Annotation one : field.getAnnotations()) {
            if (one instanceof Transient || one instanceof Column column && !column.updatable()
                    && !field.isAnnotationPresent(Id.class) || one instanceof JoinColumn join && !join.updatable()) {
                return Mapping.NONE;
            }
            CascadeType[] inverse = one instanceof ManyToMany to && !to.mappedBy().isEmpty() ? to.cascade()
                    : one instanceof OneToMany to && !to.mappedBy().isEmpty() && !to.orphanRemoval() ? to.cascade()
                    : one instanceof OneToOne to && !to.mappedBy().isEmpty() && !to.orphanRemoval() ? to.cascade()
                    : null;
            if (inverse != null) {
                return inverse.length == 0 ? Mapping.NONE : Mapping.CASCADE;
            }
        }
        return Mapping.COLUMN;
    }
}
