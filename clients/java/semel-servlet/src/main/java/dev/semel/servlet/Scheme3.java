package dev.semel.servlet;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;

/**
 * Fingerprint scheme 3, as crates/proxy/src/FORMAT.md defines it. It keeps a user's accounts apart, and keeps a retry
 * whose login has expired from running again.
 */
final class Scheme3 {
    static final int SCHEME = 3;
    /** How many former identities {@link #formerly} and the name without a principal add at most. */
    static final int ADDED_NAMES = 3;

    private Scheme3() {
    }

    static Identity.Digest digest(Settings settings, RequestHead request, Scope scope, Identity identity) {
        String caller;
        if (scope.principal() == null) {
            caller = Scheme2.values("guest");
        } else if (scope.isPlaceholder(settings)) {
            caller = Scheme2.values("placeholder") + Scheme2.fields(Credentials.of(settings, request, false));
        } else {
            List<String> accounts = Credentials.accountHeaders(settings, request);
            caller = Scheme2.values("user") + Scheme2.headerFields(request.headers(), accounts);
        }
        // Only the starter has an implicit user's accounts in scheme 2, and all entry points must agree on scheme 3.
        Identity.Digest base = scope.isImplicit() ? identity.content() : identity.fingerprint();
        return new Identity.Digest(SCHEME, Bytes.hex(Scheme2.digest('c', Scheme2.values(base.bytes()) + caller)));
    }

    /** Gives these former identities the scheme 2 digest that release 0.3.0 knows, and adds a guest's names. */
    static List<ObjectNode> formerly(Settings settings, Identity identity, List<ObjectNode> others) {
        List<ObjectNode> formerly = new ArrayList<>(others);
        formerly.add(0, identity.name().toJson().put("keep_fingerprints", true).put("optional", true));
        formerly.stream().filter(former -> !former.has("fingerprints"))
                .forEach(former -> former.putArray("fingerprints").add(identity.fingerprint().toJson()));
        if (identity.name().principal() != null) {
            return formerly;
        }
        // Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
        String digest = Scheme2.digest('g', Scheme2.values(identity.name().key(), identity.content().bytes()));
        Identity.Name guest = identity.name().withKey(Rules.CALLER_GUEST_KEY_PREFIX + Bytes.hex(digest));
        Identity.Name user = identity.name().withKey(Rules.CALLER_USER_KEY_PREFIX + Bytes.hex(digest));
        formerly.add(guest.toJson().put("optional", true).put("shared", true));
        formerly.add(user.toJson().put("optional", true).put("reserve", false));
        return formerly;
    }
}
