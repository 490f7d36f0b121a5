//! From an upstream's answer to an outcome, and back to an answer.
//!
//! What is recorded of a head is a list of allowed fields and what the route adds. Never recorded: cookies, which are one
//! caller's; credentials' challenges; counters of rates; the date; whatever is of one connection.

use std::{collections::BTreeMap, time::SystemTime};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use semel_client::Outcome;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::protocol::{
    body::{self, Body},
    encoding::Accepted,
    grpc, identity,
    route::Route,
    rules,
};

/// Says that an answer was given before.
pub const IDEMPOTENT_REPLAYED: HeaderName = HeaderName::from_static(rules::HEADER_REPLAYED);
/// Says when.
pub const COMPLETED_AT: HeaderName = HeaderName::from_static(rules::HEADER_COMPLETED_AT);
/// What begins so is the proxy's own: clients can't send it, and of outcomes it is what no caller is shown.
pub const OWN_PREFIX: &str = rules::HEADER_OWN_PREFIX;

/// CGI-style servers read `Semel_Fence` as `Semel-Fence`.
pub(crate) fn is_own(name: &HeaderName) -> bool {
    name.as_str().starts_with(OWN_PREFIX) || name.as_str().starts_with("semel_")
}

/// Removes the headers that only the proxy may send.
pub(crate) fn drop_own(headers: &mut HeaderMap) {
    let own: Vec<HeaderName> = headers.keys().filter(|name| is_own(name)).cloned().collect();
    own.iter().for_each(|name| drop(headers.remove(name)));
}

/// Lets a page on another origin read Semel's headers, beside those that the response lists already.
pub(crate) fn expose(response: &mut HeaderMap) {
    let own = rules::REPLAY_EXPOSED.as_bytes();
    let mut lists: Vec<_> =
        response.get_all(header::ACCESS_CONTROL_EXPOSE_HEADERS).iter().map(HeaderValue::as_bytes).collect();
    if !lists.iter().any(|list| list.ends_with(own)) {
        lists.push(own);
    }
    if let Ok(list) = HeaderValue::from_bytes(&lists.join(&b", "[..])) {
        response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, list);
    }
}

/// Whether a field can be recorded, if a route says so.
pub fn is_recordable(name: &HeaderName) -> bool {
    !rules::REPLAY_NEVER.contains(&name.as_str()) && !name.as_str().starts_with(OWN_PREFIX)
}

/// Whether the client reads the response as it arrives. `X-Accel-Buffering: no` is how services tell nginx the same.
pub(crate) fn is_stream(head: &response::Parts) -> bool {
    let has_body = head.status.is_success()
        && head.status != StatusCode::NO_CONTENT
        && head.headers.get(header::CONTENT_LENGTH).is_none_or(|length| length != "0");
    has_body
        && (identity::media_type(&head.headers).is_some_and(|kind| rules::REPLAY_STREAM_TYPES.contains(&kind.as_str()))
            || head.headers.get("x-accel-buffering").is_some_and(|value| value == "no"))
}

/// What of an answer is recorded.
#[derive(Clone, Debug)]
pub(crate) struct Recording {
    /// Fields beyond those that always are.
    pub more: Vec<HeaderName>,
    /// Where the request came from.
    pub origin: Option<HeaderValue>,
    pub accepted: Accepted,
}

impl Recording {
    pub(crate) fn new(route: &Route, request: &HeaderMap) -> Self {
        Self {
            more: route.record_headers.clone(),
            origin: request.get(header::ORIGIN).cloned(),
            accepted: Accepted::of(request),
        }
    }

    /// The outcome of an answer with this body; without one, its replay says that it isn't kept.
    pub(crate) fn outcome(&self, head: &response::Parts, body: Option<Bytes>, trailers: Option<&HeaderMap>) -> Outcome {
        let status = i32::from(head.status.as_u16());
        let whole = body.and_then(|body| {
            let fields =
                self.fields(head, trailers, rules::REPLAY_IF_ROOM).or_else(|| self.fields(head, trailers, &[]))?;
            Some(fields.body(body))
        });
        whole.unwrap_or_else(|| Outcome::new(status).header(rules::OUTCOME_NOT_STORED, "true"))
    }

