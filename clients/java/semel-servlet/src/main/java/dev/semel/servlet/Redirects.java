package dev.semel.servlet;

import dev.semel.Outcome;
import dev.semel.internal.stored.RouteOperations;
import java.util.List;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Recognizes a request that conflicts with its own key only because its client followed a redirect. */
final class Redirects {
    private static final Pattern LOCATION = Pattern.compile("(?i)((?:https?:)?//[^/?#]+)?([^?#]*)\\??([^#]*)");

    private Redirects() {
    }

    /** How a request's path differs from the one that its key was first sent to. */
    enum Relation { SLASHES, ELSEWHERE }

    record Location(boolean hasOrigin, String path, String query) {
    }

    /** Reads a Location header in the response to a request for the path {@code base}. */
    static Optional<Location> location(String value, String base) {
        Matcher found = LOCATION.matcher(value);
        if (!found.lookingAt() || found.group(1) == null && found.group(2).isEmpty()) {
            return Optional.empty();
        }
        boolean hasOrigin = found.group(1) != null;
        String path = found.group(2);
        if (!hasOrigin && !path.startsWith("/")) {
            path = UrlPaths.normalize(base.substring(0, base.lastIndexOf('/') + 1) + path);
        }
        return Optional.of(new Location(hasOrigin, path, found.group(3)));
    }

    /** Null if no redirect can explain the difference. */
    static Relation relation(String path, String firstPath) {
        String sent = UrlPaths.normalize(path);
        String first = UrlPaths.normalize(firstPath);
        if (!sent.equals(first) && segments(sent).equals(segments(first))) {
            return Relation.SLASHES;
        }
        return RouteOperations.fold(sent).equals(RouteOperations.fold(first)) ? null : Relation.ELSEWHERE;
    }

    /** The folded path to which this outcome of a request for {@code firstPath} sends its method and body. */
    static Optional<String> target(Outcome outcome, String firstPath) {
        return location(Bytes.utf8(outcome.headers().getOrDefault("location", "")), firstPath)
                .filter(found -> Rules.STATUS_REDIRECTS.contains(outcome.status()))
                .map(found -> RouteOperations.fold(found.path()));
    }

    static String nextKey(String key) {
        return Keys.fit(key + Rules.CALLER_REDIRECT_KEY_SUFFIX);
    }

    private static List<String> segments(String path) {
        return Stream.of(path.split("/")).filter(segment -> !segment.isEmpty()).toList();
    }
}
