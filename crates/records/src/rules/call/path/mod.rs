//! Keeps every attempt at a call on the *path* of the earlier ones: the steps that they have claimed so far.
//!
//! Every attempt runs the function from its start, and perhaps with other code. Together they must still have the effects
//! of one run. `reach` tracks how far an attempt has come. An unqueued request shares that, and is otherwise passed on to
//! `replay/request_path.rs`.
//!
//! # Rules
//!
//! - R44 After a required step's error, the attempt starts no new step and records no result, because the next attempt
//!   may get a result from that step and go another way. Example: `charge` times out, and the code catches that and
//!   returns "payment failed". The store refuses this result. The failed attempt frees the call's key only if no step
//!   may have acted, and only if a caller ran it. A worker has no caller who would see the error and retry.
//! - R45 An attempt starts no new step, and records no result, until it has reached every step of the earlier attempts,
//!   even one that failed. Otherwise two versions of the code could each do half of a call. Example: a deploy renames
//!   `charge` to `pay`. An open call that has charged is held as diverged, and doesn't pay again.
//! - R51 After a restore, no worker runs a call that the lost cluster may have freed or cancelled, because its caller
//!   may have been told that nothing happened. And no new effect or result rests on a read that a lost attempt may have
//!   made too. Example: a lost attempt read "in stock" and shipped. The new attempt reads "sold out", and would refund
//!   a shipped order. The call goes on once R43 proves it new, or an operator accepts it.

pub(crate) mod reach;

use std::sync::Arc;

