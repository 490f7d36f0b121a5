package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.Part;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.URLDecoder;
import java.util.Collections;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Writes what a resolver needs to send an HTTP request again, in the proxy's form and without credentials. */
final class KeptRequest {
    /** A larger body is not worth encoding. The client checks the exact limit, which is on the JSON. */
    private static final int MAX_BODY_BYTES = 64 << 10;
    /** The words of crates/proxy/src/FORMAT.md. {@link RequestIdentity} has its own, which stored keys depend on. */
    private static final Pattern CREDENTIAL = Pattern.compile("account|appid|assertion|auth|bearer|clientcert|clientdn"
            + "|clientid|consumer|cookie|credential|customer|email|identity|jwt|key|login|merchant|onbehalf"
            + "|organization|orgid|passphrase|password|principal|project|secret|session|sslcert|sslclient"
            + "|stripecontext|subject|tenant|token|user");
    private static final Pattern NOT_CREDENTIAL = Pattern.compile(
            "captcha|csrf|idempoten|nonce|requestid|secfetch|signature|timestamp|trace|turnstile|useragent|xsrf");
    /** Such as {@code ;jsessionid=...}. */
    private static final Pattern PATH_PARAMETER = Pattern.compile(";[^;/]*");

    private KeptRequest() {
    }

    static boolean isCredential(String name) {
        String plain = name.toLowerCase(Locale.ROOT).replace("-", "").replace("_", "");
        return CREDENTIAL.matcher(plain).find() && !NOT_CREDENTIAL.matcher(plain).find();
    }

    static String toJson(HttpServletRequest request, RequestBody body, Set<String> extraHeaders)
            throws IOException, ServletException, Problem {
        ObjectNode json = JsonNodeFactory.instance.objectNode();
        ObjectNode headers = json.put("method", request.getMethod()).put("url", url(request)).putObject("headers");
        Stream.concat(Stream.of("content-type", "content-encoding"), extraHeaders.stream())
                .filter(name -> request.getHeader(name) != null)
                .forEach(name -> headers.put(name, String.join(", ", Collections.list(request.getHeaders(name)))));
        byte[] bytes = switch (body.source()) {
            case STREAM -> body.bytes();
            case PARAMETERS -> encodeForm(request, body);
            case PARTS -> {
                String boundary = UUID.randomUUID().toString();
                headers.put("content-type", "multipart/form-data; boundary=" + boundary);
                yield encodeParts(request, boundary);
            }
        };
        checkSize(bytes.length);
        return json.put("body", bytes).toString();
    }

    private static String url(HttpServletRequest request) {
        String path = PATH_PARAMETER.matcher(request.getRequestURI())
                .replaceAll(found -> isCredential(name(found.group())) ? "" : Matcher.quoteReplacement(found.group()));
        String query = queryFields(request).filter(f -> !isCredential(name(f))).collect(Collectors.joining("&"));
        return query.isEmpty() ? path : path + "?" + query;
    }

    private static Stream<String> queryFields(HttpServletRequest request) {
        return Stream.of(Objects.toString(request.getQueryString(), "").split("&"));
    }

    private static String name(String field) {
        String name = field.split("=", 2)[0];
        try {
            return URLDecoder.decode(name, UTF_8);
        } catch (IllegalArgumentException e) {
            return name;
        }
    }

    /** The container lists a parameter's values from the query before those from the body. */
    private static byte[] encodeForm(HttpServletRequest request, RequestBody body) {
        Map<String, Long> inQuery =
                queryFields(request).collect(Collectors.groupingBy(KeptRequest::name, Collectors.counting()));
        Stream<Map.Entry<String, String>> fields = request.getParameterMap().entrySet().stream()
                .flatMap(parameter -> Stream.of(parameter.getValue())
                        .skip(inQuery.getOrDefault(parameter.getKey(), 0L))
                        .map(value -> Map.entry(parameter.getKey(), value)));
        return Form.format(fields, body.charset()).getBytes(UTF_8);
    }

    private static byte[] encodeParts(HttpServletRequest request, String boundary)
            throws IOException, ServletException, Problem {
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        for (Part part : request.getParts()) {
            checkSize(out.size() + part.getSize());
            writeLine(out, "--" + boundary);
            for (String name : part.getHeaderNames()) {
                part.getHeaders(name).forEach(value -> writeLine(out, name + ": " + value));
            }
            writeLine(out, "");
            try (InputStream content = part.getInputStream()) {
                content.transferTo(out);
            }
            writeLine(out, "");
        }
        writeLine(out, "--" + boundary + "--");
        return out.toByteArray();
    }

    private static void writeLine(ByteArrayOutputStream out, String line) {
        out.writeBytes((line + "\r\n").getBytes(UTF_8));
    }

    private static void checkSize(long size) throws Problem {
        if (size > MAX_BODY_BYTES) {
            throw new Problem(Problem.Code.BODY_TOO_LARGE,
                    "This operation keeps its request, which may take " + MAX_BODY_BYTES + " bytes as JSON.");
        }
    }
}
