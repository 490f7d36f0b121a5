package dev.semel.servlet;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/** Leaves CSRF tokens out of a form's identity, as crates/proxy/src/FORMAT.md defines it. */
final class FormTokens {
    /** The names of a guest and a user. */
    static final int ADDED_NAMES = 2;

    private FormTokens() {
    }

    /** The body with its tokens uncounted, or null if it has none. */
    static Body without(Settings settings, Headers headers, Body body) {
        // Under a duplicate window tokens count, or an instance of release 0.4.0 would run a double click again.
        if (settings.duplicateWindow != null) {
            return null;
        }
        String content = Objects.toString(body.decoded(), "");
        Stream<String> names = switch (headers.mediaType()) {
            case Form.MEDIA_TYPE -> Form.canonical(content).orElse(List.of()).stream().map(Field::name);
            case Multipart.FORM_DATA -> Multipart.parse(headers.first("content-type"), content).orElse(List.of())
                    .stream().map(Multipart.Part::name).filter(Objects::nonNull);
            default -> Stream.empty();
        };
        return names.anyMatch(Rules.FORM_TOKENS::contains) ? new Body(body.raw(), content, Rules.FORM_TOKENS) : null;
    }

    /** What one claim compares and lists. A form with tokens has two. */
    record Variant(Identity identity, Identity.Digest compared, List<ObjectNode> formerly) {
        /** Adds the names that are derived from the other's fingerprint. */
        Variant withDerived(Variant other) {
            List<ObjectNode> all = new ArrayList<>(formerly);
            for (ObjectNode former : other.formerly) {
                if (formerly.stream().noneMatch(known -> known.get("key").equals(former.get("key")))) {
                    ObjectNode added = former.deepCopy();
                    Stream.of(other.identity.fingerprint(), other.compared).distinct().map(Identity.Digest::toJson)
                            .forEach(added.putArray("fingerprints")::add);
                    all.add(added);
                }
            }
            return new Variant(identity, compared, all);
        }
    }
}
