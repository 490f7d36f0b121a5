package dev.semel.servlet;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** What a claim carries besides its identity. */
record ClaimDetails(Settings settings, RequestHead request) {
    static final String REQUEST_ID = "request_id";
    private static final Pattern ATTEMPT_ID = Pattern.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}");
    private static final Pattern PREFERENCE = Pattern.compile("(?:[^\",]|\"(?:[^\"\\\\]|\\\\.)*+\"?)++");
    private static final Pattern SECONDS = Pattern.compile("(\"?)0*+([1-9][0-9]{0,9}+)[0-9]*+\\1");
    private static final Pattern PATH_PARAMETER = Pattern.compile(";([^;/=]*)[^;/]*");

    Map<String, String> labels() {
        Map<String, String> labels = new HashMap<>(Map.of("method", request.method(), "path", pathWithoutSecrets()));
        Rules.HEADER_REQUEST_IDS.stream()
                .filter(request.headers()::has).map(request.headers()::first).filter(Bytes::isAsciiText)
                .findFirst().ifPresent(id -> labels.put(REQUEST_ID, id));
        labels.values().removeIf(value -> !Bytes.isPrintable(value, Rules.LIMIT_LABEL_BYTES));
        return labels;
    }

    Map<String, String> trace() {
        return Stream.of("traceparent", "tracestate")
                .collect(Collectors.toMap(name -> name, request.headers()::joined));
    }

    /** The attempt id of a proxy in front. Only the store can tell whether it is genuine. */
    Optional<String> within() {
        return Optional.of(request.headers().joined(Rules.HEADER_CLAIM)).filter(ATTEMPT_ID.asMatchPredicate());
    }

    /** The header that shows a proxy in front that its own request was refused, and not one that a handler sent. */
    Map<String, String> proofOfRefusal() {
        return within().map(attempt -> Map.of(Rules.HEADER_REFUSED, attempt + " " + Identity.operation(request, null)))
                .orElse(Map.of());
    }

    /** {@code Prefer: wait=N} (RFC 7240), capped. Only the first counts, and not if it is malformed or 0. */
    Optional<Duration> preferredWait() {
        return request.headers().lines("prefer").stream()
                .filter(Bytes::isAsciiText)
                .flatMap(line -> PREFERENCE.matcher(line).results())
                .map(found -> Bytes.before(found.group(), ";"))
                .filter(preference -> Bytes.before(preference, "=").strip().equalsIgnoreCase("wait"))
                .findFirst()
                .map(preference -> SECONDS.matcher(Bytes.after(preference, "=").strip()))
                .filter(Matcher::matches)
                .map(seconds -> Options.min(Duration.ofSeconds(Long.parseLong(seconds.group(2))), settings.maxWait));
    }

    Duration waitTime() {
        // After a double click, a browser shows only the second response.
        boolean waitsLongest = Page.isBrowserForm(request.headers()) && settings.defaultWait.isZero();
        return preferredWait().orElse(waitsLongest ? settings.maxWait : settings.defaultWait);
    }

    /** The JSON text that a resolver gets, if the request is to be kept. */
    Optional<String> keptRequest(Body body, Scope scope) throws Problem {
        boolean authenticated = scope.isImplicit() || settings.hasPrincipalFunction && scope.principal() != null;
        if (!settings.keepRequest || !authenticated && !settings.keepAnonymous) {
            return Optional.empty();
        }
        checkKeptSize(body.raw());
        List<String> omitted =
                Form.fields(request.queryOrEmpty()).map(Field::name).filter(Names::isSecret).distinct().toList();
        String query = Form.without(request.queryOrEmpty(), omitted);
        ObjectNode kept = JsonNodeFactory.instance.objectNode()
                .put("method", request.method())
                .put("url", Bytes.lossyText(pathWithoutSecrets() + (query.isEmpty() ? "" : "?" + query)))
                .put("body", Bytes.toArray(body.raw()))
                .put("authenticated", authenticated);
        ObjectNode headers = kept.putObject("headers");
        Stream.concat(Rules.HEADER_KEPT.stream(), settings.keepHeaders.stream())
                .filter(request.headers()::has)
                .forEach(name -> headers.put(name, Bytes.lossyText(request.headers().joined(name))));
        omitted.stream().map(Bytes::lossyText).forEach(kept.putArray("omitted")::add);
        String json = kept.toString();
        checkKeptSize(Bytes.utf8(json));
        return Optional.of(json);
    }

    /** Servlet containers accept a session's id in the path, as {@code ;jsessionid=...}. */
    private String pathWithoutSecrets() {
        return PATH_PARAMETER.matcher(request.path()).replaceAll(found -> Names.isSecret(found.group(1)) ? "" : "$0");
    }

    private static void checkKeptSize(String bytes) throws Problem {
        if (bytes.length() > Rules.LIMIT_KEPT_REQUEST_BYTES) {
            throw new Problem(Rules.PROBLEM_KEPT_TOO_LARGE, Rules.LIMIT_KEPT_REQUEST_BYTES);
        }
    }
}
