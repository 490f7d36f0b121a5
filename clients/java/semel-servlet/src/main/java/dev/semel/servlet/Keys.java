package dev.semel.servlet;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.StringJoiner;
import java.util.UUID;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Finds a request's key. The body may be null unless {@link #needsBody} holds. */
record Keys(Settings settings, RequestHead request, Body body) {
    private static final Pattern QUOTED_START = Pattern.compile("\"((?:[ -~&&[^\"\\\\]]|\\\\[\"\\\\])*+)");
    private static final Pattern SEPARATOR = Pattern.compile("[ -~]*[,;]");
    private static final Pattern ESCAPE = Pattern.compile("\\\\(.)");

    /** Whether the key may be in the body. If not, a request without a key can pass unbuffered. */
    static boolean needsBody(Settings settings, RequestHead request) {
        return settings.protects(request.method()) && headerLines(settings, request).isEmpty()
                && settings.sources().map(KeySource::kind)
                        .anyMatch(kind -> kind == KeySource.Kind.FORM || kind == KeySource.Kind.JSON);
    }

    /** A composed key as it is if the store accepts it, else its digest. */
    static String fit(String key) {
        return Bytes.isPrintable(key, Rules.NAME_KEY_BYTES_MAX)
                ? key : Rules.NAME_HASHED_KEY_PREFIX + Bytes.hex(Bytes.sha256(key));
    }

    /** The key, or null if the request passes unprotected. */
    String find() throws Problem {
        if (!settings.takesKeyHeader(request.method())) {
            return null;
        }
        List<String> lines = headerLines(settings, request);
        if (lines.size() > 1) {
            throw new Problem(Rules.PROBLEM_KEY_REPEATED);
        }
        if (lines.size() == 1) {
            return parseHeader(lines.get(0));
        }
        if (!settings.protects(request.method())) {
            return null;
        }
        if (needsBody(settings, request) && body.decoded() == null) {
            throw new Problem(Rules.PROBLEM_KEY_BAD_CODING);
        }
        String key = settings.keyFrom.size() > 1 ? parts() : first(settings.alternatives);
        if (key == null && settings.keyRequired) {
            Stream<KeySource> header = settings.keyHeaders.stream().limit(1).map(KeySource::header);
            throw new Problem(Rules.PROBLEM_KEY_MISSING, Stream.concat(header, settings.sources().limit(1))
                    .map(KeySource::toString).collect(Collectors.joining(" or ")));
        }
        return key == null && settings.duplicateWindow != null ? UUID.randomUUID().toString() : key;
    }

    /** The key that the proxy's preset found in release 0.2.0, or null if it recorded nothing. */
    String former(String key) {
        try {
            boolean isUnchanged = settings.formerAlternatives.isEmpty() || !headerLines(settings, request).isEmpty();
            return isUnchanged ? key : first(settings.formerAlternatives);
        } catch (Problem refused) {
            return null;
        }
    }

    /** The proxy renames the header of a request without a body, which some gateways would otherwise send twice. */
    private static List<String> headerLines(Settings settings, RequestHead request) {
        Headers headers = request.headers();
        List<String> lines = settings.keyHeaders.stream().flatMap(name -> headers.lines(name).stream()).toList();
        boolean mayBeRenamed = settings.keyHeaders.stream().anyMatch(Rules.HEADER_RENAMED_KEYS::contains);
        return lines.isEmpty() && mayBeRenamed ? headers.lines(Rules.HEADER_ORIGINAL_KEY) : lines;
    }

