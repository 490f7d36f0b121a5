//! Finds what identifies the caller, for routes without a principal. Part of fingerprint scheme 2 (FORMAT.md).

use http::{HeaderMap, HeaderName, header, request};
use semel_core::id::hex;

use crate::protocol::{
    fingerprint::{Hasher, header_fields},
    form,
    json_rpc::MCP_SESSION,
    replay,
    route_rules::{Rules, Traffic},
    rules::{LOGIN_HEADER_NAMES, NAME_SUBSCRIBER_DIGEST_DIGITS},
    words::Words,
};

/// Each `name=value` of the `Cookie` headers.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    let pairs = headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.map(<[u8]>::trim_ascii).filter(|pair| !pair.is_empty()).map(|pair| {
        let mut halves = pair.splitn(2, |byte| *byte == b'=');
        (halves.next().unwrap_or_default(), halves.next().unwrap_or_default())
    })
}

pub(crate) fn is_login(name: &HeaderName) -> bool {
    LOGIN_HEADER_NAMES.contains(&name.as_str())
}

/// A listed header may name an account, so it counts for every caller. A login header is renewed, so it doesn't.
fn counts_for_all(name: &HeaderName, rules: &Rules) -> bool {
    rules.credential_headers.contains(name) && (rules.counts_logins || !is_login(name))
}

fn names_account(name: &HeaderName, key_headers: &[HeaderName], rules: &Rules) -> bool {
    let words = Words::of(name);
    let is_key = key_headers.contains(name) || rules.is_uncounted_header(name);
    let is_exempt = *name == header::COOKIE || replay::is_own(name) || is_key || words.is_rotating();
    counts_for_all(name, rules) || (words.is_credential() && !is_exempt)
}

/// The headers that name an account: the credentials that are no secrets.
pub(crate) fn accounts(head: &request::Parts, key_headers: &[HeaderName], rules: &Rules) -> Vec<form::Field> {
    let names = head.headers.keys().filter(|name| names_account(name, key_headers, rules));
    header_fields(&head.headers, names.map(HeaderName::as_str))
}

/// For a content key: a digest of these headers, so that equal requests that differ in them are no duplicates.
pub(crate) fn key_suffix(headers: &[form::Field]) -> String {
    if headers.is_empty() {
        return String::new();
    }
    let mut hash = Hasher::new(b's');
    hash.fields(headers);
    format!("@{}", &hex(&hash.finish())[..NAME_SUBSCRIBER_DIGEST_DIGITS])
}

/// What identifies a caller, sorted by name. Empty if it has a principal.
#[derive(Default)]
pub(crate) struct Credentials {
    pub current: Vec<form::Field>,
    /// Those that release 0.2.0 chose.
    pub released: Vec<form::Field>,
}

impl Credentials {
    pub(crate) fn of(head: &request::Parts, key_headers: &[HeaderName], rules: &Rules) -> Self {
        let mut found = Self::default();
        let is_webhook = rules.traffic == Traffic::Webhook;
        for (name, value) in head.headers.iter().filter(|(name, _)| *name != header::COOKIE) {
            // An MCP client opens a new session after losing its connection, which is exactly when it retries.
            let is_mcp_session = rules.traffic == Traffic::JsonRpc && name == MCP_SESSION;
            if rules.credential_headers.contains(name) && (!is_webhook || counts_for_all(name, rules)) {
                found.add([true; 2], "header", name.as_ref(), value.as_bytes());
            } else if !key_headers.contains(name) && !rules.is_uncounted_header(name) && !is_mcp_session {
                let words = Words::of(name);
                let is_exempt = replay::is_own(name) || (is_webhook && words.is_rotating());
                if words.is_credential_header() {
                    found.add([!is_exempt, words.is_credential()], "header", name.as_ref(), value.as_bytes());
                }
            }
        }
        for (name, value) in cookies(&head.headers) {
            let is_ignored = rules.ignore_cookies.iter().any(|pattern| match pattern.strip_suffix('*') {
                Some(start) => name.starts_with(start.as_bytes()),
                None => name == pattern.as_bytes(),
            });
            found.add([!is_webhook && !is_ignored, true], "cookie", name, value);
        }
        // Only the standalone proxy terminates TLS.
        #[cfg(feature = "server")]
        if let Some(certificate) = head.extensions.get::<std::sync::Arc<semel_runtime::net::CertificateIdentity>>() {
            certificate.names.iter().for_each(|name| found.add([true; 2], "certificate", b"dns", name.as_bytes()));
            certificate.uris.iter().for_each(|uri| found.add([true; 2], "certificate", b"uri", uri.as_bytes()));
        }
        // Otherwise the whole query is in the fingerprint already.
        if rules.key_only {
            form::fields(head.uri.query().unwrap_or_default().as_bytes())
                .filter(|(name, _)| Words::of(name).is_credential())
                .for_each(|(name, value)| found.add([true; 2], "query", &name, &value.unwrap_or_default()));
        }
        found.current.sort_by(|a, b| a.0.cmp(&b.0));
        found.released.sort_by(|a, b| a.0.cmp(&b.0));
        found
    }

    fn add(&mut self, [is_current, is_released]: [bool; 2], kind: &str, name: &[u8], value: &[u8]) {
        let entry = || ([kind.as_bytes(), b":", name].concat(), Some(value.to_vec()));
        self.current.extend(is_current.then(entry));
        self.released.extend(is_released.then(entry));
    }
}
