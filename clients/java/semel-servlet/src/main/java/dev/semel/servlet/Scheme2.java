package dev.semel.servlet;

import dev.semel.Fingerprint;
import dev.semel.MiddlewareSupport;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.util.Collection;
import java.util.HashSet;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Fingerprint scheme 2, as crates/proxy/src/FORMAT.md defines it. It never changes. */
final class Scheme2 {
    static final int SCHEME = 2;
    private static final String JSON = "application/json";

    private Scheme2() {
    }

    /** Hashes the body once, and returns the request's hexadecimal digest as a function of its credentials. */
    static Function<List<Field>, String> fingerprinter(Settings settings, RequestHead request, Body body)
            throws Problem {
        if (settings.fingerprint == FingerprintMode.NONE) {
            return credentials -> Bytes.hex(digest('k', fields(credentials)));
        }
        Set<String> chosen = new HashSet<>(settings.fingerprintHeaders);
        if (settings.duplicateWindow != null) {
            chosen.removeAll(settings.keyHeaders);
            chosen.removeAll(settings.uncounted(KeySource.Kind.HEADER));
        }
        String head = values(request.method(), UrlPaths.normalize(request.path()), queryDigest(settings, request))
                + headerFields(request.headers(), chosen) + headerFields(request.headers(), Rules.SCHEME2_SELECTORS);
        String tail = values(bodyDigest(settings, request.headers(), body));
        return credentials -> Bytes.hex(digest('h', head + fields(credentials) + tail));
    }

    static String digest(char form, String content) {
        return Bytes.sha256("semel-fp\2" + form + content);
    }

    static String values(String... items) {
        return Stream.of(items)
                .map(item -> item == null ? length(-1) : length(item.length()) + item)
                .collect(Collectors.joining());
    }

    static String fields(List<Field> fields) {
        return fields.stream()
                .map(field -> values(field.name(), field.value()))
                .collect(Collectors.joining("", length(fields.size()), ""));
    }

    static String headerFields(Headers headers, Collection<String> names) {
        return fields(names.stream().filter(headers::has).sorted().map(n -> new Field(n, headers.joined(n))).toList());
    }

    static String formDigest(String form) {
        return Form.canonical(form).map(found -> digest('f', fields(found))).orElseGet(() -> raw(form));
    }

    private static String queryDigest(Settings settings, RequestHead request) {
        List<String> dropped = settings.uncounted(KeySource.Kind.QUERY);
        String query = Form.without(request.queryOrEmpty(), dropped);
        return request.query() == null || query.isEmpty() && !dropped.isEmpty() ? null : formDigest(query);
    }

    private static String bodyDigest(Settings settings, Headers headers, Body body) throws Problem {
        String content = body.decoded();
        if (content == null) {
            return digest('e', values(Bytes.utf8(String.join(",", Codings.applied(headers))), raw(body.raw())));
        }
        String type = headers.mediaType();
        List<String> dropped =
                Stream.concat(settings.uncounted(KeySource.Kind.FORM).stream(), body.uncounted().stream()).toList();
        if (type.equals(Form.MEDIA_TYPE)) {
            String form = Form.without(content, dropped);
            return form.isEmpty() ? raw(form) : formDigest(form);
        }
        if (type.startsWith("multipart/")) {
            return Multipart.parse(headers.first("content-type"), content)
                    .map(parts -> multipartDigest(type.equals(Multipart.FORM_DATA) ? asForm(parts, dropped) : parts))
                    .orElseGet(() -> raw(content));
        }
        if (type.equals(JSON) || type.endsWith("+json")) {
            return jsonDigest(Bytes.withoutByteOrderMark(content), settings.ignoredPointers())
                    .orElseGet(() -> raw(content));
        }
        return raw(content);
    }

    private static List<Multipart.Part> asForm(List<Multipart.Part> parts, List<String> dropped) {
        Function<Multipart.Part, String> name = part -> Objects.toString(part.name(), "");
        return Form.ordered(parts.stream().filter(part -> !dropped.contains(name.apply(part))).toList(), name);
    }

    private static String multipartDigest(List<Multipart.Part> parts) {
        StringBuilder hashed = new StringBuilder();
        int jsonParts = 0;
        for (Multipart.Part part : parts) {
            // An uploaded file is stored as it is, so its bytes count even if it is JSON.
            boolean isFile = part.filename() != null || part.extendedFilename() != null;
            boolean isJson = !isFile && part.type() != null && part.type().startsWith(JSON);
            jsonParts += isJson ? 1 : 0;
            boolean byValue = isJson && jsonParts <= Rules.SCHEME2_JSON_PARTS_MAX;
            hashed.append(values(part.name(), part.filename(), part.extendedFilename(), part.type(), part.id(),
                    byValue ? jsonPartDigest(part.content()) : raw(part.content())));
        }
        return digest('m', hashed.toString());
    }

    private static String jsonPartDigest(String content) {
        try {
            return jsonDigest(content).orElseGet(() -> raw(content));
        } catch (Problem tooLarge) {
            return raw(content);
        }
    }

    /** Form j of scheme 1, or empty without a canonical form. */
    private static Optional<String> jsonDigest(String json, String... ignore) throws Problem {
        long maxBytes = 2L * json.length() + Rules.LIMIT_JSON_EXPANSION_BYTES;
        try {
            return Optional.of(bytes(MiddlewareSupport.fingerprintJson(Bytes.text(json), maxBytes, ignore)
                    .orElseThrow(() -> new Problem(Rules.PROBLEM_JSON_TOO_LARGE))));
        } catch (CharacterCodingException | IllegalArgumentException e) {
            return Optional.empty();
        }
    }

    private static String raw(String content) {
        return bytes(Fingerprint.ofBytes(Bytes.toArray(content)));
    }

    private static String bytes(Fingerprint fingerprint) {
        return Bytes.of(HexFormat.of().parseHex(fingerprint.hex()));
    }

    private static String length(long length) {
        return Bytes.of(ByteBuffer.allocate(Long.BYTES).putLong(length).array());
    }
}
