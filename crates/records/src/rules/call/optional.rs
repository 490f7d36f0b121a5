//! Keeps an optional step of a call from running after the function may have undone it (R64).
//!
//! The function can't tell whether such a step has failed, so it answers a refusal by undoing that step too. The store
//! can't recognize an undo. It therefore holds every optional step that was still open at the refusal.
//!
//! # Rules
//!
//! From feature level 8:
//!
//! - R64 an optional step that is open at a refusal never runs again, because it may have been undone. The call's own
//!   refusal counts only if another step has started after that one

use semel_core::{id::Time, planted};

use crate::{
    data::{Command, Feature, Name, OwnerOption, RecordRef, Terms},
    rules::{index::change::amend_progress, key::read, replay::fallbacks::is_optional, state::State},
};

/// The record that a command may complete with a refusal.
#[inline]
pub(crate) fn refused_by(state: &impl State, command: &Command<'_>, now: Time) -> Option<RecordRef> {
    let record = match command {
        Command::Owner(owner, Some(OwnerOption::Checked(true))) => &owner.record,
        Command::Owner(owner, Some(OwnerOption::Details(details))) if details.is_refusal => &owner.record,
        Command::Resolve(resolve, _, Some(details)) if details.is_refusal => &resolve.record,
        Command::Claim(read) if read.options.call.is_refusal => &read.claim.record,
        Command::LateReport(request, report) if report.is_refusal => &request.claim.record,
        _ => return None,
    };
    let counts = Feature::OptionalSteps.is_on(state.globals()) && read::completion(state, record, now).is_none();
    counts.then(|| record.clone())
}

/// Holds the open optional steps of a call, if that command has given it or a required step of it the refusal.
pub(crate) fn supersede(state: &mut impl State, refused: &RecordRef, now: Time) {
    let Some(head) = read::completion(state, refused, now).and_then(|_| state.load(refused)) else { return };
    let call = head.terms.step_of.map_or_else(|| refused.clone(), |call| call.within(&refused.tenant));
    let Some(stored) = state.load(&call).filter(|call| call.terms.progress().is_some()) else { return };
    let (terms, name) = (&stored.terms, Name::of(refused));
    let earlier = match terms.started() {
        // A last step has nothing after it that could be its undo.
        [earlier @ .., _] if call == *refused => earlier,
        all if terms.has_step(name) && !is_optional(terms, name) => all,
        _ => return,
    };
    let is_open = |step: Name| read::is_open(state, &step.within(&call.tenant), now);
    let open: Vec<_> = earlier.iter().filter(|one| one.is_optional && is_open(one.name)).map(|one| one.name).collect();
    if !planted!(OptionalStepAfterUndo) {
        amend_progress(state, &call, now, |progress| {
            progress.superseded.retain(|step| !open.contains(step));
            progress.superseded.extend(open);
        });
    }
}

/// Whether a record is such a step.
pub(crate) fn is_superseded(state: &impl State, step: &RecordRef, terms: &Terms) -> bool {
    let call = terms.step_of.and_then(|call| state.load(&call.within(&step.tenant)));
    call.is_some_and(|call| call.terms.progress().is_some_and(|it| it.superseded.contains(&Name::of(step))))
}