use semel_core::{
    id::{Tenant, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::{links, order};
use crate::{
    data::{
        Feature, Function, Head, Kind, Name, OnFailure, Path, RecordRef, Request, Reread, Role, StepOf, Stored, Terms,
    },
    rules::{
        index::change::amend,
        obstacle,
        replay::{fallbacks, request_path},
        restore::losses,
        state::State,
    },
};

/// The first step that the request's attempt has yet to reach, or that it missed when it diverged.
pub fn missing(state: &impl State, tenant: &Tenant, request: &Terms) -> Option<Name> {
    let Path { diverged, unreached, .. } = &request.path;
    let first = match request.role() {
        // The code has left the path at the earliest one. The lists have the reads first.
        Role::Call(_) => {
            let missed = if diverged.is_empty() { unreached } else { diverged };
            order::by_start(state, tenant, request).into_iter().find(|step| missed.contains(step))
        }
        _ => request_path::missing(request).next(),
    };
    first.or(diverged.first().copied())
}

/// The steps that a call's new attempt must reach before it starts another. None for an unqueued request.
pub fn begun(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> Vec<Name> {
    let mut begun = if request.is_call() { restarted(request).unreached } else { Vec::new() };
    begun.retain(|step| !links::is_excused(state, tenant, request, *step, now));
    begun
}

/// R69: the required steps of a call that were released, and have left its list.
pub fn released(request: &Terms) -> impl Iterator<Item = Name> {
    reach::freed(request).filter(|_| request.is_call())
}

/// The steps that an operator's `continue` would skip.
pub(crate) fn skipped(request: &Terms) -> Vec<Name> {
    match request.role() {
        Role::Call(_) => request.path.diverged.clone(),
        _ => request_path::skipped(request),
    }
}

/// Those of them that may have acted. If one was only renamed, skipping it repeats its effect.
pub fn skipped_effects(request: &Terms) -> Vec<Name> {
    let skipped = skipped(request);
    request.started().iter().map(|step| step.name).filter(|name| skipped.contains(name)).collect()
}

/// The path of a new attempt, which has reached nothing yet.
pub(crate) fn restarted(request: &Terms) -> Path {
    match request.role() {
        Role::Call(_) => reach::restarted(request, request.path.failed.clone()),
        _ => request_path::restarted(request),
    }
}

/// R45: refuses a new step while one of an earlier attempt is unreached.
pub(crate) fn check_known(state: &impl State, request: &Terms, claim: &Request<'_>, now: Time) -> Result<(), Refusal> {
    let is_off_path = match request.role() {
        Role::Call(_) => is_off_path(state, request, claim, now),
        _ => request_path::is_off_path(request, Name::of(&claim.claim.record)),
    };
    if is_off_path { Err(reach::off_path(&request.path, now)) } else { Ok(()) }
}

/// Notes that a step is about to be listed, or to run again.
pub(crate) fn note_start(state: &mut impl State, of: &StepOf, step: &RecordRef, now: Time) {
    let record = of.request.within(&step.tenant);
    let Some(head) = state.load(&record).filter(|_| Feature::Functions.is_on(state.globals())) else { return };
    let request = &head.terms;
    let mut path = fallbacks::after_start(request, Name::of(step));
    if !request.is_call() {
        request_path::note_start(state, of, step, request, &mut path, now);
    }
    if path != request.path {
        reach::store(state, &record, path, now);
    }
}

/// The steps that the attempt has yet to reach.
pub(super) fn unreached(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> impl Iterator<Item = Name> {
    call.path.unreached.iter().copied().filter(move |step| !links::is_excused(state, tenant, call, *step, now))
}

/// R45: whether a step is new, although the attempt must first reach others.
fn is_off_path(state: &impl State, call: &Terms, claim: &Request<'_>, now: Time) -> bool {
    let (step, tenant) = (Name::of(&claim.claim.record), &claim.claim.record.tenant);
    // R55. An earlier attempt may have run a read around a link, or made an inner call, without claiming it.
    let has_run = || {
        call.links().iter().any(|(_, link)| link.inside == Some(step))
            || claim.kind.link().is_some_and(|link| links::inner(state, tenant, link, now).is_some())
    };
    unreached(state, tenant, call, now).next().is_some() && reach::is_new(call, step) && !has_run()
}

/// The request's path after its running attempt has claimed this step, if that changes it.
pub(crate) fn after_claim(
    state: &impl State,
    of: &StepOf,
    claim: &Request<'_>,
    before: &Terms,
    now: Time,
) -> Option<Path> {
    if !before.is_call() {
        return request_path::after_claim(state, of, &claim.claim.record, before, now);
    }
    let (name, tenant) = (Name::of(&claim.claim.record), &claim.claim.record.tenant);
    let mut call = reach::with_reached(before, name)?;
    if before.path.unreached.contains(&name) {
        call.path.waits_since = None;
    }
    if unreached(state, tenant, &call, now).next().is_none() {
        call.path.diverged.clear();
    }
    let is_off_path = is_off_path(state, &call, claim, now);
    if is_off_path || fallbacks::is_passed(&call, name) {
        let around = claim.kind.link().and_then(|link| link.inside);
        reach::wait(state, tenant, &mut call, of.fence, around, now);
        if is_off_path && reach::has_waited(&call.path, now) {
            call.path.diverged = unreached(state, tenant, &call, now).collect();
        }
    }
    (call.path != before.path).then_some(call.path)
}

/// R48: refuses all but the listed optional steps once the call has its result.
pub(crate) fn check_wanted(call: &Head, of: &StepOf, step: &RecordRef) -> Result<(), Refusal> {
    let is_listed = call.terms.has_step(Name::of(step));
    if matches!(call.stored, Stored::Completed(..)) && !(is_listed && of.is_optional) && !planted!(StepAfterResult) {
        let detail =
            "this request has its result, so only its unfinished optional steps can run; deploy code that reaches them";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(())
}

/// Refuses a step that is about to run.
pub(crate) fn check_start(
    state: &impl State,
    head: &Head,
    of: &StepOf,
    claim: &Request<'_>,
    now: Time,
) -> Result<(), Refusal> {
    let (call, step) = (&head.terms, &claim.claim.record);
    let name = Name::of(step);
    let Role::Call(function) = call.role() else { return fallbacks::check_start(head, name, now) };
    check_running(function)?;
    fallbacks::check_start(head, name, now)?;
    if !reach::is_known(call, name) && has_failed(state, &step.tenant, call, now) {
        return Err(reach::attempt_failed());
    }
    if call.has_step(name) {
        return Ok(());
    }
    // R51. The first transaction may still prove the call new.
    let is_proof = claim.options.on_failure == Some(OnFailure::Receipt)
        && call.started().is_empty()
        && losses::loss(state).are_receipts_trusted;
    if may_have_lost_path(state, call, function) && !is_proof && !is_read(state, of, claim) {
        return Err(lost(call));
    }
    Ok(())
}

/// R44, R45 and R51: refuses a result that does not tell what has happened.
pub(crate) fn check_result(
    state: &mut impl State,
    record: &RecordRef,
    call: &Terms,
    function: &Function,
    is_refusal: bool,
    now: Time,
) -> Result<(), Refusal> {
    check_running(function)?;
    if has_failed(state, &record.tenant, call, now) {
        return Err(reach::attempt_failed());
    }
    if !call.path.unrecorded.is_empty() {
        let detail =
            "the result of a `retry` step was not recorded, so this attempt can record none; the next one will";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    let diverged: Vec<_> = unreached(state, &record.tenant, call, now).collect();
    if !diverged.is_empty() && !planted!(SkippedStepIgnored) {
        reach::store(state, record, Path { diverged, ..call.path.clone() }, now);
        return Err(obstacle::diverged());
    }
    let may_lack_steps =
        call.steps.as_ref().is_some_and(|steps| steps.is_incomplete) && !losses::had_no_receipt(state, call);
    // A check outside the steps may have seen the effects of a lost attempt.
    let is_unchecked = function.reread == Reread::No;
    if (is_refusal && may_lack_steps && is_unchecked && call.started().is_empty())
        || may_have_lost_path(state, call, function)
    {
        amend(state, record, now, |head| {
            head.terms.edit(|terms| terms.function.iter_mut().for_each(Function::note_reread))
        });
        return Err(lost(call));
    }
    Ok(())
}

/// R46: whether a claim is for a required `retry` step of a call.
pub(crate) fn is_read(state: &impl State, of: &StepOf, claim: &Request<'_>) -> bool {
    let step = &claim.claim.record;
    let takes_it = |request: Arc<Head>| {
        request.terms.is_call() && request.terms.steps.iter().all(|steps| steps.find(step).is_none())
    };
    claim.options.on_failure == Some(OnFailure::Retry)
        && !of.is_optional
        && !matches!(claim.kind, Kind::Each(_))
        && (claim.kind.link().is_none() || planted!(LinkIsRead))
        && state.load(&of.request.within(&step.tenant)).is_some_and(takes_it)
}

/// R51: whether a call may be on another path than a lost attempt was.
pub(crate) fn may_have_lost_path(state: &impl State, call: &Terms, function: &Function) -> bool {
    function.reread == Reread::Maybe && !losses::had_no_receipt(state, call)
}

/// R44: whether a required step that this attempt has reached neither runs nor has a result.
fn has_failed(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> bool {
    let mut steps = reach::required(call).chain(reach::freed(call)).chain(call.reads().iter().copied());
    steps.any(|step| {
        reach::has_failed(state, tenant, &call.path, step, now) && !links::is_excused(state, tenant, call, step, now)
    })
}

fn check_running(function: &Function) -> Result<(), Refusal> {
    if function.is_stopped && !planted!(StopIgnored) { Err(obstacle::stopped()) } else { Ok(()) }
}

fn lost(call: &Terms) -> Refusal {
    let detail = if call.started().is_empty() {
        "restored: this call waits before its first effect, because it may have run before a restore; if it is new, `semel \
         cluster end-quarantine --all-recorded` releases it, if it is from the backup, see `semel cluster trust-calls`, \
         and if it has run, use `semel continue`"
    } else {
        "restored: an attempt that a restore has lost may have read other values; check its effects, and then resolve the \
         request or run `semel continue`"
    };
    Refusal::new(Code::WrongState, detail)
}
