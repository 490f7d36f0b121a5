//! The arguments of the command that re-encrypts stored fields.

use bincode::{Decode, Encode};
use semel_core::id::{Position, Tenant};

use super::{
    encoding::{Blob, tagged_values},
    fields::{RecordRef, Sealed},
};

/// Bytes of a field that tell it from others: its nonce.
const TOLD_BYTES: usize = 24;

tagged_values! {
    /// Where a sealed field of a record stands.
    Place {
        /// The identity.
        Id(()) = 1,
        /// The plain fingerprint digests.
        Fingerprints(()) = 2,
        /// The labels.
        Labels(()) = 3,
        /// Who claimed.
        Claimer(()) = 4,
        /// The recovery point.
        Checkpoint(()) = 5,
        /// Why it is indeterminate.
        Reason(()) = 6,
        /// Who looks at it.
        Investigator(()) = 7,
        /// Status, headers, content type and valid-until.
        OutcomeMeta(()) = 8,
        /// The body, wherever it stands.
        OutcomeBody(()) = 9,
        /// Who, in the history row of this slot.
        RowActor(u8) = 10,
        /// The reason or evidence, in the history row of this slot.
        RowDetail(u8) = 11,
    }
}

/// The kept request's place when a record is re-encrypted. No history has a row in this slot.
pub const KEPT_REQUEST: Place = Place::RowDetail(u8::MAX);
/// The same for a call's context and trace.
pub const ORIGIN: Place = Place::RowDetail(u8::MAX - 1);
/// The same for the data of a call's wait.
pub const WAIT_DATA: Place = Place::RowDetail(u8::MAX - 2);

/// A field under another key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Replacement {
    /// Where it stands.
    pub place: Place,
    /// The data key that it was sealed by, 0 for none.
    pub was: u32,
    /// The first bytes of what stood there, 24 at most: its nonce.
    pub told: Blob,
    /// The same text, sealed by the data key of now.
    pub field: Sealed,
}

impl Replacement {
    /// A field in the place of another.
    pub fn of(place: Place, old: &Sealed, field: Sealed) -> Self {
        let told = old.bytes.0.slice(..old.len().min(TOLD_BYTES));
        Self { place, was: old.key_id, told: Blob(told), field }
    }

    pub(crate) fn replaces(&self, old: &Sealed) -> bool {
        old.key_id == self.was && old.bytes.0[..old.len().min(TOLD_BYTES)] == self.told.0[..]
    }
}

/// Fields of a record under another data key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResealedRecord {
    /// The record.
    pub record: RecordRef,
    /// Its version, which stays.
    pub version: Position,
    /// All of its fields that were sealed by another key.
    pub fields: Vec<Replacement>,
}

/// A token's scope under another data key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResealedToken {
    /// The token.
    pub id: [u8; 10],
    /// Its tenant; none for a cluster token.
    pub of: Option<Tenant>,
    /// Its scope.
    pub scope: Replacement,
}

tagged_values! {
    /// What has fields under another data key.
    Resealed {
        /// A record.
        Record(ResealedRecord) = 1,
        /// A token.
        Token(ResealedToken) = 2,
    }
}
