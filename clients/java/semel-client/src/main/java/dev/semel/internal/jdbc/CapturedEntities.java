package dev.semel.internal.jdbc;

import dev.semel.internal.introspection.Internals;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import java.util.stream.IntStream;
import org.hibernate.Hibernate;

/**
 * The entities that a function has captured, directly or in records, containers and other functions. A rollback does
 * not undo its changes to them, so a second call would save those twice. Nothing lazy is loaded.
 */
public final class CapturedEntities {
    private CapturedEntities() {
    }

    /** The result tells whether they are still as they are now. */
    public static BooleanSupplier watch(Object function) {
        Map<Object, List<?>> before;
        try {
            Object[] entities = reach(function).keySet().stream().filter(CapturedEntities::isMapped).toArray();
            before = reach(entities);
        } catch (RuntimeException e) {
            // Another thread is changing a container.
            return () -> false;
        }
        return () -> before.entrySet().stream().allMatch(one -> areSame(one.getValue(), parts(one.getKey())));
    }

    private static Map<Object, List<?>> reach(Object root) {
        Map<Object, List<?>> found = new IdentityHashMap<>();
        List<Object> pending = new ArrayList<>(List.of(root));
        while (!pending.isEmpty()) {
            Object value = pending.remove(pending.size() - 1);
            if (value != null && !isScalar(value) && !found.containsKey(value)) {
                found.put(value, parts(value));
                pending.addAll(found.get(value));
            }
        }
        return found;
    }

    private static List<?> parts(Object reference) {
        if (!Hibernate.isInitialized(reference)) {
            return List.of();
        }
        Object value = Hibernate.unproxy(reference);
        Class<?> type = value.getClass();
        if (value != reference) {
            return List.of(value);
        } else if (isMapped(value) || type.isRecord()) {
            return Internals.fieldsOf(type).stream().map(field -> Internals.read(field, value)).toList();
        } else if (type.isSynthetic() || type.isAnonymousClass()) {
            return Internals.capturedBy(value);
        } else if (value instanceof Object[] array) {
            return Arrays.asList(array.clone());
        }
        // Another library's container may be remote.
        boolean isLocal = type.getName().startsWith("java.") || type.getName().startsWith("org.hibernate.");
        return !isLocal ? List.of()
                : value instanceof Collection<?> all ? new ArrayList<>(all)
                : value instanceof Map<?, ?> map ? new ArrayList<>(map.values())
                : value instanceof Optional<?> optional ? optional.stream().toList() : List.of();
    }

    private static boolean areSame(List<?> before, List<?> now) {
        return before.size() == now.size() && IntStream.range(0, now.size()).allMatch(
                i -> now.get(i) == before.get(i) || isScalar(now.get(i)) && now.get(i).equals(before.get(i)));
    }

    private static boolean isScalar(Object value) {
        return value instanceof Number || value instanceof String || value instanceof Boolean
                || value instanceof Character;
    }

    private static boolean isMapped(Object value) {
        Class<?> type = value.getClass();
        return type.isAnnotationPresent(Entity.class) || type.isAnnotationPresent(Embeddable.class);
    }
}
