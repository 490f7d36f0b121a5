//! The server's validation rules for requests, which protobuf cannot express. `tests/api` checks them against a node.

use semel_api::{
    auth::Permission,
    service::{
        cancel::key_status::FORMERLY_MAX, command::terms::AUTOMATIC_LABELS, describe::DESCRIBED_MAX,
        durable::due::OPERATIONS_MAX, read::search::FIND_BYTES_MAX, request::OPEN_KEYS_MAX,
    },
};
use semel_core::limits::*;
use semel_records::data::{ITEMS_LIMIT_MAX, KEPT_REQUEST_BYTES_MAX, SERVICE_BYTES_MAX, SERVICES_MAX, WAIT_MS_MAX};
use serde_json::{Value, json};

fn text(min: usize, max: usize) -> Value {
    json!({"minLength": min, "maxLength": max})
}

fn ascii(min: usize, max: usize) -> Value {
    json!({"minLength": min, "maxLength": max, "pattern": "^[ -~]*$"})
}

/// A string that neither starts nor ends with white space.
fn string(is_optional: bool, mut rules: Value) -> Value {
    rules["not"] = json!({"type": "string", "pattern": r"^[\s\x85]|[\s\x85]$"});
    rules["type"] = if is_optional { json!(["string", "null"]) } else { json!("string") };
    rules
}

fn range(min: u32, max: u32) -> Value {
    json!({"minimum": min, "maximum": max})
}

