//! Asks an operator once what becomes of a call's items after a restore (R79).
//!
//! Say that the backup has the first 300 mails of 3,000. The lost cluster sent some more, and nothing tells which.
//! Holding each unknown item, as R75 does, would leave 2,700 of them to a person. So the call is held instead, before
//! the first of them. The operator either accepts that a few run twice, or has them all held and settles them from the
//! provider's records.
//!
//! # Rules
//!
//! - R79 After a restore, an item that the store doesn't know may have run already. A call that reaches one is held
//!   until an operator decides for all of its items, with `semel continue --unknown-items`. Under `run` they run, and
//!   so do those that were running at the backup. Under `hold` each of them is held. A further restore needs a further
//!   decision. An item under `resend` needs none in the first half of its resend window, because the provider ignores a
//!   repeat.

use semel_core::{
    id::Time,
    planted,
    refusal::{Code, Refusal},
};

use super::{backup_calls, losses::loss, quarantine::Gap};
use crate::{
    data::{Feature, Function, Head, OnFailure, Request, StepOf, UnknownItems},
    rules::{index::change::amend, state::State},
};

/// What a call knows about the items that the last restore may have lost.
pub fn decision(state: &impl State, call: &Head) -> Option<UnknownItems> {
    let (floor, decision) = call.terms.function.as_ref()?.unknown_items?;
    (floor == loss(state).floor || planted!(DecisionOutlastsRestore)).then_some(decision)
}

/// Whether a call is held for that decision. The statement of R86 makes it needless.
pub fn awaits_decision(state: &impl State, call: &Head) -> bool {
    decision(state, call) == Some(UnknownItems::Asked) && !backup_calls::is_trusted(state, call)
}

/// Stores a decision, which holds until the next restore with a gap.
pub(crate) fn decide(state: &impl State, call: &mut Function, decision: UnknownItems) {
    call.unknown_items = Some((loss(state).floor, decision));
}

/// Holds a call in place of its item, which may have been lost in this gap.
///
/// # Errors
/// The call is held, because nobody has decided yet.
pub(crate) fn ask(state: &mut impl State, of: &StepOf, item: &Request<'_>, gap: Gap, now: Time) -> Result<(), Refusal> {
    let call = of.request.within(&item.claim.record.tenant);
    let window_s = item.options.resend_for_s.filter(|_| item.options.on_failure == Some(OnFailure::Resend));
    let is_resent = gap.start.zip(window_s).is_some_and(|(start, window_s)| now < start.plus_s(window_s / 2));
    let is_decided = state.load(&call).is_some_and(|head| decision(state, &head) == Some(UnknownItems::Hold));
    // Below level 10, nobody is asked, and each unknown item is held.
    if is_resent || is_decided || !Feature::ItemsAsSteps.is_on(state.globals()) {
        return Ok(());
    }
    let floor = loss(state).floor;
    amend(state, &call, now, |head| {
        head.terms.edit(|terms| {
            terms.function.iter_mut().for_each(|call| call.unknown_items = Some((floor, UnknownItems::Asked)))
        })
    });
    Err(undecided())
}

/// The refusal of an item, and of a plain `continue`, until an operator has decided.
pub(crate) fn undecided() -> Refusal {
    let detail = "a restore may have lost which items of this call have run; `semel continue` it with \
                  `--unknown-items run` if those may run twice, or with `--unknown-items hold` to settle each of them";
    Refusal::new(Code::WrongState, detail)
}
