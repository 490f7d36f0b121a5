//! Remembers how an operation is used, for the decisions after a restore (R29, R43 and R65).
//!
//! A mark is an empty reservation under a fixed record hash, so it is backed up, counted and swept like any other.

use semel_core::id::{KeyedHash, Time};

use crate::{
    data::{Head, Moment, RecordRef, Stored},
    rules::{index::reservation, state::State},
};

// Replicas must agree on these numbers.

/// How long a mark outlasts the last claim that set it, s.
const KEPT_S: u32 = 30 * 24 * 3600;
/// How often it is written anew at most, s.
const REFRESH_S: u32 = 24 * 3600;

/// What has been seen of an operation. The number is each byte of its record hash.
#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// New code reserves its names. So a request of old code, which lists no other name, may have run under another.
    Renamed = 0,
    /// It is a transaction that starts beside another step. So that step may have run although its receipt is missing.
    Concurrent = 1,
    /// It is a function with a step at which a restore would hold its call.
    HeldHalfway = 2,
}

impl Mark {
    /// Marks the record's operation.
    pub(crate) fn set(self, state: &mut impl State, record: &RecordRef, moment: Moment) {
        let place = self.place(record);
        let old = state.load(&place);
        if !lasts_beyond(old.as_deref(), moment.at.plus_s(KEPT_S)) {
            reservation::store(state, &place, old.as_ref(), Vec::new(), moment.at.plus_s(KEPT_S + REFRESH_S), moment);
        }
    }

    pub(crate) fn is_set(self, state: &impl State, record: &RecordRef, now: Time) -> bool {
        lasts_beyond(state.load(&self.place(record)).as_deref(), now)
    }

    fn place(self, record: &RecordRef) -> RecordRef {
        RecordRef { record: KeyedHash([self as u8; 16]), ..record.clone() }
    }
}

/// Whether a head is the mark of a renaming, which changes how a restore holds the records of its operation.
pub fn is_of_renaming(record: &RecordRef) -> bool {
    record.record == Mark::Renamed.place(record).record
}

fn lasts_beyond(mark: Option<&Head>, time: Time) -> bool {
    mark.is_some_and(|head| matches!(head.stored, Stored::Reserved { until, .. } if time < until))
}
