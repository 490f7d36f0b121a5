package dev.semel.internal.transport;

import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.ProtocolException;
import java.net.http.HttpHeaders;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Pattern;

/** An HTTP/1.1 response. Its connection may carry another request only if {@code keepAlive} is set. */
public record Response(int status, HttpHeaders headers, byte[] body, boolean keepAlive) {
    private static final int MAX_HEAD_BYTES = 384 << 10;
    private static final int MAX_BODY_BYTES = 32 << 20;
    private static final Pattern STATUS_LINE = Pattern.compile("(?s)HTTP/1\\.[01] [1-9][0-9][0-9]( .*)?");

    /** Throws if the end of the body is ambiguous, because its rest would be taken for the next call's answer. */
    static Response read(InputStream in) throws IOException {
        Response head = readHead(in);
        List<String> codings = head.headers.allValues("transfer-encoding");
        List<String> lengths = head.headers.allValues("content-length");
        if (head.status == 204 || head.status == 304) {
            return head.with(head.body, false);
        }
        if (!codings.isEmpty()) {
            require(String.join(",", codings).equalsIgnoreCase("chunked"), "an unknown transfer coding");
            return head.with(chunks(in), lengths.isEmpty());
        }
        if (!lengths.isEmpty()) {
            require(lengths.stream().allMatch(lengths.get(0)::equals), "several lengths");
            return head.with(bytes(in, size(lengths.get(0), 10, MAX_BODY_BYTES)), true);
        }
        byte[] body = in.readNBytes(MAX_BODY_BYTES + 1);
        require(body.length <= MAX_BODY_BYTES, "too large a body");
        return head.with(body, false);
    }

    /** Skips informational responses, and leaves the body unread. */
    static Response readHead(InputStream in) throws IOException {
        while (true) {
            String line = line(in, MAX_HEAD_BYTES);
            require(STATUS_LINE.matcher(line).matches(), "no HTTP/1 status line");
            int status = Integer.parseInt(line, 9, 12, 10);
            HttpHeaders headers = fields(in);
            if (status >= 200) {
                String options = String.join(",", headers.allValues("connection")).toLowerCase(Locale.ROOT);
                boolean keepAlive = line.startsWith("HTTP/1.1") && !options.contains("close");
                return new Response(status, headers, new byte[0], keepAlive);
            }
        }
    }

    private Response with(byte[] content, boolean hasCertainEnd) {
        return new Response(status, headers, content, keepAlive && hasCertainEnd);
    }

    private static HttpHeaders fields(InputStream in) throws IOException {
        Map<String, List<String>> fields = new HashMap<>();
        List<String> values = null;
        int left = MAX_HEAD_BYTES;
        for (String line = line(in, left); !line.isEmpty(); line = line(in, left)) {
            left -= line.length();
            if (line.charAt(0) <= ' ') {
                require(values != null, "a continuation line before its first header");
                values.add(values.remove(values.size() - 1) + " " + line.trim());
                continue;
            }
            int colon = line.indexOf(':');
            require(colon > 0, "a header without a name");
            String name = line.substring(0, colon).trim().toLowerCase(Locale.ROOT);
            values = fields.computeIfAbsent(name, absent -> new ArrayList<>());
            values.add(line.substring(colon + 1));
        }
        return HttpHeaders.of(fields, (name, value) -> true);
    }

    private static byte[] chunks(InputStream in) throws IOException {
        ByteArrayOutputStream body = new ByteArrayOutputStream();
        while (true) {
            int size = size(line(in, MAX_HEAD_BYTES).split(";", 2)[0].trim(), 16, MAX_BODY_BYTES - body.size());
            if (size == 0) {
                fields(in);
                return body.toByteArray();
            }
            body.writeBytes(bytes(in, size));
            require(line(in, MAX_HEAD_BYTES).isEmpty(), "a chunk that exceeds its length");
        }
    }

    private static int size(String digits, int radix, int max) throws ProtocolException {
        require(!digits.isEmpty(), "an invalid length");
        int size = 0;
        for (int at = 0; at < digits.length(); at++) {
            int digit = Character.digit(digits.charAt(at), radix);
            require(digit >= 0, "an invalid length");
            size = size * radix + digit;
            require(size <= max, "too large a body");
        }
        return size;
    }

    private static byte[] bytes(InputStream in, int count) throws IOException {
        byte[] bytes = in.readNBytes(count);
        if (bytes.length < count) {
            throw cutOff();
        }
        return bytes;
    }

    private static String line(InputStream in, int maxBytes) throws IOException {
        StringBuilder line = new StringBuilder();
        for (int next = in.read(); next != '\n'; next = in.read()) {
            if (next < 0) {
                throw cutOff();
            }
            require(line.length() < maxBytes, "too large a header");
            line.append((char) next);
        }
        int last = line.length() - 1;
        return last >= 0 && line.charAt(last) == '\r' ? line.substring(0, last) : line.toString();
    }

    private static EOFException cutOff() {
        return new EOFException("the connection was closed before the end of the response");
    }

    private static void require(boolean condition, String defect) throws ProtocolException {
        if (!condition) {
            throw new ProtocolException("the response has " + defect);
        }
    }
}
