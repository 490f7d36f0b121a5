//! The record of a call, and the names under which a route or `run` may have recorded its key. See FORMAT.md.

use semel_core::{id::hex, limits, refusal::Code, routes::canonical_operation};
use semel_proto::v1;
use sha2::{Digest, Sha256};

use super::message_key::message_key;
use crate::CallError;

/// What a missing user looks like as text, as in `conformance/http/rules.json`.
pub(crate) const PLACEHOLDERS: [&str; 8] =
    ["anonymous", "anonymoususer", "guest", "nil", "<nil>", "none", "null", "undefined"];

fn route(name: &str) -> Option<(&str, &str)> {
    name.split_once(' ').filter(|(method, path)| {
        !method.is_empty() && method.bytes().all(|byte| byte.is_ascii_uppercase()) && path.starts_with('/')
    })
}

/// Whether this is a route with path parameters.
pub(crate) fn is_template(name: &str) -> bool {
    route(name).is_some_and(|(_, path)| path.contains(['{', '<', '[', '*']) || path.contains("/:"))
}

/// An operation as it is written and, for a method and a path, as middleware stores it.
fn spellings(name: &str) -> Vec<String> {
    let folded = route(name).map(|(method, path)| canonical_operation(method, path)).filter(|folded| folded != name);
    [name.to_owned()].into_iter().chain(folded).collect()
}

pub(crate) fn is_printable(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

/// A claim with only its names. `names` starts with the current one, and records without a user belong to `nobody`.
pub(crate) fn identify(names: &[String], key: &[u8], user: &str, nobody: &str) -> Result<v1::ClaimRequest, CallError> {
    let invalid = |code, problem| CallError::Invalid { code, problem };
    let sent = message_key(key);
    let bare = match key {
        [] => {
            return Err(invalid(Code::KeyMissing, "pass a key, such as the Idempotency-Key header or a message's id"));
        }
        [b'"', rest @ ..] => unquote(rest)
            .ok_or_else(|| invalid(Code::KeyInvalid, "a quoted key must be one string of 1 to 255 ASCII characters"))?,
        _ => sent.clone(),
    };
    if user.is_empty() || (user != "anonymous" && PLACEHOLDERS.contains(&user.to_ascii_lowercase().as_str())) {
        return Err(invalid(Code::Unauthenticated, r#"pass the caller's id as the principal, or "anonymous""#));
    }
    let hashed = hex(&Sha256::digest(user));
    let owners = [Some(&*hashed), is_printable(user, limits::PRINCIPAL_BYTES_MAX).then_some(user), Some(nobody)];
    let mut formerly = Vec::new();
    for operation in names.iter().flat_map(|name| spellings(name)) {
        for key in [&bare, if route(&operation).is_some() { &bare } else { &sent }] {
            for owner in owners.into_iter().flatten() {
                let is_shared = owner != hashed;
                // A readable id that looks hashed may name another user's record.
                let looks_hashed = owner.len() == 64 && owner.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
                let former = v1::FormerIdentity {
                    operation: operation.clone(),
                    principal: Some(owner.to_owned()),
                    key: key.clone(),
                    optional: Some(is_shared || *key != bare || !names[1..].contains(&operation)),
                    shared: Some(is_shared),
                    reserve: Some(names.len() > 1 && !(is_shared && looks_hashed)),
                    ..Default::default()
                };
                if !formerly.contains(&former) {
                    formerly.push(former);
                }
            }
        }
    }
    let v1::FormerIdentity { operation, principal, key, .. } = formerly.remove(0);
    let record = Some(v1::RecordId { tenant: None, operation, principal, key });
    Ok(v1::ClaimRequest { record, formerly, hashed_principal: Some(true), ..Default::default() })
}

/// Reads what follows the opening quote of an RFC 9651 string.
fn unquote(rest: &[u8]) -> Option<String> {
    let (mut key, mut bytes) = (String::new(), rest.trim_ascii_end().strip_suffix(b"\"")?.iter());
    while let Some(&byte) = bytes.next() {
        key.push(char::from(match byte {
            b'"' => return None,
            b'\\' => *bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\'))?,
            byte => byte,
        }));
    }
    is_printable(&key, limits::KEY_BYTES_MAX).then_some(key)
}
