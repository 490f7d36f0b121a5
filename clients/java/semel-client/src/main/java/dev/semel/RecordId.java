package dev.semel;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;

/** Names a record. A null tenant is the token's own; a null principal means that all callers share the key. */
public record RecordId(String tenant, String principal, String operation, String key) {
    /** Starts the body of a call about this record. */
    ObjectNode command() {
        ObjectNode command = Wire.object();
        command.putObject("record")
                .put("tenant", tenant)
                .put("principal", principal)
                .put("operation", operation)
                .put("key", key);
        return command;
    }

    static RecordId fromJson(JsonNode json) {
        return new RecordId(json.path("tenant").textValue(), json.path("principal").textValue(),
                Wire.text(json, "operation"), Wire.text(json, "key"));
    }
}