    /** A structured-field string (RFC 9651) or a bare key. The first bad character decides the error. */
    private static String parseHeader(String value) throws Problem {
        Matcher quoted = QUOTED_START.matcher(value);
        if (quoted.lookingAt()) {
            String rest = value.substring(quoted.end());
            if (!rest.equals("\"")) {
                boolean isPrintable = rest.isEmpty() || Bytes.isPrintable(rest.substring(0, 1), 1);
                throw new Problem(isPrintable ? Rules.PROBLEM_KEY_BAD_QUOTES : Rules.PROBLEM_KEY_NOT_PRINTABLE);
            }
            return checked(ESCAPE.matcher(quoted.group(1)).replaceAll("$1"), Problem::new);
        }
        if (value.length() <= Rules.NAME_KEY_BYTES_MAX && SEPARATOR.matcher(value).lookingAt()) {
            throw new Problem(Rules.PROBLEM_KEY_SEPARATOR);
        }
        return checked(value, Problem::new);
    }

    private static String checked(String key, Function<Rules.ProblemText, Problem> problem) throws Problem {
        if (key.length() > Rules.NAME_KEY_BYTES_MAX) {
            throw problem.apply(Rules.PROBLEM_KEY_TOO_LONG);
        }
        if (!Bytes.isPrintable(key, Rules.NAME_KEY_BYTES_MAX)) {
            throw problem.apply(key.isEmpty() ? Rules.PROBLEM_KEY_EMPTY : Rules.PROBLEM_KEY_NOT_PRINTABLE);
        }
        return key;
    }

    private String first(List<List<KeySource>> alternatives) throws Problem {
        for (List<KeySource> sources : alternatives) {
            String id = read(sources.get(0));
            if (id != null) {
                String qualifier = id.isEmpty() || sources.size() == 1 ? null : read(sources.get(1));
                return checked(qualifier == null ? id : id + ":" + qualifier, text -> Problem.in(sources.get(0), text));
            }
        }
        return null;
    }

    private String parts() throws Problem {
        Map<KeySource, String> values = new HashMap<>();
        for (KeySource source : settings.keyFrom) {
            values.put(source, read(source));
        }
        // A webhook's sender can't add a part, so a refusal would lose its notice.
        boolean mayLackParts = settings.isWebhook() && !settings.keyRequired;
        if (values.values().stream().allMatch(Objects::isNull)
                || mayLackParts && (values.containsValue(null) || values.containsValue(""))) {
            return null;
        }
        StringJoiner key = new StringJoiner(":");
        for (KeySource source : settings.keyFrom) {
            String value = values.get(source);
            if (value == null) {
                throw new Problem(Rules.PROBLEM_KEY_PART_MISSING, source);
            }
            if (value.isEmpty()) {
                throw Problem.in(source, Rules.PROBLEM_KEY_EMPTY);
            }
            key.add(value.replace("%", "%25").replace(":", "%3A"));
        }
        return fit(key.toString());
    }

    private String read(KeySource source) throws Problem {
        Stream<String> all = switch (source.kind()) {
            case HEADER -> request.headers().lines(source.name()).stream();
            case QUERY -> values(source, Form.fields(request.queryOrEmpty()));
            case FORM -> values(source, formFields(source));
            case JSON -> Stream.ofNullable(JsonKey.read(body.decoded(), source, settings));
        };
        List<String> values = all.limit(2).toList();
        if (values.size() > 1) {
            throw Problem.in(source, Rules.PROBLEM_KEY_REPEATED);
        }
        return values.isEmpty() ? null : values.get(0);
    }

    private Stream<Field> formFields(KeySource source) throws Problem {
        if (!request.headers().mediaType().equals(Multipart.FORM_DATA)) {
            return Form.fields(body.decoded());
        }
        return Multipart.parse(request.headers().first("content-type"), body.decoded())
                .orElseThrow(() -> Problem.in(source, Rules.PROBLEM_KEY_BAD_MULTIPART))
                .stream().map(part -> new Field(part.name(), part.content()));
    }

    private static Stream<String> values(KeySource source, Stream<Field> fields) {
        String name = Bytes.utf8(source.name());
        return fields.filter(field -> name.equals(field.name())).map(Field::valueOrEmpty);
    }
}