pub(crate) fn field(message: &str, name: &str) -> Value {
    match (message, name) {
        ("DescribeRequest", "records") => json!({"minItems": 1, "maxItems": DESCRIBED_MAX}),
        ("FindRequest", "principal") => json!({}),
        ("FindRequest", "text") => text(1, FIND_BYTES_MAX),
        ("StatusRequest" | "CancelRequest" | "WakeRequest" | "ResultRequest", "formerly") => {
            json!({"maxItems": FORMERLY_MAX, "items": ascii(1, OPERATION_BYTES_MAX)})
        }
        // The server derives the stored names from a user's id and a request's path, so these may be any text.
        ("StatusRequest" | "CancelRequest" | "WakeRequest", "record") => json!({
            "$ref": null,
            "type": "object",
            "additionalProperties": false,
            "required": ["operation", "key"],
            "properties": {
                "tenant": string(true, field("RecordId", "tenant")),
                "principal": string(true, json!({})),
                "operation": string(false, json!({"anyOf": [field("RecordId", "operation"), {"pattern": "^[A-Za-z]+ /"}]})),
                "key": string(false, field("RecordId", "key")),
            },
            "examples": self::message("RecordId")["examples"],
        }),
        (_, "tenant") => json!({"maxLength": TENANT_BYTES_MAX, "pattern": "^[a-z0-9._-]*$"}),
        (_, "principal") => ascii(0, PRINCIPAL_BYTES_MAX),
        (_, "operation") => ascii(1, OPERATION_BYTES_MAX),
        (_, "key") => ascii(1, KEY_BYTES_MAX),
        ("Label", "name") => text(1, LABEL_NAME_BYTES_MAX),
        ("Label", "value") => text(1, LABEL_VALUE_BYTES_MAX),
        (_, "name") => ascii(1, CHECKPOINT_NAME_BYTES_MAX),
        (_, "content_type") => ascii(1, CONTENT_TYPE_BYTES_MAX),
        (_, "actor") => text(1, ACTOR_BYTES_MAX),
        ("SteerRequest", "reason") => {
            json!({"minLength": 1, "maxLength": STATEMENT_BYTES_MAX, "pattern": r"[^\s\x85]"})
        }
        ("SteerRequest", "unknown_items") => json!({"enum": ["run", "hold", null]}),
        ("ItemOf", "limit") => range(1, ITEMS_LIMIT_MAX),
        ("StepOf", "finished_after") => json!({"pattern": "^([0-9a-fA-F]{32})?$"}),
        ("RevokeTokenRequest", "reason") => text(1, STATEMENT_BYTES_MAX),
        (_, "reason" | "note") => text(0, STATEMENT_BYTES_MAX),
        (_, "evidence") => text(1, STATEMENT_BYTES_MAX),
        (_, "attempt_id" | "request_id" | "within") => json!({"format": "uuid"}),
        (_, "service") => json!({"minLength": 1, "maxLength": SERVICE_BYTES_MAX, "pattern": "^[!-)+-~]*$"}),
        (_, "services") => {
            json!({"maxItems": SERVICES_MAX, "items": {"pattern": format!("^[!-)+-~]{{0,{SERVICE_BYTES_MAX}}}[*]?$")}})
        }
        (_, "kept_request") => json!({"minLength": 1, "maxLength": KEPT_REQUEST_BYTES_MAX}),
        (_, "context") => text(1, 8 << 10),
        (_, "supports") => json!({"maxItems": 16}),
        (_, "ending") => json!({"enum": ["keep", "hand_over", "hold", "wait", null]}),
        (_, "needs_level") => range(0, semel_records::data::FEATURE_LEVEL),
        (_, "settles_after_ms") => range(1, WAIT_MS_MAX),
        (_, "later_ms" | "retry_after_ms") => range(0, WAIT_MS_MAX),
        ("SuspendRequest", "data") => text(1, 16 << 10),
        (_, "downstream_keys") => json!({"maxItems": OPEN_KEYS_MAX}),
        ("Policy", "resend_for_s" | "attempts_max") => range(1, u32::MAX),
        ("Policy", "on_failure") => json!({"$ref": null, "type": "string", "enum": ["hold", "resend", "retry"]}),
        (_, "cursor") => json!({"minLength": 1}),
        (_, "scheme") => json!({"minimum": 1}),
        ("StepRead", "fingerprints") => json!({"minItems": 1, "maxItems": FINGERPRINTS_MAX, "uniqueItems": true}),
        (_, "reached") => json!({"maxItems": semel_api::service::request::REACHED_MAX}),
        (_, "reads") => json!({"maxItems": 16}),
        (_, "fingerprints") => json!({"maxItems": FINGERPRINTS_MAX, "uniqueItems": true}),
        (_, "formerly") => json!({"maxItems": FORMER_IDENTITIES_MAX}),
        (_, "items") => json!({"maxItems": BATCH_ITEMS_MAX}),
        (_, "ignore") => json!({"maxItems": FINGERPRINT_IGNORE_MAX, "items": {"pattern": "^/([^~]|~[01])*$"}}),
        (_, "replaced_labels") => json!({"maxItems": semel_records::data::WAKE_TERMS_MAX}),
        (_, "labels") => json!({
            "maxProperties": LABELS_MAX,
            "propertyNames": text(1, LABEL_NAME_BYTES_MAX),
            "additionalProperties": text(1, LABEL_VALUE_BYTES_MAX),
        }),
        (_, "headers") => json!({
            "maxProperties": OUTCOME_HEADERS_MAX,
            "propertyNames": {"pattern": "^[A-Za-z0-9!#$%&'*+.^_`|~-]+$"},
            "additionalProperties": {"pattern": r"^[^\x00-\x08\x0a-\x1f\x7f]*$"},
        }),
        ("ListRequest", "state") => {
            json!({"$ref": null, "type": "string", "enum": ["in_progress", "indeterminate", "completed", "expired"]})
        }
        ("Policy", "lease_ms_default" | "lease_ms_max") => range(LEASE_MS_MIN, LEASE_MS_LIMIT),
        ("Policy", "replay_s" | "evidence_s" | "replay_s_max" | "evidence_s_max") => range(0, WINDOW_S_LIMIT),
        ("Policy", "wait_ms_max") => range(0, WAIT_MS_LIMIT),
        ("Policy", "effect_ms_max") => range(0, LEASE_MS_LIMIT),
        ("Policy", "outcome_bytes_max") => range(0, OUTCOME_BYTES_MAX),
        ("Policy", "checkpoint_bytes_max") => range(0, CHECKPOINT_BYTES_MAX),
        ("Policy", "key_bytes_min") => range(0, KEY_BYTES_MAX as u32),
        ("DueRequest", "operations") => {
            json!({"minItems": 1, "maxItems": OPERATIONS_MAX, "items": ascii(1, OPERATION_BYTES_MAX)})
        }
        (_, "operations") => json!({"maxItems": OPERATION_PATTERNS_MAX, "items": ascii(1, OPERATION_BYTES_MAX)}),
        (_, "permissions") => {
            let words = Permission::ALL.map(Permission::as_str);
            json!({"minItems": 1, "items": {"enum": words}})
        }
        (_, "ttl_s") => range(1, TOKEN_TTL_S_MAX),
        (_, "token") => json!({"pattern": r"^(semel_[a-z2-7]{16}\.[a-z2-7]{51}[aq])?$"}),
        (_, "token_id") => json!({"pattern": "^[a-z2-7]{16}$"}),
        _ => json!({}),
    }
}

