package dev.semel.servlet;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HexFormat;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The path in a fingerprint, which is stored data. RouteOperations has the path in an operation. */
final class UrlPaths {
    private static final HexFormat ESCAPE = HexFormat.of().withUpperCase();

    private UrlPaths() {
    }

    /** One form for the spellings that every server treats alike. */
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
