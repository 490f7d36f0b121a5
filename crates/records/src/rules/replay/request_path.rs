//! Keeps the attempts at an unqueued request on one path (R33, R45 and R47).
//!
//! Unlike a durable function, such a handler may catch a step's error and go on, and may leave out steps that are
//! optional or were freed. So a new step is refused only once an attempt has been seen to diverge.

use semel_core::{
    id::{Fence, Tenant, Time},
    refusal::Refusal,
};

use super::fallbacks::{blockers, is_optional, is_passed};
use crate::{
    data::{Ending, Failed, Feature, Head, Name, Path, RecordRef, Standing, StateWord, StepOf, Stored, Terms},
    rules::{call::path::reach, index::change::amend, key::read, obstacle, state::State},
};

/// The steps that the attempt has yet to reach. It may leave out those that are optional or were freed.
pub(crate) fn missing(request: &Terms) -> impl Iterator<Item = Name> {
    request.path.unreached.iter().copied().filter(|name| request.has_step(*name) && !is_optional(request, *name))
}

/// The steps that an operator's `continue` would skip.
pub(crate) fn skipped(request: &Terms) -> Vec<Name> {
    // The SDK may have noticed the missing step, and the store has only seen the attempt end.
    if request.path.diverged.is_empty() {
        let wanted: Vec<_> = missing(request).chain(blockers(request)).collect();
        return request.path.unreached.iter().copied().filter(|name| wanted.contains(name)).collect();
    }
    request.path.diverged.clone()
}

/// The path of a new attempt, which has seen no error yet.
pub(crate) fn restarted(request: &Terms) -> Path {
    reach::restarted(request, request.path.failed.iter().copied().filter(|one| one.started_before.is_some()).collect())
}

/// R45: whether a step is new, although the attempt must first reach others.
pub(crate) fn is_off_path(request: &Terms, step: Name) -> bool {
    !request.path.diverged.is_empty() && missing(request).next().is_some() && reach::is_new(request, step)
}

/// The request's path after its running attempt has claimed this step, if that changes it.
pub(crate) fn after_claim(
    state: &impl State,
    of: &StepOf,
    step: &RecordRef,
    before: &Terms,
    now: Time,
) -> Option<Path> {
    let name = Name::of(step);
    if before.path.failed.contains(&seen_error(name)) {
        let mut request = before.clone();
        request.path.failed.retain(|one| *one != seen_error(name));
        return after_claim(state, of, step, &request, now).or(Some(request.path));
    }
    let mut request = reach::with_reached(before, name)?;
    // A wait that has ended is kept for `has_ended_short`, until another passed step begins to wait.
    let keeps_wait = reach::has_waited(&request.path, now) && !is_passed(&request, name);
    if before.path.unreached.contains(&name) && !keeps_wait {
        request.path.waits_since = None;
    }
    if missing(&request).next().is_none() {
        request.path.diverged.clear();
    }
    if is_off_path(&request, name) || is_passed(&request, name) {
        reach::wait(state, &step.tenant, &mut request, of.fence, None, now);
        if is_off_path(&request, name) && reach::has_waited(&request.path, now) {
            request.path.diverged = missing(&request).collect();
        }
    }
    (request.path != before.path).then_some(request.path)
}

/// Notes in `path` what it shows that a step is about to be listed.
pub(crate) fn note_start(
    state: &impl State,
    of: &StepOf,
    step: &RecordRef,
    request: &Terms,
    path: &mut Path,
    now: Time,
) {
    let name = Name::of(step);
    if request.has_step(name) {
        return;
    }
    path.has_strayed |= !reach::is_known(request, name) && missing(request).next().is_some();
    // The handler has seen these fail, and may be starting a substitute.
    for other in request.started().iter().filter(|one| one.is_optional) {
        let (word, _) = reach::state_of(state, &other.name.within(&step.tenant), of.fence, now);
        let is_noted = path.failed.iter().any(|one| one.name == other.name);
        if word == StateWord::Indeterminate && !is_noted && !path.unreached.contains(&other.name) {
            path.failed.push(Failed { name: other.name, started_before: Some(request.started().len()) });
        }
    }
}

fn seen_error(name: Name) -> Failed {
    Failed { name, started_before: None }
}

/// R33: notes that the owner of a required step has reported its failure. A verdict or a late report can give the step
/// a result while the handler acts on the error. A durable function needs no note, because the error ends its attempt.
pub(crate) fn note_error(state: &mut impl State, step: &RecordRef, fence: Fence, now: Time) {
    // Below level 7, it is enough that the step has a result, whether or not the attempt has claimed it.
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

/// R33: whether the attempt has reported that a listed step failed, and has not claimed it since.
pub(crate) fn has_seen_error(request: &Terms) -> bool {
    !request.is_call() && request.path.failed.iter().any(|one| one.started_before.is_none())
}

/// Whether a required step that this attempt has reached neither runs nor has a result.
fn has_failed(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> bool {
    // An attempt need not reach the steps that were freed before it.
    let mut steps = reach::required(request).chain(reach::freed(request).filter(|_| request.path.has_freed));
    has_seen_error(request) || steps.any(|step| reach::has_failed(state, tenant, &request.path, step, now))
}

/// R47: the steps that an attempt has replaced by others, as far as that shows once it has ended by itself.
/// An attempt at a call never strays.
pub(crate) fn replaced(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> Option<Vec<Name>> {
    (request.path.has_strayed && !has_failed(state, tenant, request, now)).then(|| missing(request).collect())
}

/// Whether the handler has ended short of an earlier step, although none has failed it anew.
pub(crate) fn has_ended_short(state: &impl State, tenant: &Tenant, head: &Head, now: Time) -> bool {
    let request = &head.terms;
    let Stored::Indeterminate(_, why) = &head.stored else { return false };
    let has_waited = reach::has_waited(&request.path, now);
    if has_waited && blockers(request).next().is_some() {
        // The error of a passed step says that it had no effect, so an SDK may release the request.
        return why.reason.is_some() || request.recovery.is_some_and(|it| it.ending == Ending::Released);
    }
    why.reason.is_some()
        && missing(request).next().is_some()
        && (has_waited || !has_failed(state, tenant, request, now))
}

/// R47: refuses a refusal that answers a passed step's error, although its fallback may have acted.
pub(crate) fn check_refusal(
    state: &mut impl State,
    record: &RecordRef,
    request: &Terms,
    now: Time,
) -> Result<(), Refusal> {
    if blockers(request).next().is_none() {
        return Ok(());
    }
    reach::store(state, record, Path { diverged: skipped(request), ..request.path.clone() }, now);
    Err(obstacle::diverged())
}
