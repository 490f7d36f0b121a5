//! Keeps a request's attempts on one path (R44, R45 and R47).
//!
//! An attempt *reaches* a step by claiming it, even if it only gets the stored result. A step that may not run before
//! others are reached waits for them. If they run beside it, they arrive. If they don't, the code has gone another way.

use super::{change::amend, losses, read, state::State};
use crate::{
    id::{Fence, Tenant, Time},
    records::data::{
        Ending, Failed, Feature, Function, Head, Name, Obstacle, Path, RecordRef, Reread, Standing, StateWord, StepOf,
        Stored, Terms,
    },
    refusal::{Code, Refusal},
};

/// How long a step waits while no other step of its attempt runs or is reached, ms. Replicas must agree on it.
const WAIT_MS: u64 = 2_000;
/// How much longer the step waits that [`waits_longest`], ms. Both waits must fit into one call, which SDKs give 5 s.
const EXTRA_WAIT_MS: u64 = 1_500;

/// The first step that the request's attempt has yet to reach, or that it missed when it diverged.
pub fn missing(request: &Terms) -> Option<Name> {
    all_missing(request).next().or(request.path.diverged.first().copied())
}

/// Outside durable functions, an attempt may leave out the steps that are optional or were freed.
pub(super) fn all_missing(request: &Terms) -> impl Iterator<Item = Name> {
    let is_needed = |name: &Name| request.has_step(*name) && !is_optional(request, *name);
    request.path.unreached.iter().copied().filter(move |name| request.is_call() || is_needed(name))
}

fn is_optional(request: &Terms, step: Name) -> bool {
    request.started().iter().any(|one| one.is_optional && one.name == step)
}

/// R47: the unreached steps, optional ones too, that keep a required step of this attempt from running.
fn blockers(request: &Terms) -> impl Iterator<Item = Name> {
    let required = claimed_failures(request).filter(|name| !is_optional(request, *name));
    required.flat_map(|name| followers(request, name)).filter(|name| request.path.unreached.contains(name))
}

/// R47: the failed steps that this attempt has claimed.
fn claimed_failures(request: &Terms) -> impl Iterator<Item = Name> {
    request.path.failed.iter().map(|one| one.name).filter(|name| !request.path.unreached.contains(name))
}

/// R47: if steps have failed side by side, a fallback may stand in for only some of them. So one waits until the others
/// have their errors, and runs if the fallback is then reached without it. Each attempt tries another required step.
fn waits_longest(request: &Terms, step: Name, attempt: usize) -> bool {
    let (optional, required): (Vec<_>, Vec<_>) =
        claimed_failures(request).partition(|name| is_optional(request, *name));
    optional.len() + required.len() > 1 && attempt.checked_rem(required.len()).is_some_and(|at| required[at] == step)
}

/// The steps that an operator's `continue` would skip.
pub(super) fn skipped(request: &Terms) -> Vec<Name> {
    // Outside durable functions, the SDK may have noticed the missing step, and the store has only seen the attempt end.
    if !request.is_call() && request.path.diverged.is_empty() {
        let wanted: Vec<_> = all_missing(request).chain(blockers(request)).collect();
        return request.path.unreached.iter().copied().filter(|name| wanted.contains(name)).collect();
    }
    request.path.diverged.clone()
}

/// Those of them that may have acted. If one was only renamed, skipping it repeats its effect.
pub fn skipped_effects(request: &Terms) -> Vec<Name> {
    let skipped = skipped(request);
    request.started().iter().map(|step| step.name).filter(|name| skipped.contains(name)).collect()
}

/// The path of a new attempt, which has reached nothing yet.
pub(super) fn restarted(request: &Terms) -> Path {
    let before = &request.path;
    let mut unreached: Vec<_> = request.all_steps().collect();
    let mut failed = before.failed.clone();
    failed.retain(|one| request.is_call() || one.started_before.is_some());
    if !planted!(FailedStepForgotten) {
        unreached.extend(failed.iter().map(|one| one.name).filter(|name| !request.has_step(*name)));
    }
    unreached.retain(|name| !before.waived.contains(name));
    Path { unreached, failed, waits_since: None, has_strayed: false, has_freed: false, ..before.clone() }
}

