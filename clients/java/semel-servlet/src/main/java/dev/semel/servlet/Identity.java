package dev.semel.servlet;

import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.stored.RouteOperations;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * A record's name and fingerprint, and the other names under which the same request may have run.
 *
 * @param fingerprinter gives the fingerprint with other credentials, and does not read the body again
 * @param formerly in the API's form, the most important first
 */
record Identity(Name name, Name canonical, Digest fingerprint, Function<List<Field>, Digest> fingerprinter,
        List<ObjectNode> formerly) {
    record Name(String operation, String principal, String key) {
        Name withOperation(String other) {
            return new Name(other, principal, key);
        }

        Name withKey(String other) {
            return new Name(operation, principal, other);
        }

        ObjectNode toJson() {
            ObjectNode json = JsonNodeFactory.instance.objectNode().put("operation", operation).put("key", key);
            return principal == null ? json : json.put("principal", principal);
        }
    }

    record Digest(int scheme, String hex) {
        String bytes() {
            return Bytes.of(HexFormat.of().parseHex(hex));
        }

        ObjectNode toJson() {
            return JsonNodeFactory.instance.objectNode().put("scheme", scheme).put("digest", hex);
        }
    }

    /** A name under which all callers' requests may have run, with what this one's fingerprints were there. */
    record Shared(Name name, List<Digest> fingerprints, boolean isReserved) {
        ObjectNode toJson() {
            ObjectNode former = name.toJson().put("shared", true).put("optional", true);
            fingerprints.forEach(digest -> former.withArray("fingerprints").add(digest.toJson()));
            return isReserved ? former : former.put("reserve", false);
        }
    }

    static Identity of(Settings settings, RequestHead request, Body body, String key, Scope scope, List<Shared> old)
            throws Problem {
        List<Field> credentials = Credentials.of(settings, request, scope);
        Function<List<Field>, Digest> fingerprinter =
                Scheme2.fingerprinter(settings, request, body).andThen(hex -> new Digest(Scheme2.SCHEME, hex));
        Digest fingerprint = fingerprinter.apply(credentials);

        String principal = scope.principal();
        Name canonical = new Name(operation(request, scope.operation()),
                principal == null ? null : Bytes.hex(Bytes.sha256(Bytes.utf8(principal))),
                settings.isWebhook() ? Subscriber.scopedKey(settings, request, key) : key);
        Name name = canonical;
        List<ObjectNode> formerly = new ArrayList<>();
        if (!settings.hashPrincipal && principal != null
                && Bytes.isPrintable(principal, Rules.NAME_PRINCIPAL_BYTES_MAX)) {
            name = new Name(canonical.operation(), principal, canonical.key());
            formerly.add(canonical.toJson().put("optional", true));
        }
        // Every entry point records or reserves the canonical principal, so it finds the records of all of them.
        settings.formerly.forEach(operation -> formerly.add(canonical.withOperation(operation).toJson()));
        for (String derived : derivedOperations(settings, request, canonical.operation())) {
            formerly.add(canonical.withOperation(derived).toJson().put("optional", true));
        }
        if (settings.duplicateWindow != null && settings.protects(request.method())) {
            Name content = canonical.withKey(contentKey(settings, request, scope, fingerprint));
            Stream.concat(Stream.of(content), settings.formerly.stream().map(content::withOperation))
                    .forEach(each -> formerly.add(each.toJson().put("window_s", settings.duplicateWindow.toSeconds())));
        }

        if (settings.upgrade != Upgrade.DONE) {
            String proxyKey = new Keys(settings, request, body).former(key);
            Digest proxyFingerprint =
                    scope.bindsCredentials() ? fingerprinter.apply(Credentials.of(settings, request, true))
                            : fingerprint;
            if (proxyKey != null && !(proxyKey.equals(name.key()) && proxyFingerprint.equals(fingerprint))) {
                formerly.add(new Shared(name.withKey(proxyKey), List.of(proxyFingerprint), false).toJson());
            }
            old.forEach(one -> formerly.add(one.toJson()));
        }
        return new Identity(name, canonical, fingerprint, fingerprinter, formerly);
    }

    /** The fingerprint without any credentials. */
    Digest content() {
        return fingerprinter.apply(List.of());
    }

    /**
     * Adds the key's name without a principal, and reserves it. The route may have had no principal, and a retry whose
     * login has expired has none. A record there may be another caller's, so it conflicts unless it has one of these
     * fingerprints: the key neither runs nor replays.
     */
    List<ObjectNode> withNameWithoutPrincipal(List<ObjectNode> others, List<Digest> fingerprints) {
        Shared unknown = new Shared(new Name(name.operation(), null, name.key()), fingerprints, true);
        return name.principal() == null ? others : Stream.concat(others.stream(), Stream.of(unknown.toJson())).toList();
    }

    static String operation(RequestHead request, String explicit) {
        return explicit == null
                ? defaultOperation(request.method(), request.path())
                : RouteOperations.fit("", Bytes.utf8(explicit));
    }

    private static String defaultOperation(String method, String path) {
        return RouteOperations.fit(method + " ", RouteOperations.fold(path));
    }

    /** The default operations that former names such as "POST /orders/{id}" stand for, unless already listed. */
    private static List<String> derivedOperations(Settings settings, RequestHead request, String current) {
        return settings.formerly.stream()
                .filter(RouteOperations::isRoute)
                .map(route -> RouteOperations.isTemplate(route)
                        ? defaultOperation(request.method(), request.path())
                        : defaultOperation(Bytes.before(route, " "), Bytes.after(route, " ")))
                .filter(derived -> !derived.equals(current) && !settings.formerly.contains(derived))
                .distinct()
                .toList();
    }

    /** The key that duplicates share. */
    static String contentKey(Settings settings, RequestHead request, Scope scope, Digest fingerprint) {
        String key = Rules.NAME_CONTENT_KEY_PREFIX + fingerprint.hex();
        List<String> names = Credentials.accountHeaders(settings, request);
        if (scope.bindsCredentials() || names.isEmpty()) {
            return key;
        }
        String account = Scheme2.digest('s', Scheme2.headerFields(request.headers(), names));
        return key + "@" + Bytes.hex(account).substring(0, Rules.NAME_SUBSCRIBER_DIGEST_DIGITS);
    }
}
