//! The operation that a request belongs to, and the type of its body.

use http::{HeaderMap, Method, header};
use semel_core::routes;
pub(crate) use semel_core::routes::fit_operation;

/// The operation of requests of this method and path, where their route names none: `METHOD /path`, as received. A path that
/// is too long, or has bytes that no operation has, is cut and told by its digest. So another path is another record.
pub fn operation(method: &Method, path: &str) -> String {
    fit_operation(&format!("{method} "), path)
}

/// The operation that every entry point derives for this request.
pub(crate) fn canonical_operation(method: &Method, path: &str) -> String {
    routes::canonical_operation(method.as_str(), path)
}

pub(crate) fn is_json_type(media_type: &str) -> bool {
    media_type == "application/json" || media_type.ends_with("+json")
}

/// The media type without its parameters, in lower case; none where there isn't exactly one.
pub(crate) fn media_type(headers: &HeaderMap) -> Option<String> {
    let mut lines = headers.get_all(header::CONTENT_TYPE).iter();
    let line = lines.next().filter(|_| lines.next().is_none())?.to_str().ok()?;
    Some(line.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

#[cfg(test)]
mod tests;
