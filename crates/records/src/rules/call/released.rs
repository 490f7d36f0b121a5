//! Lets a person settle a call's required step that had no effect (R69).
//!
//! Such a step is freed, so that it holds nothing up and runs again as new. But if its provider never comes back, only
//! a refusal makes the function undo its earlier steps. So the step's trace keeps the released attempt, for as long as
//! the call is open and wants that step. `change` ends that. The trace of an item keeps its attempt too (R95), but only
//! for its usual time, because nothing lists the items and each attempt at their step renews the trace.
//!
//! # Rules
//!
//! - R69 While a call is open, a person can give a result or a refusal to a required step of it that was released.
//!   Example: an order is charged, and its carrier refuses every connection for good. Declining `ship` makes the
//!   function refund the charge.

use std::sync::Arc;

use semel_core::id::{Tenant, Time};

use super::{calls, steps};
use crate::{
    data::{
        Ending, Feature, Freed, Head, Indeterminate, Item, Moment, Name, ReasonTag, RecordRef, Standing, StepOf,
        Stored, Tally, WHILE_OPEN,
    },
    rules::{index::history, key::read, state::State},
};

/// Lets the trace of a step or an item keep the attempt that its owner has released. `old` is the head that it replaces.
pub(crate) fn keep(state: &impl State, step: &RecordRef, old: &Head, trace: &mut Head, now: Time) {
    let is_waived = |call: Arc<Head>| call.terms.path.waived.contains(&Name::of(step));
    if calls::is_step_of_call(state, step, &old.terms, now)
        && !steps::open_request(state, step, &old.terms, now).is_some_and(is_waived)
        && Feature::ReleasedSteps.is_on(state.globals())
        && let Stored::Trace { until, freed, .. } = &mut trace.stored
    {
        (*until, *freed) = (WHILE_OPEN, Freed::of(old));
    } else if old.tally() == Tally::Begun && Feature::ItemsAsSteps.is_on(state.globals()) {
        history::keep_attempt(trace, old);
    }
}

/// The open record that a verdict on such a trace is about. It is never stored.
pub fn reopened(state: &impl State, tenant: &Tenant, trace: &Head, now: Time) -> Option<Head> {
    let Freed { grant, mut terms } = trace.released_step()?.clone();
    let is_wanted = |item: &Item| {
        read::step_of(state, tenant, item, now).is_some() && read::is_open(state, &item.step.within(tenant), now)
    };
    if Standing::of(Some(trace), now, state.globals()).is_gone() || !terms.item().is_none_or(is_wanted) {
        return None;
    }
    terms.edit_recovery(|recovery| recovery.ending = Ending::Released);
    let why = Indeterminate::new(grant.granted.at, ReasonTag::Owner);
    let mut head = trace.moved_to(trace.version, Stored::Indeterminate(grant, why.into()));
    head.terms = terms;
    Some(head)
}

/// Lists such a step again, because it is about to get its result. A `retry` step has stayed on its list.
pub(crate) fn relist(state: &mut impl State, step: &RecordRef, head: &Head, moment: Moment) {
    if let Some((request, grant)) = head.terms.step_of.zip(head.grant())
        && !steps::is_needed(state, step, &head.terms, moment.at)
    {
        steps::enlist(state, &StepOf { request, fence: grant.fence(), is_optional: false }, step, moment);
    }
}
