//! The question that a resolver is asked.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use semel_core::fingerprint::Fingerprint;
use semel_proto::v1;
use tokio::time::Instant;

use crate::{Checkpoint, OnFailure, stored::downstream, values::outcome::system_time};

/// An indeterminate record, with what you need to ask the provider about it.
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub struct Unresolved {
    /// The tenant.
    pub tenant: String,
    /// The caller's end user or account, may be empty.
    pub principal: String,
    /// Which operation.
    pub operation: String,
    /// The caller's idempotency key.
    pub key: String,
    /// The idempotency key that was sent to the provider. It is the same for every attempt.
    pub downstream_key: String,
    /// How many attempts there were.
    pub attempt: u32,
    /// The fence of the last owner.
    pub fence: u64,
    /// The record's version during this investigation: above the fence of every earlier owner, below every later one.
    pub version: u64,
    /// The digests of the request.
    pub fingerprints: Vec<Fingerprint>,
    /// When the record became indeterminate.
    pub since: Option<SystemTime>,
    /// The reason that the owner gave, `lease_lapsed` or `restored`.
    pub reason: String,
    /// The last recovery point.
    pub checkpoint: Option<Checkpoint>,
    /// The labels of the claim.
    pub labels: BTreeMap<String, String>,
    step_of: Option<v1::RecordId>,
    request_labels: BTreeMap<String, String>,
    service: Option<String>,
    on_failure: Option<OnFailure>,
    request: Option<String>,
    pub(crate) resend_until: Option<Instant>,
    /// Travels back from the resolver with the question, because [`Finding`](crate::Finding) can't gain fields.
    pub(crate) basis: Arc<OnceLock<v1::Basis>>,
    pub(crate) wants_receipt_fence: bool,
    /// The fence in the receipt that the resolver has found. It travels back like `basis`.
    pub(crate) receipt_fence: Arc<OnceLock<u64>>,
}

impl Unresolved {
    /// For a step: the principal, operation and key of its call or request, if the token may see that operation.
    pub fn step_of(&self) -> Option<(&str, &str, &str)> {
        self.step_of.as_ref().map(|id| (id.principal(), id.operation.as_str(), id.key.as_str()))
    }

    /// The labels of that call or request.
    pub fn request_labels(&self) -> &BTreeMap<String, String> {
        &self.request_labels
    }

    /// The application that the record belongs to, if its claim named one.
    pub fn service(&self) -> Option<&str> {
        self.service.as_deref()
    }

    /// The recovery method that its attempts declared.
    pub fn on_failure(&self) -> Option<OnFailure> {
        self.on_failure
    }

    /// The kept request as JSON text. It is shown only to a token with the `read_outcomes` permission.
    pub fn request(&self) -> Option<&str> {
        self.request.as_deref()
    }

    /// The time left to start sending the request again. If it is zero, only look the effect up.
    pub fn resend_left(&self) -> Duration {
        self.resend_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// See [`Claim::downstream_uuid`](crate::Claim::downstream_uuid).
    pub fn downstream_uuid(&self, step: &str) -> String {
        downstream::downstream_uuid(&self.downstream_key, step)
    }

    /// States that a `no_effect` answer to this question rests on a committed fence row and a missing receipt.
    #[doc(hidden)]
    pub fn cite_missing_receipt(&self, adopt: bool) {
        self.basis.get_or_init(|| if adopt { v1::Basis::AdoptedReceipt } else { v1::Basis::Receipt });
    }

    pub(crate) fn of_record(record: &v1::Record) -> Self {
        let id = record.record.clone().unwrap_or_default();
        let fingerprint = |f: &v1::Fingerprint| Some(Fingerprint::new(f.scheme, f.digest[..].try_into().ok()?));
        Self {
            tenant: id.tenant.unwrap_or_default(),
            principal: id.principal.unwrap_or_default(),
            operation: id.operation,
            key: id.key,
            downstream_key: record.downstream_key.clone(),
            attempt: record.attempt,
            fence: record.fence,
            version: record.version,
            fingerprints: record.fingerprints.iter().filter_map(fingerprint).collect(),
            since: record.since.and_then(system_time),
            reason: record.reason.clone().unwrap_or_default(),
            checkpoint: record.checkpoint.clone().map(Checkpoint::of_message),
            labels: record.labels.clone(),
            step_of: record.step_of.clone(),
            request_labels: record.request_labels.clone(),
            service: record.service.clone(),
            on_failure: OnFailure::from_wire(record.on_failure()),
            request: record.kept_request.clone(),
            resend_until: None,
            basis: Arc::default(),
            wants_receipt_fence: record.wants_receipt_fence(),
            receipt_fence: Arc::default(),
        }
    }
}

// Keys and labels are the callers' secrets.
impl fmt::Debug for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unresolved")
            .field("operation", &self.operation)
            .field("attempt", &self.attempt)
            .field("since", &self.since)
            .finish_non_exhaustive()
    }
}
