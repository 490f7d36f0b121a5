//! Fingerprint scheme 1 of an HTTP request, as release 0.1.0 computed it.

use http::{HeaderMap, Method, Uri, header};
use semel_core::fingerprint::{Body, Fingerprint, HttpRequest, Ignore};

use crate::protocol::{
    identity::{is_json_type, media_type},
    multipart,
    route::Route,
};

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
fn is_json(headers: &HeaderMap) -> bool {
    !is_encoded(headers) && media_type(headers).is_some_and(|kind| is_json_type(&kind))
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

fn is_encoded(headers: &HeaderMap) -> bool {
    headers.contains_key(header::CONTENT_ENCODING)
}
