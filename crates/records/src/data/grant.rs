//! A grant: one attempt's lease on a record.

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Time, Uuid};

use super::fields::{Fingerprints, KeyedDigest, LapseRule, Moment, Sealed};

/// A recovery point as stored. A takeover carries it over as it is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Point {
    /// Name and data, sealed.
    pub sealed: Sealed,
    /// Keyed digest of both.
    pub digest: KeyedDigest,
    /// Plaintext length of the data, bytes.
    pub data_bytes: u32,
    /// The fence that name and data are sealed with: the writer's, which is not the owner's after a takeover.
    pub fence: Fence,
}

/// A grant: who owns (or owned) the record, and on what terms.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Grant {
    /// Its position and time. The position is the fence.
    pub granted: Moment,
    /// 1 for the first owner; 0 where a quarantine recorded the claim and nobody was granted it.
    pub attempt: u32,
    /// This run of the owner's handler.
    pub attempt_id: Uuid,
    /// The request.
    pub fingerprints: Fingerprints,
    /// Labels, sealed.
    pub labels: Option<Sealed>,
    /// The lease as last granted, ms.
    pub lease_ms: u32,
    /// When the lease ends.
    pub deadline: Time,
    /// What becomes of it then, once begun.
    pub on_lapse: LapseRule,
    /// The replay window that the claim asked for, s.
    pub replay_s_wanted: Option<u32>,
    /// The evidence window that the claim asked for, s.
    pub evidence_s_wanted: Option<u32>,
    /// The replay window as first fixed, s.
    pub replay_s: u32,
    /// The evidence window as first fixed, s: of a lapsed staged record and of the trace.
    pub evidence_s: u32,
    /// When the effect may have begun; none while staged.
    pub begun: Option<Moment>,
    /// Whether an earlier attempt of the same life had begun: then a release needs evidence, staged or not.
    pub begun_before: bool,
    /// The last recovery point, also of an earlier attempt.
    pub checkpoint: Option<Point>,
    /// Who claimed, sealed.
    pub actor: Sealed,
}

impl Grant {
    /// The fence: the grant's position.
    pub fn fence(&self) -> Fence {
        Fence(self.granted.position.0)
    }

    /// Whether this is the grant of a compact completed record, which keeps no lease terms.
    pub fn is_compact(&self) -> bool {
        self.lease_ms == 0 && self.deadline == Time(0)
    }

    /// The grant as a finished record keeps it: without its lease terms, and with shortened digests.
    #[inline]
    pub(crate) fn compacted(&self) -> Self {
        let mut grant = Self {
            lease_ms: 0,
            deadline: Time(0),
            on_lapse: LapseRule::Hold,
            replay_s_wanted: None,
            evidence_s_wanted: None,
            replay_s: 0,
            evidence_s: 0,
            begun_before: false,
            ..self.clone()
        };
        for (_, digest) in &mut grant.fingerprints.keyed {
            *digest = shortened(*digest);
        }
        grant
    }

    /// Compares a digest stored in this grant's record with a proposed one. A compact record keeps only a prefix.
    pub(crate) fn is_same_digest(&self, stored: &KeyedDigest, proposed: &KeyedDigest) -> bool {
        if self.is_compact() { shortened(*stored) == shortened(*proposed) } else { stored == proposed }
    }

    /// Whether the grant is for the request with this fingerprint.
    pub(crate) fn is_for(&self, (scheme, proposed): &(u32, KeyedDigest)) -> bool {
        self.fingerprints.keyed.iter().any(|(own, stored)| own == scheme && self.is_same_digest(stored, proposed))
    }

    /// Whether an effect may have begun, in this attempt or in an earlier one.
    pub fn ever_begun(&self) -> bool {
        self.begun.is_some() || self.begun_before
    }

    /// When the lease ran out, if it did before `end`: of its ownership, or of what is read.
    pub fn lapsed_by(&self, end: Time) -> Option<Time> {
        (end >= self.deadline && self.attempt > 0).then_some(self.deadline)
    }

    /// When a staged record that lapsed stops counting as one.
    pub fn staged_evidence_end(&self) -> Time {
        self.deadline.plus_s(self.evidence_s)
    }
}

/// The bytes that a compact record keeps of an HMAC: as many as the hash that identifies a record has.
pub(crate) const KEPT_DIGEST_BYTES: usize = 16;

/// A digest as a compact record keeps it, padded with zeros.
pub(crate) fn shortened(mut digest: KeyedDigest) -> KeyedDigest {
    digest[KEPT_DIGEST_BYTES..].fill(0);
    digest
}
