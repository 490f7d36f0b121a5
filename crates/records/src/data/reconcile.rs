//! The arguments of investigate, resolve and forget.

use bincode::{Decode, Encode};
use semel_core::id::{Position, Time, Uuid};

use super::{
    encoding::{tagged_values, tagged_words},
    fields::{KeyedDigest, RecordRef, Sealed},
    outcome::ProposedOutcome,
};

/// Who reconciles: the name sealed, and its keyed digest to tell one from another.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Reconciler {
    /// The name, sealed.
    pub actor: Sealed,
    /// Its keyed digest.
    pub digest: KeyedDigest,
}

/// Investigate: one reconciler at a time holds the indeterminate record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Investigate {
    /// The record.
    pub record: RecordRef,
    /// For how long, ms.
    pub lease_ms: Option<u32>,
    /// Only if the record still has this version.
    pub version: Option<Position>,
    /// Who.
    pub by: Reconciler,
}

tagged_values! {
    /// What a reconciler found.
    Verdict {
        /// The effect happened, with this outcome.
        Completed(ProposedOutcome) = 1,
        /// The effect did not happen and will not.
        NoEffect(()) = 2,
        /// Not known yet; look again at this time.
        Unknown(Time) = 3,
    }
}

/// Resolve: a verdict with evidence.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Resolve {
    /// The record.
    pub record: RecordRef,
    /// The version that the reconciler looked at.
    pub version: Position,
    /// What was found.
    pub verdict: Verdict,
    /// Who.
    pub by: Reconciler,
    /// Why, sealed.
    pub evidence: Sealed,
    /// The request, for repeats.
    pub request_id: Uuid,
}

/// Forget: erase a completed outcome early.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Forget {
    /// The record.
    pub record: RecordRef,
    /// Who, sealed.
    pub actor: Sealed,
    /// Why, sealed.
    pub reason: Option<Sealed>,
}

tagged_words! {
    /// The grounds of a `no_effect` verdict, where they hold only for some records.
    Basis {
        /// There is no receipt, and earlier owners can no longer commit one.
        Receipt = 1 "receipt",
        /// The same, and the caller vouches that attempts which declared no method wrote receipts too.
        AdoptedReceipt = 2 "adopted_receipt",
    }
}

/// What an automatic resolver adds to an investigation or a verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ResolverOptions {
    /// The services that an automatic resolver answers for. Empty for a person.
    pub services: Vec<String>,
    /// Of an investigation: the resolver may send the request again.
    pub resend: bool,
    /// Of a verdict.
    pub basis: Option<Basis>,
}

impl ResolverOptions {
    pub(crate) fn is_automatic(&self) -> bool {
        !self.services.is_empty()
    }
}
