package dev.semel.servlet;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;

/** What keeps callers apart where a request has no principal. */
final class Credentials {
    private Credentials() {
    }

    /** An authenticated user may be a gateway or platform, so the account that it acts for still counts. */
    static List<Field> of(Settings settings, RequestHead request, Scope scope) {
        if (scope.isImplicit()) {
            return accountHeaders(settings, request).stream().sorted()
                    .map(name -> new Field("header:" + name, request.headers().joined(name))).toList();
        }
        return scope.bindsCredentials() ? of(settings, request, false) : List.of();
    }

    /** The entries that scheme 2 hashes. With {@code released}, those that the proxy of release 0.2.0 chose. */
    static List<Field> of(Settings settings, RequestHead request, boolean released) {
        List<Field> found = new ArrayList<>(request.peer());
        for (String name : request.headers().names()) {
            if (headerCounts(settings, name, released)) {
                request.headers().lines(name).forEach(line -> found.add(new Field("header:" + name, line)));
            }
        }
        for (String sent : String.join(";", request.headers().lines("cookie")).split(";")) {
            String pair = Bytes.strip(sent, Bytes.WHITE_SPACE);
            String name = Bytes.before(pair, "=");
            if (!pair.isEmpty() && (released || cookieCounts(settings, name))) {
                found.add(new Field("cookie:" + name, Bytes.after(pair, "=")));
            }
        }
        // Otherwise the whole query is in the fingerprint already.
        if (settings.fingerprint == FingerprintMode.NONE) {
            Form.fields(request.queryOrEmpty())
                    .filter(field -> Names.isCredential(field.name()))
                    .forEach(field -> found.add(new Field("query:" + field.name(), field.valueOrEmpty())));
        }
        found.sort(Comparator.comparing(Field::name));
        return found;
    }

    /** The headers that name an account and don't rotate. Equal requests for two accounts are no duplicates. */
    static List<String> accountHeaders(Settings settings, RequestHead request) {
        return request.headers().names().stream()
                .filter(name -> countsForAll(settings, name)
                        || Names.isCredential(name) && !Names.isRotating(name) && headerCounts(settings, name, false))
                .toList();
    }

    /** A listed header may name an account, so it counts for everybody. A login header is renewed, so it doesn't. */
    private static boolean countsForAll(Settings settings, String name) {
        return settings.credentialHeaders.contains(name)
                && (settings.countsLogins || !Rules.LOGIN_HEADER_NAMES.contains(name));
    }

    private static boolean headerCounts(Settings settings, String name, boolean released) {
        if (name.equals("cookie")) {
            return false;
        }
        if (settings.credentialHeaders.contains(name) && (!settings.isWebhook() || countsForAll(settings, name))) {
            return true;
        }
        if (settings.keyHeaders.contains(name) || settings.uncounted(KeySource.Kind.HEADER).contains(name)) {
            return false;
        }
        if (released) {
            return Names.isCredential(name);
        }
        // What a proxy in front adds, such as Semel-Downstream-Key, identifies nobody.
        boolean isOwn = name.replace('_', '-').startsWith(Rules.HEADER_OWN_PREFIX);
        boolean rotates = settings.isWebhook() && Names.isRotating(name);
        return !isOwn && !rotates && (Names.isCredential(name) || Names.isAddedCredential(name));
    }

    private static boolean cookieCounts(Settings settings, String name) {
        return !settings.isWebhook() && settings.ignoreCookies.stream().noneMatch(
                pattern -> pattern.endsWith("*") ? name.startsWith(Bytes.before(pattern, "*")) : name.equals(pattern));
    }
}
