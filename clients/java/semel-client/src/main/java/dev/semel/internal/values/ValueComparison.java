package dev.semel.internal.values;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.NullNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import dev.semel.internal.introspection.Internals;
import dev.semel.internal.stored.CanonicalJson;
import dev.semel.internal.stored.LibraryTypes;
import dev.semel.internal.stored.StateFields;
import java.util.Collection;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Compares a result with its replay field by field, because equals is often missing or compares only an id. */
final class ValueComparison {
    private final StateFields fields;
    private final Map<Object, Object> ancestors = new IdentityHashMap<>();
    private final ObjectNode lostTypes = Wire.object();

    ValueComparison(StateFields fields) {
        this.fields = fields;
    }

    /** The {@link UntypedValues} that came back as another type. */
    ObjectNode lostTypes() {
        return lostTypes;
    }

    /** Visits everything, also after a difference. Which List, Set or Map implementation holds it does not count. */
    boolean same(Object first, Object replay, String path) {
        if (first == null || replay == null || first instanceof Enum) {
            return first == replay || first == null && replay instanceof NullNode;
        }
        if (ancestors.containsKey(first)) {
            return ancestors.get(first) == replay;
        }
        ancestors.put(first, replay);
        boolean same = sameContent(first, replay, path);
        ancestors.remove(first);
        return same;
    }

    private boolean sameContent(Object first, Object replay, String path) {
        if (first instanceof JsonNode one && replay instanceof JsonNode other) {
            return CanonicalJson.of(one.toString()).equals(CanonicalJson.of(other.toString()));
        }
        if (LibraryTypes.includes(first.getClass()) && LibraryTypes.includes(replay.getClass())) {
            return CanonicalJson.of(LibraryTypes.write(first)).equals(CanonicalJson.of(LibraryTypes.write(replay)));
        }
        if (first instanceof Optional<?> one && replay instanceof Optional<?> other) {
            return same(one.orElse(null), other.orElse(null), path);
        }
        if (first instanceof Map<?, ?> one && replay instanceof Map<?, ?> other) {
            return new HashSet<>(one.keySet()).equals(other.keySet()) && all(one.entrySet().stream()
                    .map(entry -> same(entry.getValue(), other.get(entry.getKey()), child(path, entry.getKey()))));
        }
        if (first instanceof Collection<?> one && replay instanceof Collection<?> other) {
            return one instanceof Set == other instanceof Set && (sameItems(one.toArray(), other.toArray(), path)
                    || one instanceof Set && one.size() == other.size()
                    && one.stream().allMatch(item -> other.stream().anyMatch(match -> same(item, match, path))));
        }
        if (first.getClass() != replay.getClass()) {
            if (UntypedValues.TYPES.containsValue(first.getClass())) {
                lostTypes.put(path, first.getClass().getSimpleName());
            }
            return false;
        }
        if (first instanceof Object[] items) {
            return sameItems(items, (Object[]) replay, path);
        }
        if (first.getClass().isArray() || first.getClass().getName().startsWith("java.")) {
            boolean lacksEquals = first instanceof Number || first instanceof CharSequence;
            return Objects.deepEquals(first, replay) || lacksEquals && first.toString().equals(replay.toString());
        }
        return all(fields.of(first.getClass()).stream().map(field ->
                same(Internals.read(field, first), Internals.read(field, replay), child(path, field.getName()))));
    }

    private boolean sameItems(Object[] first, Object[] replay, String path) {
        return first.length == replay.length
                && all(IntStream.range(0, first.length).mapToObj(at -> same(first[at], replay[at], child(path, at))));
    }

    private static boolean all(Stream<Boolean> results) {
        return results.reduce(true, Boolean::logicalAnd);
    }

    private static String child(String path, Object name) {
        return path + "/" + String.valueOf(name).replace("~", "~0").replace("/", "~1");
    }
}
