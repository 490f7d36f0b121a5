//! What a claim carries besides its names.

use http::{HeaderMap, HeaderValue, Method, request};
use semel_core::id::Uuid;

use crate::protocol::{identity, rules};

/// What an operator needs to find the request in the upstream's logs.
pub(crate) fn labels(head: &request::Parts) -> impl Iterator<Item = (&'static str, &str)> {
    let request_id = rules::HEADER_REQUEST_IDS.iter().find_map(|name| head.headers.get(*name)?.to_str().ok());
    [("method", head.method.as_str()), ("path", head.uri.path()), ("request_id", request_id.unwrap_or_default())]
        .into_iter()
        .filter(|(_, value)| (1..=rules::LIMIT_LABEL_BYTES).contains(&value.len()))
        .filter(|(_, value)| value.bytes().all(|byte| (b' '..=b'~').contains(&byte)))
}

/// The attempt id of a proxy in front. Only the store can tell whether it is genuine.
pub(crate) fn within(headers: &HeaderMap) -> Option<&str> {
    let mut lines = headers.get_all(rules::HEADER_CLAIM).iter();
    let text = lines.next().filter(|_| lines.next().is_none())?.to_str().ok()?;
    (Uuid::parse_hyphenated(text)?.hyphenated() == text).then_some(text)
}

/// The value of `Semel-Refused`. It shows a proxy in front that its own request was refused, and not one that a handler sent.
pub(crate) fn proof_of_refusal(attempt_id: &str, method: &Method, path: &str) -> String {
    format!("{attempt_id} {}", identity::canonical_operation(method, path))
}

/// Adds that proof to the layer's own error, if the request came from a proxy and had no effect.
pub(crate) fn prove_refusal(request: &request::Parts, response: &mut HeaderMap) {
    let is_refusal = response.contains_key(rules::HEADER_ERROR) && !response.contains_key(rules::HEADER_EFFECT);
    if let Some(attempt_id) = within(&request.headers).filter(|_| is_refusal)
        && let Ok(proof) = HeaderValue::try_from(proof_of_refusal(attempt_id, &request.method, request.uri.path()))
    {
        response.insert(rules::HEADER_REFUSED, proof);
    }
}
