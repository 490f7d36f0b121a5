//! The secondary indexes and counters that are derived from the records.

use bincode::{Decode, Encode};
use semel_core::id::{KeyedHash, Time};

use super::encoding::tagged_words;

/// The operation hash of all entries in the queue of calls. It sorts just before the search index.
pub const QUEUE: KeyedHash = KeyedHash((u128::MAX - 1).to_be_bytes());

/// Counts of one level: of a tenant, of one operation of it, or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counters {
    /// Heads that are not traces.
    pub records: u64,
    /// Bytes of heads, bodies and rows.
    pub bytes: u64,
    /// Records in progress, as written down.
    pub in_progress: u64,
    /// Indeterminate records, as written down, without those that wait for an outcome.
    pub indeterminate: u64,
}

impl Counters {
    /// These counts and `more`, less `less`. Counters never go below zero: R8 holds them equal to a recount.
    #[inline]
    pub fn changed(self, more: Counters, less: Counters) -> Self {
        let step =
            |now: u64, more: u64, less: u64| (now + more).checked_sub(less).expect("R8: counters equal a recount");
        Self {
            records: step(self.records, more.records, less.records),
            bytes: step(self.bytes, more.bytes, less.bytes),
            in_progress: step(self.in_progress, more.in_progress, less.in_progress),
            indeterminate: step(self.indeterminate, more.indeterminate, less.indeterminate),
        }
    }
}

tagged_words! {
    /// What a deadline entry means when it is due.
    DeadlineKind {
        /// A begun lease under `hold`.
        LeaseHold = 1 "lease_hold",
        /// A begun lease under `retake`.
        LeaseRetake = 2 "lease_retake",
        /// A staged lease.
        LeaseStaged = 3 "lease_staged",
        /// A staged record that lapsed: its evidence ends.
        StagedEvidence = 4 "staged_evidence",
        /// A completed record: its evidence ends.
        Evidence = 5 "evidence",
        /// A trace ends.
        Trace = 6 "trace",
        /// The oldest row of a tenant's audit chain is past its time. The entry names no record: both hashes are zero.
        Audit = 7 "audit",
        /// A compact record's replay window ends, and its outcome is deleted.
        Replay = 8 "replay",
        /// The migration to feature level 4 continues after the record in the entry's key.
        Migration = 9 "migration",
    }
}

/// What a sweep has to know of a record (or of an audit chain) without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Deadline {
    /// What is due.
    pub kind: DeadlineKind,
    /// For a staged lease or a replay window: when its evidence ends.
    pub then: Time,
    /// For a record in the since index: its place there.
    pub since: Time,
    /// Bytes that the record counts for.
    pub bytes: u64,
    /// Whether a body stands under its own key.
    pub has_body: bool,
    /// Slots of history rows.
    pub rows: u8,
}

/// Which list of the since index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SinceList {
    /// Records in progress, by their grant.
    InProgress,
    /// Indeterminate records.
    Indeterminate,
}

impl SinceList {
    /// The byte in the key.
    pub fn tag(self) -> u8 {
        match self {
            SinceList::InProgress => 1,
            SinceList::Indeterminate => 2,
        }
    }
}
