//! Replaces the value that a verdict gave a step, while nothing rests on it (R90 and R91).
//!
//! A mistyped value makes every attempt at the call fail, before its next step or in a read (R46). Such an attempt leaves
//! no effect and no result behind, so the call is still one run of its function if the next attempt gets another value.
//!
//! A correction keeps the moment of the verdict, and with it the step's place in the order (R54). It moves `cleared`.
//!
//! # Rules
//!
//! - R90 The value that a verdict gave a step can be replaced while nothing rests on it: the call is open and has lost
//!   no step, no attempt runs, and no step has begun since the verdict, except for reads that have no result. A result
//!   stays a result, and a refusal a refusal. The call is then due. Example: a person gives `charge` a wrong id, and the
//!   next step, which looks that charge up, fails in every attempt.
//! - R91 An attempt that began before a correction records no result, because it may have used the old value. This holds
//!   for an attempt at the call, and for one at a read that began after the verdict. Example: a slow look-up of the wrong
//!   id answers after the id was corrected. The read runs again.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Position, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::{attempts, calls, path, waits};
use crate::{
    data::{
        Answer, AuditKind, Completed, Feature, Head, Moment, Name, OutcomeDetails, OutcomeKind, RecordRef, Resolve,
        Row, RowKind, Standing, Stored, Terms, Verdict, VerdictWord,
    },
    rules::{
        admin::{policy::effective, tenant::open_tenant},
        answers::not_found,
        index::{change::load_for_update, history::add_row},
        key::{completion::Completion, details, read, reconcile},
        restore::{backup_calls, losses},
        state::State,
    },
};

/// Whether a step's value can be corrected as soon as no attempt runs.
pub fn is_possible(state: &impl State, step: &RecordRef, head: &Head, now: Time) -> bool {
    open_call(state, step, head, now).is_ok()
}

/// Whether a call keeps failing after a verdict, before any further step has an effect or a result. The verdict's value is the likely cause.
pub fn is_called_for(state: &impl State, record: &RecordRef, call: &Head, now: Time) -> bool {
    let Some((progress, grant)) = call.terms.progress().zip(call.grant()) else { return false };
    let was_tried = |step: RecordRef| {
        state
            .load(&step)
            .is_some_and(|head| head.cleared < grant.granted.position && is_possible(state, &step, &head, now))
    };
    let keeps_lapsing = || attempts::lapses(state, &record.tenant, call, now) >= attempts::LAPSES_LISTED;
    (progress.failing_ms > 0 || progress.is_refused || keeps_lapsing())
        && call.terms.all_steps().any(|step| was_tried(step.within(&record.tenant)))
}

fn given(head: &Head) -> Option<&Completed> {
    if let Stored::Completed(_, done) = &head.stored { Some(&**done).filter(|done| done.is_given) } else { None }
}

/// The call of a step whose value can be corrected, or why it can't.
fn open_call(
    state: &impl State,
    step: &RecordRef,
    head: &Head,
    now: Time,
) -> Result<(RecordRef, Arc<Head>), &'static str> {
    let done = given(head).ok_or(
        "only the value that a verdict gave a step of a durable function can be corrected; an outcome of the application, \
         of a check or of a receipt is final, and so is a verdict from before release 0.7.0",
    )?;
    let call = head.terms.step_of.map(|call| call.within(&step.tenant));
    let (record, call) = call
        .and_then(|record| read::head(state, &record, now).map(|head| (record, head)))
        .filter(|(_, call)| call.terms.is_call() && call.terms.has_step(Name::of(step)))
        .filter(|(_, call)| Standing::of(Some(call), now, state.globals()).is_open())
        .ok_or("this step's call has ended, so its value is final")?;
    let steps = call.terms.steps.as_ref().zip(call.grant());
    if steps.is_some_and(|(steps, grant)| losses::may_lack_steps(state, steps, grant))
        && !backup_calls::is_trusted(state, &call)
    {
        return Err(
            "a restore may have lost later steps of this call, so this value is final; finish the call by hand and \
             resolve it",
        );
    }
    let is_independent = |other: Name| {
        other == Name::of(step)
            || last_start(state, &step.tenant, &call.terms, other, now).is_some_and(|at| at < done.completed.position)
            || is_open_read(state, &step.tenant, &call.terms, other, now)
    };
    if !call.terms.all_steps().chain(path::released(&call.terms)).all(is_independent) {
        return Err(
            "another step has begun since the verdict and may have used its value, so that is final; deploy code \
             that can use the value, or stop the call, finish it by hand, and give it a result with `semel resolve`",
        );
    }
    Ok((record, call))
}

