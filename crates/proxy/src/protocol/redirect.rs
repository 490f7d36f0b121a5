//! Recognizes a request that conflicts with its own key only because its client followed a redirect.

use semel_client::Outcome;

use crate::protocol::{
    key::{self, Key},
    path, rules,
};

/// A `Location` header.
pub(crate) struct Location<'a> {
    pub has_origin: bool,
    pub path: String,
    pub query: &'a str,
}

impl<'a> Location<'a> {
    /// `base` is the request's path. None if the value has neither an origin nor a path.
    pub(crate) fn parse(value: &'a str, base: &str) -> Option<Self> {
        let value = value.split('#').next()?;
        let (target, query) = value.split_once('?').unwrap_or((value, ""));
        let is_scheme = |text: &str| ["", "http:", "https:"].iter().any(|scheme| text.eq_ignore_ascii_case(scheme));
        let origin = target
            .split_once("//")
            .filter(|(scheme, rest)| is_scheme(scheme) && !rest.is_empty() && !rest.starts_with('/'));
        let path = match origin {
            Some((_, rest)) => rest.trim_start_matches(|c| c != '/').to_owned(),
            None if target.is_empty() => return None,
            None if target.starts_with('/') => target.to_owned(),
            None => path::normalize(&format!("{}{target}", base.trim_end_matches(|c| c != '/'))),
        };
        Some(Self { has_origin: origin.is_some(), path, query })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The paths differ only in empty segments, and routers redirect between such paths.
    Slashes,
    /// They name different resources.
    Elsewhere,
}

/// How a request's path differs from the one that its key was first sent to, if a redirect can explain that.
pub(crate) fn relation(sent: &str, first: &str) -> Option<Relation> {
    let (sent, first) = (path::normalize(sent), path::normalize(first));
    let is_segment = |text: &&str| !text.is_empty();
    if sent != first && sent.split('/').filter(is_segment).eq(first.split('/').filter(is_segment)) {
        return Some(Relation::Slashes);
    }
    (path::fold(sent.as_bytes()) != path::fold(first.as_bytes())).then_some(Relation::Elsewhere)
}

/// The folded path to which this outcome of a request for `first` sends its method and body.
pub(crate) fn target(outcome: &Outcome, first: &str) -> Option<String> {
    let is_redirect = rules::STATUS_REDIRECTS.iter().any(|status| i32::from(*status) == outcome.status);
    let location = Location::parse(outcome.headers.get("location").filter(|_| is_redirect)?, first)?;
    Some(path::fold(location.path.as_bytes()))
}

/// The key of the request that follows a redirect.
pub(crate) fn next_key(key: &Key) -> Key {
    key::fit([key.as_str(), rules::CALLER_REDIRECT_KEY_SUFFIX].concat().as_bytes())
}
