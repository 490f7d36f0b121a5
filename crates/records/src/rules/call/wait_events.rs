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

use super::{attempts, reach, waits};
use crate::{
    data::{
        Answer, Attempt, Delay, Delayed, Moment, Name, RecordRef, Reread, Sealed, SearchTerm, Stored, Terms,
        WAIT_MS_MAX, WAKE_TERMS_MAX, WHILE_OPEN,
    },
    rules::{
        admin::tenant::open_tenant,
        index::change::{amend, amend_progress},
        key::repeat,
        restore::lost_items,
        state::State,
    },
};

/// Takes note that a step of this call has just ended its attempt with a delay. For a read without a record, the call
/// reports the pause, and stands for the step.
pub(crate) fn note_delay(state: &mut impl State, call: &RecordRef, step: &RecordRef, delay: Delay, moment: Moment) {
    let (name, now) = (Name::of(step), moment.at);
    let Some(head) = state.load(call).filter(|head| step == call || reach::is_known(&head.terms, name)) else { return };
    let Some(mut progress) = head.terms.progress().cloned() else { return };
    progress.count_results(attempts::results(state, &call.tenant, &head.terms, now));
    let (waits, mut until) = (&mut progress.waits, now.plus_ms(delay.ms.into()));
    if delay.is_wait && waits_for_inner_call(&head.terms, name) {
        until = WHILE_OPEN;
    } else if delay.is_wait {
        let limit = waits.since.get_or_insert(now).plus_ms(WAIT_MS_MAX.into());
        (until, waits.is_overdue) = (until.min(limit), now >= limit);
    }
    waits.delayed.retain(|one| one.step != name);
    waits.delayed.push(Delayed { step: name, reported: moment.position, until, is_wait: delay.is_wait });
    progress.needs_later |= delay.is_wait;
    // R81: a freed key would forget the pause.
    let is_optional = head.terms.started().iter().any(|one| one.is_optional && one.name == name);
    progress.is_promised |= !is_optional && waits::is_binding(state, delay);
    let runs_again = state.load(step).and_then(|head| repeat::next_attempt(state, step, &head, now)?.ok()).is_some();
    if delay.is_wait && runs_again && !progress.waits.is_overdue {
        amend(state, step, now, |head| head.terms.edit(|terms| terms.waits_until = Some(until)));
    }
    amend_progress(state, call, now, |stored| *stored = progress);
}

/// Whether a step is a link that the store can follow, or is around such a link that waits.
fn waits_for_inner_call(call: &Terms, step: Name) -> bool {
    let is_waiting = |link: Name| call.progress().is_some_and(|it| it.waits.waiting().any(|one| one.step == link));
    let mut followed = call.links().iter().filter(|(_, link)| link.call.is_some());
    followed.any(|(name, link)| *name == step || (link.inside == Some(step) && is_waiting(*name)))
}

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
