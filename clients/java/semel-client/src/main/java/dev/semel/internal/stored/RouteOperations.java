package dev.semel.internal.stored;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The operation under which middleware stores a route's keys. This is stored data: see conformance/http/NAMES.md. */
public final class RouteOperations {
    private static final int MAX_LENGTH = 128;
    private static final int SHOWN_LENGTH = 60;
    private static final int DIGEST_DIGITS = 32;
    private static final Pattern ROUTE = Pattern.compile("[A-Z]+ /");
    private static final Pattern PARAMETER = Pattern.compile("[{<\\[*]|/:");
    private static final Pattern ESCAPE = Pattern.compile("%(\\p{XDigit}{2})");
    private static final Pattern UPPER_CASE = Pattern.compile("[A-Z]+");
    private static final Pattern UNPADDED = Pattern.compile(" *+([^;]*[^; ]|)");
    private static final Pattern UNSAFE = Pattern.compile("[^-a-z0-9._~!$&'()*+,=:@]");
    private static final Pattern BARE_UUID = Pattern.compile("(?=[0-9a-f]{32})(.{8})(.{4})(.{4})(.{4})(.{12})");
    private static final Pattern INTEGER = Pattern.compile("(?:\\+|(-))?(?=[0-9])[0_]*+([0-9_]*+)(?:\\.0*)?");

    private RouteOperations() {
    }

    public static boolean isRoute(String name) {
        return ROUTE.matcher(name).lookingAt();
    }

    public static boolean isTemplate(String name) {
        return isRoute(name) && PARAMETER.matcher(name).find();
    }

    /** An operation as it is written and, for a method and a path, as middleware stores it. */
    static List<String> spellings(String name) {
        if (!isRoute(name)) {
            return List.of(name);
        }
        String method = name.substring(0, name.indexOf('/'));
        return Stream.of(name, fit(method, fold(name.substring(method.length())))).distinct().toList();
    }

    /** The operation as it is if the store accepts it, and else its start and its digest. */
    public static String fit(String prefix, String bytes) {
        if (bytes.matches("[ -~]+") && prefix.length() + bytes.length() <= MAX_LENGTH) {
            return prefix + bytes;
        }
        return prefix + bytes.substring(0, Math.min(bytes.length(), SHOWN_LENGTH)).replaceAll("[^ -~]", "?") + "~"
                + Digests.sha256Hex(bytes.getBytes(ISO_8859_1)).substring(0, DIGEST_DIGITS);
    }

    /** One form for the spellings that some router treats alike. The path has one character for each byte. */
    public static String fold(String path) {
        String decoded = ESCAPE.matcher(path)
                .replaceAll(hex -> Matcher.quoteReplacement(Character.toString(HexFormat.fromHexDigits(hex.group(1)))));
        String lower = UPPER_CASE.matcher(decoded).replaceAll(letters -> letters.group().toLowerCase(Locale.ROOT));
        Deque<String> segments = new ArrayDeque<>();
        for (String sent : lower.replace('\\', '/').split("/")) {
            String segment = UNPADDED.matcher(sent).results().findFirst().orElseThrow().group(1);
            if (segment.equals("..")) {
                segments.pollLast();
            } else if (!segment.isEmpty() && !segment.equals(".")) {
                segments.add(segment);
            }
        }
        if (!segments.isEmpty() && segments.getLast().endsWith(".json")) {
            segments.add(segments.removeLast().replaceFirst("\\.json\\z", ""));
        }
        return segments.stream().filter(segment -> !segment.isEmpty())
                .map(segment -> UNSAFE.matcher(foldId(segment))
                        .replaceAll(unsafe -> "%%%02X".formatted((byte) unsafe.group().charAt(0))))
                .collect(Collectors.joining("/", "/", ""));
    }

    private static String foldId(String segment) {
        Matcher uuid = BARE_UUID.matcher(segment);
        if (uuid.matches()) {
            return uuid.replaceFirst("$1-$2-$3-$4-$5");
        }
        Matcher integer = INTEGER.matcher(segment);
        if (!integer.matches()) {
            return segment;
        }
        String digits = integer.group(2).replace("_", "");
        return digits.isEmpty() ? "0" : Objects.toString(integer.group(1), "") + digits;
    }
}
