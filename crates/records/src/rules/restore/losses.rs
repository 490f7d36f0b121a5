//! Which requests may have steps that a restore has lost (R35 and R43). Unlike a quarantine, this does not end.
//!
//! # Rules
//!
//! - R35 If a restore may have lost an attempt at a request, each of its steps that the store doesn't know counts as a
//!   lost attempt (R21), even after the quarantine has ended. Example: the backup has an order that is only charged.
//!   The lost cluster may have shipped it too, so the step `ship` is held and not run.

use semel_core::{
    id::{Fence, Time},
    planted,
};

use crate::{
    data::{Function, Grant, Loss, Steps, Terms},
    rules::state::State,
};

/// The last restore that may have lost writes. Below feature level 7, every restore counts as one.
pub fn loss(state: &impl State) -> Loss {
    let floor = state.globals().fence_floor;
    state.last_loss().unwrap_or(Loss::new(floor, floor, None))
}

/// Whether a request with this grant may have steps that are not listed.
pub(crate) fn may_lack_steps(state: &impl State, steps: &Steps, grant: &Grant) -> bool {
    steps.is_incomplete || grant.attempt == 0 || grant.granted.position < loss(state).floor
}

/// R31: whether a request with steps may have had an effect.
pub(crate) fn may_have_acted(state: &impl State, steps: &Steps, grant: &Grant) -> bool {
    !steps.started.is_empty() || may_lack_steps(state, steps, grant)
}

/// R43: whether no lost attempt has committed the request's first step. A refusal can't have seen its effect then.
pub fn had_no_receipt(state: &impl State, request: &Terms) -> bool {
    let loss = loss(state);
    let is_trusted = loss.are_receipts_trusted || planted!(ReceiptsTrustedUnasked);
    is_trusted && request.no_receipt_before.is_some_and(|fence| fence.0 >= loss.floor.0)
}

/// R43: whether no lost attempt can have reached the request's next step. One can if the handler has gone on after
/// its first step failed.
pub(crate) fn is_proven_new(state: &impl State, request: &Terms) -> bool {
    had_no_receipt(state, request) && request.steps.as_ref().is_some_and(|steps| !steps.started.is_empty())
}

/// Notes in a request that an attempt was lost in which a step had this fence.
pub(crate) fn note_lost_attempt(loss: Loss, request: &mut Terms, fence: Fence) {
    let start = loss.start.filter(|_| loss.kept.0 < fence.0 && fence.0 < loss.floor.0).unwrap_or(Time(0));
    if let Some((steps, recovery)) = request.steps.as_mut().zip(request.recovery.as_mut())
        && !steps.is_incomplete
    {
        (steps.is_incomplete, recovery.first_at) = (true, recovery.first_at.min(start));
        request.function.iter_mut().filter(|function| !function.reads.is_empty()).for_each(Function::note_reread);
    }
    request.no_receipt_before = None;
    // R87.
    request.steps.iter_mut().for_each(|steps| steps.restored_by = None);
}

/// Whether a restore may have lost steps that a call had begun, and no operator has let it go on since.
pub fn may_lack_begun_steps(state: &impl State, call: &Terms) -> bool {
    call.steps.as_ref().is_some_and(|steps| steps.is_incomplete)
        && !had_no_receipt(state, call)
        && call.progress().is_none_or(|progress| progress.continued < loss(state).floor)
}
