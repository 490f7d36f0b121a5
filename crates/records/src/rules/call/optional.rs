//! Keeps an optional step of a call from running after the function may have undone it (R64).
//!
//! The function can't tell whether such a step has failed, so it answers a refusal by undoing that step too. The store
//! can't recognize an undo, and doesn't know when the function acts on a refusal: `map` raises it only after its other items.
//! So it holds every optional step that is open at a refusal, or when any later step starts.
//!
//! # Rules
//!
//! From feature level 8:
//!
//! - R64 an optional step that is open at a refusal never runs again, because it may have been undone. The call's own
//!   refusal counts only if another step has started after that one. From level 9, neither does one that is open when a
//!   new step other than a read starts after a required step's refusal. And in any call, one that such a step has
//!   followed waits for the call's result, which may yet be a refusal

use semel_core::{id::Time, planted};

use crate::{
    data::{Command, Feature, Name, OutcomeKind, OwnerOption, RecordRef, Standing, Started, Terms},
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
    let open = open_among(state, &call, earlier, now);
    hold(state, &call, open, now);
}

/// Holds the open optional steps of a call with these terms, if the new step that it starts may be an undo.
pub(crate) fn note_new_step(state: &mut impl State, call: &RecordRef, terms: &Terms, now: Time) {
    // Below feature level 9, no outcome has a kind.
    let is_refused = |step: Name| {
        let head = read::head(state, &step.within(&call.tenant), now);
        matches!(Standing::of(head.as_deref(), now, state.globals()), Standing::Completed { done, .. }
            if done.kind == OutcomeKind::Refusal && !is_optional(terms, step))
    };
    let open = open_among(state, call, terms.started(), now);
    if !open.is_empty() && terms.progress().is_some() && terms.all_steps().any(is_refused) {
        hold(state, call, open, now);
    }
}

/// Those of a call's steps that are optional and open.
fn open_among(state: &impl State, call: &RecordRef, steps: &[Started], now: Time) -> Vec<Name> {
    let optional = steps.iter().filter(|one| one.is_optional).map(|one| one.name);
    optional.filter(|step| read::is_open(state, &step.within(&call.tenant), now)).collect()
}

fn hold(state: &mut impl State, call: &RecordRef, steps: Vec<Name>, now: Time) {
    if !planted!(OptionalStepAfterUndo) {
        amend_progress(state, call, now, |progress| {
            progress.superseded.retain(|step| !steps.contains(step));
            progress.superseded.extend(steps);
        });
    }
}

/// Whether a record is an optional step that waits for the result of its call, because a later step may be its undo.
pub(crate) fn is_deferred(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let Some(call) = terms.step_of.map(|call| call.within(&step.tenant)) else { return false };
    let is_followed = state.load(&call).filter(|call| call.terms.progress().is_some()).is_some_and(|call| {
        matches!(call.terms.started(), [earlier @ .., _] if earlier.contains(&Started { name: Name::of(step), is_optional: true }))
    });
    is_followed && read::is_open(state, &call, now) && Feature::LateUndos.is_on(state.globals())
}

/// Whether a record is an optional step that must not run again.
pub(crate) fn is_superseded(state: &impl State, step: &RecordRef, terms: &Terms) -> bool {
    let call = terms.step_of.and_then(|call| state.load(&call.within(&step.tenant)));
    call.is_some_and(|call| call.terms.progress().is_some_and(|it| it.superseded.contains(&Name::of(step))))
}
