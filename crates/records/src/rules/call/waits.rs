//! Says when the delays that a call's steps have asked for are over (R61, R62 and R81). `wait_events` stores them.
//!
//! # Rules
//!
//! From feature level 8:
//!
//! - R61 a call whose attempt ends with a wait is due when the first of its steps can go on, and doesn't count as
//!   indeterminate until then. Its key is never freed or cancelled. After 28 days without a new result, it is overdue
//!
//! From feature level 9:
//!
//! - R81 a step whose provider has asked for a pause doesn't run before its end, whoever asks, and its call is not freed.
//!   The pause takes at most half of what is left of a resend window. A wake or an operator's `continue` ends it

use std::sync::Arc;

use semel_core::{
    id::{Tenant, Time},
    planted,
};

use super::links;
use crate::{
    data::{Attempt, Delay, Delayed, Feature, Head, Name, Progress, Standing, Terms, WHILE_OPEN},
    rules::{key::read, restore::losses::loss, state::State},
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
