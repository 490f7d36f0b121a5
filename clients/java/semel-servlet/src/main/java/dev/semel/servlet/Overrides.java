package dev.semel.servlet;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.Fingerprint;
import dev.semel.RunRequest;
import dev.semel.exception.ConfigurationException;
import java.util.Optional;
import java.util.UUID;

/**
 * The parts of a claim's identity that {@code customizeRequest} has replaced. It gets a builder with placeholders,
 * because what it sets has to go into the former identities too.
 */
final class Overrides {
    private static final String UNSET = UUID.randomUUID().toString();
    private static final Fingerprint UNSET_FINGERPRINT = Fingerprint.ofBytes(Bytes.toArray(UNSET));

    private final JsonNode name;
    private final String digest;

    Overrides(JsonNode claim) {
        if (claim.has("formerly")) {
            throw new ConfigurationException("Set formerly on the filter, not in customizeRequest.");
        }
        name = claim.get("record").deepCopy();
        digest = claim.at("/fingerprints/0/digest").asText();
    }

    static RunRequest.Builder placeholders() {
        return RunRequest.builder().operation(UNSET).principal(UNSET).key(UNSET).fingerprint(UNSET_FINGERPRINT);
    }

    /** Whether the key, the principal and the fingerprint are the usual ones. */
    boolean keepsCaller() {
        return fingerprint().isEmpty() && UNSET.equals(get("principal", UNSET)) && UNSET.equals(get("key", UNSET));
    }

    Identity.Name applyTo(String operation, String principal, String key) {
        return new Identity.Name(get("operation", operation), get("principal", principal), get("key", key));
    }

    Scope applyTo(Scope usual) {
        return new Scope(get("operation", usual.operation()), usual.tenant(), get("principal", usual.principal()),
                usual.bindsCredentials(), usual.isImplicit());
    }

    String key(String usual) {
        return get("key", usual);
    }

    String tenant() {
        return get("tenant", null);
    }

    Optional<Identity.Digest> fingerprint() {
        return digest.equals(UNSET_FINGERPRINT.hex())
                ? Optional.empty() : Optional.of(new Identity.Digest(StoredNames.SCHEME, digest));
    }

    private String get(String member, String usual) {
        String value = name.path(member).textValue();
        return UNSET.equals(value) ? usual : value;
    }
}
