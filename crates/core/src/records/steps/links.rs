//! Keeps a request and its steps consistent when either changes.

use std::sync::Arc;

use super::{Started, StepOf, Steps, WHILE_OPEN};
use crate::{
    id::Time,
    records::{
        change::{change, rewrite},
        command::RecordRef,
        extension,
        former::Name,
        late_report, owner,
        record::{Completed, Grant, Head, Moment, Row, RowKind, Stored},
        recovery::Terms,
        state::State,
    },
};

/// Adds a step that may act to its request, which has begun from then on.
pub(in crate::records) fn enlist(state: &mut impl State, of: &StepOf, step: &RecordRef, moment: Moment) {
    let request = of.request.within(&step.tenant);
    let Some(old) = state.head(&request) else { return };
    let Stored::InProgress(grant) = &old.stored else { return };
    let entry = Started { name: Name::of(step), is_optional: of.is_optional };
    let Some(mut steps) = Steps::of(grant).filter(|steps| !steps.started.contains(&entry)) else { return };
    match steps.started.iter_mut().find(|one| one.name == entry.name) {
        Some(known) => *known = entry,
        None => steps.started.push(entry),
    }
    let grant = Terms::update(grant, |terms| terms.steps = Some(steps));
    let grant = Grant { begun: grant.begun.or(Some(moment)), ..(*grant).clone() };
    change(
        state,
        &request,
        Some(&old),
        Some(old.moved_to(moment.position, Stored::InProgress(grant.into()))),
        moment.at,
    );
}

/// Makes a record that exists a step of this request: one from before steps, or one that a lost report has recorded.
pub(in crate::records) fn adopt(state: &mut impl State, of: &StepOf, step: &RecordRef, moment: Moment) {
    let Some(old) = state.head(step) else { return };
    let mut new = (*old).clone();
    let Some(grant) = new.stored.grant_mut() else { return };
    let terms = Terms { step_of: Some(of.request), ..Terms::of(grant) };
    grant.labels = terms.attach(extension::content(grant.labels.as_ref()));
    rewrite(state, step, &old, new, moment.at);
    set_windows(state, step, moment.at, |done| {
        if done.forgotten.is_none() && moment.at < done.replay_until {
            (done.replay_until, done.evidence_until) = (WHILE_OPEN, WHILE_OPEN);
        }
    });
    enlist(state, of, step, moment);
}

/// Updates the request of a step that was freed, or the steps of a request that has finished or was forgotten.
#[inline]
pub(in crate::records) fn follow(state: &mut impl State, record: &RecordRef, old: &Head, new: &Head, now: Time) {
    let Some(grant) = old.grant().filter(|grant| grant.labels.as_ref().is_some_and(extension::is_of_level_6)) else {
        return;
    };
    let terms = Terms::of(grant);
    if let (Some(request), Stored::Trace(_)) = (terms.step_of, &new.stored) {
        strike(state, &request.within(&record.tenant), record, Moment { position: new.version, at: now });
    }
    // Later changes, such as a row of history, must not shorten the windows of a step that ended after its request.
    if let (Stored::Completed((_, was)), Stored::Completed((_, done))) = (&old.stored, &new.stored)
        && (was.forgotten, was.replay_until) == (done.forgotten, done.replay_until)
    {
        return;
    }
    // Nor must the next use of an expired key, which the sweep may or may not have removed first.
    if matches!((&old.stored, &new.stored), (Stored::Completed((_, was)), Stored::Indeterminate(_)) if now >= was.evidence_until)
    {
        return;
    }
    let until = match &new.stored {
        Stored::Completed((_, done)) => done.forgotten.map_or(done.replay_until, |at| at.min(done.replay_until)),
        // A lost report has given the key to another request.
        Stored::Indeterminate((other, _)) if other.attempt == 0 && other.granted != grant.granted => now,
        _ => return,
    };
    for step in terms.steps.iter().flat_map(|steps| &steps.started) {
        // R32. The request can't run again, so its steps are kept only as long as its outcome.
        set_windows(state, &step.name.within(&record.tenant), now, |done| {
            (done.replay_until, done.evidence_until) = (done.replay_until.min(until), done.evidence_until.min(until));
        });
    }
}

/// Changes the windows of a step's result, whether it is recorded or waits.
fn set_windows(state: &mut impl State, step: &RecordRef, now: Time, set: impl Fn(&mut Completed)) {
    let Some(old) = late_report::write_down(state, step, now) else { return };
    let mut new = (*old).clone();
    match &mut new.stored {
        Stored::Completed((_, done)) => set(done),
        Stored::InProgress(grant) => {
            *grant = Terms::update(grant, |terms| terms.waiting.as_deref_mut().map_or((), set))
        }
        Stored::Indeterminate(_) | Stored::Trace(_) => {}
    }
    if new != *old {
        rewrite(state, step, &old, new, now);
    }
}

/// Takes a step without effect off its open request's list. R31: if it was the last, nobody has to settle the request.
fn strike(state: &mut impl State, request: &RecordRef, step: &RecordRef, moment: Moment) {
    let Some(old) = state.head(request).filter(|head| !matches!(head.stored, Stored::Completed(_))) else { return };
    let mut new = old.moved_to(moment.position, old.stored.clone());
    let Some(grant) = new.stored.grant_mut() else { return };
    let Some(mut steps) = Steps::of(grant).filter(|steps| steps.find(step).is_some()) else { return };
    steps.started.retain(|one| one.name != Name::of(step));
    let is_idle = !steps.may_have_acted(state.globals(), grant) && !planted!(IdleRequestKept);
    let listed = Terms::update(&Arc::new(grant.clone()), |terms| terms.steps = Some(steps));
    *grant = Arc::unwrap_or_clone(listed);
    if is_idle && matches!(old.stored, Stored::InProgress(_)) {
        (grant.begun, grant.begun_before) = (None, false);
    } else if is_idle {
        let (kind, fence) = (RowKind::Released, Some(grant.fence()));
        let row = Row { kind, moment, fence, actor: None, detail: None, count: 1, verdict: None, attempt: None };
        new = owner::trace(state, request, &old, row, fence, moment);
    }
    change(state, request, Some(&old), Some(new), moment.at);
}
