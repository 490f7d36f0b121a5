package dev.semel.internal.stored;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonPointer;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.StreamReadConstraints;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.MathContext;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The canonical JSON text of fingerprint scheme 1, written from a token stream without building a tree. */
public final class CanonicalJson {
    private static final int MAX_DEPTH = 64;
    private static final int MAX_POINTERS = 16;
    private static final int MAX_INTEGER_DIGITS = 1024;
    /** How much exponents such as 1e1000 may lengthen the text, beyond doubling it. */
    private static final int MAX_EXPANSION = 1 << 20;
    private static final String TOO_MANY_DIGITS = "its integers have too many digits; send them as strings";
    private static final Pattern NUMBER = Pattern.compile("(-?)(\\d+)\\.?(\\d*)(?:[eE]([+-]?\\d+))?");
    private static final Pattern BAD_ESCAPE = Pattern.compile("~(?![01])");
    private static final JsonFactory FACTORY = JsonFactory.builder()
            .disable(JsonFactory.Feature.CANONICALIZE_FIELD_NAMES)
            .streamReadConstraints(StreamReadConstraints.builder()
                    .maxNestingDepth(MAX_DEPTH)
                    .maxNumberLength(Integer.MAX_VALUE)
                    .build())
            .build();

    private final JsonParser parser;
    private long expansionLeft;

    private CanonicalJson(JsonParser parser, long maxExpansion) {
        this.parser = parser;
        this.expansionLeft = maxExpansion;
    }

    public static String of(String json, String... ignore) {
        try {
            return write(json, (long) MAX_EXPANSION + json.length(), ignore);
        } catch (ExpansionException e) {
            throw invalid(TOO_MANY_DIGITS);
        }
    }

    /** The text in UTF-8, or empty if it is longer than the limit. */
    public static Optional<byte[]> bounded(String json, long maxBytes, String... ignore) {
        try {
            return Optional.of(write(json, maxBytes, ignore).getBytes(UTF_8)).filter(text -> text.length <= maxBytes);
        } catch (ExpansionException e) {
            return Optional.empty();
        }
    }

    private static String write(String json, long maxExpansion, String... ignore) {
        if (ignore.length > MAX_POINTERS) {
            throw invalid("more than " + MAX_POINTERS + " pointers are ignored");
        }
        List<JsonPointer> pointers = new ArrayList<>();
        for (String pointer : ignore) {
            if (!pointer.startsWith("/") || BAD_ESCAPE.matcher(pointer).find()) {
                throw invalid("'" + pointer + "' is not a JSON pointer such as /client_ts");
            }
            pointers.add(JsonPointer.compile(pointer));
        }
        try (JsonParser parser = FACTORY.createParser(json)) {
            if (parser.nextToken() == null) {
                throw invalid("it is empty");
            }
            StringBuilder out = new StringBuilder();
            new CanonicalJson(parser, maxExpansion).value(out, pointers);
            if (parser.nextToken() != null) {
                throw invalid("it holds more than one JSON document");
            }
            return out.toString();
        } catch (IOException e) {
            // The parser's message quotes the request, which must stay out of logs.
            throw invalid("it is not JSON, or is nested more than " + MAX_DEPTH + " levels deep");
        }
    }

    private void value(StringBuilder out, List<JsonPointer> ignore) throws IOException {
        switch (parser.currentToken()) {
            case START_OBJECT -> object(out, ignore);
            case START_ARRAY -> array(out, ignore);
            case VALUE_STRING -> string(out, parser.getText());
            case VALUE_NUMBER_INT, VALUE_NUMBER_FLOAT -> out.append(number(parser.getText()));
            default -> out.append(parser.getText());
        }
    }

    private void array(StringBuilder out, List<JsonPointer> ignore) throws IOException {
        out.append('[');
        int start = out.length();
        for (int index = 0; parser.nextToken() != JsonToken.END_ARRAY; index++) {
            int mark = out.length();
            if (!child(out.append(mark > start ? "," : ""), ignore, Integer.toString(index))) {
                out.setLength(mark);
            }
        }
        out.append(']');
    }

