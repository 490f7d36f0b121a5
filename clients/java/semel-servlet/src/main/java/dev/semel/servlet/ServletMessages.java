package dev.semel.servlet;

import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.security.cert.CertificateParsingException;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Translates between the servlet API and the contract's requests and responses. */
final class ServletMessages {
    /** Marks a call of sendError, whose body the container renders after the filter has returned. */
    static final String SEND_ERROR = "semel-send-error";
    private static final String CERTIFICATES = "jakarta.servlet.request.X509Certificate";
    /** By the tag of a GeneralName (RFC 5280). */
    private static final Map<Integer, String> ALTERNATIVE_NAMES = Map.of(2, "certificate:dns", 6, "certificate:uri");
    private static final Set<String> CONTENT_HEADERS =
            Set.of("content-encoding", "content-length", "content-type", "etag");

    private ServletMessages() {
    }

    static RequestHead head(HttpServletRequest request) throws ServletException {
        Headers headers = Headers.collect(
                Collections.list(request.getHeaderNames()), name -> Collections.list(request.getHeaders(name)));
        // HTTP/2 has :authority instead.
        headers.addIfAbsent("host", request.getServerName());
        List<Field> peer = new ArrayList<>();
        if (request.getUserPrincipal() != null) {
            peer.add(new Field("user:name", Bytes.utf8(Objects.toString(request.getUserPrincipal().getName(), ""))));
        }
        if (request.getAttribute(CERTIFICATES) instanceof X509Certificate[] chain && chain.length > 0) {
            peer.addAll(names(chain[0]));
        }
        return new RequestHead(request.getMethod(), Bytes.fromContainer(request.getRequestURI()),
                Bytes.fromContainer(request.getQueryString()), headers, peer);
    }

    static Headers headers(HttpServletResponse response) {
        Headers headers = Headers.collect(response.getHeaderNames(), response::getHeaders);
        headers.addIfAbsent("content-type", response.getContentType());
        return headers;
    }

    /** Undoes what filters further in have said about a body that is not sent. Only a reset removes a header. */
    static void restoreContentHeaders(HttpServletResponse response, Headers earlier) {
        Headers current = headers(response);
        if (CONTENT_HEADERS.stream().anyMatch(name -> !current.lines(name).equals(earlier.lines(name)))) {
            response.reset();
            for (String name : current.names()) {
                Headers source = CONTENT_HEADERS.contains(name) ? earlier : current;
                source.lines(name).forEach(line -> response.addHeader(name, line));
            }
        }
        response.setContentLengthLong(-1);
    }

    static void send(Reply reply, HttpServletResponse response) throws IOException {
        Map<String, String> headers = new HashMap<>(reply.headers());
        boolean isSendError = headers.remove(SEND_ERROR) != null;
        response.setStatus(reply.status());
        if (headers.containsKey("content-type")) {
            response.setCharacterEncoding((String) null);
            response.setContentType(headers.remove("content-type"));
        }
        setHeaders(headers, response);
        if (isSendError) {
            response.sendError(reply.status(), reply.body().isEmpty() ? null : Bytes.lossyText(reply.body()));
        } else {
            response.getOutputStream().write(Bytes.toArray(reply.body()));
        }
    }

    /** Replaces headers, but adds to the list of those that the application or a CORS filter has exposed. */
    static void setHeaders(Map<String, String> headers, HttpServletResponse response) {
        headers.forEach((name, value) -> response.setHeader(name, !name.equals(StoredResponse.EXPOSE_HEADERS) ? value
                : Stream.concat(response.getHeaders(name).stream(), Stream.of(value))
                        .flatMap(line -> Stream.of(line.split(","))).map(String::strip)
                        .distinct().collect(Collectors.joining(", "))));
    }

    /** Discards the application's response, except what a page on another origin needs to read its replacement. */
    static void resetKeepingCors(HttpServletResponse response) {
        resetKeeping(response, name -> name.startsWith("access-control-"));
    }

    /** Discards a body that the application has begun, and the headers that describe it. */
    static void resetKeepingHeaders(HttpServletResponse response) {
        resetKeeping(response, name -> !CONTENT_HEADERS.contains(name));
    }

    private static void resetKeeping(HttpServletResponse response, Predicate<String> isKept) {
        Headers current = headers(response);
        response.reset();
        current.names().stream().filter(isKept)
                .forEach(name -> current.lines(name).forEach(line -> response.addHeader(name, line)));
    }

    private static List<Field> names(X509Certificate certificate) throws ServletException {
        try {
            List<Field> names = Stream.ofNullable(certificate.getSubjectAlternativeNames())
                    .flatMap(Collection::stream)
                    .filter(name -> ALTERNATIVE_NAMES.containsKey(name.get(0)))
                    .map(name -> new Field(ALTERNATIVE_NAMES.get(name.get(0)), Bytes.utf8(name.get(1).toString())))
                    .toList();
            String subject = Bytes.utf8("subject:" + certificate.getSubjectX500Principal().getName());
            return names.isEmpty() ? List.of(new Field("certificate:uri", subject)) : names;
        } catch (CertificateParsingException e) {
            throw new ServletException("Cannot read the names in the client's certificate", e);
        }
    }
}
