//! Validates the recovery options. The state machine checks how they combine.

use semel_core::{
    json::Json,
    refusal::{Code, Refusal},
};
use semel_proto::v1;
use semel_records::data::{Basis, KEPT_REQUEST_BYTES_MAX, OnFailure, SERVICE_BYTES_MAX, SERVICES_MAX};

use crate::service::request::{OPEN_KEYS_MAX, OpenKeysRequest, Payload};

pub(super) fn on_failure(value: Option<i32>) -> Result<Option<OnFailure>, Refusal> {
    match value.unwrap_or_default().try_into() {
        Ok(v1::OnFailure::Unspecified) => Ok(None),
        Ok(v1::OnFailure::Hold) => Ok(Some(OnFailure::Hold)),
        Ok(v1::OnFailure::Resend) => Ok(Some(OnFailure::Resend)),
        Ok(v1::OnFailure::Retry) => Ok(Some(OnFailure::Retry)),
        Ok(v1::OnFailure::Receipt) => Ok(Some(OnFailure::Receipt)),
        Err(_) => Err(Refusal::invalid("on_failure must be hold, resend, retry or receipt")),
    }
}

pub(super) fn basis(value: Option<i32>) -> Result<Option<Basis>, Refusal> {
    match value.unwrap_or_default().try_into() {
        Ok(v1::Basis::Unspecified) => Ok(None),
        Ok(v1::Basis::Receipt) => Ok(Some(Basis::Receipt)),
        Ok(v1::Basis::AdoptedReceipt) => Ok(Some(Basis::AdoptedReceipt)),
        Err(_) => Err(Refusal::invalid("basis must be receipt or adopted_receipt")),
    }
}

fn is_service_or_empty(name: &str) -> bool {
    name.len() <= SERVICE_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'*')
}

pub(super) fn service(name: String) -> Result<String, Refusal> {
    if name.is_empty() || !is_service_or_empty(&name) {
        return Err(Refusal::invalid(format!(
            "service must be 1 to {SERVICE_BYTES_MAX} bytes of printable ASCII without `*` or spaces, such as checkout"
        )));
    }
    Ok(name)
}

pub(super) fn services(patterns: Vec<String>) -> Result<Vec<String>, Refusal> {
    let is_valid = |pattern: &String| is_service_or_empty(pattern.strip_suffix('*').unwrap_or(pattern));
    if patterns.len() > SERVICES_MAX || !patterns.iter().all(is_valid) {
        return Err(Refusal::invalid(format!(
            "services takes up to {SERVICES_MAX} names, each up to {SERVICE_BYTES_MAX} bytes of printable ASCII \
             without spaces; `*` is allowed only at the end"
        )));
    }
    Ok(patterns)
}

pub(super) fn kept_request(text: String) -> Result<Payload, Refusal> {
    json_text("kept_request", text, KEPT_REQUEST_BYTES_MAX)
}

pub(super) fn json_text(field: &str, text: String, bytes_max: usize) -> Result<Payload, Refusal> {
    if text.len() > bytes_max {
        let detail = format!("{field} is {} bytes long; at most {bytes_max} are allowed", text.len());
        return Err(Refusal::new(Code::RequestTooLarge, detail));
    }
    let not_json = |error| Refusal::invalid(format!("{field} must be a string that holds JSON text: {error}"));
    Json::parse(text.as_bytes()).map_err(|error| not_json(crate::http::syntax::describe(text.as_bytes(), &error)))?;
    Ok(Payload(text.into()))
}

impl TryFrom<v1::OpenKeysRequest> for OpenKeysRequest {
    type Error = Refusal;

    fn try_from(m: v1::OpenKeysRequest) -> Result<Self, Refusal> {
        let count = m.downstream_keys.len();
        if count > OPEN_KEYS_MAX {
            let detail = format!("downstream_keys has {count} entries; at most {OPEN_KEYS_MAX} are allowed");
            return Err(Refusal::invalid(detail));
        }
        Ok(Self(m.downstream_keys))
    }
}
