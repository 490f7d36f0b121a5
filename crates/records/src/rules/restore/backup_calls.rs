//! Lets the calls of a backup go on, once the operator has stated that they stood still in the gap (R86 and R87).
//!
//! The lost cluster may have run further steps of every call that is open in the backup, so R35 and R51 hold such calls.
//! Only the operator can know that it did not. Workers try waiting calls before the statement, so a call remembers that it
//! came from the backup.
//!
//! # Rules
//!
//! - R86 With `semel cluster trust-calls`, the operator states that no call of the backup has acted, finished or been
//!   cancelled in the gap, the period whose writes are lost. Those calls then count as having lost no step, and a
//!   worker runs each whose caller was told that it goes on (R53). Example: all workers were stopped before the last
//!   backup, so thousands of waiting calls need no decision each.
//! - R87 `trust-calls` (R86) speaks only of the calls in this backup, and only of this restore's gap. So it releases
//!   neither a call that the backup lacks, nor one that may have lost steps in an earlier restore. Evidence also
//!   overrules it. Example: a step's receipt or late report has a fence from the gap. Its call did act there, so that
//!   call's unknown steps count as lost after all (R35).

use semel_core::{
    id::{Fence, Position, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::losses::loss;
use crate::{
    data::{Answer, AuditKind, CallsTrusted, Feature, Head, Loss, Terms},
    rules::{admin::audit, state::State},
};

/// Stores the statement, which holds until the next restore with a gap.
pub(crate) fn trust(state: &mut impl State, stated: &CallsTrusted, at: Position, now: Time) -> Result<Answer, Refusal> {
    let loss = loss(state);
    if loss.intact_from.is_none() {
        let detail =
            "this cluster has lost no writes, or its backup is from before release 0.7.0; use `semel continue`";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    if !loss.are_calls_trusted {
        state.put_last_loss(Loss { are_calls_trusted: true, ..loss });
        let (actor, detail) = (Some(&stated.actor), Some(&stated.detail));
        audit::append(state, None, at, now, audit::Note { kind: AuditKind::Restored, record: None, actor, detail });
    }
    Ok(Answer::Done)
}

/// [`Loss::intact_from`] for a restore of this state. A gap includes that of a quarantine which is still on.
pub(super) fn intact_from(state: &impl State) -> Option<Position> {
    let earlier = loss(state);
    if !Feature::TrustedCalls.is_on(state.globals()) {
        None
    } else if state.globals().quarantine.is_some() || earlier.are_calls_trusted {
        earlier.intact_from
    } else {
        Some(earlier.floor)
    }
}

/// R87: whether the statement would cover this record.
pub fn is_covered(state: &impl State, call: &Head) -> bool {
    let loss = loss(state);
    let (Some(from), Some(grant), Some(steps)) = (loss.intact_from, call.grant(), &call.terms.steps) else {
        return false;
    };
    let is_unchanged =
        (from..loss.floor).contains(&grant.granted.position) && grant.attempt > 0 && !steps.is_incomplete;
    let is_mistaken = planted!(LostCallTrusted) && grant.attempt == 0;
    call.terms.is_call() && (is_unchanged || is_mistaken || steps.restored_by == Some(loss.floor))
}

/// R86: whether a call has lost nothing, by the operator's word.
pub(crate) fn is_trusted(state: &impl State, call: &Head) -> bool {
    loss(state).are_calls_trusted && is_covered(state, call)
}

/// Whether such a call was attempted before the statement, and still counts as one that may lack steps.
pub(crate) fn is_released(state: &impl State, call: &Terms) -> bool {
    let loss = loss(state);
    loss.are_calls_trusted
        && call.steps.as_ref().is_some_and(|steps| steps.is_incomplete && steps.restored_by == Some(loss.floor))
}

/// R87: whether a step's late report with this fence shows that a call has acted in the gap.
pub(crate) fn is_refuted_by(loss: Loss, call: &Terms, fence: Fence) -> bool {
    loss.intact_from.is_some() && call.is_call() && loss.kept.0 < fence.0 && fence.0 < loss.floor.0
}
