//! Gives a step whose success comes late back to its request, which must not read as if nothing had happened (R40).
//!
//! By then, a verdict may have freed the step and its request, a restore may have lost both, or the key may be cancelled.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Time},
    planted,
    refusal::Refusal,
};

use super::steps;
use crate::{
    data::{Claim, Grant, Holder, Moment, Name, RecordRef, STEPS_MAX, Standing, StepOf},
    rules::{
        index::{
            change::{amend, change},
            reservation,
        },
        key::{attempt, cancel, read},
        restore::{
            backup_calls,
            losses::{loss, note_lost_attempt},
        },
        state::State,
    },
};

/// Lists a step that has just been completed with this fence. `lost` stands in for a request that has no record.
pub(crate) fn attach(
    state: &mut impl State,
    (step, fence): (&RecordRef, Fence),
    of: &StepOf,
    lost: Option<&Claim>,
    moment: Moment,
) -> Result<(), Refusal> {
    if planted!(LateStepUnlisted) {
        return Ok(());
    }
    let (named, now) = (of.request.within(&step.tenant), moment.at);
    let (old, mut request) = (read::head(state, &named, now), named.clone());
    let service = state.load(step).and_then(|step| step.terms.service.clone());
    if let Some((record, head)) = cancel::find(state, &named, now) {
        if let Some(claim) = lost.filter(|_| !head.is_cancelled() && !head.terms.is_inferred) {
            // Nobody has been told that the key is cancelled, so the cancellation loses, and a retry finishes the request.
            if record != named {
                reservation::store(state, &record, Some(&head), vec![Holder::unbound(of.request)], now, moment);
            }
            attempt::store_inferred(state, claim, old.as_ref(), service, moment)?;
        } else {
            cancel::reopen(state, &record, &head, fence, moment);
            amend(state, &record, now, |head| {
                head.terms.edit(|terms| {
                    (terms.steps, terms.is_inferred) = (Some(terms.steps.take().unwrap_or_default()), true)
                })
            });
            request = record;
        }
    } else if let Standing::Absent { trace } = Standing::of(old.as_deref(), now, state.globals()) {
        match (trace.and_then(|head| head.before_verdict(moment)).filter(|head| head.terms.has_steps()), lost) {
            (_, Some(claim)) => attempt::store_inferred(state, claim, old.as_ref(), service, moment)?,
            (Some(head), None) => drop(change(state, &named, old.as_ref(), Some(head), now)),
            (None, None) => {}
        }
    }
    let request = &request;
    if belongs_to(state, (step, fence), request, now) == Some(true) {
        steps::adopt(state, &StepOf { request: Name::of(request), ..*of }, step, moment);
        // In a quarantine, and for a request from the backup, the next attempt knows of the loss anyway.
        let loss = loss(state);
        let is_unaware = |grant: &Arc<Grant>| grant.granted.position >= loss.floor && fence.0 < loss.floor.0;
        let has_gap = state.globals().quarantine.is_some();
        amend(state, request, now, |head| {
            if head.grant().is_some_and(|grant| is_unaware(grant) && !(has_gap && grant.attempt == 0)) {
                head.terms.edit(|terms| note_lost_attempt(loss, terms, fence));
            } else if backup_calls::is_refuted_by(loss, &head.terms, fence)
                && head.grant().is_some_and(|grant| grant.attempt > 0)
            {
                head.terms.edit(|terms| terms.steps.iter_mut().for_each(|steps| steps.is_incomplete = true));
            }
        });
    }
    Ok(())
}

/// Whether a request is open, has room for the step, and is not another that has taken the key since.
fn belongs_to(state: &impl State, (step, fence): (&RecordRef, Fence), request: &RecordRef, now: Time) -> Option<bool> {
    let (head, reported) = (state.load(request)?, state.load(step)?);
    let (grant, steps, reported) = (head.grant()?, head.terms.steps.as_ref()?, reported.grant()?);
    let is_older = head.terms.earlier_fences.first().copied().unwrap_or(grant.fence()) < fence;
    let is_same = head.terms.is_inferred || is_older || grant.fingerprints.keyed.iter().any(|one| reported.is_for(one));
    let count = steps.started.iter().filter(|one| head.terms.link(one.name).is_none()).count();
    Some(is_same && count < STEPS_MAX && Standing::of(Some(&head), now, state.globals()).is_open())
}
