//! Why a token is rejected. Operators see the reason, and the client doesn't.

use serde_json::Value;

use super::limits::QUOTED_CHARS_MAX;
use crate::auth::{grant::GrantError, refused::Reason};

#[derive(Debug, thiserror::Error)]
pub(crate) enum JwtError {
    #[error("it is not a well-formed JWT")]
    Shape,
    #[error("it is longer than {0} bytes")]
    TooLong(usize),
    #[error("its header has {0}")]
    Header(&'static str),
    #[error("its `iss` is {0}, and no configured `issuer` equals that exactly")]
    Issuer(String),
    #[error("its `kid` is {0}, and the issuer has no such signing key with a supported `kty`, `use` and `alg`")]
    UnknownKey(String),
    /// The token may be valid, so the client should retry.
    #[error("it can't be verified until the issuer's keys have been fetched")]
    KeysUnavailable,
    #[error("its `alg` is unsupported or does not match the key")]
    Algorithm,
    #[error("its signature is invalid")]
    Signature,
    #[error("it is for another audience: {found}, but `audience` is {expected}")]
    Audience { found: String, expected: Value },
    #[error("its claim `{0}` is missing or invalid")]
    Claim(String),
    #[error("it does not meet `require`: {0}")]
    Requirement(String),
    #[error("it is outside its validity period: {0}")]
    Time(String),
    #[error("it maps to no tenant: {0}")]
    Tenant(String),
    #[error("no rule matches it: {0}")]
    NoRule(String),
    #[error("its permissions are invalid: {0}")]
    Grant(#[from] GrantError),
}

impl JwtError {
    /// The reason in the audit log.
    pub(crate) fn reason(&self) -> Reason {
        self.classes().0
    }

    /// The `reason` label in metrics.
    pub(super) fn label(&self) -> &'static str {
        self.classes().1
    }

    fn classes(&self) -> (Reason, &'static str) {
        match self {
            Self::Shape | Self::TooLong(_) | Self::Header(_) => (Reason::Malformed, "malformed"),
            Self::Issuer(_) => (Reason::JwtIssuer, "unknown_issuer"),
            Self::UnknownKey(_) => (Reason::JwtSignature, "unknown_key"),
            Self::KeysUnavailable => (Reason::JwtKeysUnavailable, "keys_unavailable"),
            Self::Algorithm | Self::Signature => (Reason::JwtSignature, "signature"),
            Self::Audience { .. } => (Reason::JwtClaims, "audience"),
            Self::Claim(_) | Self::Requirement(_) | Self::Grant(_) => (Reason::JwtClaims, "claims"),
            Self::Time(_) => (Reason::JwtTime, "time"),
            Self::Tenant(_) => (Reason::JwtClaims, "tenant"),
            Self::NoRule(_) => (Reason::JwtClaims, "no_rule"),
        }
    }
}

/// An untrusted value for a message: JSON of bounded length, in printable ASCII.
pub(super) fn quote(value: Option<&Value>) -> String {
    let Some(value) = value else { return "missing".to_owned() };
    let mut quoted = String::new();
    for character in value.to_string().chars() {
        match character {
            _ if quoted.len() >= QUOTED_CHARS_MAX => return quoted + "...",
            ' '..='~' => quoted.push(character),
            _ => quoted.extend(character.escape_unicode()),
        }
    }
    quoted
}
