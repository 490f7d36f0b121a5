//! Deletes outcomes when their replay window ends (R14). What stays is a tombstone: a compact head without its outcome.
//!
//! # Rules
//!
//! - R14 The sweep deletes an outcome when its replay window ends, because it takes space and may hold personal data.
//!   The rest of the record stays until the evidence window ends, so that a late retry is still refused (R5).

use std::sync::Arc;

use semel_core::id::Time;

use super::change::{amend, rewrite};
use crate::{
    data::{Completed, Each, Head, RecordRef, Stored},
    rules::state::State,
};

/// R76: ends a finished item if its step is gone, and otherwise leaves it until the next check.
pub(crate) fn check_item(state: &mut impl State, record: &RecordRef, now: Time) {
    amend(state, record, now, |head| {
        head.terms.edit(|terms| {
            if let Some(Each::Item(item)) = &mut terms.each {
                item.checked_at = now;
            }
        })
    });
}

/// R94: keeps a head whose stored end has come, if stops have lengthened it. Returns whether it did.
pub(crate) fn put_off(state: &mut impl State, record: &RecordRef, now: Time) -> bool {
    if state.globals().stops.all().is_empty() {
        return false;
    }
    let Some(head) = state.load(record) else { return false };
    let Some(end) = head.blocks_until(state.globals()).filter(|end| now < *end) else { return false };
    // The outcome goes by the clocks.
    shrink(state, record, &head, now);
    amend(state, record, now, |head| head.recheck_at = end);
    true
}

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
