//! Makes a call wait before its first effect after a restore, if it would otherwise be held halfway (R65).
//!
//! In a quarantine, a new call looks like a lost one. Such a call can run a transaction, a `resend` step and a step with
//! a check. It is held at any other `once` step, and after a read. The store can't see a call's later steps, so it
//! remembers for each function whether it has had one of those.
//!
//! # Rules
//!
//! - R65 In a quarantine, a new call looks like one that the restore has lost, so some kinds of step hold it for a
//!   person. If its function is known to have such a step, the call waits before its first effect instead of stopping
//!   halfway. Example: without this, every new order would be charged, and then be held before it ships. The call goes
//!   on once it is proven new (R43), an operator continues it, or the operator states that every lost request is
//!   recorded (`semel cluster end-quarantine --all-recorded`).

use super::{backup_calls, losses::loss, marks::Mark};
use crate::{
    data::{Feature, Function, Kind, Moment, OnFailure, RecordRef, Request, Reread, Terms},
    rules::state::State,
};

/// Takes note of a step that is being granted or held.
pub(crate) fn note_step(state: &mut impl State, step: &Request<'_>, is_read: bool, moment: Moment) {
    let (options, tenant) = (&step.options, &step.claim.record.tenant);
    let Some(of) = step.kind.step_of().filter(|of| !of.is_optional) else { return };
    let holds_its_call = match &step.kind {
        Kind::Link(_, link) => {
            link.call.is_some_and(|inner| Mark::HeldHalfway.is_set(state, &inner.within(tenant), moment.at))
        }
        kind => {
            let is_once = options.on_failure.is_none_or(|method| method == OnFailure::Hold);
            is_read || (is_once && !matches!(kind, Kind::Step(_, Some(_))))
        }
    };
    let call = of.request.within(tenant);
    if holds_its_call
        && Feature::SafeRestores.is_on(state.globals())
        && state.load(&call).is_some_and(|head| head.terms.is_call())
    {
        Mark::HeldHalfway.set(state, &call, moment);
    }
}

/// Whether a call may have been lost, has started no step that can act, and has not been continued since. An operator
/// continues a call that was lost, so that its steps are looked up.
fn is_undecided(state: &impl State, call: &Terms) -> bool {
    call.steps.as_ref().zip(call.function.as_ref()).is_some_and(|(steps, function)| {
        (steps.is_incomplete && steps.started.is_empty() && Feature::SafeRestores.is_on(state.globals()))
            && (function.progress.continued < loss(state).floor && function.reread != Reread::Accepted)
    })
}

/// Whether a call lacks no step from its next attempt on, because an operator's statement makes it a new one or R86 covers it.
pub(crate) fn is_released(state: &impl State, call: &Terms) -> bool {
    (is_undecided(state, call) && loss(state).is_all_recorded) || backup_calls::is_released(state, call)
}

/// Whether an undecided call waits, and no statement could let an attempt go on. Workers then leave it alone.
pub(crate) fn awaits_statement(state: &impl State, call: &Terms) -> bool {
    let (waits, loss) = (call.function.as_ref().is_some_and(|it| it.reread == Reread::Maybe), loss(state));
    waits && is_undecided(state, call) && !loss.are_receipts_trusted && !is_released(state, call)
}

/// Decides it for a further attempt at a record, which has these terms. The wait is that of R51, so the same evidence ends it.
pub(crate) fn decide(state: &impl State, record: &RecordRef, terms: &mut Terms, moment: Moment) {
    if is_released(state, terms) {
        terms.steps.iter_mut().for_each(|steps| steps.is_incomplete = false);
        terms.function.iter_mut().for_each(|function| function.reread = Reread::No);
    } else if is_undecided(state, terms) && Mark::HeldHalfway.is_set(state, record, moment.at) {
        terms.function.iter_mut().for_each(Function::note_reread);
    }
}
