//! Stores what begins and ends the wait of a call: a step's delay, the end of the attempt, a label and a wake (R61, R62, R81 and R82).
//!
//! A waiting call is an indeterminate one that is due later. `waits` says when.
//!
//! # Rules
//!
//! From feature level 8:
//!
//! - R62 after a wake, every waiting step looks once more, also if its attempt was running. So it does after a new label
//!   and after a restore, which may have missed one. A wake shortens nothing but a wait, a backoff and R81's pause
//!
//! From feature level 9:
//!
//! - R82 each value that a label has had wakes its call until that has nothing left to do, and is new only once

use semel_core::{id::Time, planted, refusal::Refusal};

use super::waits;
use crate::{
    data::{Answer, Attempt, RecordRef, Reread, Sealed, SearchTerm, Stored, Terms, WAKE_TERMS_MAX},
    rules::{
        admin::tenant::open_tenant,
        index::change::{amend, amend_progress},
        restore::lost_items,
        state::State,
    },
};

/// Takes note that the attempt at a call has just ended with a wait.
pub(crate) fn note_wait(state: &mut impl State, call: &RecordRef, data: Option<&Sealed>, now: Time) {
    let awaits_decision = state.load(call).is_some_and(|head| lost_items::awaits_decision(state, &head));
    amend(state, call, now, |head| {
        if head.terms.progress().is_none_or(|progress| progress.attempt != Some(Attempt::Waiting)) {
            return;
        }
        head.terms.edit(|terms| {
            let Some(function) = &mut terms.function else { return };
            let may_need_person = terms.needs_person
                || awaits_decision
                || function.is_stopped
                || function.is_overdue(now)
                || function.progress.is_refused
                || function.reread == Reread::Maybe
                || !terms.path.diverged.is_empty();
            let waits = &mut function.progress.waits;
            (waits.data, waits.has_waited, function.progress.needs_later) = (data.cloned(), true, true);
            let until = waits.waiting().map(|one| one.until).min().unwrap_or(now);
            terms.waits_until = (!may_need_person).then_some(until);
        });
    });
}

/// Lets a call and its steps count as indeterminate again, because a person may have to find them.
pub(crate) fn end_quiet(state: &mut impl State, call: &RecordRef, now: Time) {
    let Some(head) = state.load(call).filter(|head| head.terms.progress().is_some_and(|it| it.needs_later)) else {
        return;
    };
    for record in head.terms.all_steps().map(|step| step.within(&call.tenant)).chain([call.clone()]) {
        amend(state, &record, now, |head| {
            if head.terms.waits_until.is_some() {
                head.terms.edit(|terms| terms.waits_until = None);
            }
        });
    }
}

/// R82: lets these terms wake a record, if it is a call. Returns whether one of them is new.
pub(crate) fn add_wakes(call: &mut Terms, more: &[SearchTerm]) -> bool {
    let before = call.wakes.len();
    for term in more {
        if call.is_call() && call.wakes.len() < WAKE_TERMS_MAX && !call.wakes.contains(term) {
            call.wakes.push(*term);
        }
    }
    call.wakes.len() > before
}

/// R62: takes note that the running attempt at a record has stored labels. Without `wakes`, as below feature level 9,
/// they count as new.
pub(crate) fn note_labels(state: &mut impl State, record: &RecordRef, wakes: &[SearchTerm], now: Time) {
    amend(state, record, now, |head| {
        head.terms.edit(|terms| {
            let is_new = add_wakes(terms, wakes) || wakes.is_empty();
            if let Some(progress) = terms.function.as_mut().map(|function| &mut function.progress) {
                progress.waits.has_new_label |= is_new && progress.supports.later;
            }
        });
    });
}

/// R81: ends the pauses that a call's steps have asked for so far.
pub(crate) fn end_pauses(state: &mut impl State, call: &RecordRef, now: Time) {
    if waits::are_pauses_binding(state) {
        amend_progress(state, call, now, |progress| {
            let pauses = progress.waits.delayed.iter_mut().filter(|one| !one.is_wait);
            pauses.for_each(|pause| pause.until = pause.until.min(now));
        });
    }
}

/// R62: applies a wake, which changes nothing but a call's place in the queue.
pub(crate) fn wake(state: &mut impl State, call: &RecordRef, now: Time) -> Result<Answer, Refusal> {
    open_tenant(state, &call.tenant)?;
    let is_running = state.load(call).is_some_and(|head| matches!(head.stored, Stored::InProgress(_)));
    if !(is_running && planted!(WakeDuringAttemptLost)) {
        amend_progress(state, call, now, |progress| {
            progress.waits.woken_at = progress.waits.woken_at.or(progress.attempt.and(Some(now)));
        });
    }
    end_pauses(state, call, now);
    Ok(Answer::Done)
}
