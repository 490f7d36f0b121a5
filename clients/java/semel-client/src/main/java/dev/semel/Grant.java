package dev.semel;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.SemelException;
import dev.semel.internal.Background;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.Digests;
import dev.semel.internal.stored.EmptyFields;
import dev.semel.internal.transport.Api;
import java.util.Comparator;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;

/** A granted claim: what the store has said about it, and the commands that its owner sends. It renews nothing. */
final class Grant {
    static final String NOT_STARTED = "the handler was never started";
    static final String CANCELLED = "cancelled";
    /** The members of a claim that carry data, and are not needed to prove or withdraw it. */
    static final Set<String> PAYLOADS = Set.of("kept_request", "after", "reads", "reached");
    private static final int KEY_HASH_DIGITS = 16;
    private static final Set<String> OWNERSHIP_LOST =
            Set.of("stale_fence", "lease_lapsed", "wrong_state", "outcome_immutable", "not_found");

    final Api api;
    final RecordId id;
    final JsonNode grant;
    /** The claim that the grant's proof is about. Null if the server gave none. */
    final JsonNode proven;
    final OutcomeLabels labels;
    final boolean isStep;
    final long fence;
    /** The fence of the attempt that wrote the receipt, for a step's completion to report. */
    volatile Long receiptFence;
    volatile boolean hasCommittedReceipt;
    private final RecordId requested;
    private final JsonNode fingerprints;

    Grant(Api api, JsonNode request, JsonNode grant) {
        this.api = api;
        this.requested = RecordId.fromJson(request.get("record"));
        this.fingerprints = request.path("fingerprints");
        this.id = answering(request, grant);
        this.grant = grant;
        this.proven = grant.has("proof")
                ? Wire.object().<ObjectNode>setAll((ObjectNode) request).without(PAYLOADS) : null;
        this.isStep = request.has("step_of");
        this.fence = Wire.number(grant, "fence");
        this.labels = new OutcomeLabels(grant, request.path("labels"));
    }

    /** Every later call goes to the record that answered, which may have one of the claim's former names. */
    static RecordId answering(JsonNode request, JsonNode answer) {
        return RecordId.fromJson((answer.hasNonNull("record") ? answer : request).get("record"));
    }

    static boolean endsOwnership(Throwable error) {
        return error instanceof SemelException refusal && OWNERSHIP_LOST.contains(refusal.code());
    }

    String downstreamKey() {
        return Wire.text(grant, "downstream_key");
    }

    boolean isRecovering() {
        return grant.path("recovering").asBoolean();
    }

    boolean isNested() {
        return grant.path("nested").asBoolean();
    }

    long leaseMillis() {
        return Wire.number(grant, "lease_ms");
    }

    /** Whether a cancel has caused this refusal of {@code begin}. */
    boolean isCancelled(SemelException refusal) {
        return proven != null && endsOwnership(refusal) && askWhetherCancelled();
    }

    /** The store refuses the owner of a cancelled key like any earlier owner, so this asks which of the two it is. */
    boolean askWhetherCancelled() {
        ObjectNode query = id.command().put("stored_principal", true);
        query.withObject("/record").put("principal", Objects.requireNonNullElse(id.principal(), ""));
        AtomicBoolean isCancelled = new AtomicBoolean();
        Background.bestEffort(() -> isCancelled.set(KeyStatus.fromAnswer(api.once("key-status", query)).isCancelled()));
        return isCancelled.get();
    }

    /** Sends an outcome, and again with the grant's proof if a restore may have lost the claim. */
    void sendCompletion(Api.Sender sender, ObjectNode command) {
        labels.addTo(command);
        try {
            sender.send("complete", command);
        } catch (SemelException e) {
            if (!needsProof(e)) {
                throw e;
            }
            sender.send("complete", command.<ObjectNode>set("claim", proven).set("proof", grant.get("proof")));
        }
    }

    boolean needsProof(SemelException error) {
        return proven != null && "stale_fence".equals(error.code());
    }

    /** The digest that a receipt stores: that of the highest scheme, which a deploy is least likely to change. */
    String fingerprint() {
        return fingerprints.findParents("scheme").stream()
                .max(Comparator.comparingInt(one -> one.path("scheme").asInt())).orElseThrow().path("digest").asText();
    }

    boolean hasEmptyFields() {
        return fingerprints.at("/1/scheme").asInt() == EmptyFields.SCHEME
                && !fingerprints.at("/1/digest").equals(fingerprints.at("/0/digest"));
    }

    boolean hasFingerprint(String digest) {
        return fingerprints.findValuesAsText("digest").contains(digest);
    }

    boolean isFor(RecordId other) {
        return id.equals(other) || requested.equals(other);
    }

    /** For logs, which must not hold the key. */
    String describe() {
        String keyHash = Digests.sha256Hex(id.key().getBytes(UTF_8)).substring(0, KEY_HASH_DIGITS);
        return "operation=" + id.operation() + " key_hash=" + keyHash + " fence=" + fence;
    }

    ObjectNode command() {
        return id.command().put("fence", Long.toString(fence));
    }

    ObjectNode completeCommand(JsonNode outcome) {
        ObjectNode command = command().set("outcome", outcome);
        boolean reportsFence = receiptFence != null && grant.path("wants_receipt_fence").asBoolean();
        return reportsFence ? command.put("receipt_fence", receiptFence.toString()) : command;
    }

    /** For {@code begin} and {@code renew}. */
    ObjectNode extendCommand() {
        return command().put("lease_ms", leaseMillis());
    }

    ObjectNode releaseCommand(String evidence) {
        return command().put("evidence", Wire.statement(evidence));
    }

    ObjectNode suspendCommand(String reason, boolean hasEnded) {
        ObjectNode command = command().put("reason", Wire.statement(reason)).put("in_flight", true);
        return hasEnded ? command.put("ended", true) : command;
    }
}
