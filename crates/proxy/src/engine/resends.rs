//! Keeps gateways behind the proxy from repeating a request.
//!
//! Go's `net/http` sends a request without a body again when a reused connection drops, if it has one of two headers.

use http::{HeaderMap, HeaderName};

use crate::protocol::rules;

/// Replaces those two headers with one of this name.
pub(super) fn rename_key(request: &mut HeaderMap, name: &HeaderName) {
    let removed = rules::HEADER_RENAMED_KEYS.iter().map(|inviting| request.remove(*inviting));
    if let Some(value) = removed.fold(None, Option::or) {
        request.insert(name, value);
    }
}
