//! Outcomes and verdicts: what a handler reports, and what a later caller is given.

use std::{collections::BTreeMap, fmt, time::SystemTime};

use bytes::Bytes;
use semel_core::{json::Json, limits};
use semel_proto::v1;

/// The header with which every SDK marks an outcome that stands in for a result.
#[cfg(any(feature = "serde", feature = "postgres"))]
pub(crate) const NOT_STORED: &str = "semel-not-stored";
/// The header that marks an outcome as a refusal.
#[cfg(any(feature = "serde", feature = "postgres"))]
pub(crate) const DECLINED: &str = "semel-declined";

/// The result of an operation, in your own protocol. Retries receive it byte for byte.
///
/// ```
/// # mod semel { pub use {semel_client::{self as client, Client}, semel_core::fingerprint, semel_proto as proto}; }
/// use semel::client::Outcome;
///
/// let outcome = Outcome::new(201)
///     .content_type("application/json")
///     .header("location", "/v1/charges/ch_1")
///     .body(r#"{"id":"ch_1"}"#);
/// assert_eq!(outcome.status, 201);
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The status in the caller's protocol, e.g. an HTTP status.
    pub status: i32,
    /// At most 64, together at most 16 KiB. Names are kept in lower case; `content-type` has its own field.
    pub headers: BTreeMap<String, String>,
    /// The media type of the body.
    pub content_type: Option<String>,
    /// The bytes of the result. `None` only in a replay of an outcome that was too large to be kept.
    pub body: Option<Bytes>,
    /// After this time, replays are marked `stale`.
    pub valid_until: Option<SystemTime>,
    /// In a replay: whether `valid_until` has passed.
    pub stale: bool,
    /// In a replay: when it was reported, in cluster time.
    pub completed_at: Option<SystemTime>,
}

impl Outcome {
    /// An outcome with an empty body.
    pub fn new(status: i32) -> Self {
        Self {
            status,
            headers: BTreeMap::new(),
            content_type: None,
            body: Some(Bytes::new()),
            valid_until: None,
            stale: false,
            completed_at: None,
        }
    }

    /// A function's return value as JSON text, in the form that the other SDKs replay as a value.
    pub fn json_value(json: impl Into<Body>) -> Self {
        // The Python decorator returns a value only if this header is present.
        Self::new(200).content_type("application/json").header("semel-python-value", "1").body(json)
    }

    /// Sets the body.
    pub fn body(mut self, body: impl Into<Body>) -> Self {
        self.body = Some(body.into().0);
        self
    }

    /// Sets the media type of the body.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = Some(content_type.into());
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Marks replays after this time as `stale`.
    pub fn valid_until(mut self, valid_until: SystemTime) -> Self {
        self.valid_until = Some(valid_until);
        self
    }

    /// Whether the server stored the body. If not, the operation is still complete and does not run again.
    pub fn is_stored(&self) -> bool {
        self.body.is_some()
    }

    #[cfg(any(feature = "serde", feature = "postgres"))]
    pub(crate) fn is_declined(&self) -> bool {
        self.headers.contains_key(DECLINED)
    }

    pub(crate) fn into_message(self) -> v1::Outcome {
        v1::Outcome {
            status: Some(self.status),
            headers: self.headers,
            content_type: self.content_type,
            body: self.body,
            valid_until: self.valid_until.map(Into::into),
            not_stored: false,
        }
    }

    pub(crate) fn of_message(m: v1::Outcome) -> Self {
        let body = if m.not_stored { None } else { Some(m.body.unwrap_or_default()) };
        Self {
            status: m.status.unwrap_or_default(),
            headers: m.headers,
            content_type: m.content_type,
            body,
            valid_until: m.valid_until.and_then(system_time),
            stale: false,
            completed_at: None,
        }
    }
}

// A result is the caller's secret: logs and panics show its length alone.
impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outcome")
            .field("status", &self.status)
            .field("headers", &self.headers.len())
            .field("body_bytes", &self.body.as_ref().map(Bytes::len))
            .field("stale", &self.stale)
            .finish_non_exhaustive()
    }
}

/// The body of an outcome. Converts from strings, bytes and JSON.
#[derive(Clone, Default)]
pub struct Body(pub Bytes);