    /// Status and fields; none where they are more than an outcome holds.
    fn fields(
        &self,
        head: &response::Parts,
        trailers: Option<&HeaderMap>,
        optional: &[&'static str],
    ) -> Option<Outcome> {
        let mut fields = BTreeMap::new();
        if !self.accepted.allows(&head.headers) {
            fields.insert(rules::OUTCOME_FIXED_ENCODING.to_owned(), "true".to_owned());
        }
        // A recorded `true` would make SDKs fetch the same replay again and again.
        let no_retry = rules::HEADER_SHOULD_RETRY
            .iter()
            .filter(|name| head.headers.get(**name).is_some_and(|value| value == "false"));
        let always = rules::REPLAY_ALWAYS
            .iter()
            .chain(rules::REPLAY_SAME_ORIGIN)
            .chain(optional)
            .chain(no_retry)
            .map(|name| HeaderName::from_static(name));
        for name in always.chain(self.more.iter().filter(|name| is_recordable(name)).cloned()) {
            let Some(value) = joined(&head.headers, &name).map(|value| without_session_ids(&value)) else { continue };
            match text(&value) {
                Some(text) => fields.insert(name.as_str().to_owned(), text),
                None => fields.insert(format!("{}{name}", rules::RAW_HEADER_PREFIX), STANDARD.encode(value)),
            };
        }
        // Of gRPC the status stands behind the body; of everything else a replay ends with its body.
        let trailers = trailers.filter(|_| grpc::is_grpc(&head.headers));
        for name in trailers.into_iter().flat_map(HeaderMap::keys) {
            let value = text(&joined(trailers?, name)?)?;
            fields.insert(format!("{}{name}", rules::OUTCOME_TRAILER_PREFIX), value);
        }
        if let Some(origin) = &self.origin {
            fields.insert(rules::OUTCOME_ORIGIN.to_owned(), text(origin.as_bytes())?);
        }
        let bytes: usize = fields.iter().map(|(name, value)| name.len() + value.len()).sum();
        if fields.len() > rules::LIMIT_OUTCOME_HEADERS || bytes > rules::LIMIT_OUTCOME_HEADER_BYTES {
            return None;
        }
        let mut outcome = Outcome::new(i32::from(head.status.as_u16()));
        outcome.headers = fields;
        if let Some(content_type) = joined(&head.headers, &header::CONTENT_TYPE) {
            let content_type = text(&content_type)?;
            if content_type.len() > rules::LIMIT_CONTENT_TYPE_BYTES {
                return None;
            }
            outcome.content_type = Some(content_type);
        }
        Some(outcome)
    }
}

/// All lines of a field as one, with spaces for tabs. None where there are none.
fn joined(headers: &HeaderMap, name: &HeaderName) -> Option<Vec<u8>> {
    let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    let spaced = |byte| if byte == b'\t' { b' ' } else { byte };
    (!lines.is_empty()).then(|| lines.join(&b", "[..]).into_iter().map(spaced).collect())
}

/// The value, if the store takes it as text.
fn text(value: &[u8]) -> Option<String> {
    let text = str::from_utf8(value).ok()?.replace('\t', " ");
    (!text.chars().any(char::is_control)).then_some(text)
}

/// Removes the session ids that servers write into URLs for a visitor without a cookie, as in `/done;jsessionid=1A`.
/// Whoever got one in a replay could use that session.
fn without_session_ids(value: &[u8]) -> Vec<u8> {
    let (mut kept, mut rest) = (Vec::with_capacity(value.len()), value);
    while let Some((&byte, after)) = rest.split_first() {
        kept.push(byte);
        rest = after;
        while let Some(&separator @ (b';' | b'?' | b'&')) = kept.last()
            && let Some(after) = after_session_id(rest)
        {
            if let (b'?', [b'&', others @ ..]) = (separator, after) {
                rest = others;
            } else {
                kept.pop();
                rest = after;
            }
        }
    }
    kept
}

/// What follows the session id with which `text` starts.
fn after_session_id(text: &[u8]) -> Option<&[u8]> {
    let id = rules::REPLAY_SESSION_NAMES.iter().find_map(|name| {
        let (start, rest) = text.split_at_checked(name.len())?;
        rest.strip_prefix(b"=").filter(|_| start.eq_ignore_ascii_case(name.as_bytes()))
    })?;
    let end = id.iter().position(|byte| rules::REPLAY_SESSION_ENDS.as_bytes().contains(byte));
    Some(&id[end.unwrap_or(id.len())..])
}

/// The fields of an outcome whose body isn't kept.
pub(crate) fn not_stored() -> BTreeMap<String, String> {
    BTreeMap::from([(rules::OUTCOME_NOT_STORED.to_owned(), "true".to_owned())])
}

/// Whether the body of this outcome was kept.
pub(crate) fn is_stored(outcome: &Outcome) -> bool {
    outcome.is_stored() && !outcome.headers.contains_key(rules::OUTCOME_NOT_STORED)
}

/// The answer once more, for a request of this origin. None where the outcome is of no HTTP.
pub(crate) fn replay(outcome: &Outcome, origin: Option<&HeaderValue>) -> Option<Response<Body>> {
    let status = u16::try_from(outcome.status).ok().and_then(|status| StatusCode::from_u16(status).ok())?;
    if status.is_informational() {
        return None;
    }
    let body = outcome.body.clone()?;
    let same_origin = outcome.headers.get(rules::OUTCOME_ORIGIN).map(String::as_bytes)
        == origin.map(HeaderValue::as_bytes)
        || outcome.headers.get("access-control-allow-origin").is_some_and(|allowed| allowed == "*");
    let (mut headers, mut trailers) = (HeaderMap::new(), HeaderMap::new());
    for (name, value) in &outcome.headers {
        let (name, value) = match name.strip_prefix(rules::RAW_HEADER_PREFIX) {
            Some(name) => (name, STANDARD.decode(value).ok()?),
            None => (name.as_str(), value.clone().into_bytes()),
        };
        let (into, name) = match name.strip_prefix(rules::OUTCOME_TRAILER_PREFIX) {
            Some(name) => (&mut trailers, name),
            None if name.starts_with(OWN_PREFIX) || (!same_origin && rules::REPLAY_SAME_ORIGIN.contains(&name)) => {
                continue;
            }
            // A resolver or an operator may have supplied the outcome.
            None if rules::REPLAY_NEVER.contains(&name) => continue,
            // A retry would only get the same refusal.
            None if status.is_client_error() && rules::REPLAY_NOT_WITH_4XX.contains(&name) => continue,
            None if name == "grpc-status" && !body.is_empty() => (&mut trailers, name),
            None => (&mut headers, name),
        };
        // Release 0.7.0 recorded session ids.
        into.insert(name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(&without_session_ids(&value)).ok()?);
    }
    if let Some(content_type) = &outcome.content_type {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_bytes(content_type.as_bytes()).ok()?);
    }
    headers.insert(IDEMPOTENT_REPLAYED, HeaderValue::from_static("true"));
    if let Some(at) = outcome.completed_at.and_then(rfc3339) {
        headers.insert(COMPLETED_AT, at);
    }
    let no_length = rules::STATUS_WITHOUT_BODY.contains(&status.as_u16());
    let body = if no_length { body::empty() } else { whole(body, (!trailers.is_empty()).then_some(trailers)) };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Some(response)
}

/// Removes the headers that describe the recorded bytes, for a replay that sends others. The `ETag` stays: clients send
/// it back to the upstream in `If-Match`.
pub(crate) fn drop_encoding(headers: &mut HeaderMap) {
    for &name in rules::REPLAY_OF_ENCODING {
        headers.remove(name);
    }
}

/// A body that is known whole, and what comes behind it.
pub(crate) fn whole(body: Bytes, trailers: Option<HeaderMap>) -> Body {
    let Some(trailers) = trailers else { return body::full(body) };
    let frames = [Frame::data(body), Frame::trailers(trailers)].map(Ok::<_, body::BoxError>);
    body::boxed(StreamBody::new(tokio_stream::iter(frames)))
}

/// RFC 3339 with three digits of the second, in UTC.
fn rfc3339(at: SystemTime) -> Option<HeaderValue> {
    let at = OffsetDateTime::from(at);
    // The format leaves out a fraction that is 0, and trailing zeros.
    let seconds = at.replace_nanosecond(0).ok()?.format(&Rfc3339).ok()?;
    HeaderValue::from_str(&format!("{}.{:03}Z", seconds.strip_suffix('Z')?, at.millisecond())).ok()
}

#[cfg(test)]
mod tests;
