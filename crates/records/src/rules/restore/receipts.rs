//! What the receipt of a transaction step says about its request (R42 and R43).
//!
//! The application's database outlives a restore of the store. A receipt has the fence of the attempt that committed it,
//! which tells whether that attempt was lost.
//!
//! # Rules
//!
//! - R42 A receipt with a fence that the store doesn't know was written by a lost attempt. That attempt may have run
//!   further steps, so the unknown steps of its request count as lost (R35). Example: a step finds its order row
//!   already there, with a fence from the gap. The charge that follows it may have run too.
//! - R43 If a request's first step is a transaction that finds no receipt, no lost attempt got beyond it, so the
//!   request is new and its other steps run. That counts only after the operator has stated that no receipt is missing,
//!   because the application's database may have been restored too.

use semel_core::{
    id::{Fence, Time},
    planted,
};

use super::{
    losses::{loss, note_lost_attempt},
    marks::Mark,
    quarantine,
};
use crate::{
    data::{EARLIER_FENCES_MAX, Feature, Head, OnFailure, RecordRef},
    rules::{call::steps, index::change::amend, state::State},
};

/// Takes note of the receipt that has given a step its outcome. `head` is the step's from before that.
pub(crate) fn note_receipt(state: &mut impl State, step: &RecordRef, head: &Head, fence: Fence, now: Time) {
    let Some(request) = request_of(state, step, head, now) else { return };
    // In a long outage, a step has more attempts than its record lists.
    let is_forgotten = head.terms.earlier_fences.len() == EARLIER_FENCES_MAX && fence.0 >= loss(state).floor.0;
    if head.was_granted(fence) {
        note_none_before(state, step, head, fence, now);
    } else if !is_forgotten && !planted!(UnknownReceiptIgnored) {
        let loss = loss(state);
        amend(state, &request, now, |head| head.terms.edit(|terms| note_lost_attempt(loss, terms, fence)));
    }
}

/// Takes note that the step's attempt with this fence has found no receipt.
pub(crate) fn note_none_before(state: &mut impl State, step: &RecordRef, head: &Head, fence: Fence, now: Time) {
    let Some(request) = request_of(state, step, head, now) else { return };
    let Some(stored) = state.load(&request) else { return };
    let is_first = stored.terms.steps.as_ref().is_some_and(|steps| steps.is_incomplete && steps.started.len() == 1);
    // Later on, the clean-up may delete a lost attempt's receipt.
    let is_timely = quarantine::is_recent(state, now) || stored.grant().is_some_and(|grant| grant.attempt == 1);
    if is_first && is_timely && !Mark::Concurrent.is_set(state, step, now) {
        amend(state, &request, now, |head| head.terms.edit(|terms| terms.no_receipt_before = Some(fence)));
    }
}

/// The open request of a transaction step.
fn request_of(state: &impl State, step: &RecordRef, head: &Head, now: Time) -> Option<RecordRef> {
    let counts = Feature::ReceiptEvidence.is_on(state.globals())
        && head.terms.recovery?.on_failure == OnFailure::Receipt
        && steps::is_needed(state, step, &head.terms, now);
    counts.then_some(head.terms.step_of?.within(&step.tenant))
}
