package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import dev.semel.exception.SemelException;
import dev.semel.internal.Log;
import dev.semel.internal.Wire;
import java.io.IOException;
import java.io.InputStream;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.time.DateTimeException;
import java.time.Instant;
import java.util.Base64;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/** Serves a {@link Resolver} to {@code semel reconcile --url} from any HTTP framework. */
public final class ResolverHandler {
    private static final int MAX_BODY_BYTES = 1 << 20;
    private static final long TOLERANCE_SECONDS = 300;
    private static final String BASE64_PREFIX = "whsec_";

    private final Resolver resolver;
    private final SecretKeySpec key;

    private ResolverHandler(Resolver resolver, SecretKeySpec key) {
        this.resolver = requireNonNull(resolver, "resolver");
        this.key = key;
    }

    /** The status and JSON body to send back. */
    public record Response(int status, String body) {
    }

    /** Accepts requests that carry a Standard Webhooks signature made with this secret. */
    public static ResolverHandler create(String secret, Resolver resolver) {
        String text = secret == null ? "" : secret.replace("\uFEFF", "").strip();
        SecretKeySpec key;
        try {
            byte[] bytes = text.startsWith(BASE64_PREFIX)
                    ? Base64.getDecoder().decode(text.substring(BASE64_PREFIX.length()))
                    : text.getBytes(UTF_8);
            key = new SecretKeySpec(bytes, "HmacSHA256");
        } catch (IllegalArgumentException e) {
            throw new IllegalArgumentException("The resolver secret must not be empty, and is base64 after whsec_", e);
        }
        return new ResolverHandler(resolver, key);
    }

    /** Accepts every request. Answers contain outcomes, so authenticate the caller in another way. */
    public static ResolverHandler unsigned(Resolver resolver) {
        return new ResolverHandler(resolver, null);
    }

    /** Answers one POST. {@code headers} looks up a header by its lower-case name, and gives null if it is absent. */
    public Response handle(UnaryOperator<String> headers, InputStream body) throws IOException {
        byte[] bytes = body.readNBytes(MAX_BODY_BYTES + 1);
        if (bytes.length > MAX_BODY_BYTES) {
            return error(413, "The body is larger than " + MAX_BODY_BYTES + " bytes.");
        }
        if (key != null && !isSigned(headers, bytes)) {
            return error(401, "The signature is missing, wrong or too old. Check the secret and both clocks.");
        }
        ResolverRequest request;
        try {
            request = ResolverRequest.fromJson(Wire.parse(bytes));
        } catch (SemelException | IllegalArgumentException | DateTimeException e) {
            return error(400, "The body is not a resolver request. " + e.getMessage());
        }
        try {
            return new Response(200, resolver.resolve(request).toJson().toString());
        } catch (Exception e) {
            if (e instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            Log.warn("The resolver failed for " + request.id().operation() + "; answering unknown. " + e);
            return new Response(200, Verdict.unknown().toJson().toString());
        }
    }

    private boolean isSigned(UnaryOperator<String> headers, byte[] body) {
        String id = headers.apply("webhook-id");
        String timestamp = headers.apply("webhook-timestamp");
        String signatures = headers.apply("webhook-signature");
        if (id == null || signatures == null || timestamp == null || !timestamp.matches("\\d{1,18}")
                || Math.abs(Instant.now().getEpochSecond() - Long.parseLong(timestamp)) > TOLERANCE_SECONDS) {
            return false;
        }
        try {
            Mac mac = Mac.getInstance(key.getAlgorithm());
            mac.init(key);
            mac.update((id + "." + timestamp + ".").getBytes(UTF_8));
            byte[] expected = ("v1," + Base64.getEncoder().encodeToString(mac.doFinal(body))).getBytes(UTF_8);
            return Stream.of(signatures.split(" ")).anyMatch(s -> MessageDigest.isEqual(expected, s.getBytes(UTF_8)));
        } catch (GeneralSecurityException e) {
            throw new IllegalStateException("Every Java platform provides HmacSHA256", e);
        }
    }

    private static Response error(int status, String detail) {
        return new Response(status, Wire.object().put("error", detail).toString());
    }
}
