package dev.semel.servlet;

import java.util.List;

/**
 * A body as {@link Bytes byte strings}.
 *
 * @param decoded null for an unknown coding or damaged data
 * @param uncounted the fields of a form that its fingerprint leaves out
 */
record Body(String raw, String decoded, List<String> uncounted) {
    /** Throws if the body exceeds the limit, before or after decompression. */
    static Body of(Headers headers, String raw, int maxBytes) throws Problem {
        if (raw.length() > maxBytes) {
            throw new Problem(Rules.PROBLEM_BODY_TOO_LARGE, maxBytes);
        }
        return new Body(raw, Decompressor.decode(Codings.applied(headers), raw, maxBytes).orElse(null), List.of());
    }
}
