package dev.semel.servlet;

import dev.semel.MiddlewareSupport;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HexFormat;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Path normalization. Both forms are stored data. */
final class UrlPaths {
    private static final HexFormat ESCAPE = HexFormat.of().withUpperCase();

    private UrlPaths() {
    }

    /** For the fingerprint: one form for the spellings that every server treats alike. */
    static String normalize(String path) {
        if (!path.startsWith("/")) {
            return path;
        }
        Deque<String> segments = new ArrayDeque<>();
        String segment = "";
        for (String sent : path.substring(1).split("/", -1)) {
            segment = Stream.of(sent.split(";", -1))
                    .map(piece -> encode(Bytes.percentDecode(piece)))
                    .collect(Collectors.joining(";"));
            if (segment.equals("..")) {
                segments.pollLast();
            } else if (!segment.equals(".")) {
                segments.add(segment);
            }
        }
        if (segment.equals(".") || segment.equals("..")) {
            segments.add("");
        }
        return "/" + String.join("/", segments);
    }

    /** For the operation: one form for the spellings that some router treats alike. */
    static String fold(String path) {
        return MiddlewareSupport.foldPath(path);
    }

    private static String encode(String segment) {
        StringBuilder encoded = new StringBuilder();
        for (char c : segment.toCharArray()) {
            if (c < 0x80 && Character.isLetterOrDigit(c) || Rules.SCHEME2_PATH_PUNCTUATION.indexOf(c) >= 0) {
                encoded.append(c);
            } else {
                encoded.append('%').append(ESCAPE.toHexDigits((byte) c));
            }
        }
        return encoded.toString();
    }
}
