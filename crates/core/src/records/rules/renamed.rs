//! Remembers that an operation is being renamed (R29, feature level 6).
//!
//! Old code lists no other name, yet its request may have run in new code, under another downstream key. That matters
//! only where a restore has lost the reservation. The mark is an empty reservation under a record hash of zero, so it
//! is backed up, counted and swept like any other.

use super::{reservation, state::State};
use crate::{
    id::{KeyedHash, Time},
    records::data::{Head, Moment, RecordRef, Stored},
};

// Replicas must agree on these numbers.

/// How long a mark outlasts the last claim that reserved a name of the operation, s.
const KEPT_S: u32 = 30 * 24 * 3600;
/// How often it is written anew at most, s.
const REFRESH_S: u32 = 24 * 3600;

fn place(record: &RecordRef) -> RecordRef {
    RecordRef { record: KeyedHash([0; 16]), ..record.clone() }
}

fn lasts_beyond(mark: Option<&Head>, time: Time) -> bool {
    mark.is_some_and(|head| matches!(head.stored, Stored::Reserved { until, .. } if time < until))
}

/// Marks the operation of a name that new code reserves.
pub(super) fn mark(state: &mut impl State, name: &RecordRef, moment: Moment) {
    let place = place(name);
    let old = state.load(&place);
    if !lasts_beyond(old.as_deref(), moment.at.plus_s(KEPT_S)) && !planted!(RenamingForgotten) {
        reservation::store(state, &place, old.as_ref(), Vec::new(), moment.at.plus_s(KEPT_S + REFRESH_S), moment);
    }
}

/// Whether new code has lately reserved names of this record's operation.
pub(super) fn is_renamed(state: &impl State, record: &RecordRef, now: Time) -> bool {
    lasts_beyond(state.load(&place(record)).as_deref(), now)
}
