//! Calls inside calls (R55 and R56).
//!
//! A *link* is a required `retry` step that stands for an inner call. It is listed with the steps that may have acted.
//! Running it again is safe, because the inner call has a record of its own.
//!
//! # Rules
//!
//! From feature level 8:
//!
//! - R55 a call inside a call is a *link*: a step that counts as an effect, and may always run again. An attempt must reach
//!   and finish it, unless it doesn't support links, or the step around the link has its result. Neither takes a verdict
//!   while the inner call is open
//! - R56 while a link and its inner call are open, the outer call is not due, except for another step's wait, and is held
//!   if the inner one is. It is due when that one ends

use std::sync::Arc;

use semel_core::id::{Tenant, Time};

use super::reach;
use crate::{
    data::{Head, Link, Name, RecordRef, Request, Standing, Terms},
    rules::{
        index::change::{amend, amend_progress},
        key::read,
        state::State,
    },
};

/// The most outer calls that one call wakes. The sweep finds the others. Replicas must agree on it.
const WAITERS_MAX: usize = 64;

/// The record of a link's inner call, if it exists. It may have a former name.
pub(crate) fn inner(state: &impl State, tenant: &Tenant, link: &Link, now: Time) -> Option<(RecordRef, Arc<Head>)> {
    let named = link.call?.within(tenant);
    let head = read::head(state, &named, now)?;
    if Standing::of(Some(&head), now, state.globals()).present().is_some() {
        return Some((named, head));
    }
    read::holders(state, tenant, &head, now).pop()
}

/// Notes that a step which has just been listed is a link, if its claim says so.
pub(crate) fn enlist(state: &mut impl State, claim: &Request<'_>, now: Time) {
    let Some((of, link)) = claim.options.step_of.zip(claim.options.call.link.as_deref()) else { return };
    let (step, tenant) = (Name::of(&claim.claim.record), &claim.claim.record.tenant);
    let call = of.request.within(tenant);
    // A renamed function's call keeps its record, to which the new name may not lead yet.
    let known = state.load(&call).and_then(|head| head.terms.link(step));
    let link =
        Link { call: known.filter(|known| inner(state, tenant, known, now).is_some()).unwrap_or(*link).call, ..*link };
    amend(state, &call, now, |head| {
        let others = head.terms.links().iter().filter(|(name, _)| *name != step && reach::is_known(&head.terms, *name));
        let links = others.copied().chain([(step, link)]).collect();
        head.terms.edit(|terms| {
            if let Some(function) = &mut terms.function {
                (function.progress.links, function.progress.supports.calls) = (links, true);
            }
        });
    });
}

/// Whether the function goes on without this link's result.
fn is_left_behind(state: &impl State, tenant: &Tenant, call: &Terms, (step, link): (Name, Link), now: Time) -> bool {
    call.path.waived.contains(&step)
        || link.inside.is_some_and(|around| read::completion(state, &around.within(tenant), now).is_some())
}

/// Whether a step is a link that the call's attempt need neither reach nor finish.
pub(crate) fn is_excused(state: &impl State, tenant: &Tenant, call: &Terms, step: Name, now: Time) -> bool {
    call.link(step).zip(call.progress()).is_some_and(|(link, progress)| {
        !progress.supports.calls || is_left_behind(state, tenant, call, (step, link), now)
    })
}

/// R56: the open inner calls of a call's open links.
pub fn awaited(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    call.links().iter().filter_map(|link| awaited_by(state, tenant, call, *link, now)).collect()
}

/// The same for one link.
pub(crate) fn awaited_by(
    state: &impl State,
    tenant: &Tenant,
    call: &Terms,
    (step, link): (Name, Link),
    now: Time,
) -> Option<(RecordRef, Arc<Head>)> {
    let is_open = call.has_step(step)
        && read::is_open(state, &step.within(tenant), now)
        && !is_left_behind(state, tenant, call, (step, link), now);
    let inner = is_open.then(|| inner(state, tenant, &link, now))?;
    inner.filter(|(_, head)| head.terms.is_call() && Standing::of(Some(head), now, state.globals()).is_open())
}

/// R55: whether a step is, or is around, a link whose inner call is open. Only that call can then give it a result.
pub fn awaits_inner_call(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let Some(call) = terms.step_of.and_then(|call| read::head(state, &call.within(&step.tenant), now)) else {
        return false;
    };
    let mut own =
        call.terms.links().iter().filter(|(name, link)| [Some(*name), link.inside].contains(&Some(Name::of(step))));
    own.any(|link| awaited_by(state, &step.tenant, &call.terms, *link, now).is_some())
}

/// The record of the inner call that a step is a link to, if it exists.
pub fn inner_call_of(state: &impl State, call: &Terms, step: &RecordRef, now: Time) -> Option<RecordRef> {
    inner(state, &step.tenant, &call.link(Name::of(step))?, now).map(|(record, _)| record)
}

/// R56: has the awaited calls wake this one when they end. Returns false if one of them has no room for that.
pub(crate) fn subscribe(state: &mut impl State, outer: &RecordRef, terms: &Terms, now: Time) -> bool {
    let (name, mut is_subscribed) = (Name::of(outer), true);
    for (inner, _) in awaited(state, &outer.tenant, terms, now).iter().filter(|(inner, _)| inner != outer) {
        amend_progress(state, inner, now, |progress| {
            if !progress.waiters.contains(&name) && progress.waiters.len() < WAITERS_MAX {
                progress.waiters.push(name);
            }
            is_subscribed &= progress.waiters.contains(&name);
        });
    }
    is_subscribed
}

/// The link that a record is. `terms` are its own.
pub fn of_step(state: &impl State, step: &RecordRef, terms: &Terms) -> Option<Link> {
    state.load(&terms.step_of?.within(&step.tenant))?.terms.link(Name::of(step))
}

/// Whether a record is a link whose inner call has acted or still may, so that `no_effect` would be wrong.
pub fn has_inner_call(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let inner = of_step(state, step, terms).and_then(|link| inner(state, &step.tenant, &link, now));
    inner.is_some_and(|(_, head)| !head.is_cancelled())
}
