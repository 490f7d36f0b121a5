package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;

/**
 * The results of retry steps that have run without a claim, and travel with their call's next write. Steps that run
 * side by side may all send them. See "No write for a retry step" in conformance/durable.md.
 */
final class DurableReads {
    private static final int MAX_WAITING = 16;

    private final Claim call;
    private final List<JsonNode> waiting = new ArrayList<>();

    DurableReads(Claim call) {
        this.call = call;
    }

    synchronized boolean hasRoom() {
        return call.takesReads() && call.isLive() && waiting.size() < MAX_WAITING;
    }

    /** Returns false if the step must be claimed after all. Steps beside it may have taken the last place. */
    synchronized boolean add(ObjectNode claim, Outcome outcome) {
        return outcome.size() <= DurableCompletion.MAX_BYTES && waiting.size() < MAX_WAITING && waiting.add(
                copy(claim).retain("record", "fingerprints").set("outcome", outcome.toJson()));
    }

    /** Returns the write with the waiting reads, and leaves the argument as it is. */
    synchronized ObjectNode attach(ObjectNode write) {
        return waiting.isEmpty() ? write : copy(write).set("reads", write.arrayNode().addAll(waiting));
    }

    synchronized void noteRecorded(ObjectNode write) {
        write.path("reads").forEach(waiting::remove);
    }

    private static ObjectNode copy(ObjectNode json) {
        return Wire.object().setAll(json);
    }
}
