//! What a lost history has revoked, in a form that needs none of its keys (R70 and R71).

use bincode::{Decode, Encode};
use semel_core::id::{Position, Tenant, Time};

use super::{fields::RecordRef, names::Name};

/// A write that must outlast the loss of the log that holds it. The order of the variants is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Revocation {
    /// A token was revoked.
    Token {
        /// Its id.
        id: [u8; 10],
        /// The tenant that the caller was limited to.
        tenant: Option<Tenant>,
    },
    /// This record's outcome was erased at this time.
    Outcome(RecordRef, Time),
    /// A key was cancelled, unless its request came first. The log doesn't say which.
    Key {
        /// The addressed record.
        record: RecordRef,
        /// Its other names.
        names: Vec<Name>,
        /// The evidence window that it asked for, s.
        evidence_s: Option<u32>,
        /// When.
        at: Time,
    },
    /// This call was stopped at this time.
    Call(RecordRef, Time),
    /// Part of the history can't be read, so nobody knows what it has revoked.
    Unknown,
}

impl Revocation {
    /// When it was made, if repeating an earlier one could undo a later decision.
    pub fn time(&self) -> Option<Time> {
        match self {
            Self::Outcome(_, at) | Self::Key { at, .. } | Self::Call(_, at) => Some(*at),
            Self::Token { .. } | Self::Unknown => None,
        }
    }
}

/// Repeats what a lost history has revoked.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RevocationsRepeated {
    /// What this cluster has done from this position on came after the loss.
    pub floor: Position,
    /// In any order.
    pub all: Vec<Revocation>,
}

/// What is left to do about the revocations of lost histories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LostRevocations {
    /// Until when a key that has no record may be barred.
    pub barred_until: Time,
    /// R71: whether some could not be repeated.
    pub are_missing: bool,
    /// Whether an operator has resumed claims all the same, since the last loss.
    pub are_waived: bool,
}
