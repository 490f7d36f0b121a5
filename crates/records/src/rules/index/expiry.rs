//! Deletes outcomes when their replay window ends (R14), and migrates records that were completed before feature
//! level 4. What stays is a tombstone: a compact head without its outcome.

use std::sync::Arc;

use semel_core::id::{KeyedHash, Time};

use super::change::rewrite;
use crate::{
    data::{Completed, Deadline, DeadlineKind, Head, RecordRef, Stored},
    rules::state::{State, unpacked},
};

/// A migration step reads this many times fewer heads than a sweep may, because every entry takes one until the end.
const MIGRATION_DIVISOR: u32 = 4;

/// The deadline entry whose key is the migration's cursor. It is always due, so an idle leader keeps ticking.
pub(crate) const MIGRATION: Deadline =
    Deadline { kind: DeadlineKind::Migration, then: Time(0), since: Time(0), bytes: 0, has_body: false, rows: 0 };

/// Rewrites a completed head in the compact form, without its outcome if the replay window has ended.
pub(crate) fn shrink(state: &mut impl State, record: &RecordRef, head: &Arc<Head>, now: Time) {
    let Stored::Completed(grant, done) = &head.stored else { return };
    let is_expired = now >= done.replay_until;
    if grant.is_compact() && !(is_expired && done.outcome.is_some()) {
        return;
    }
    if is_expired && head.has_body() {
        state.put_body(record, None);
    }
    let done = Completed {
        outcome: done.outcome.clone().filter(|_| !is_expired),
        // In the older form, a missing outcome is the only sign of a forget after the replay window.
        forgotten: done.forgotten.or(done.outcome.is_none().then_some(done.replay_until)),
        ..**done
    };
    let mut new = head.moved_to(head.version, Stored::compact(grant, done));
    new.terms.edit(|terms| (terms.service, terms.steps, terms.step_of) = (None, None, None));
    rewrite(state, record, head, new, now);
}

/// Migrates the next heads after `cursor`, and schedules another step if there may be more.
pub(crate) fn migrate(state: &mut impl State, cursor: Option<&RecordRef>, now: Time) {
    let swept_max = state.globals().formed.as_ref().map_or(0, |formed| formed.limits.swept_per_entry_max);
    let max = (swept_max / MIGRATION_DIVISOR).max(1) as usize;
    let heads = unpacked(state.heads_after(cursor, max));
    for (record, head) in &heads {
        shrink(state, record, head, now);
    }
    if let Some((last, _)) = heads.get(max - 1) {
        // The next hash belongs to no record, so this key cannot collide with the last record's own deadline entry.
        let record = KeyedHash(u128::from_be_bytes(last.record.0).saturating_add(1).to_be_bytes());
        state.put_deadline(now, &RecordRef { record, ..last.clone() }, Some(MIGRATION), true);
    }
}
