package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.internal.Wire;
import java.net.ProtocolException;
import java.net.http.HttpHeaders;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;

/** The answer to one call: a whole response, or a line of a shared one. */
record Reply(int status, HttpHeaders headers, JsonNode json) {
    private static final Pattern LINE_START = Pattern.compile("[1-5][0-9][0-9] \\{");

    static Reply of(Response response) {
        return new Reply(response.status(), response.headers(), Wire.parse(response.body()));
    }

    /** Whether it is an error from a node, and not from something in front of it. */
    boolean isRefusal() {
        return json.hasNonNull("code") && json.hasNonNull("effect");
    }

    /**
     * Splits a shared response. An empty element stands for {@code alone}. Throws unless the whole body is
     * well-formed: after a lost or split line, a call would get another's answer.
     */
    static List<Optional<Reply>> split(HttpHeaders headers, byte[] body, int count) throws ProtocolException {
        // This charset keeps the bytes as they are, for the JSON parser to decode.
        String[] lines = new String(body, ISO_8859_1).split("\n", count + 1);
        if (lines.length != count + 1 || !lines[count].isEmpty()) {
            throw malformed();
        }
        List<Optional<Reply>> replies = new ArrayList<>(count);
        for (int at = 0; at < count; at++) {
            replies.add(lines[at].equals("alone") ? Optional.empty() : Optional.of(parse(headers, lines[at])));
        }
        return replies;
    }

    private static Reply parse(HttpHeaders headers, String line) throws ProtocolException {
        if (LINE_START.matcher(line).lookingAt()) {
            JsonNode json = Wire.parse(line.substring(4).getBytes(ISO_8859_1));
            if (json.isObject()) {
                return new Reply(Integer.parseInt(line.substring(0, 3)), headers, json);
            }
        }
        throw malformed();
    }

    private static ProtocolException malformed() {
        return new ProtocolException("the response to a shared request is malformed");
    }
}