fn is_known(request: &Terms, step: Name) -> bool {
    request.has_step(step) || request.path.failed.iter().any(|one| one.name == step)
}

/// R45: whether a step is new, although the attempt must first reach others.
fn is_off_path(request: &Terms, step: Name) -> bool {
    (request.is_call() || !request.path.diverged.is_empty())
        && all_missing(request).next().is_some()
        && !is_known(request, step)
        && !planted!(PathLeft)
}

/// R47: the steps that have started after this one failed, and that may stand in for it.
pub(super) fn followers(request: &Terms, step: Name) -> impl Iterator<Item = Name> {
    let failed = request.path.failed.iter().find(|one| one.name == step && !planted!(PassedStepRuns));
    request.started().iter().skip(failed.and_then(|one| one.started_before).unwrap_or(usize::MAX)).map(|one| one.name)
}

fn is_passed(request: &Terms, step: Name) -> bool {
    followers(request, step).any(|follower| request.path.unreached.contains(&follower))
}

fn has_waited(path: &Path, now: Time) -> bool {
    path.waits_since.is_some_and(|since| now >= since.plus_ms(WAIT_MS))
}

/// The state of a step, and whether the attempt with this fence has run it.
fn state_of(state: &impl State, step: &RecordRef, attempt: Fence, now: Time) -> (StateWord, bool) {
    let head = read::head(state, step, now);
    let standing = Standing::of(head.as_deref(), now, state.globals());
    (standing.word(), standing.present().is_some_and(|(_, grant)| grant.fence() > attempt))
}

/// The request's path after its running attempt has claimed this step, if that changes it.
pub(super) fn after_claim(
    state: &impl State,
    of: &StepOf,
    step: &RecordRef,
    before: &Terms,
    now: Time,
) -> Option<Path> {
    let Path { unreached, waived, .. } = &before.path;
    let name = Name::of(step);
    if !before.is_call() && before.path.failed.contains(&seen_error(name)) {
        let mut request = before.clone();
        request.path.failed.retain(|one| *one != seen_error(name));
        return after_claim(state, of, step, &request, now).or(Some(request.path));
    }
    if unreached.is_empty() && waived.is_empty() {
        return None;
    }
    let mut request = before.clone();
    request.path.waived.retain(|one| *one != name);
    request.path.unreached.retain(|one| *one != name);
    // A wait that has ended is kept for `has_ended_short`, until another passed step begins to wait.
    let keeps_wait = !request.is_call() && has_waited(&request.path, now) && !is_passed(&request, name);
    if unreached.contains(&name) && !keeps_wait {
        request.path.waits_since = None;
    }
    if all_missing(&request).next().is_none() {
        request.path.diverged.clear();
    }
    let is_running =
        |other: Name| state_of(state, &other.within(&step.tenant), of.fence, now) == (StateWord::InProgress, true);
    if is_off_path(&request, name) || is_passed(&request, name) {
        let is_idle = !before.all_steps().any(is_running);
        request.path.waits_since = is_idle.then(|| request.path.waits_since.unwrap_or(now));
        if is_off_path(&request, name) && has_waited(&request.path, now) {
            request.path.diverged = all_missing(&request).collect();
        }
    }
    (request.path != before.path).then_some(request.path)
}

/// R45: refuses a new step while one of an earlier attempt is unreached.
pub(super) fn check_known(request: &Terms, step: Name, now: Time) -> Result<(), Refusal> {
    match is_off_path(request, step) {
        true if has_waited(&request.path, now) => Err(Obstacle::Diverged.into()),
        true => Err(Obstacle::Waits.into()),
        false => Ok(()),
    }
}