macro_rules! body_from {
    ($($From:ty: $value:ident => $bytes:expr;)*) => {
        $(impl From<$From> for Body {
            fn from($value: $From) -> Self {
                Body($bytes)
            }
        })*
    };
}

body_from! {
    Bytes: bytes => bytes;
    &Bytes: bytes => bytes.clone();
    Vec<u8>: bytes => bytes.into();
    &Vec<u8>: bytes => Bytes::copy_from_slice(bytes);
    &[u8]: bytes => Bytes::copy_from_slice(bytes);
    String: text => text.into();
    &String: text => Bytes::copy_from_slice(text.as_bytes());
    &str: text => Bytes::copy_from_slice(text.as_bytes());
    Json: value => value.to_text().into();
    &Json: value => value.to_text().into();
}

impl<const N: usize> From<&[u8; N]> for Body {
    fn from(bytes: &[u8; N]) -> Self {
        Body(Bytes::copy_from_slice(bytes))
    }
}

/// What the handler of [`Operation::run`](crate::Operation::run) knows of its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The operation finished with this outcome. That includes final failures, such as a declined card.
    Completed(Outcome),
    /// No effect happened and none can still happen; the text says how that is known. This frees the key.
    ///
    /// Never use it after a time-out, or when the provider answers "duplicate" or "conflict", which means that an
    /// earlier request did take effect.
    NoEffect(String),
    /// The effect may have happened, or may still happen. The record becomes indeterminate, and the key does not run
    /// again until it is resolved: see [`Reconciler`](crate::Reconciler).
    Unknown(String),
}

impl Verdict {
    /// The effect happened, with this status and body.
    pub fn completed(status: i32, body: impl Into<Body>) -> Self {
        Verdict::Completed(Outcome::new(status).body(body))
    }

    /// No effect happened and none can happen any more; the error says how that is known.
    pub fn no_effect(evidence: impl fmt::Display) -> Self {
        Verdict::NoEffect(evidence.to_string())
    }

    /// The effect may have happened; the error says why that isn't known.
    pub fn unknown(reason: impl fmt::Display) -> Self {
        Verdict::Unknown(reason.to_string())
    }
}

impl From<Outcome> for Verdict {
    fn from(outcome: Outcome) -> Self {
        Verdict::Completed(outcome)
    }
}

/// A text cut to what the service takes as a reason or evidence. Such texts come from errors, of any length: a report
/// must not be refused for that. One that says nothing stays so: evidence is never made up.
pub(crate) fn statement(text: &str) -> String {
    let text = text.trim();
    let end = (0..=text.len().min(limits::STATEMENT_BYTES_MAX)).rev().find(|at| text.is_char_boundary(*at));
    text[..end.expect("0 is a boundary")].to_owned()
}

/// The time of a message, where this system can tell it.
pub(crate) fn system_time(time: prost_types::Timestamp) -> Option<SystemTime> {
    SystemTime::try_from(time).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_cut_at_a_character() {
        assert_eq!(statement("  "), "");
        assert_eq!(statement("timed out"), "timed out");
        let long = statement(&"é".repeat(1000));
        assert_eq!(long.len(), limits::STATEMENT_BYTES_MAX);
        let odd = statement(&format!("x{}", "é".repeat(1000)));
        assert_eq!(odd.len(), limits::STATEMENT_BYTES_MAX - 1);
    }

    #[test]
    fn outcomes_survive_the_wire() {
        let outcome = Outcome::new(201).body(b"\x00\xff").content_type("image/png").header("etag", "\"1\"");
        assert_eq!(Outcome::of_message(outcome.clone().into_message()), outcome);
        let kept_without_body = v1::Outcome { status: Some(200), not_stored: true, ..v1::Outcome::default() };
        assert!(!Outcome::of_message(kept_without_body).is_stored());
        assert_eq!(Outcome::of_message(Outcome::new(204).into_message()).body, Some(Bytes::new()));
    }

    #[test]
    fn debug_shows_no_content() {
        let shown = format!("{:?}", Outcome::new(200).body("4242 4242").header("x", "secret"));
        assert!(!shown.contains("4242") && !shown.contains("secret"), "{shown}");
    }
}
