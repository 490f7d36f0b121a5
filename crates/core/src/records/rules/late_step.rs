//! Gives a step whose success comes late back to its request, which must not read as if nothing had happened (R40).
//!
//! By then, a verdict may have freed the step and its request, a restore may have lost both, or the key may be cancelled.

use std::sync::Arc;

use super::{
    change::{amend, change},
    claim,
    losses::{loss, note_lost_attempt},
    policy::{self, effective},
    read,
    state::State,
    steps,
};
use crate::{
    id::{Fence, Time},
    records::data::{
        Claim, Grant, Head, Indeterminate, Moment, Name, ReasonTag, RecordRef, STEPS_MAX, Standing, StepOf, Stored,
    },
    refusal::Refusal,
};

/// Lists a step that has just been completed with this fence. `lost` stands in for a request that has no record.
pub(super) fn attach(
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
    let old = read::head(state, &named, now);
    let elsewhere = old.iter().flat_map(|head| read::holders(state, &named.tenant, head, now));
    let cancellation = elsewhere
        .chain(old.clone().map(|head| (named.clone(), head)))
        .find(|(_, head)| is_cancellation(state, head, now));
    let request = cancellation.as_ref().map_or(&named, |(record, _)| record);
    if let Some((record, head)) = &cancellation {
        reopen(state, record, head, moment);
    } else if let Standing::Absent { trace } = Standing::of(old.as_deref(), now, state.globals()) {
        match (trace.and_then(|head| head.before_verdict(moment)).filter(|head| head.terms.steps.is_some()), lost) {
            (_, Some(claim)) => claim::store_inferred(state, claim, old.as_ref(), step, moment)?,
            (Some(head), None) => drop(change(state, request, old.as_ref(), Some(head), now)),
            (None, None) => {}
        }
    }
    if belongs_to(state, (step, fence), request, now) == Some(true) {
        steps::adopt(state, &StepOf { request: Name::of(request), ..*of }, step, moment);
        // In a quarantine, and for a request from the backup, the next attempt knows of the loss anyway.
        let loss = loss(state);
        let is_unaware = |grant: &Arc<Grant>| grant.granted.position >= loss.floor && fence.0 < loss.floor.0;
        let has_gap = state.globals().doubt.is_some();
        amend(state, request, now, |head| {
            if head.grant().is_some_and(|grant| is_unaware(grant) && !(has_gap && grant.attempt == 0)) {
                head.terms.edit(|terms| note_lost_attempt(loss, terms, fence));
            }
        });
    }
    Ok(())
}

/// Whether a record is cancelled, or is a pending cancellation of a request that nobody has sent again.
fn is_cancellation(state: &impl State, head: &Head, now: Time) -> bool {
    match Standing::of(Some(head), now, state.globals()) {
        Standing::Cancelled { .. } => true,
        Standing::Indeterminate { .. } => head.terms.is_barred && head.terms.recovery.is_none(),
        _ => false,
    }
}

/// Holds a cancelled key for a person. It has no recovery method, so nothing more runs under it.
fn reopen(state: &mut impl State, record: &RecordRef, old: &Arc<Head>, moment: Moment) {
    let mut new = Head { version: moment.position, ..(**old).clone() };
    if let Stored::Cancelled { grant, .. } = &old.stored {
        let lease_ms = policy::lease_ms(state, &effective(state, record), None);
        let grant = Grant { lease_ms, deadline: moment.at, ..(**grant).clone() };
        new.stored = Stored::Indeterminate(grant.into(), Indeterminate::new(moment.at, ReasonTag::Owner).into());
    }
    new.terms.edit(|terms| {
        terms.steps.get_or_insert_default();
        terms.is_inferred = true;
    });
    change(state, record, Some(old), Some(new), moment.at);
}

/// Whether a request is open, has room for the step, and is not another that has taken the key since.
fn belongs_to(state: &impl State, (step, fence): (&RecordRef, Fence), request: &RecordRef, now: Time) -> Option<bool> {
    let (head, reported) = (state.load(request)?, state.load(step)?);
    let (grant, steps, reported) = (head.grant()?, head.terms.steps.as_ref()?, reported.grant()?);
    let is_older = head.terms.earlier_fences.first().copied().unwrap_or(grant.fence()) < fence;
    let is_same = head.terms.is_inferred || is_older || grant.fingerprints.keyed.iter().any(|one| reported.is_for(one));
    Some(is_same && steps.started.len() < STEPS_MAX && Standing::of(Some(&head), now, state.globals()).is_open())
}
