package dev.semel.internal.stored;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.RecordId;
import dev.semel.exception.ConfigurationException;
import dev.semel.exception.Effect;
import dev.semel.exception.SemelException;
import dev.semel.internal.Wire;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.function.Predicate;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The record of a call, and the names under which a route or a run may have recorded its key. See FORMAT.md. */
public record CallNames(String name, List<String> formerly) {
    private static final int MAX_FORMER_NAMES = 4;
    public static final Predicate<String> IS_NAME = Pattern.compile("[ -~]{1,128}").asMatchPredicate();
    private static final Pattern QUOTED_KEY = Pattern.compile("\"((?:[ -~&&[^\"\\\\]]|\\\\[\"\\\\]){1,255})\"");
    private static final Set<String> PLACEHOLDERS =
            Set.of("", "anonymous", "anonymoususer", "guest", "nil", "<nil>", "none", "null", "undefined");
    /** What an id that was never set looks like. */
    private static final Set<String> ZERO_UUIDS = Set.of(
            "00000000-0000-0000-0000-000000000000", "00000000000000000000000000000000",
            "{00000000-0000-0000-0000-000000000000}", "urn:uuid:00000000-0000-0000-0000-000000000000");

    public CallNames {
        if (!IS_NAME.test(name) || !formerly.stream().allMatch(IS_NAME) || formerly.size() > MAX_FORMER_NAMES) {
            throw new ConfigurationException("Give the function a name and at most " + MAX_FORMER_NAMES
                    + " former ones, each of 1 to 128 printable ASCII characters");
        }
        if (formerly.stream().anyMatch(RouteOperations::isTemplate)) {
            throw new ConfigurationException("A route with path variables stores each key under its request's own "
                    + "path, so a function can't find them. First give the route's middleware an operation, with this "
                    + "path in its formerly. Once the old keys have expired, list that operation here, and take the "
                    + "middleware off the route.");
        }
    }

    public List<String> all() {
        return Stream.concat(Stream.of(name), formerly.stream()).distinct().toList();
    }

    /** The members {@code record} and {@code formerly} of a call's claim, without a tenant. */
    public ObjectNode identify(Object key, String user) {
        String bare = bareKey(key);
        String folded = user == null ? "" : user.toLowerCase(Locale.ROOT);
        if (!"anonymous".equals(user) && PLACEHOLDERS.contains(folded) || ZERO_UUIDS.contains(folded)) {
            throw invalid("principal_missing", "Pass the caller's id as the principal, or \"anonymous\" without users");
        }
        String hashed = Digests.sha256Hex(user.getBytes(UTF_8));
        Set<RecordId> found = new LinkedHashSet<>();
        for (String operation : all().stream().flatMap(one -> RouteOperations.spellings(one).stream()).toList()) {
            for (String spelling : List.of(bare, RouteOperations.isRoute(operation) ? bare : MessageKeys.of(key))) {
                Stream.of(hashed, IS_NAME.test(user) ? user : null, null)
                        .forEach(owner -> found.add(new RecordId(null, owner, operation, spelling)));
            }
        }
        ObjectNode members = Wire.object();
        members.putObject("record").putNull("tenant").put("principal", hashed).put("operation", name).put("key", bare);
        found.stream().skip(1).forEach(id -> {
            boolean isShared = !hashed.equals(id.principal());
            // A readable id that looks hashed may name another user's record.
            boolean isLookalike = user.equals(id.principal()) && user.matches("[0-9a-f]{64}");
            members.withArray("formerly").addObject().put("operation", id.operation())
                    .put("principal", id.principal()).put("key", id.key()).put("shared", isShared)
                    .put("optional", isShared || !id.key().equals(bare) || !formerly.contains(id.operation()))
                    .put("reserve", !formerly.isEmpty() && !isLookalike);
        });
        return members;
    }

    /** What follows the call's downstream key in the key of an item's step. See tests/vectors/step-keys.json. */
    public static String stepSuffix(List<String> ids) {
        String joined = ids.stream().map(id -> id.getBytes(UTF_8).length + ":" + id).collect(Collectors.joining());
        return ids.isEmpty() ? "" : "/" + Digests.sha256Hex(joined.getBytes(UTF_8));
    }

    /** The key without the quotes of a header's value. */
    private static String bareKey(Object key) {
        if (key == null || key.equals("")) {
            throw invalid("key_missing", "Pass a key, such as the Idempotency-Key header or the message's id");
        }
        if (key instanceof String text && text.startsWith("\"")) {
            Matcher quoted = QUOTED_KEY.matcher(text);
            if (!quoted.matches()) {
                throw invalid("key_invalid", "Put 1 to 255 printable ASCII characters between the key's quotes");
            }
            return quoted.group(1).replaceAll("\\\\(.)", "$1");
        }
        try {
            return MessageKeys.of(key);
        } catch (IllegalArgumentException e) {
            throw invalid("key_invalid", e.getMessage());
        }
    }

    /** An error that may be the fault of the application's own caller. */
    public static SemelException invalid(String code, String advice) {
        return new SemelException(code, code + ": " + advice, Effect.NONE, null, null);
    }
}
