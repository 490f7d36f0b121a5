//! The recovery parts of requests and answers. The rules are in [`semel_core::records::recovery`].

use semel_core::{
    id::Position,
    records::recovery::{OnFailure, Outlook},
};

use super::request::Payload;

/// What a claim says about recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClaimRecovery {
    /// The method. None: the policy's.
    pub on_failure: Option<OnFailure>,
    /// How long the provider remembers a key, s.
    pub resend_for_s: Option<u32>,
    /// The service that owns the record.
    pub service: Option<String>,
    /// JSON text to keep for a resolver.
    pub kept_request: Option<Payload>,
}

/// What a grant tells its owner about recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantRecovery {
    /// The method.
    pub on_failure: OnFailure,
    /// An earlier attempt may have acted.
    pub recovering: bool,
}

/// What a record shows about recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordRecovery {
    /// The service that owns the record.
    pub service: Option<String>,
    /// What happens next, if the record is open and declared a method.
    pub outlook: Option<Outlook>,
    /// Whether a request is kept.
    pub has_kept_request: bool,
    /// The kept request, if the call and the caller's permissions show it.
    pub kept_request: Option<Payload>,
    /// For how long the investigating resolver may send the request again, ms.
    pub resend_ms_left: Option<u64>,
}

/// Most downstream keys in one request.
pub const OPEN_KEYS_MAX: usize = 1000;

/// Asks which of these downstream keys belong to an open record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeysRequest(pub Vec<String>);

/// The downstream keys that belong to an open record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeysAnswer {
    /// In the order of the request.
    pub open: Vec<String>,
    /// The position at which the scan started.
    pub index: Position,
}
