//! Routes: what of a request is looked at, by method and path.

mod pattern;

use std::time::Duration;

use http::{HeaderName, Method};
pub use pattern::{Pattern, PatternError};
use semel_core::{fingerprint::Ignore, limits};

use crate::protocol::rules;

/// Headers with which a POST asks to be treated as another method.
pub(crate) const METHOD_OVERRIDES: [&str; 3] = ["x-http-method", "x-http-method-override", "x-method-override"];

/// The field that carries a key where a route names no other.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Whether a request must have a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyRule {
    /// Without one it is refused.
    Required,
    /// Without one it passes unprotected.
    #[default]
    Optional,
    /// A key is not looked at.
    Ignore,
}

/// How requests of one method and path are taken.
#[derive(Clone, Debug)]
pub struct Route {
    /// What it matches; none: everything that no other route matches.
    pub pattern: Option<Pattern>,
    /// The operation of its records; none: method and path as received.
    pub operation: Option<String>,
    /// Whether a key is needed.
    pub key: KeyRule,
    /// The fields that may carry the key.
    pub key_headers: Vec<HeaderName>,
    /// Fields that tell a retry from another intent, in this order.
    pub fingerprint_headers: Vec<HeaderName>,
    /// Parts of a JSON body that don't.
    pub fingerprint_without: Ignore,
    /// Statuses of the upstream that mean that nothing happened. 1 to 16 are gRPC status codes.
    pub release: Vec<u16>,
    /// How long a record is owned before it is renewed; none: the policy's.
    pub lease: Option<Duration>,
    /// How long an answer is replayed; none: the policy's.
    pub replay: Option<Duration>,
    /// How long the key can't run again; none: the policy's.
    pub evidence: Option<Duration>,
    /// How long the upstream may take.
    pub upstream_timeout: Duration,
    /// Fields of the upstream's answer that are replayed beyond those that always are.
    pub record_headers: Vec<HeaderName>,
    /// Largest body of a request with a key, bytes.
    pub body_bytes_max: usize,
    /// The longest that a caller may wait for another one.
    pub wait_max: Duration,
    /// The status that says that a key's time is over.
    pub expired_status: u16,
}

impl Default for Route {
    fn default() -> Self {
        Self {
            pattern: None,
            operation: None,
            key: KeyRule::Optional,
            key_headers: rules::DEFAULT_KEY_HEADERS.iter().copied().map(HeaderName::from_static).collect(),
            fingerprint_headers: Vec::new(),
            fingerprint_without: Ignore::default(),
            release: Vec::new(),
            lease: None,
            replay: None,
            evidence: None,
            upstream_timeout: Duration::from_secs(limits::PROXY_UPSTREAM_TIMEOUT_S_DEFAULT),
            record_headers: Vec::new(),
            body_bytes_max: rules::DEFAULT_BODY_BYTES_MAX,
            wait_max: Duration::from_millis(rules::DEFAULT_WAIT_MS_MAX),
            expired_status: rules::DEFAULT_EXPIRED_STATUS,
        }
    }
}

impl Route {
    /// Whether all of its settings apply in this method: in POST and PATCH, and where the route names the method. In the other
    /// unsafe methods, only a key header counts.
    pub fn applies_to(&self, method: &Method) -> bool {
        self.key != KeyRule::Ignore && (self.pattern.is_some() || rules::DEFAULT_METHODS.contains(&method.as_str()))
    }
}
