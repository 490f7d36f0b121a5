//! Fingerprint scheme 3, which keeps a user's accounts apart, and the names under which a guest meets a user of 0.6.0. FORMAT.md
//! defines both.

use http::request;
use semel_core::{fingerprint::Fingerprint, id::hex};

use crate::protocol::{
    call::Call,
    credentials::{self, Credentials},
    fingerprint::Hasher,
    route::Route,
    rules,
    selection::Keyed,
};

const SCHEME: u32 = 3;

/// What a principal that depends on the request says about the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerKind {
    Guest,
    /// A name like `anonymous`, which many callers share.
    Placeholder,
    User,
}

impl CallerKind {
    pub(crate) fn of(principal: &[u8]) -> Self {
        let is_placeholder = |name: &&str| name.as_bytes().eq_ignore_ascii_case(principal);
        match principal {
            [] => Self::Guest,
            _ if rules::CALLER_PLACEHOLDERS.iter().any(is_placeholder) => Self::Placeholder,
            _ => Self::User,
        }
    }
}

/// The scheme 3 fingerprint over this one of scheme 2, if the request has one.
pub(crate) fn bound(head: &request::Parts, route: &Route, keyed: &Keyed, request: Fingerprint) -> Option<Fingerprint> {
    if keyed.caller_kind.is_none() && !keyed.call.as_ref().is_some_and(Call::is_tool_call) {
        return None;
    }
    let mut hash = Hasher::new(b'c');
    hash.value(Some(request.digest()));
    match keyed.caller_kind {
        None => {}
        Some(CallerKind::Guest) => hash.value(Some(b"guest")),
        Some(CallerKind::Placeholder) => {
            hash.value(Some(b"placeholder"));
            hash.fields(&Credentials::of(head, &route.key_headers, &keyed.rules).current);
        }
        Some(CallerKind::User) => {
            hash.value(Some(b"user"));
            hash.fields(&credentials::accounts(head, &route.key_headers, &keyed.rules));
        }
    }
    Some(Fingerprint::new(SCHEME, hash.finish()))
}

/// The keys that a guest and a user reserve. `content` is the request's fingerprint without credentials.
pub(crate) fn meeting_keys(key: &str, content: Fingerprint) -> [String; 2] {
    let mut hash = Hasher::new(b'g');
    hash.value(Some(key.as_bytes()));
    hash.value(Some(content.digest()));
    let suffix = hex(&hash.finish());
    [rules::CALLER_GUEST_KEY_PREFIX, rules::CALLER_USER_KEY_PREFIX].map(|prefix| [prefix, &suffix].concat())
}
