//! The values that commands and records share. The state machine sees hashes, lengths and times, never a caller's text.

use std::cmp::Ordering;

use bincode::{Decode, Encode};
use bytes::Bytes;
use semel_core::id::{KeyedHash, Position, Tenant, Time};

use super::encoding::{Blob, tagged_words};

/// An encrypted field: the id of its data key (0: the null cipher, no nonce and no tag) and the bytes under it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sealed {
    /// The data key, 0 for none.
    pub key_id: u32,
    /// Nonce ‖ ciphertext ‖ tag; the plaintext itself under key 0.
    pub bytes: Blob,
}

impl Sealed {
    /// A field under the null cipher.
    pub fn plain(bytes: impl Into<Bytes>) -> Self {
        Self { key_id: 0, bytes: Blob(bytes.into()) }
    }

    /// Stored length, bytes.
    pub fn len(&self) -> usize {
        self.bytes.0.len()
    }

    /// Whether nothing is stored.
    pub fn is_empty(&self) -> bool {
        self.bytes.0.is_empty()
    }
}

/// A 32-byte secret, wrapped by the key of `wrapping_id` (0: not wrapped).
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Wrapped {
    /// The wrapping key, 0 for none.
    pub wrapping_id: u32,
    /// Nonce ‖ ciphertext ‖ tag; the 32 bytes themselves under 0.
    pub bytes: Blob,
}

impl std::fmt::Debug for Wrapped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Wrapped({})", self.wrapping_id)
    }
}

/// Where a record stands in the replicated state: its tenant and keyed hashes, never its name. Ordered as its key.
#[derive(Clone, Debug, Eq, Encode, Decode)]
pub struct RecordRef {
    /// The tenant, in clear.
    pub tenant: Tenant,
    /// Keyed hash of the operation.
    pub operation: KeyedHash,
    /// Keyed hash of the whole identity.
    pub record: KeyedHash,
}

// The hash of the identity tells nearly all records apart: it is compared first, and hashed alone.
impl PartialEq for RecordRef {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record && self.operation == other.operation && self.tenant == other.tenant
    }
}

// The order of the fields. Most comparisons are within one operation, and equality is cheaper to test than order.
impl Ord for RecordRef {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.tenant.cmp(&other.tenant).then_with(|| {
            if self.operation == other.operation {
                self.record.cmp(&other.record)
            } else {
                self.operation.cmp(&other.operation)
            }
        })
    }
}

impl PartialOrd for RecordRef {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl std::hash::Hash for RecordRef {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.record.hash(state);
    }
}

/// An HMAC-SHA-256 under the tenant's index key.
pub type KeyedDigest = [u8; 32];

/// A record's fingerprints: keyed digests to compare, and the plain ones sealed to show.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Fingerprints {
    /// (scheme, keyed digest), each scheme once.
    pub keyed: Vec<(u32, KeyedDigest)>,
    /// The plain digests, sealed.
    pub sealed: Sealed,
}

impl Fingerprints {
    /// Whether a scheme in common matches.
    pub fn matches(&self, other: &Self) -> bool {
        self.keyed.iter().any(|pair| other.keyed.contains(pair))
    }
}

tagged_words! {
    /// What becomes of a begun claim whose lease ran out.
    LapseRule {
        /// It is indeterminate until it is resolved.
        Hold = 1 "hold",
        /// The next claim takes over and runs the effect again, unless it sets `never_retake`. Only the commands and the
        /// records of releases up to 0.6.0 have this.
        Retake = 2 "retake",
    }
}

/// When something happened: the position and the cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Moment {
    /// The position.
    pub position: Position,
    /// The cluster time.
    pub at: Time,
}

tagged_words! {
    /// The state of a record as read.
    StateWord {
        /// Nothing, or past its evidence.
        Absent = 1 "absent",
        /// Owned.
        InProgress = 2 "in_progress",
        /// Indeterminate.
        Indeterminate = 3 "indeterminate",
        /// Done, and replayed.
        Completed = 4 "completed",
        /// Done, and no longer replayed.
        Expired = 5 "expired",
    }
}
