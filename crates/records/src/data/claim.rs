//! The arguments of the commands that name a request: claim, cancel and late report.

use std::borrow::Cow;

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Time, Uuid};

use super::{
    fields::{Fingerprints, LapseRule, RecordRef, Sealed},
    kind::Kind,
    names::Identities,
    outcome::{ProposedOutcome, SearchTerm},
    recovery::OnFailure,
};

/// Claim: own the record, or learn what became of it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    /// The record.
    pub record: RecordRef,
    /// Its whole identity, sealed.
    pub id: Sealed,
    /// What the request is.
    pub fingerprints: Fingerprints,
    /// This run of the caller's handler.
    pub attempt_id: Uuid,
    /// Wanted lease, ms.
    pub lease_ms: Option<u32>,
    /// The owner declares that no effect has begun yet.
    pub staged: bool,
    /// Wanted lapse rule.
    pub on_lapse: Option<LapseRule>,
    /// When the caller first sent this intent.
    pub first_sent_at: Option<Time>,
    /// Labels, sealed.
    pub labels: Option<Sealed>,
    /// Wanted replay window, s.
    pub replay_s: Option<u32>,
    /// Wanted evidence window, s.
    pub evidence_s: Option<u32>,
    /// Past this cluster time the claim changes nothing.
    pub not_after: Option<Time>,
    /// Who claims, sealed.
    pub actor: Sealed,
}

/// What a claim of any kind may add.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClaimOptions {
    /// The method. None: the policy's, unless the claim sets `on_lapse`.
    pub on_failure: Option<OnFailure>,
    /// How long the provider remembers a key, s. None: the policy's.
    pub resend_for_s: Option<u32>,
    /// The service that the record belongs to.
    pub service: Option<String>,
    /// The request to keep, encrypted like an outcome's body with [`KEPT_REQUEST_FENCE`](super::KEPT_REQUEST_FENCE).
    pub request: Option<Sealed>,
    /// Only `on_failure` lets a begun attempt be repeated, never `on_lapse`. Nodes since 0.7.0 always set it.
    pub never_retake: bool,
    /// The request's other names.
    pub identities: Identities,
    /// When the request was created. Only a quarantine reads it.
    pub created_at: Option<Time>,
    /// What is to find the record.
    pub search: Vec<SearchTerm>,
}

/// A request, with all its names and settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// What every request has.
    pub claim: Cow<'a, Claim>,
    /// What it may add.
    pub options: ClaimOptions,
    /// What it is for.
    pub kind: Kind,
    /// The size of its labels and options in the log, which `bytes_max` counts. 0 until it has been logged.
    pub(crate) logged_bytes: usize,
}

impl Request<'_> {
    /// A request that has yet to be proposed.
    pub fn new(claim: Claim, options: ClaimOptions, kind: Kind) -> Self {
        Self { claim: Cow::Owned(claim), options, kind, logged_bytes: 0 }
    }
}

impl From<Claim> for Request<'_> {
    fn from(claim: Claim) -> Self {
        Self::new(claim, ClaimOptions::default(), Kind::Key)
    }
}

/// Who cancels a key, and why.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Cancellation {
    /// Who cancels. Unlike the claim's own actor, this is never part of a bundle.
    pub actor: Sealed,
    /// Why, for the history and the audit log.
    pub evidence: Sealed,
}

/// The success of an attempt whose grant a restore may have lost. The service has checked the grant's proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostReport {
    /// The attempt's fence, which the outcome is encrypted with.
    pub fence: Fence,
    /// Its outcome.
    pub outcome: ProposedOutcome,
    /// R41: the outcome has an error status.
    pub is_refusal: bool,
    /// R40, for a step: a claim of its request with the step's fingerprints, in case that record is lost too.
    pub request: Option<Claim>,
}
