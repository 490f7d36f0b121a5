//! Compacts the records that were completed before feature level 4, a few with each log entry.

use semel_core::id::{KeyedHash, Time};

use crate::{
    data::{Deadline, DeadlineKind, RecordRef},
    rules::{index::expiry::shrink, state::State},
};

/// A migration step reads this many times fewer heads than a sweep may, because every entry takes one until the end.
const MIGRATION_DIVISOR: u32 = 4;

/// The deadline entry whose key is the migration's cursor. It is always due, so an idle leader keeps ticking.
pub(crate) const MIGRATION: Deadline =
    Deadline { kind: DeadlineKind::Migration, then: Time(0), since: Time(0), bytes: 0, has_body: false, rows: 0 };

/// Migrates the next heads after `cursor`, and schedules another step if there may be more.
pub(crate) fn migrate(state: &mut impl State, cursor: Option<&RecordRef>, now: Time) {
    let swept_max = state.globals().formed.as_ref().map_or(0, |formed| formed.limits.swept_per_entry_max);
    let max = (swept_max / MIGRATION_DIVISOR).max(1) as usize;
    let heads = state.heads_after(cursor, max);
    for (record, head) in &heads {
        shrink(state, record, head, now);
    }
    if let Some((last, _)) = heads.get(max - 1) {
        // The next hash belongs to no record, so this key cannot collide with the last record's own deadline entry.
        let record = KeyedHash(u128::from_be_bytes(last.record.0).saturating_add(1).to_be_bytes());
        state.put_deadline(now, &RecordRef { record, ..last.clone() }, Some(MIGRATION), true);
    }
}
