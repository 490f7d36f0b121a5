package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.Fingerprint;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.Part;
import java.io.IOException;
import java.io.InputStream;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.Charset;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * The record names and fingerprints of release 0.2.0. Stored keys depend on them, so they never change.
 *
 * @param chosen the names that {@code fingerprintHeaders} was given, in lower case
 */
record StoredNames(List<String> chosen, List<String> ignore) {
    static final int SCHEME = 1;
    private static final Pattern CREDENTIAL =
            Pattern.compile("auth(?!ority)|cookie|token|session|secret|password|credential|jwt|key");
    private static final Pattern PER_REQUEST = Pattern.compile("idempoten|[cx]srf|^sec-websocket");
    private static final Pattern PLAIN_NAME = Pattern.compile("(?!sha256:)[ -~]{1,128}");
    private static final int MAX_FIELDS = 10_000;

    /** What that release may have claimed. A null operation is the default, and a null principal is none. */
    static List<Identity.Name> names(
            HttpServletRequest request, String operation, String principal, List<String> patterns, String key) {
        List<String> operations = patterns.isEmpty() ? List.of(operation == null ? operation(request) : operation)
                : operations(request.getMethod(), patterns);
        String owner = principal == null ? null : name(principal);
        return operations.stream().map(one -> new Identity.Name(name(one), owner, key)).toList();
    }

    /** The filter's default operation. */
    private static String operation(HttpServletRequest request) {
        return request.getMethod() + " " + path(request).toLowerCase(Locale.ROOT);
    }

    /**
     * The starter's default operation was the first of these, among the patterns that the handler had then. The deploy
     * that upgrades may have added patterns, so any of them may have been the first.
     */
    static List<String> operations(String method, List<String> patterns) {
        return patterns.stream().map(one -> method + " " + one.replaceAll("\\{[^/]*}", "{}"))
                .distinct().sorted().toList();
    }

    /** An operation or principal as it was stored: the text itself, or else its digest. */
    private static String name(String text) {
        return PLAIN_NAME.matcher(text).matches() ? text : "sha256:" + Fingerprint.ofBytes(text.getBytes(UTF_8)).hex();
    }

    /** The headers that the fingerprint hashes. */
    Map<String, String> headers(HttpServletRequest request, boolean isolate) {
        Map<String, String> headers = new TreeMap<>();
        for (String header : Collections.list(request.getHeaderNames())) {
            String name = header.toLowerCase(Locale.ROOT);
            if (chosen.contains(name) || isolate && isCredential(name)) {
                headers.put(name, String.join(", ", Collections.list(request.getHeaders(header))));
            }
        }
        if (isolate && request.getUserPrincipal() != null) {
            headers.put(":user", request.getUserPrincipal().getName());
        }
        return headers;
    }

    Identity.Digest fingerprint(HttpServletRequest request, Map<String, String> headers, RequestBody body)
            throws IOException, ServletException {
        String query = normalize(Objects.toString(request.getQueryString(), "").getBytes(UTF_8));
        return new Identity.Digest(SCHEME, Fingerprint.ofHttp(request.getMethod(), path(request),
                query.isEmpty() ? null : query, headers, content(request, body)).hex());
    }

    private Fingerprint content(HttpServletRequest request, RequestBody body) throws IOException, ServletException {
        if (body.source() == RequestBody.Source.PARTS) {
            return multipart(request);
        }
        if (body.source() == RequestBody.Source.PARAMETERS) {
            return Fingerprint.ofBytes(format(request.getParameterMap().entrySet().stream()
                    .flatMap(p -> Stream.of(p.getValue()).map(value -> Map.entry(p.getKey(), value))), UTF_8)
                    .getBytes(UTF_8));
        }
        byte[] bytes = Bytes.toArray(body.streamed());
        String type = body.mediaType();
        if (type.equals("application/x-www-form-urlencoded")) {
            return Fingerprint.ofBytes(normalize(bytes).getBytes(UTF_8));
        }
        return type.equals("application/json") || type.endsWith("+json") ? json(bytes) : Fingerprint.ofBytes(bytes);
    }

    private Fingerprint json(byte[] bytes) {
        try {
            String text = UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString();
            return Fingerprint.ofJson(text, ignore.toArray(String[]::new));
        } catch (CharacterCodingException | IllegalArgumentException e) {
            return Fingerprint.ofBytes(bytes);
        }
    }

    private static Fingerprint multipart(HttpServletRequest request) throws IOException, ServletException {
        List<Fingerprint.Part> parts = new ArrayList<>();
        for (Part part : request.getParts()) {
            try (InputStream in = part.getInputStream()) {
                parts.add(new Fingerprint.Part(
                        part.getName(), part.getSubmittedFileName(), part.getContentType(), in.readAllBytes()));
            }
        }
        return Fingerprint.ofMultipart(parts);
    }

    private static String normalize(byte[] form) {
        String text = new String(form, ISO_8859_1);
        String[] fields = text.split("&", MAX_FIELDS + 1);
        try {
            return fields.length > MAX_FIELDS ? text : format(Stream.of(fields)
                    .filter(field -> !field.isEmpty())
                    .map(field -> field.split("=", 2))
                    .map(pair -> Map.entry(URLDecoder.decode(pair[0], ISO_8859_1),
                            pair.length == 2 ? URLDecoder.decode(pair[1], ISO_8859_1) : "")), ISO_8859_1);
        } catch (IllegalArgumentException e) {
            return text;
        }
    }

    private static String format(Stream<Map.Entry<String, String>> fields, Charset charset) {
        return fields.sorted(Comparator.comparing(field -> Bytes.before(field.getKey(), "[]")))
                .map(f -> URLEncoder.encode(f.getKey(), charset) + "=" + URLEncoder.encode(f.getValue(), charset))
                .collect(Collectors.joining("&"));
    }

    private static boolean isCredential(String name) {
        return CREDENTIAL.matcher(name).find() && !PER_REQUEST.matcher(name).find();
    }

    /** The container has already decoded this path and removed dot segments and path parameters. */
    private static String path(HttpServletRequest request) {
        String path = request.getServletContext().getContextPath() + request.getServletPath()
                + Objects.toString(request.getPathInfo(), "");
        return Stream.of(path.split("/")).filter(part -> !part.isEmpty()).collect(Collectors.joining("/", "/", ""));
    }
}
