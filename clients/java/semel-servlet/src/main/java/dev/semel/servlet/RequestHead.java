package dev.semel.servlet;

import java.util.List;
import java.util.Locale;
import java.util.Objects;

/**
 * A request without its body, in {@link Bytes byte strings}.
 *
 * @param path still percent-encoded, with the context path
 * @param query null without a question mark
 * @param peer credentials outside the headers: the client certificate's names and the container's user
 */
record RequestHead(String method, String path, String query, Headers headers, List<Field> peer) {
    RequestHead {
        method = method.toUpperCase(Locale.ROOT);
    }

    RequestHead withPath(String other) {
        return new RequestHead(method, other, query, headers, peer);
    }

    String queryOrEmpty() {
        return Objects.toString(query, "");
    }
}