/// Required members, rules that involve several members, and examples.
pub(crate) fn message(name: &str) -> Value {
    let unset = json!({"type": "null"});
    let not_both = |a: &str, b: &str| json!([{"properties": {a: unset}}, {"properties": {b: unset}}]);
    let record = json!({"operation": "charge", "key": "5d0c7a9e-41f3-4b68-9c27-e8a1b3f60d94"});
    match name {
        "RecordId" => json!({"required": ["operation", "key"], "examples": [record]}),
        "StepOf" | "ItemOf" => json!({"required": ["record", "fence"]}),
        "StepRead" => json!({"required": ["record", "fingerprints", "outcome"]}),
        "StepResult" => json!({"required": ["record", "fence", "outcome"]}),
        "DueRequest" => json!({"required": ["operations"]}),
        "SteerRequest" => json!({"required": ["record", "reason"], "anyOf": [
            {"properties": {"unknown_items": unset}},
            {"properties": {"skip_steps": {"enum": [false, null]}}},
        ]}),
        "ResultRequest" => json!({"required": ["record"]}),
        "WakeRequest" => json!({
            "anyOf": [
                {"required": ["record"], "properties": {"tenant": unset, "labels": {"maxProperties": 0}}},
                {
                    "required": ["labels"],
                    "not": {"required": ["record"]},
                    "properties": {
                        "formerly": {"maxItems": 0},
                        "labels": {
                            "type": "object",
                            "minProperties": 1,
                            "maxProperties": 1,
                            "propertyNames": {"not": {"enum": AUTOMATIC_LABELS}},
                        },
                    },
                },
            ],
            "examples": [{"labels": {"payment": "pi_3Nx"}}],
        }),
        "FormerIdentity" => json!({"required": ["operation", "key"]}),
        "Fingerprint" => json!({"required": ["scheme", "digest"]}),
        "Label" => json!({"required": ["name", "value"]}),
        "Outcome" => json!({
            "required": ["status"],
            "anyOf": not_both("body", "body_text"),
            "examples": [{"status": 201, "body_text": "paid"}],
        }),
        "ClaimRequest" => json!({
            "required": ["record"],
            "oneOf": [
                {"required": ["request"], "properties": {"fingerprints": {"maxItems": 0}}},
                {
                    "required": ["fingerprints"],
                    "not": {"required": ["request"]},
                    "properties": {"fingerprints": {"type": "array", "minItems": 1}, "ignore": {"maxItems": 0}},
                },
            ],
            "examples": [{"record": record, "request": {"amount": 100}}],
        }),
        "BeginRequest" | "RenewRequest" | "ReleaseRequest" | "SuspendRequest" => {
            json!({"required": ["record", "fence"]})
        }
        "CheckpointRequest" => json!({"required": ["record", "fence", "name"]}),
        "CompleteRequest" => json!({"required": ["record", "fence", "outcome"], "anyOf": [
            {"properties": {"claim": unset, "proof": unset}},
            {"required": ["claim", "proof"], "properties": {"claim": {"type": "object"}, "proof": {"type": "string"}}},
        ]}),
        "StatusRequest" | "CancelRequest" => json!({"required": ["record"]}),
        "FindRequest" => json!({"required": ["text"]}),
        "DescribeRequest" => json!({
            "required": ["records"],
            "if": {"required": ["detailed"], "properties": {"detailed": {"const": true}}},
            "then": {"properties": {"records": {"maxItems": 1}}},
        }),
        "GetRequest" | "InvestigateRequest" | "ForgetRequest" | "HistoryRequest" => json!({"required": ["record"]}),
        "ResolveRequest" => {
            let case = |verdict: &str, required: &str, outcome: &str, time: &str| {
                json!({"required": [required], "properties": {
                    "verdict": {"const": verdict}, "outcome": {"type": outcome}, "check_again_at": {"type": time},
                }})
            };
            json!({"required": ["record", "version", "verdict", "evidence"], "oneOf": [
                case("completed", "outcome", "object", "null"),
                case("no_effect", "verdict", "null", "null"),
                case("unknown", "check_again_at", "null", "string"),
            ]})
        }
        "Item" => {
            let kinds = ["claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "get"];
            json!({"oneOf": kinds.map(|kind| json!({"required": [kind], "properties": {kind: {"type": "object"}}}))})
        }
        "CreateTokenRequest" => json!({
            "required": ["permissions"],
            "anyOf": not_both("ttl_s", "expires_at"),
            "oneOf": [
                {"properties": {"permissions": {"items": {"const": "cluster"}}, "tenant": {"maxLength": 0}}},
                {"required": ["operations"], "properties": {
                    "permissions": {"items": {"not": {"const": "cluster"}}},
                    "operations": {"type": "array", "minItems": 1},
                }},
            ],
        }),
        "RevokeTokenRequest" => json!({"required": ["token_id", "reason"]}),
        _ => json!({}),
    }
}
