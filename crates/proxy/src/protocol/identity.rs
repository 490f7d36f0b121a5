//! What a request is to the store: the operation it belongs to, and the fingerprint that tells a retry from another
//! intent.

use http::{HeaderMap, Method, Uri, header};
pub(crate) use semel_core::routes::fit_operation;
use semel_core::{
    fingerprint::{Body, Fingerprint, HttpRequest, Ignore},
    routes,
};

use crate::protocol::{multipart, route::Route};

/// The operation of requests of this method and path, where their route names none: `METHOD /path`, as received. A path that
/// is too long, or has bytes that no operation has, is cut and told by its digest. So another path is another record.
pub fn operation(method: &Method, path: &str) -> String {
    fit_operation(&format!("{method} "), path)
}

/// The operation that every entry point derives for this request.
pub(crate) fn canonical_operation(method: &Method, path: &str) -> String {
    routes::canonical_operation(method.as_str(), path)
}

/// The scheme 1 fingerprint of a request on this route, as release 0.1.0 recorded it. It ignores credentials.
pub(crate) fn with_body(route: &Route, method: &Method, uri: &Uri, headers: &HeaderMap, body: &Body) -> Fingerprint {
    let mut request = HttpRequest::new(method.as_str(), uri.path());
    if let Some(query) = uri.query() {
        request = request.query(query);
    }
    for name in &route.fingerprint_headers {
        request = request.header(name.as_str(), headers.get_all(name));
    }
    Fingerprint::http(&request, body)
}

/// Whether scheme 1 reads the body as JSON.
pub fn is_json(headers: &HeaderMap) -> bool {
    !is_encoded(headers) && media_type(headers).is_some_and(|kind| is_json_type(&kind))
}

pub(crate) fn is_json_type(media_type: &str) -> bool {
    media_type == "application/json" || media_type.ends_with("+json")
}

pub(crate) fn body_form(headers: &HeaderMap, without: &Ignore, body: &[u8]) -> Body {
    if is_json(headers) {
        return Body::json_text(body, without).unwrap_or_else(|_| Body::raw(body));
    }
    let is_multipart = media_type(headers).is_some_and(|kind| kind.starts_with("multipart/")) && !is_encoded(headers);
    let content_type = headers.get(header::CONTENT_TYPE).filter(|_| is_multipart);
    match content_type.and_then(|content_type| multipart::parts(content_type.as_bytes(), body)) {
        Some(parts) => Body::multipart(&parts.iter().map(multipart::Part::hashed).collect::<Vec<_>>()),
        None => Body::raw(body),
    }
}

/// The media type without its parameters, in lower case; none where there isn't exactly one.
pub(crate) fn media_type(headers: &HeaderMap) -> Option<String> {
    let mut lines = headers.get_all(header::CONTENT_TYPE).iter();
    let line = lines.next().filter(|_| lines.next().is_none())?.to_str().ok()?;
    Some(line.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

fn is_encoded(headers: &HeaderMap) -> bool {
    headers.contains_key(header::CONTENT_ENCODING)
}

#[cfg(test)]
mod tests;
