//! Encodes answers as JSON. The mapping of protobuf messages is derived in [`semel_proto::json`].

use base64::{Engine as _, engine::general_purpose::STANDARD};
use semel_core::{id::hex, json::Json, limits};
use semel_proto::{json, v1};
use semel_records::data::Wrapped;
use serde::Serialize;

use super::moment_text;
use crate::service::answer::{AuditAnswer, AuditEvent, AuditHead};

/// The JSON form that the HTTP API sends.
#[cfg_attr(not(feature = "test-util"), expect(unreachable_pub))]
pub trait ToJson: Serialize + Sized {
    /// As compact text.
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(limits::JSON_BYTES_USUAL);
        json::write(self, &mut out);
        out
    }

    /// As a tree.
    fn to_json(&self) -> Json {
        Json::parse(&self.to_bytes()).expect("an answer is valid JSON")
    }
}

impl<T: Serialize> ToJson for T {}

/// The answer of a route.
pub(super) trait Answer: Serialize {
    /// The size of its outcomes and kept requests, which are its only large parts.
    fn outcome_bytes(&self) -> usize {
        0
    }
}

impl Answer for v1::OwnerAnswer {}
impl Answer for v1::ListAnswer {}
impl Answer for v1::HistoryAnswer {}
impl Answer for v1::OpenKeysAnswer {}
impl Answer for v1::WakeAnswer {}
impl Answer for v1::DescribeAnswer {}
impl Answer for v1::PolicyAnswer {}
impl Answer for v1::TokenAnswer {}
impl Answer for v1::ListTokensAnswer {}

fn body_bytes(outcome: Option<&v1::Outcome>) -> usize {
    outcome.and_then(|outcome| outcome.body.as_ref()).map_or(0, |body| body.len())
}

impl Answer for v1::ClaimAnswer {
    fn outcome_bytes(&self) -> usize {
        body_bytes(self.outcome.as_ref())
    }
}

impl Answer for v1::Record {
    fn outcome_bytes(&self) -> usize {
        body_bytes(self.outcome.as_ref()) + self.kept_request().len()
    }
}

impl Answer for v1::DueAnswer {
    fn outcome_bytes(&self) -> usize {
        self.records.iter().map(Answer::outcome_bytes).sum()
    }
}

impl Answer for v1::StatusAnswer {
    fn outcome_bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Answer::outcome_bytes)
    }
}

impl Answer for v1::BatchAnswer {
    fn outcome_bytes(&self) -> usize {
        let bytes = |item: &v1::ItemAnswer| match &item.answer {
            Some(v1::item_answer::Answer::Claim(own)) => own.outcome_bytes(),
            Some(v1::item_answer::Answer::Get(own)) => own.outcome_bytes(),
            _ => 0,
        };
        self.items.iter().map(bytes).sum()
    }
}

/// The answer of `/v1/investigate`.
#[derive(Serialize)]
pub(super) struct Investigated {
    #[serde(flatten)]
    pub(super) record: v1::Record,
    pub(super) owner_may_act_ms: u32,
}

/// A page of the audit log, which has no protobuf message.
pub(super) fn audit(page: &AuditAnswer) -> Json {
    Json::object([
        ("events", Json::Array(page.events.iter().map(audit_event).collect())),
        ("head", page.head.as_ref().map(audit_head).into()),
        ("next_seq", page.next_seq.map(Json::u64_text).into()),
        ("index", Json::u64_text(page.index.0)),
    ])
}

pub(super) fn audit_event(event: &AuditEvent) -> Json {
    Json::object([
        ("seq", Json::u64_text(event.seq)),
        ("position", Json::u64_text(event.position.0)),
        ("at", moment_text(event.at).into()),
        ("kind", event.kind.as_str().into()),
        ("tenant", event.tenant.as_ref().map(|tenant| tenant.as_str()).into()),
        ("record_hash", event.record.map(|record| record.to_string()).into()),
        ("actor", event.actor.as_deref().into()),
        ("detail", event.detail.as_deref().map(|text| Json::object([("text", text.into())])).into()),
        ("previous", hex(&event.previous).into()),
        ("hash", hex(&event.hash).into()),
        ("row", STANDARD.encode(&event.row).into()),
    ])
}

fn audit_head(head: &AuditHead) -> Json {
    Json::object([
        ("tenant", head.tenant.as_ref().map(|tenant| tenant.as_str()).into()),
        ("seq", Json::u64_text(head.seq)),
        ("hash", hex(&head.hash).into()),
        ("at", head.at.map(moment_text).into()),
        ("data_keys", Json::Array(head.data_keys.iter().map(data_key).collect())),
    ])
}

/// A wrapped data key: the big-endian u32 id of the wrapping key, then the bytes.
fn data_key((id, key): &(u32, Wrapped)) -> Json {
    let wrapped = [&key.wrapping_id.to_be_bytes()[..], &key.bytes.0].concat();
    Json::object([("id", (*id).into()), ("key", STANDARD.encode(wrapped).into())])
}
