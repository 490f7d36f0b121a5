//! Checks that whoever gets the outcome of a verdict can use it. It is final, so a typing error would stay for good.

use std::ops::RangeInclusive;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::HeaderValue;
use semel_core::{json::Json, refusal::Refusal};

use crate::service::{
    answer::Record,
    request::{Outcome, route},
};

/// The header of an outcome that is not meant to be replayed.
pub(super) const NOT_STORED: &str = "semel-not-stored";
/// The statuses that HTTP defines for a final response.
const STATUSES: RangeInclusive<i32> = 200..=599;
/// The statuses that the proxy and the middleware replay.
const REPLAYED_STATUSES: RangeInclusive<i32> = 200..=999;

/// Who reads a record's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// The proxy or a middleware, which answers a retry with it.
    Route,
    /// An SDK, which returns it as the value of a step, an item or a durable function.
    Sdk,
    /// The application's own code, whose protocol Semel doesn't know.
    Other,
}

impl Reader {
    /// The reader of this record's outcome.
    pub fn of(record: &Record) -> Self {
        let recovery = &record.recovery;
        let is_read_by_sdk = recovery.is_durable || recovery.step_of.is_some() || recovery.step_count.is_some();
        let method = record.labels.as_map().get("method").map(String::as_str);
        Self::named(record.id.operation.as_str(), method, is_read_by_sdk)
    }

    /// A route may have any name, but the proxy and every middleware label a request with its `method`.
    pub fn named(operation: &str, method: Option<&str>, is_read_by_sdk: bool) -> Self {
        let is_http = matches!(method, Some("GET" | "POST" | "PUT" | "PATCH" | "DELETE"));
        match is_read_by_sdk {
            true => Self::Sdk,
            false if is_http || route(operation).is_some() => Self::Route,
            false => Self::Other,
        }
    }

    /// Checks an outcome that a person has written.
    ///
    /// # Errors
    /// `invalid_argument`, which says what to correct.
    pub fn check(self, outcome: &Outcome) -> Result<(), Refusal> {
        match self {
            Self::Route => check_head(outcome, STATUSES).and_then(|()| check_body(outcome)),
            Self::Sdk => check_value(outcome),
            Self::Other => Ok(()),
        }
    }

    /// Checks a resolver's outcome. That may be the copy of a real one, as in a receipt, which is right however odd.
    pub(super) fn check_copy(self, outcome: &Outcome) -> Result<(), Refusal> {
        let is_json = outcome.content_type.as_ref().is_none_or(|kind| kind.to_ascii_lowercase().contains("json"));
        match self {
            Self::Route => check_head(outcome, REPLAYED_STATUSES),
            Self::Sdk if is_json => check_value(outcome),
            Self::Sdk | Self::Other => Ok(()),
        }
    }
}

fn check_head(outcome: &Outcome, statuses: RangeInclusive<i32>) -> Result<(), Refusal> {
    let headers = outcome.headers.as_map();
    if headers.contains_key(NOT_STORED) {
        return Ok(());
    }
    if !statuses.contains(&outcome.status) {
        let (lowest, highest) = statuses.into_inner();
        return Err(Refusal::invalid(format!(
            "retries get this response, so its status must be an HTTP status from {lowest} to {highest}, such as 201"
        )));
    }
    if !headers.iter().all(|(name, value)| is_replayable(name, value)) {
        return Err(Refusal::invalid(
            "a header that starts with semel-bytes- or semel-trailer- must go on with a name, and the first needs a \
             header's value in base64",
        ));
    }
    Ok(())
}

/// Two prefixes mark the stored headers that a replay decodes.
fn is_replayable(name: &str, value: &str) -> bool {
    let raw = name.strip_prefix("semel-bytes-");
    let is_decoded = || STANDARD.decode(value).is_ok_and(|bytes| HeaderValue::from_bytes(&bytes).is_ok());
    !matches!(raw.unwrap_or(name), "" | "semel-trailer-") && (raw.is_none() || is_decoded())
}

fn check_body(outcome: &Outcome) -> Result<(), Refusal> {
    if outcome.content_type.as_ref().is_some_and(|kind| !kind.is_empty() && !kind.contains('/')) {
        return Err(Refusal::invalid("retries get this content type, so it must be one such as application/json"));
    }
    let body = &outcome.body.0;
    if body.is_empty() {
        return Ok(());
    }
    if matches!(outcome.status, 204 | 304) {
        return Err(Refusal::invalid("a response with status 204 or 304 has no body; remove it, or change the status"));
    }
    let kind = outcome.content_type.as_deref().and_then(|kind| kind.split(';').next()).unwrap_or_default();
    let kind = kind.trim().to_ascii_lowercase();
    let is_json = kind.ends_with("/json") || kind.ends_with("+json");
    if is_json
        && !outcome.headers.as_map().contains_key("content-encoding")
        && let Err(error) = Json::parse(body)
    {
        return Err(Refusal::invalid(format!(
            "the content type says JSON, but the body is not JSON (byte {}: {}); correct one of them",
            error.offset(),
            error.kind()
        )));
    }
    Ok(())
}

/// The SDKs read JSON whatever the content type says, and take an empty body for no value.
fn check_value(outcome: &Outcome) -> Result<(), Refusal> {
    if !outcome.body.0.is_empty() && Json::parse(&outcome.body.0).is_err() {
        return Err(Refusal::invalid(
            "the result of a step or a durable function must be JSON, in which text has double quotes, as in \"ch_1\"; \
             correct it, and resolve it again",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::request::{Headers, Payload};

    fn outcome(status: i32, kind: &str, body: &'static str, header: Option<(&str, &str)>) -> Outcome {
        let headers = header.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Outcome {
            status,
            headers: Headers::parse(headers.into_iter().collect()).unwrap(),
            content_type: Some(kind.to_owned()),
            body: Payload(body.into()),
            valid_until: None,
        }
    }

    #[test]
    fn a_resolver_may_copy_what_a_person_may_not_type() {
        let odd = [
            (Reader::Route, outcome(999, "text/plain", "denied", None)),
            (Reader::Route, outcome(200, "application/json", "{", None)),
            (Reader::Route, outcome(204, "text/plain", "unsent", None)),
            (Reader::Sdk, outcome(200, "text/plain", "ch_1", None)),
        ];
        for (reader, outcome) in odd {
            assert!(reader.check_copy(&outcome).is_ok() && reader.check(&outcome).is_err(), "{outcome:?}");
        }
        assert!(Reader::Route.check_copy(&outcome(20, "text/plain", "", None)).is_err());
    }

    #[test]
    fn only_a_body_that_claims_to_be_plain_json_is_parsed() {
        let accepted = [
            outcome(200, "application/x-ndjson", "{}\n{}", None),
            outcome(200, "application/json", "\x1f", Some(("content-encoding", "gzip"))),
            outcome(201, "application/json", "", None),
            outcome(0, "application/json", "", Some((NOT_STORED, "true"))),
        ];
        for outcome in accepted {
            assert!(Reader::Route.check(&outcome).is_ok(), "{outcome:?}");
        }
    }

    #[test]
    fn a_label_named_method_makes_no_route_of_a_payment() {
        assert_eq!(Reader::named("charge", Some("card"), false), Reader::Other);
        assert_eq!(Reader::named("charge", Some("POST"), false), Reader::Route);
        assert_eq!(Reader::named("POST /checkout", Some("POST"), true), Reader::Sdk);
    }
}
