//! An outcome, as it is proposed and as it is stored.

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{Fence, Time};

use super::{
    encoding::{tagged_values, tagged_words},
    fields::{KeyedDigest, Moment, Sealed},
};

/// An outcome as it is proposed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProposedOutcome {
    /// Status, headers, content type and valid-until, sealed.
    pub meta: Sealed,
    /// The body, sealed.
    pub body: Sealed,
    /// Keyed digest over all of it.
    pub digest: KeyedDigest,
    /// Plaintext length of the body, bytes.
    pub body_bytes: u32,
}

tagged_values! {
    /// Where an outcome's body stands.
    BodyPlace {
        /// In the head.
        Inline(Sealed) = 1,
        /// Under the body's own key; its stored length, bytes.
        Separate(u32) = 2,
        /// Nowhere: larger than the policy allowed.
        NotStored(()) = 3,
    }
}

/// An outcome as stored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Outcome {
    /// Status, headers, content type and valid-until, sealed.
    pub meta: Sealed,
    /// The body.
    pub body: BodyPlace,
    /// The fence that meta and body are sealed with.
    pub fence: Fence,
}

tagged_words! {
    /// R89: how a completed record ended. It is not encrypted, and it outlives the outcome.
    OutcomeKind {
        /// The record was completed below feature level 9.
        Unknown = 0 "unknown",
        /// Its outcome is no refusal.
        Success = 1 "success",
        /// It was declined, or its outcome has an error status.
        Refusal = 2 "refusal",
    }
}

impl OutcomeKind {
    /// The kind of an outcome that is known to be a refusal, or not to be one.
    pub fn of(is_refusal: bool) -> Self {
        if is_refusal { Self::Refusal } else { Self::Success }
    }
}

/// What a completed (or expired) record holds beside its grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completed {
    /// When.
    pub completed: Moment,
    /// When the lease ran out, if it did before.
    pub lapsed_at: Option<Time>,
    /// Whether a verdict or an earlier attempt completed it, not the owner.
    pub by_verdict: bool,
    /// How it ended.
    pub kind: OutcomeKind,
    /// R90: a verdict has given a step of a call this value, and no receipt vouches for it.
    pub is_given: bool,
    /// What is replayed; none once forgotten, or swept after the replay window.
    pub outcome: Option<Outcome>,
    /// Keyed digest of the outcome: outlives it.
    pub digest: KeyedDigest,
    /// Plaintext length of the body, bytes.
    pub body_bytes: u32,
    /// End of the replay window.
    pub replay_until: Time,
    /// End of the evidence window.
    pub evidence_until: Time,
    /// When it was first forgotten. Only a compact record notes a forget after the replay window.
    pub forgotten: Option<Time>,
}

impl Completed {
    /// Whether a forget cut the replay window short.
    pub(crate) fn was_forgotten_early(&self) -> bool {
        self.forgotten.is_some_and(|at| at < self.replay_until)
    }

    /// The byte that stores `by_verdict`, `kind` and `is_given`. Below feature level 9, it is the bool alone.
    pub(crate) fn flags(&self) -> u8 {
        u8::from(self.by_verdict) | (self.kind.tag() << 1) | (u8::from(self.is_given) << 3)
    }

    /// The values in such a byte.
    pub(crate) fn of_flags(flags: u8) -> Result<(bool, OutcomeKind, bool), DecodeError> {
        let kind = OutcomeKind::from_tag((flags & !8) >> 1).ok_or(DecodeError::Other("unknown flags of Completed"))?;
        Ok((flags & 1 != 0, kind, flags & 8 != 0))
    }
}

impl Encode for Completed {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        (self.completed, self.lapsed_at, self.flags(), &self.outcome, self.digest, self.body_bytes).encode(to)?;
        (self.replay_until, self.evidence_until, self.forgotten).encode(to)
    }
}

impl<C> Decode<C> for Completed {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        let (completed, lapsed_at, flags, outcome, digest, body_bytes) = Decode::decode(from)?;
        let (replay_until, evidence_until, forgotten) = Decode::decode(from)?;
        let (by_verdict, kind, is_given) = Self::of_flags(flags)?;
        Ok(Self {
            completed,
            lapsed_at,
            by_verdict,
            kind,
            is_given,
            outcome,
            digest,
            body_bytes,
            replay_until,
            evidence_until,
            forgotten,
        })
    }
}

bincode::impl_borrow_decode!(Completed);

/// The start of a keyed hash of a text that finds a record.
pub type SearchTerm = [u8; 10];

/// What comes with an outcome, which the state machine can't read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutcomeDetails {
    /// The record's labels from now on, if they change.
    pub labels: Option<Sealed>,
    /// The search terms to add.
    pub search: Vec<SearchTerm>,
    /// R82: the terms that are to wake a call.
    pub wakes: Vec<SearchTerm>,
    /// R42: the fence of the attempt that committed the receipt with this outcome.
    pub receipt: Option<Fence>,
    /// R41: the outcome has an error status. For a verdict (R19): it declines a step.
    pub is_refusal: bool,
}
