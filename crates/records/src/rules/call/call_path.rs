//! Keeps every attempt at a call of a durable function on the path that the earlier ones took (R44, R45, R50 and R51).
//!
//! An attempt must reach every step of the earlier ones, even one that failed, before it starts a new step or records a
//! result. A required step's error ends the attempt.
//!
//! # Rules
//!
//! From feature level 7:
//!
//! - R44 after a required step's error, the attempt starts no new step and records no result. The key is freed only if no
//!   step may have acted and the attempt has a caller
//! - R45 no new step starts, and no result is recorded, while a step of an earlier attempt is unreached, even one that failed
//! - R51 after a restore, no worker runs a call that may have been freed, and no new effect or result rests on a read that a
//!   lost attempt may have made, unless R43 proves the call new or an operator accepts it

use std::sync::Arc;

use semel_core::{
    id::{Tenant, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::{links, reach};
use crate::{
    data::{Function, Head, Kind, Name, OnFailure, Path, RecordRef, Request, Reread, StepOf, Stored, Terms},
    rules::{index::change::amend, obstacle, replay::fallbacks, restore::losses, state::State},
};

/// The steps that the attempt has yet to reach.
pub(super) fn missing(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> impl Iterator<Item = Name> {
    call.path.unreached.iter().copied().filter(move |step| !links::is_excused(state, tenant, call, *step, now))
}

/// R45: the steps of earlier attempts that a call's running attempt must reach in all, whether it has or not.
pub(crate) fn begun(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> Vec<Name> {
    let mut begun = restarted(call).unreached;
    begun.retain(|step| !links::is_excused(state, tenant, call, *step, now));
    begun
}

/// The steps that an operator's `continue` would skip.
pub(crate) fn skipped(call: &Terms) -> Vec<Name> {
    call.path.diverged.clone()
}

/// The path of a new attempt.
pub(crate) fn restarted(call: &Terms) -> Path {
    reach::restarted(call, call.path.failed.clone())
}

/// R45: whether a step is new, although the attempt must first reach others.
pub(crate) fn is_off_path(state: &impl State, call: &Terms, claim: &Request<'_>, now: Time) -> bool {
    let (step, tenant) = (Name::of(&claim.claim.record), &claim.claim.record.tenant);
    // R55. An earlier attempt may have run a read around a link, or made an inner call, without claiming it.
    let has_run = || {
        call.links().iter().any(|(_, link)| link.inside == Some(step))
            || claim.kind.link().is_some_and(|link| links::inner(state, tenant, link, now).is_some())
    };
    missing(state, tenant, call, now).next().is_some() && reach::is_new(call, step) && !has_run()
}

/// The call's path after its running attempt has claimed this step, if that changes it.
pub(crate) fn after_claim(
    state: &impl State,
    of: &StepOf,
    claim: &Request<'_>,
    before: &Terms,
    now: Time,
) -> Option<Path> {
    let (name, tenant) = (Name::of(&claim.claim.record), &claim.claim.record.tenant);
    let mut call = reach::with_reached(before, name)?;
    if before.path.unreached.contains(&name) {
        call.path.waits_since = None;
    }
    if missing(state, tenant, &call, now).next().is_none() {
        call.path.diverged.clear();
    }
    let is_off_path = is_off_path(state, &call, claim, now);
    if is_off_path || fallbacks::is_passed(&call, name) {
        let around = claim.kind.link().and_then(|link| link.inside);
        reach::wait(state, tenant, &mut call, of.fence, around, now);
        if is_off_path && reach::has_waited(&call.path, now) {
            call.path.diverged = missing(state, tenant, &call, now).collect();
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
    function: &Function,
    of: &StepOf,
    claim: &Request<'_>,
    now: Time,
) -> Result<(), Refusal> {
    let (call, step) = (&head.terms, &claim.claim.record);
    let name = Name::of(step);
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
    let diverged: Vec<_> = missing(state, &record.tenant, call, now).collect();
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
