package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;

/** The store's answer to a claim, the record that gave it, and the claim if it was granted. */
record ClaimAnswer(JsonNode json, RecordId id, Claim granted) {
    /** Throws unless the key is free or replayable. */
    ClaimResult result() {
        return granted == null ? Replay.fromAnswer(json) : granted;
    }
}