    private void object(StringBuilder out, List<JsonPointer> ignore) throws IOException {
        Map<String, String> members = new TreeMap<>();
        int mark = out.length();
        while (parser.nextToken() != JsonToken.END_OBJECT) {
            String name = parser.currentName();
            parser.nextToken();
            string(out, name);
            boolean kept = child(out.append(':'), ignore, name);
            if (members.put(name, kept ? out.substring(mark) : "") != null) {
                throw invalid("an object has the same member twice");
            }
            out.setLength(mark);
        }
        members.values().removeIf(String::isEmpty);
        out.append('{').append(String.join(",", members.values())).append('}');
    }

    /** Writes an item or member, which also validates it, and returns whether it counts. */
    private boolean child(StringBuilder out, List<JsonPointer> ignore, String token) throws IOException {
        if (ignore.isEmpty()) {
            value(out, ignore);
            return true;
        }
        List<JsonPointer> below = ignore.stream().map(p -> p.matchProperty(token)).filter(Objects::nonNull).toList();
        value(out, below);
        return below.stream().noneMatch(JsonPointer::matches);
    }

    private static void string(StringBuilder out, String text) {
        out.append('"');
        for (int at = 0; at < text.length(); at++) {
            char c = text.charAt(at);
            int escape = "\"\\\b\t\n\f\r".indexOf(c);
            if (escape >= 0) {
                out.append('\\').append("\"\\btnfr".charAt(escape));
            } else if (c < ' ') {
                out.append("\\u").append(HexFormat.of().toHexDigits(c));
            } else if (!Character.isSurrogate(c)) {
                out.append(c);
            } else if (Character.isSupplementaryCodePoint(text.codePointAt(at))) {
                out.append(c).append(text.charAt(++at));
            } else {
                throw invalid("a string has an unpaired surrogate");
            }
        }
        out.append('"');
    }

    private String number(String text) {
        if (parser.hasToken(JsonToken.VALUE_NUMBER_INT) && text.length() <= MAX_INTEGER_DIGITS) {
            return text.equals("-0") ? "0" : text;
        }
        Matcher parts = NUMBER.matcher(text);
        if (!parts.matches()) {
            throw invalid("a number is malformed");
        }
        String all = parts.group(2) + parts.group(3);
        int first = 0;
        int end = all.length();
        while (first < end && all.charAt(first) == '0') {
            first++;
        }
        if (first == end) {
            return "0";
        }
        while (all.charAt(end - 1) == '0') {
            end--;
        }
        // The value is 0.DIGITS times 10^point. The cast saturates for exponents of any length.
        long exponent = parts.group(4) == null ? 0 : (int) Double.parseDouble(parts.group(4));
        long point = exponent + parts.group(2).length() - first;
        if (point >= end - first) {
            expansionLeft -= point - text.length();
            if (point > MAX_INTEGER_DIGITS) {
                throw invalid(TOO_MANY_DIGITS);
            }
            if (expansionLeft < 0) {
                throw new ExpansionException();
            }
            return parts.group(1) + all.substring(first, end) + "0".repeat((int) point - (end - first));
        }
        double nearest = Math.abs(Double.parseDouble(text));
        if (Double.isInfinite(nearest)) {
            throw invalid("a fractional number is too large for a double; send it as a string");
        }
        return nearest == 0 ? "0" : parts.group(1) + ecmaScript(nearest);
    }

    /** Formats a positive double as ECMAScript does. */
    private static String ecmaScript(double value) {
        BigDecimal shortest = BigDecimal.valueOf(value);
        // Java writes two digits even where one identifies the double, as for 5e-324.
        BigDecimal oneDigit = shortest.round(new MathContext(1));
        shortest = (Double.parseDouble(oneDigit.toString()) == value ? oneDigit : shortest).stripTrailingZeros();
        int exponent = shortest.precision() - shortest.scale() - 1;
        if (exponent >= -6 && exponent < 21) {
            return shortest.toPlainString();
        }
        return shortest.scaleByPowerOfTen(-exponent).toPlainString() + (exponent > 0 ? "e+" : "e") + exponent;
    }

    private static IllegalArgumentException invalid(String why) {
        return new IllegalArgumentException("Cannot fingerprint the request: " + why);
    }

    private static final class ExpansionException extends RuntimeException {
        private static final long serialVersionUID = 1L;
    }
}
