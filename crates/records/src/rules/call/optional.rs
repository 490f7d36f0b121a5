//! Keeps an optional step of a call from running after the function may have undone it (R64).
//!
//! A function goes on when an optional step fails, and a worker retries that step later. By then a later step may have
//! undone it. Say that `book` fails, and the function goes on to `cancel`: retrying `book` would leave a booking. The store
//! can't recognize an undo, so it goes by the order of the steps, and lists those in doubt as *superseded*.
//!
//! # Rules
//!
//! - R64 A worker retries a failed optional step once its call has a result, and not before. It doesn't retry the step
//!   if the function may have undone it. That is assumed if a required step began after it, or if the call or one of
//!   its required steps was declined. Example: `book` fails, and `cancel` runs; retrying `book` would leave a booking.
//!   A person decides in such cases: `continue` lets the call's optional steps run again.

use semel_core::{
    id::{Tenant, Time},
    planted,
};

use crate::{
    data::{Command, Feature, Head, Kind, Name, OutcomeKind, OwnerOption, RecordRef, Standing, Started, Stored, Terms},
    rules::{index::change::amend_progress, key::read, replay::fallbacks::is_optional, state::State},
};

/// The open optional steps that a call with the terms `before` leaves to a person when it gets the result in `completed`.
pub(crate) fn in_doubt(state: &impl State, tenant: &Tenant, before: &Terms, completed: &Head, now: Time) -> Vec<Name> {
    if !Feature::LastSteps.is_on(state.globals()) || planted!(OptionalStepAfterUndo) {
        return Vec::new();
    }
    let is_declined = matches!(&completed.stored, Stored::Completed(_, done) if done.kind == OutcomeKind::Refusal)
        || has_refused_step(state, tenant, before, now);
    let all = before.started();
    let last_required = all.iter().rposition(|one| !one.is_optional).unwrap_or(0);
    open_among(state, tenant, if is_declined { all } else { &all[..last_required] }, now)
}

/// Supersedes a call's open optional steps when it begins a new required `retry` step (a read), which may be an undo
/// too. That can't wait for the call's result, because the call doesn't store where a read stands among its other
/// steps.
pub(crate) fn note_new_read(state: &mut impl State, call: &RecordRef, now: Time) {
    let Some(head) = state.load(call) else { return };
    let open = open_among(state, &call.tenant, head.terms.started(), now);
    if !open.is_empty() && Feature::LastSteps.is_on(state.globals()) {
        hold(state, call, open, now);
    }
}

/// Whether a record is an optional step that waits for the result of its call.
pub(crate) fn is_deferred(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let Some(call) = terms.step_of.map(|call| call.within(&step.tenant)) else { return false };
    let Some(head) = state.load(&call).filter(|call| call.terms.progress().is_some()) else { return false };
    let (own, all) = (Started { name: Name::of(step), is_optional: true }, head.terms.started());
    // At level 9, only a step waited that another had followed.
    let is_followed = || all.last() != Some(&own) && Feature::LateUndos.is_on(state.globals());
    all.contains(&own)
        && read::is_open(state, &call, now)
        && (Feature::LastSteps.is_on(state.globals()) || is_followed())
}

/// Whether a record is an optional step that must not run again until a person says so.
pub(crate) fn is_superseded(state: &impl State, step: &RecordRef, terms: &Terms) -> bool {
    let call = terms.step_of.and_then(|call| state.load(&call.within(&step.tenant)));
    call.is_some_and(|call| {
        call.terms.function.as_ref().is_some_and(|it| it.progress.superseded.contains(&Name::of(step)))
    })
}

/// Whether a required step of a call has been declined. Below feature level 9, no outcome has a kind.
fn has_refused_step(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> bool {
    call.all_steps().filter(|step| !is_optional(call, *step)).any(|step| {
        let head = read::head(state, &step.within(tenant), now);
        matches!(Standing::of(head.as_deref(), now, state.globals()), Standing::Completed { done, .. }
            if done.kind == OutcomeKind::Refusal)
    })
}

/// Those of a call's steps that are optional and open.
fn open_among(state: &impl State, tenant: &Tenant, steps: &[Started], now: Time) -> Vec<Name> {
    let optional = steps.iter().filter(|one| one.is_optional).map(|one| one.name);
    optional.filter(|step| read::is_open(state, &step.within(tenant), now)).collect()
}

fn hold(state: &mut impl State, call: &RecordRef, steps: Vec<Name>, now: Time) {
    if !planted!(OptionalStepAfterUndo) {
        amend_progress(state, call, now, |progress| progress.supersede(steps));
    }
}

// The rest replays the logs of feature levels 8 and 9, at which only a refusal superseded a step.

/// The record that a command may complete with a refusal.
#[inline]
pub(crate) fn refused_by(state: &impl State, command: &Command<'_>, now: Time) -> Option<RecordRef> {
    let record = match command {
        Command::Owner(owner, Some(OwnerOption::Checked(true))) => &owner.record,
        Command::Owner(owner, Some(OwnerOption::Details(details))) if details.is_refusal => &owner.record,
        Command::Resolve(resolve, _, Some(details)) if details.is_refusal => &resolve.record,
        Command::Claim(read) if matches!(read.kind, Kind::ReadResult(.., true)) => &read.claim.record,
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
    let open = open_among(state, &call.tenant, earlier, now);
    if !Feature::LastSteps.is_on(state.globals()) {
        hold(state, &call, open, now);
    }
}

/// Holds the open optional steps of a call with these terms, if the new step that it starts may be an undo.
pub(crate) fn note_new_step(state: &mut impl State, call: &RecordRef, terms: &Terms, now: Time) {
    let open = open_among(state, &call.tenant, terms.started(), now);
    let may_be_undo =
        !open.is_empty() && terms.progress().is_some() && has_refused_step(state, &call.tenant, terms, now);
    if may_be_undo && !Feature::LastSteps.is_on(state.globals()) {
        hold(state, call, open, now);
    }
}