/// Whether a step is a read that has no result, and no late report that would become one (R25).
fn is_open_read(state: &impl State, tenant: &Tenant, call: &Terms, step: Name, now: Time) -> bool {
    let record = step.within(tenant);
    call.reads().contains(&step)
        && read::completion(state, &record, now).is_none()
        && state.load(&record).is_none_or(|head| head.terms.waiting.is_none())
        // Below level 10, any step that has begun makes the value final.
        && Feature::OpenReads.is_on(state.globals())
}

/// Where a step's last attempt began, if that is still known. One that has a place of its own (R54) counts from there:
/// the function has gone past an optional step, however often it is tried again.
fn last_start(state: &impl State, tenant: &Tenant, call: &Terms, step: Name, now: Time) -> Option<Position> {
    if let Some(end) = call.progress().and_then(|progress| progress.end_of(step)) {
        return Some(end.position);
    }
    let record = step.within(tenant);
    let head =
        read::head(state, &record, now).filter(|head| !Standing::of(Some(head), now, state.globals()).is_gone())?;
    let past = (0..head.rows).filter_map(|slot| state.row(&record, slot)).filter(|row| row.kind == RowKind::Attempt);
    head.grant().map(|grant| grant.granted.position).or_else(|| past.map(|row| row.moment.position).max())
}

/// Applies a correction.
pub(crate) fn apply(
    state: &mut impl State,
    command: &Resolve,
    added: &OutcomeDetails,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (record, now, is_refusal) = (&command.record, moment.at, added.is_refusal);
    let wrong_state = |detail: &'static str| Refusal::new(Code::WrongState, detail);
    open_tenant(state, &record.tenant)?;
    if let Some(first) = reconcile::known_request(state, command, now) {
        return Ok(Answer::Changed(first));
    }
    let Verdict::Completed(outcome) = &command.verdict else {
        return Err(Refusal::invalid("a correction needs the verdict completed, and an outcome"));
    };
    let old = load_for_update(state, record, now).ok_or_else(not_found)?;
    let (_, grant) = Standing::of(Some(&old), now, state.globals()).present().ok_or_else(not_found)?;
    let (call_record, call) = open_call(state, record, &old, now).map_err(wrong_state)?;
    let done = given(&old).expect("`open_call` has found it");
    reconcile::same_version(&old, command.version)?;
    if done.kind != OutcomeKind::of(is_refusal) {
        return Err(wrong_state(match is_refusal {
            true => "the verdict said that this step took effect, which is final; correct it with another result",
            false => "the verdict said that this step was declined, which is final; correct it with another refusal",
        }));
    }
    if matches!(Standing::of(Some(&call), now, state.globals()), Standing::InProgress { lapsed: false, .. }) {
        return Err(wrong_state(
            "an attempt at this step's call is running and may use the value; try again when it has ended, or stop the \
             call first",
        ));
    }
    Completion::check_size(&effective(state, record), outcome)?;
    if old.has_body() {
        state.put_body(record, None);
    }
    let fence = grant.fence();
    let completion =
        Completion { record, head: &old, grant, outcome, is_refusal, fence, moment: done.completed, is_by_other: true };
    let mut new = Head { version: moment.position, cleared: moment.position, ..completion.store(state)? };
    new.edit_completion(|done| done.is_given = true);
    details::label(&mut new, None, &added.search);
    let row = Row::new(RowKind::Resolved, moment, fence, Some(&command.by.actor), Some(&command.evidence));
    add_row(state, record, &mut new, Row { verdict: Some(VerdictWord::Corrected), ..row });
    let answer = reconcile::store_decision(state, command, &old, new, Some(AuditKind::Corrected), moment);
    calls::edit(state, &call_record, now, |function| function.start_anew(now));
    waits::wake(state, &call_record, now)?;
    Ok(answer)
}

/// R91: whether the attempt with this fence may have used a value that has been corrected since. Its call's attempt has
/// ended or lost its lease, so it can't start a step either (R30).
pub(crate) fn used_old_value(state: &impl State, record: &RecordRef, terms: &Terms, fence: Fence) -> bool {
    let began = Position(fence.0);
    // The positions of the verdict and of its last correction, for each corrected step.
    let corrections = |call: &Terms| -> Vec<(Position, Position)> {
        let steps = call.all_steps().filter_map(|step| state.load(&step.within(&record.tenant)));
        let spans = steps.filter_map(|step| Some((given(&step)?.completed.position, step.cleared)));
        spans.filter(|(verdict, corrected)| verdict < corrected).collect()
    };
    if terms.is_call() {
        return corrections(terms).iter().any(|(_, corrected)| began < *corrected);
    }
    let call = terms.step_of.and_then(|call| state.load(&call.within(&record.tenant)));
    call.filter(|call| call.terms.reads().contains(&Name::of(record))).is_some_and(|call| {
        corrections(&call.terms).iter().any(|(verdict, corrected)| (verdict..corrected).contains(&&began))
    })
}
