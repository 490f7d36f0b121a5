//! The parts of the HTTP API that have no protobuf counterpart.

use serde_json::{Map, Value, json};

use crate::{
    constraints,
    schemas::{Direction, Schemas, array, merge, nullable, reference, request_object, uint32},
};

/// Fields that do not follow the usual mapping of their protobuf type.
pub(crate) fn representation(message: &str, field: &str) -> Option<Value> {
    match (message, field) {
        ("Fingerprint", "digest") => Some(json!({"type": "string", "pattern": "^[0-9a-f]{64}$"})),
        ("ClaimRequest", "request") => Some(json!({})),
        ("Leader", "id") => Some(json!({"type": "integer", "minimum": 1})),
        _ => None,
    }
}

/// Members that JSON adds to a message, or leaves out.
pub(crate) fn members(schema: &str) -> Value {
    let members = match schema {
        "OutcomeInput" => json!({"body_text": {
            "type": "string",
            "description": "The body as plain text, stored as UTF-8. Cannot be combined with `body`.",
        }}),
        "SuspendRequest" => json!({"in_flight": {
            "type": "boolean",
            "description": "Set it if the request may still take effect, as after a timeout. `no_effect` then fails \
                with `owner_may_act` for the next `effect_ms_max`.",
        }}),
        "Record" => json!({"owner_may_act_ms": {
            "type": "integer",
            "minimum": 0,
            "description": "Only from `investigate`: how long until `no_effect` is accepted. 0 means now.",
        }}),
        "Item" => json!({"suspend_in_flight": null, "claim_with_options": null, "claim_at_level": null}),
        _ => json!({}),
    };
    json!({"properties": members})
}

/// Adds the scalar types, the problem document and the messages of the audit log.
pub(crate) fn add_to(schemas: &mut Schemas<'_>) {
    let string = || json!({"type": "string"});
    let uint64 = || reference("Uint64");
    schemas.message("Refused", Direction::Response);
    let mut problem = schemas.named["Refused"].clone();
    merge(
        &mut problem,
        object(
            "An error, as an RFC 9457 problem document.",
            [
                ("type", string(), "A URI that identifies the error code."),
                ("title", string(), "A short summary of the error code."),
                ("status", uint32(), "The HTTP status."),
            ],
        ),
    );
    let mut tenant = constraints::field("AuditRequest", "tenant");
    merge(&mut tenant, string());
    let audit = object(
        "Reads an audit log.",
        [
            (
                "tenant",
                tenant,
                "Default: the credential's tenant, or the cluster's own log with the `cluster` permission.",
            ),
            ("from_seq", uint64(), "The first sequence number to return. Default: 1."),
            ("page_size", uint32(), "Events per page: 100 by default, capped at 1,000."),
        ],
    );
    let page = object(
        "A page of an audit log.",
        [
            ("events", array(reference("AuditEvent")), "The events, oldest first."),
            ("head", nullable(reference("AuditHead")), "The end of the hash chain."),
            ("next_seq", nullable(uint64()), "The `from_seq` of the next page. Null on the last page."),
            ("index", uint64(), "The log position that the answer reflects."),
        ],
    );
    let detail = json!({"type": ["object", "null"], "properties": {"text": string()}});
    let event = object(
        "An entry of an audit log.",
        [
            ("seq", uint64(), "The sequence number."),
            ("position", uint64(), "The log position."),
            ("at", reference("Timestamp"), "When it happened."),
            ("kind", string(), "What happened, such as `resolved` or `policy_set`."),
            ("tenant", nullable(string()), "Null in the cluster's own log."),
            ("record_hash", nullable(string()), "The keyed hash of the record or operation concerned."),
            ("actor", nullable(string()), "Who did it."),
            ("detail", detail, "The justification, reason or change, in the member `text`."),
            ("previous", string(), "The hash of the previous entry, in hex."),
            ("hash", string(), "The SHA-256 of `row`, in hex."),
            ("row", reference("Base64"), "The entry as stored."),
        ],
    );
    let key = json!({"type": "object", "properties": {"id": uint32(), "key": reference("Base64")}});
    let head = object(
        "The end of an audit log's hash chain.",
        [
            ("tenant", nullable(string()), "Null in the cluster's own log."),
            ("seq", uint64(), "The last sequence number."),
            ("hash", string(), "The last hash, in hex."),
            ("at", nullable(reference("Timestamp")), "The time of the last entry."),
            ("data_keys", array(key), "The wrapped data keys that encrypt the entries, each with `id` and `key`."),
        ],
    );
    for (name, mut schema) in [("Problem", problem), ("AuditAnswer", page), ("AuditEvent", event), ("AuditHead", head)]
    {
        schema.sort_all_objects();
        schema["required"] = schema["properties"].as_object().unwrap().keys().cloned().collect();
        schemas.named.insert(name.to_owned(), schema);
    }
    schemas.named.insert("AuditRequest".to_owned(), request_object(audit));

    let base64 = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";
    for (name, rule, value, description) in [
        ("Uint64", "pattern", &*uint64_pattern(), "An unsigned 64-bit integer as a decimal string, such as `\"42\"`."),
        ("Base64", "pattern", base64, "Bytes in standard base64, with padding."),
        ("Timestamp", "format", "date-time", "An RFC 3339 time from 1970 on, such as `2026-01-31T09:30:00.000Z`."),
    ] {
        schemas.named.insert(name.to_owned(), json!({"type": "string", rule: value, "description": description}));
    }
}

/// Matches exactly the decimal numbers up to `u64::MAX`.
fn uint64_pattern() -> String {
    let max = u64::MAX.to_string();
    let digits = max.bytes().enumerate().skip(1).filter(|(_, digit)| *digit > b'0');
    let below = digits.map(|(at, digit)| format!("{}[0-{}][0-9]{{{}}}", &max[..at], digit - b'1', max.len() - at - 1));
    format!("^(0|[1-9][0-9]{{0,18}}|{}|{max})$", below.collect::<Vec<_>>().join("|"))
}

fn object<const N: usize>(description: &str, members: [(&str, Value, &str); N]) -> Value {
    let members = members.map(|(name, mut schema, description)| {
        schema["description"] = description.into();
        (name.to_owned(), schema)
    });
    json!({"type": "object", "description": description, "properties": Map::from_iter(members)})
}
