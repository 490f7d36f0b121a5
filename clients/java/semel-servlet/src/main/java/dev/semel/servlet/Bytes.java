package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.internal.stored.Digests;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.util.HexFormat;

/** Byte strings. The contract works on bytes as they were sent, held in strings with one character for each byte. */
final class Bytes {
    static final String BLANKS = " \t";
    static final String WHITE_SPACE = " \t\n\f\r";
    private static final String BYTE_ORDER_MARK = utf8("\ufeff");

    private Bytes() {
    }

    static String of(byte[] bytes) {
        return new String(bytes, ISO_8859_1);
    }

    static byte[] toArray(String bytes) {
        return bytes.getBytes(ISO_8859_1);
    }

    static String utf8(String text) {
        return of(text.getBytes(UTF_8));
    }

    /** Containers decode HTTP as Latin-1. A string beyond that range is text already, and is encoded again. */
    static String fromContainer(String value) {
        return value == null || value.chars().allMatch(c -> c <= 0xFF) ? value : utf8(value);
    }

    static String text(String bytes) throws CharacterCodingException {
        return UTF_8.newDecoder().decode(ByteBuffer.wrap(toArray(bytes))).toString();
    }

    static String lossyText(String bytes) {
        return new String(toArray(bytes), UTF_8);
    }

    /** Whether it is 1 to {@code maxLength} printable ASCII characters. */
    static boolean isPrintable(String bytes, int maxLength) {
        return !bytes.isEmpty() && bytes.length() <= maxLength && bytes.chars().allMatch(c -> c >= ' ' && c <= '~');
    }

    static boolean isAsciiText(String bytes) {
        return bytes.chars().allMatch(c -> c == '\t' || c >= ' ' && c <= '~');
    }

    /** Changes only ASCII letters. */
    static String lowerCase(String bytes) {
        StringBuilder lower = new StringBuilder(bytes.length());
        bytes.chars().forEach(c -> lower.append((char) (c < 0x80 ? Character.toLowerCase(c) : c)));
        return lower.toString();
    }

    static String strip(String bytes, String characters) {
        int start = 0;
        int end = bytes.length();
        while (start < end && characters.indexOf(bytes.charAt(start)) >= 0) {
            start++;
        }
        while (start < end && characters.indexOf(bytes.charAt(end - 1)) >= 0) {
            end--;
        }
        return bytes.substring(start, end);
    }

    /** What precedes the first separator, or everything. */
    static String before(String bytes, String separator) {
        int at = bytes.indexOf(separator);
        return at < 0 ? bytes : bytes.substring(0, at);
    }

    /** What follows the first separator, or nothing. */
    static String after(String bytes, String separator) {
        int at = bytes.indexOf(separator);
        return at < 0 ? "" : bytes.substring(at + separator.length());
    }

    static String withoutSuffix(String bytes, String suffix) {
        return bytes.endsWith(suffix) ? bytes.substring(0, bytes.length() - suffix.length()) : bytes;
    }

    static String withoutByteOrderMark(String bytes) {
        return bytes.startsWith(BYTE_ORDER_MARK) ? bytes.substring(BYTE_ORDER_MARK.length()) : bytes;
    }

    /** Leaves a malformed escape as it is. */
    static String percentDecode(String bytes) {
        StringBuilder decoded = new StringBuilder(bytes.length());
        for (int at = 0; at < bytes.length(); at++) {
            if (bytes.charAt(at) == '%' && at + 2 < bytes.length()
                    && HexFormat.isHexDigit(bytes.charAt(at + 1)) && HexFormat.isHexDigit(bytes.charAt(at + 2))) {
                decoded.append((char) HexFormat.fromHexDigits(bytes, at + 1, at + 3));
                at += 2;
            } else {
                decoded.append(bytes.charAt(at));
            }
        }
        return decoded.toString();
    }

    static String hex(String bytes) {
        return HexFormat.of().formatHex(toArray(bytes));
    }

    static String sha256(String bytes) {
        return of(Digests.sha256().digest(toArray(bytes)));
    }
}
