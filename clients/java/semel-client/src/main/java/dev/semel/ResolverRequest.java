package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.DownstreamUuid;
import dev.semel.internal.values.ValueCodec;
import java.time.Duration;
import java.time.Instant;
import java.util.AbstractMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;

/** What Semel knows about an indeterminate key. Fingerprints are hexadecimal digests. */
public record ResolverRequest(
        RecordId id,
        String downstreamKey,
        long fence,
        long version,
        List<String> fingerprints,
        String reason,
        Instant since,
        Map<String, String> labels,
        Optional<Checkpoint> checkpoint) {

    /** See {@link Claim#downstreamUuid()}. */
    public UUID downstreamUuid() {
        return downstreamUuid("");
    }

    /** See {@link Claim#downstreamUuid(String)}. */
    public UUID downstreamUuid(String step) {
        return DownstreamUuid.of(downstreamKey, step);
    }

    /** The service that owns the key. */
    public Optional<String> service() {
        return Optional.ofNullable(source().path("service").textValue());
    }

    /** The recovery method that the attempt declared. */
    public Optional<OnFailure> onFailure() {
        return Wire.onFailure(source());
    }

    /** The number of the last attempt. */
    public int attempt() {
        return source().path("attempt").asInt(1);
    }

    /** The JSON text that {@code keepRequest} stored. */
    public Optional<String> keptJson() {
        return Optional.ofNullable(source().get("request")).filter(json -> !json.isNull()).map(JsonNode::toString);
    }

    /** The request that {@code keepRequest} stored, read with the default object mapper. */
    public <T> Optional<T> keptRequest(Class<T> type) {
        return keptJson().map(json -> ValueCodec.DEFAULT.readPayload(json, type));
    }

    /** How long from now the resolver may still start sending the request again. At zero it must not. */
    public Duration resendTimeLeft() {
        long age = labels instanceof Received received ? System.nanoTime() - received.at : 0;
        Duration left = Duration.ofMillis(source().path("resend_ms_left").asLong()).minusNanos(age);
        return left.isNegative() ? Duration.ZERO : left;
    }

    boolean wantsReceiptFence() {
        return source().path("wants_receipt_fence").asBoolean();
    }

    private JsonNode source() {
        return labels instanceof Received received ? received.question : MissingNode.getInstance();
    }

    static ResolverRequest fromJson(JsonNode json) {
        if (!json.path("fingerprints").isArray()) {
            throw Wire.malformed("fingerprints");
        }
        return new ResolverRequest(
                RecordId.fromJson(json.path("record")),
                Wire.text(json, "downstream_key"),
                Wire.number(json, "fence"),
                Wire.number(json, "version"),
                List.copyOf(json.get("fingerprints").findValuesAsText("digest")),
                json.path("reason").asText(""),
                Instant.parse(Wire.text(json, "since")),
                new Received(json),
                Checkpoint.fromJson(json.path("checkpoint")));
    }

    /**
     * The labels of a received question, which also carry its further members. A record has no other place for them:
     * a new component would break its users' record patterns.
     */
    private static final class Received extends AbstractMap<String, String> {
        private final long at = System.nanoTime();
        private final JsonNode question;
        private final Map<String, String> labels;

        Received(JsonNode question) {
            this.question = question;
            this.labels = Wire.strings(question.path("labels"));
        }

        @Override
        public Set<Entry<String, String>> entrySet() {
            return labels.entrySet();
        }
    }
}
