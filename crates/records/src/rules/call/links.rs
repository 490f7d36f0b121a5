//! Calls inside calls (R55, R56 and R68).
//!
//! When a durable function calls another, the *inner call* gets a record of its own. The outer call gets a *link*: a
//! required `retry` step that stands for the inner call. If the inner call is made inside a step's function, that step
//! is the link's *enclosing step*.
//!
//! # Rules
//!
//! - R55 A link counts as a step that may have acted, because its inner call may act. Yet it may always run again,
//!   because the inner call's own record prevents a repeat. Like any required step, it must be reached (R45) and
//!   finished before the outer call completes. That isn't required of an attempt whose SDK doesn't support links, nor
//!   once the enclosing step has a result, because a replayed step doesn't make its inner calls again. While the inner
//!   call is open, a verdict on the link or on its enclosing step is refused. Example: `checkout` calls `ship`, which
//!   is held. If a person declined the link, `checkout` would refund an order that may still ship. They must settle
//!   `ship` instead.
//! - R56 While a link and its inner call are open, the outer call is not due, because an attempt could only wait again.
//!   It becomes due when the inner call ends, or when the wait of another of its steps does. If the inner call is held,
//!   so is the outer one.
//! - R68 A call that is nested as deep as `NESTED_CALLS_MAX` can't make a further inner call. So a function that calls
//!   itself without end gets an error, and doesn't fill the store.

use std::{iter::successors, sync::Arc};

use semel_core::{
    id::{Tenant, Time},
    refusal::Refusal,
};

use super::path::reach;
use crate::{
    data::{Feature, Head, Link, NESTED_CALLS_MAX, Name, RecordRef, Request, Standing, Terms},
    rules::{
        index::{
            change::{amend, amend_progress},
            linked,
        },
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
    let Some((of, link)) = claim.kind.step_of().zip(claim.kind.link()) else { return };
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
    keep(state, &claim.claim.record, &link, now);
}

/// R67: keeps a link's inner call, under the name that the link has and under the one that this leads to.
fn keep(state: &mut impl State, step: &RecordRef, link: &Link, now: Time) {
    if Feature::LinkedCalls.is_on(state.globals()) {
        let found = inner(state, &step.tenant, link, now).map(|(record, _)| record);
        for inner in link.call.map(|named| named.within(&step.tenant)).into_iter().chain(found) {
            linked::keep(state, &inner, step, now);
        }
    }
}

/// R67: does the same for the open links from before feature level 9, when their call is next scheduled.
pub(crate) fn keep_for_older_links(state: &mut impl State, tenant: &Tenant, call: &Terms, now: Time) {
    for (step, link) in call.links() {
        let step = step.within(tenant);
        if linked::keeps_nothing_yet(state, &step) {
            keep(state, &step, link, now);
        }
    }
}

/// R67: a call's claim may show that the name which its links know stands for a record under another one.
pub(crate) fn follow_name(state: &mut impl State, claim: &Request<'_>, now: Time) {
    let record = &claim.claim.record;
    let named = claim.options.identities.first(record).within(&record.tenant);
    if named != *record {
        for link in Vec::from_iter(linked::links_to(state, &named)) {
            linked::keep(state, record, &link, now);
        }
    }
}

/// R68: refuses a further call inside this one. Of several outer calls, the one that has waited longest counts.
pub(crate) fn check_depth(state: &impl State, call: RecordRef) -> Result<(), Refusal> {
    let outer = |call: &RecordRef| {
        let link = linked::links_to(state, call).next()?;
        Some(state.load(&link)?.terms.step_of?.within(&call.tenant))
    };
    if successors(Some(call), outer).nth(NESTED_CALLS_MAX - 1).is_none() {
        return Ok(());
    }
    Err(Refusal::invalid(format!(
        "calls may be nested at most {NESTED_CALLS_MAX} deep; if a function calls itself, use a loop, or `start` the next call"
    )))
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
