package dev.semel.servlet;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;

/** Looks for the records of releases up to 0.6.0, where a listed login header counted for users and webhooks too. */
final class Logins {
    private Logins() {
    }

    static List<ObjectNode> formerly(
            Settings settings, RequestHead request, Scope scope, Identity identity, boolean usesScheme3) {
        boolean hasLogin = settings.credentialHeaders.stream().filter(Rules.LOGIN_HEADER_NAMES::contains)
                .anyMatch(request.headers().names()::contains);
        if (!hasLogin || scope.principal() == null && !settings.isWebhook()) {
            return List.of();
        }
        Settings old = settings.countingLogins();
        Identity.Digest fingerprint = identity.fingerprinter().apply(Credentials.of(old, request, scope));
        ObjectNode own = identity.name().toJson().put("reserve", false).put("optional", true);
        own.putArray("fingerprints").add(fingerprint.toJson());
        if (usesScheme3) {
            Identity earlier = new Identity(
                    identity.name(), identity.canonical(), fingerprint, identity.fingerprinter(), List.of());
            own.withArray("fingerprints").add(Scheme3.digest(old, request, scope, earlier).toJson());
        }
        List<ObjectNode> found = new ArrayList<>(List.of(own));
        if (settings.duplicateWindow != null && settings.protects(request.method())) {
            Identity.Name content = identity.canonical().withKey(Identity.contentKey(old, request, scope, fingerprint));
            found.add(own.deepCopy().put("window_s", settings.duplicateWindow.toSeconds()).setAll(content.toJson()));
        }
        return found;
    }
}
