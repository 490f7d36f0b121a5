//! The delays that a call's steps ask for: when each is over, and what ends one early.
//!
//! A step *waits* if its provider has no outcome yet. It *pauses* if it has failed, and its provider has said when to try
//! again. A waiting call is stored as an indeterminate one that is due later.
//!
//! # Rules
//!
//! - R61 A call whose attempt ends with a wait is due when the first of its waiting steps can go on. Until then it
//!   doesn't count as indeterminate, because nothing is wrong. Example: a bank transfer is pending for three days, and
//!   raises no alert. The key is never freed or cancelled, because the caller may have acted on the wait's data. After
//!   28 days without a new result, the call is held as overdue.
//! - R62 A *wake* tells a call that its outcome may have arrived, and finds the call by its key or a label. Every
//!   waiting step then runs once more, even if the wake came while the attempt was running. Example: a webhook arrives
//!   just after the step has seen "pending", and before its wait is stored. The steps also run again after a new label
//!   and after a restore, because a wake may have been missed then. A wake shortens only a wait, a backoff and a pause
//!   (R81), and never a delay that guards against a second effect.
//! - R81 When a provider asks for a pause, its step doesn't run before the end of it, whether a worker or a caller
//!   asks. The call is not freed meanwhile, because a free key would forget the pause. Example: after
//!   `Retry-After: 60`, a user who clicks again doesn't reach the provider. The pause takes at most half of what is
//!   left of a resend window. A wake or an operator's `continue` ends it.
//! - R82 A wake finds a call by every value that its label has had, until the call has nothing left to do. Example: a
//!   call sets `payment` to the id of a first payment, and then to that of a second. A late webhook for the first still
//!   wakes it. Setting a label makes the waiting steps run again (R62), but only the first time for each value.
//!   Otherwise every replay would set it again, and cut every wait short. Only a call's first 512 values wake it.

use std::sync::Arc;

use semel_core::{
    id::{Tenant, Time},
    planted,
    refusal::Refusal,
};

use super::links;
use crate::{
    data::{
        Answer, Attempt, Delay, Delayed, Feature, Head, Name, Progress, RecordRef, Reread, Sealed, SearchTerm,
        Standing, Stored, Terms, WAKE_TERMS_MAX, WHILE_OPEN,
    },
    rules::{
        admin::tenant::open_tenant,
        index::change::{amend, amend_progress},
        key::read,
        restore::{losses::loss, lost_items},
        state::State,
    },
};

/// R62: the end of a delay. A wait is cut short by a wake, and wherever one may have been missed.
fn end(state: &impl State, progress: &Progress, delayed: &Delayed) -> Time {
    let is_labelled = progress.waits.has_new_label && !planted!(EarlyWakeLost);
    let is_restored = delayed.reported < loss(state).floor && !planted!(RestoredWaitKept);
    let cut_at = if is_labelled || is_restored { Some(Time(0)) } else { progress.waits.woken_at };
    cut_at.filter(|_| delayed.is_wait).map_or(delayed.until, |at| at.min(delayed.until))
}

/// When the first of an open call's waiting steps can go on. None unless its last attempt has ended with a wait.
pub(crate) fn first_end(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> Option<Time> {
    let progress = call.progress().filter(|progress| progress.attempt == Some(Attempt::Waiting))?;
    // A call that was steered has left its quiet state. Only an attempt brings that back, also if it waits for an inner call.
    if let Some(woken_at) = progress.waits.woken_at.filter(|_| call.waits_until.is_none()) {
        return Some(woken_at);
    }
    let since =
        |head: Option<Arc<Head>>| Standing::of(head.as_deref(), now, state.globals()).since().unwrap_or(Time(0));
    let end_of = |one: &Delayed| match one.until {
        _ if read::completion(state, &one.step.within(tenant), now).is_some() => {
            Some(since(state.load(&one.step.within(tenant))))
        }
        // The step around a link goes on with that link.
        WHILE_OPEN => {
            let link = call.link(one.step)?;
            let ended_at = || since(links::inner(state, tenant, &link, now).map(|(_, inner)| inner));
            Some(links::awaited_by(state, tenant, call, (one.step, link), now).map_or_else(ended_at, |_| WHILE_OPEN))
        }
        _ => Some(end(state, progress, one)),
    };
    progress.waits.waiting().filter_map(end_of).min()
}

/// Whether R81 applies. Before that, a pause only delays the workers of a call that has failed.
pub(crate) fn are_pauses_binding(state: &impl State) -> bool {
    Feature::Pauses.is_on(state.globals())
}

/// Whether a delay is a pause under R81.
pub(crate) fn is_binding(state: &impl State, delay: Delay) -> bool {
    !delay.is_wait && delay.ms > 0 && are_pauses_binding(state)
}

/// The pauses of a call's optional steps, or those of its required ones.
fn pauses(call: &Terms, are_optional: bool) -> impl Iterator<Item = &Delayed> {
    let is_optional = |step: Name| call.started().iter().any(|one| one.is_optional && one.name == step);
    let delayed = call.progress().into_iter().flat_map(|progress| &progress.waits.delayed);
    delayed.filter(move |one| !one.is_wait && is_optional(one.step) == are_optional)
}

/// The end of the longest pause that the provider of a required step has asked for.
pub(crate) fn pause_end(call: &Terms) -> Option<Time> {
    pauses(call, false).map(|one| one.until).max()
}

/// R81: the pauses of optional steps that are not over. The call's attempts go past those steps meanwhile.
pub(crate) fn optional_pauses(state: &impl State, call: &Terms, now: Time) -> Vec<Delayed> {
    pauses(call, true).filter(|one| one.until > now && are_pauses_binding(state)).copied().collect()
}

/// R48: the end of an optional step's delay.
pub(crate) fn end_of_step(state: &impl State, call: &Terms, step: Name) -> Option<Time> {
    let progress = call.progress()?;
    let delayed = progress.waits.delayed.iter().find(|one| one.step == step && one.until < WHILE_OPEN)?;
    Some(end(state, progress, delayed))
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
    if are_pauses_binding(state) {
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