/// Refuses a step that is about to run.
pub(super) fn check_start(state: &impl State, head: &Head, step: &RecordRef, now: Time) -> Result<(), Refusal> {
    let request = &head.terms;
    check_running(request)?;
    if is_passed(request, Name::of(step)) {
        let attempt = head.grant().map_or(0, |grant| grant.attempt as usize);
        let extra_ms = if waits_longest(request, Name::of(step), attempt) { EXTRA_WAIT_MS } else { 0 };
        let is_over = has_waited(&request.path, Time(now.0.saturating_sub(extra_ms)));
        return Err(if is_over { Obstacle::Passed } else { Obstacle::Waits }.into());
    }
    if request.is_call() && !is_known(request, Name::of(step)) && has_failed(state, &step.tenant, request, now) {
        return Err(attempt_failed());
    }
    Ok(())
}

/// R44: whether a required step that this attempt has reached neither runs nor has a result.
fn has_failed(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> bool {
    let Path { unreached, waived, failed, .. } = &request.path;
    let required = request.started().iter().filter(|one| !one.is_optional).map(|one| one.name);
    // Outside durable functions, an attempt need not reach the steps that were freed before it.
    let counts_freed = request.is_call() || request.path.has_freed;
    let freed = failed.iter().map(|one| one.name).filter(|name| counts_freed && !request.has_step(*name));
    let mut reached = required.chain(freed).chain(request.reads().iter().copied());
    request.has_seen_error()
        || reached.any(|name| {
            let (word, _) = state_of(state, &name.within(tenant), Fence(0), now);
            matches!(word, StateWord::Absent | StateWord::Indeterminate)
                && !(unreached.contains(&name) || waived.contains(&name) || planted!(ErrorCaught))
        })
}

pub(super) fn lost() -> Refusal {
    let detail = "restored: an attempt that a restore has lost may have read other values; check its effects, and then \
                  resolve the request or run `semel continue`";
    Refusal::new(Code::WrongState, detail)
}

fn check_running(request: &Terms) -> Result<(), Refusal> {
    let is_stopped = request.function.as_ref().is_some_and(|function| function.is_stopped);
    if is_stopped && !planted!(StopIgnored) { Err(Obstacle::Stopped.into()) } else { Ok(()) }
}

pub(super) fn attempt_failed() -> Refusal {
    let detail =
        "a step has failed, so this attempt can start no other step and record no result; let its error propagate";
    Refusal::new(Code::WrongState, detail)
}

/// Notes that a step is about to be listed, or to run again.
pub(super) fn note_start(state: &mut impl State, of: &StepOf, step: &RecordRef, now: Time) {
    let (record, name) = (of.request.within(&step.tenant), Name::of(step));
    let Some(head) = state.load(&record).filter(|_| Feature::Functions.is_on(state.globals())) else { return };
    let (request, mut path) = (&head.terms, head.terms.path.clone());
    // R47: this run may fail too, and the steps that have followed the first failure may still stand in for it.
    if followers(request, name).all(|follower| follower == name) {
        path.failed.retain(|one| one.name != name);
    }
    if !request.is_call() && !request.has_step(name) {
        path.has_strayed |= !is_known(request, name) && all_missing(request).next().is_some();
        // The handler has seen these fail, and may be starting a substitute.
        for other in request.started().iter().filter(|one| one.is_optional) {
            let (word, _) = state_of(state, &other.name.within(&step.tenant), of.fence, now);
            let is_noted = path.failed.iter().any(|one| one.name == other.name);
            if word == StateWord::Indeterminate && !is_noted && !path.unreached.contains(&other.name) {
                path.failed.push(Failed { name: other.name, started_before: Some(request.started().len()) });
            }
        }
    }
    if path != request.path {
        store(state, &record, path, now);
    }
}

fn seen_error(name: Name) -> Failed {
    Failed { name, started_before: None }
}

/// R33: notes that the owner of a required step has reported its failure. A verdict or a late report can give the step
/// a result while the handler acts on the error. A durable function needs no note, because the error ends its attempt.
pub(super) fn note_error(state: &mut impl State, step: &RecordRef, fence: Fence, now: Time) {
    let head = read::head(state, step, now).filter(|_| Feature::Functions.is_on(state.globals()));
    let standing = Standing::of(head.as_deref(), now, state.globals());
    let Some((head, grant)) = standing.present().filter(|_| standing.word() != StateWord::InProgress) else { return };
    let Some(record) = head.terms.step_of.map(|request| request.within(&step.tenant)) else { return };
    let request = read::head(state, &record, now);
    let standing = Standing::of(request.as_deref(), now, state.globals());
    let Some((request, attempt)) = standing.present().filter(|_| standing.is_open()) else { return };
    let (terms, error) = (&request.terms, seen_error(Name::of(step)));
    let is_required = terms.started().iter().any(|one| one.name == error.name && !one.is_optional);
    let is_of_attempt = grant.fence() == fence && fence > attempt.fence();
    if !terms.is_call() && is_required && is_of_attempt && !terms.path.failed.contains(&error) {
        amend(state, &record, now, |head| head.terms.edit(|terms| terms.path.failed.push(error)));
    }
}

pub(super) fn store(state: &mut impl State, request: &RecordRef, path: Path, now: Time) {
    amend(state, request, now, |head| head.terms.edit(|terms| terms.path = path));
}

/// R47: the steps that an attempt has replaced by others, as far as that shows once it has ended by itself.
pub(super) fn replaced(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> Option<Vec<Name>> {
    (request.path.has_strayed && !has_failed(state, tenant, request, now)).then(|| all_missing(request).collect())
}

/// Outside durable functions: whether the handler has ended short of an earlier step, although none has failed it anew.
pub(super) fn has_ended_short(state: &impl State, tenant: &Tenant, head: &Head, now: Time) -> bool {
    let request = &head.terms;
    let (None, Stored::Indeterminate(_, why)) = (&request.function, &head.stored) else { return false };
    let has_waited = has_waited(&request.path, now);
    if has_waited && blockers(request).next().is_some() {
        // The error of a passed step says that it had no effect, so an SDK may release the request.
        return why.reason.is_some() || request.recovery.is_some_and(|it| it.ending == Ending::Released);
    }
    why.reason.is_some()
        && all_missing(request).next().is_some()
        && (has_waited || !has_failed(state, tenant, request, now))
}

/// R47: refuses a refusal that answers a passed step's error, although its fallback may have acted.
pub(super) fn check_refusal(
    state: &mut impl State,
    record: &RecordRef,
    request: &Terms,
    now: Time,
) -> Result<(), Refusal> {
    if blockers(request).next().is_none() {
        return Ok(());
    }
    store(state, record, Path { diverged: skipped(request), ..request.path.clone() }, now);
    Err(Obstacle::Diverged.into())
}

/// R44, R45 and R51: refuses the result of a durable function that does not tell what has happened.
pub(super) fn check_result(
    state: &mut impl State,
    record: &RecordRef,
    request: &Terms,
    is_refusal: bool,
    now: Time,
) -> Result<(), Refusal> {
    check_running(request)?;
    if has_failed(state, &record.tenant, request, now) {
        return Err(attempt_failed());
    }
    if !request.path.unreached.is_empty() && !planted!(SkippedStepIgnored) {
        store(state, record, Path { diverged: request.path.unreached.clone(), ..request.path.clone() }, now);
        return Err(Obstacle::Diverged.into());
    }
    let may_lack_steps =
        request.steps.as_ref().is_some_and(|steps| steps.is_incomplete) && !losses::had_no_receipt(state, request);
    // A check outside the steps may have seen the effects of a lost attempt.
    let is_unchecked = request.function.as_ref().is_some_and(|function| function.reread == Reread::No);
    if (is_refusal && may_lack_steps && is_unchecked && request.started().is_empty())
        || losses::may_have_lost_path(state, request)
    {
        amend(state, record, now, |head| {
            head.terms.edit(|terms| terms.function.iter_mut().for_each(Function::note_reread))
        });
        return Err(lost());
    }
    Ok(())
}
