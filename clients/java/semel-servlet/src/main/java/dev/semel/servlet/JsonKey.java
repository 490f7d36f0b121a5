package dev.semel.servlet;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonPointer;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.StreamReadConstraints;
import java.io.IOException;
import java.util.regex.Pattern;

/** Reads a key from a JSON body, without building a tree. */
final class JsonKey {
    private static final Pattern CONTAINER = Pattern.compile("[" + Bytes.WHITE_SPACE + "]*+[{\\[]");
    private static final JsonFactory FACTORY = JsonFactory.builder()
            .disable(JsonFactory.Feature.CANONICALIZE_FIELD_NAMES)
            .streamReadConstraints(StreamReadConstraints.builder()
                    .maxNumberLength(Integer.MAX_VALUE)
                    .maxStringLength(Integer.MAX_VALUE)
                    .build())
            .build();

    private final JsonParser parser;
    private boolean found;
    private String scalar;
    private boolean passedBatch;

    private JsonKey(JsonParser parser) {
        this.parser = parser;
    }

    /** A string, or a number as it was written. Null if the member is absent or null. */
    static String read(String body, KeySource source, Settings settings) throws Problem {
        String json = Bytes.withoutByteOrderMark(body);
        if (!CONTAINER.matcher(json).lookingAt()) {
            return null;
        }
        try (JsonParser parser = FACTORY.createParser(Bytes.text(json))) {
            return new JsonKey(parser).readDocument(source, settings);
        } catch (IOException e) {
            throw Problem.in(source, Rules.PROBLEM_KEY_BAD_JSON);
        }
    }

    private String readDocument(KeySource source, Settings settings) throws IOException, Problem {
        JsonPointer pointer = JsonPointer.compile(source.name());
        boolean isBatch = parser.nextToken() == JsonToken.START_ARRAY;
        if (isBatch) {
            while (parser.nextToken() != JsonToken.END_ARRAY) {
                search(pointer);
            }
        } else {
            search(pointer);
        }
        if (parser.nextToken() != null || scalar != null && !UTF_8.newEncoder().canEncode(scalar)) {
            throw new IOException("trailing text, or an unpaired surrogate");
        }
        boolean hidesItems = found && passedBatch && settings.fingerprint == FingerprintMode.NONE;
        if (hidesItems || isBatch && (settings.keyRequired || found)) {
            throw Problem.in(source, Rules.PROBLEM_KEY_IN_BATCH);
        }
        if (found && scalar == null) {
            throw Problem.in(source, Rules.PROBLEM_KEY_NOT_SCALAR);
        }
        return found ? Bytes.utf8(scalar) : null;
    }

    /** Consumes the current value. */
    private void search(JsonPointer pointer) throws IOException {
        JsonToken token = parser.currentToken();
        if (pointer.matches()) {
            found |= token != JsonToken.VALUE_NULL;
            scalar = token.isNumeric() || token == JsonToken.VALUE_STRING ? parser.getText() : null;
            parser.skipChildren();
            return;
        }
        boolean seen = false;
        for (int index = 0; token.isStructStart() && !parser.nextValue().isStructEnd(); index++) {
            passedBatch |= token == JsonToken.START_ARRAY && index > 0;
            JsonPointer below = token == JsonToken.START_OBJECT
                    ? pointer.matchProperty(parser.currentName()) : pointer.matchElement(index);
            if (below == null) {
                parser.skipChildren();
            } else if (seen) {
                throw new IOException("a member appears twice");
            } else {
                seen = true;
                search(below);
            }
        }
    }
}
