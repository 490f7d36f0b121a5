package dev.semel.internal.values;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Compares the members of a stored value with those that today's type writes for it. */
final class DurableMembers {
    private static final int MAX_LISTED = 5;

    private DurableMembers() {
    }

    /** The paths of the first value's members that the second lacks. */
    static List<String> lacked(JsonNode one, JsonNode other) {
        return find(one, other, "", false).distinct().toList();
    }

    /** The same, except for a member whose value the second has under a new name, as it does after an alias. */
    static List<String> unmatched(JsonNode one, JsonNode other) {
        return find(one, other, "", true).distinct().toList();
    }

    static String listed(List<String> paths) {
        return paths.stream().limit(MAX_LISTED).collect(Collectors.joining("`, `", "`", "`"))
                + (paths.size() > MAX_LISTED ? " and more" : "");
    }

    private static Stream<String> find(JsonNode one, JsonNode other, String path, boolean matchesValues) {
        if (other.isMissingNode()) {
            return Stream.of(path);
        }
        if (one.isArray()) {
            return IntStream.range(0, one.size()).boxed()
                    .flatMap(at -> find(one.get(at), other.path(at), path, matchesValues));
        }
        List<JsonNode> renamed = other.properties().stream()
                .filter(member -> matchesValues && !one.has(member.getKey())).map(Map.Entry::getValue)
                .collect(Collectors.toCollection(ArrayList::new));
        return one.properties().stream()
                .filter(member -> other.has(member.getKey()) || !renamed.remove(member.getValue()))
                .flatMap(member -> find(member.getValue(), other.path(member.getKey()),
                        (path.isEmpty() ? "" : path + ".") + member.getKey(), matchesValues));
    }
}
