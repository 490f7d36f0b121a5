//! Tracks which steps of earlier attempts the running one has reached, for calls and unqueued requests alike.
//!
//! An attempt *reaches* a step by claiming it, even if it only gets the stored result, or by a report (R92). A step that may not run before
//! others are reached waits for them. If they run beside it, they arrive. If they don't, the code has gone another way.

use semel_core::{
    id::{Fence, Tenant, Time},
    planted,
    refusal::{Code, Refusal},
};

use crate::{
    data::{Failed, Name, Path, RecordRef, Standing, StateWord, Terms},
    rules::{index::change::amend, key::read, obstacle, state::State},
};

/// How long a step waits while no other step of its attempt runs or is reached, ms. Replicas must agree on it.
const WAIT_MS: u64 = 2_000;

/// The path of a new attempt, which has reached nothing yet. `failed` are the failures that it inherits.
pub(crate) fn restarted(request: &Terms, failed: Vec<Failed>) -> Path {
    let before = &request.path;
    let mut unreached: Vec<_> = request.all_steps().collect();
    if !planted!(FailedStepForgotten) {
        unreached.extend(failed.iter().map(|one| one.name).filter(|name| !request.has_step(*name)));
    }
    unreached.retain(|name| !before.waived.contains(name));
    Path {
        unreached,
        failed,
        waits_since: None,
        has_strayed: false,
        has_freed: false,
        unrecorded: Vec::new(),
        ..before.clone()
    }
}

/// The request's terms once its attempt has reached this step. None if it had no step left to reach.
pub(crate) fn with_reached(before: &Terms, step: Name) -> Option<Terms> {
    if before.path.unreached.is_empty() && before.path.waived.is_empty() && before.path.unrecorded.is_empty() {
        return None;
    }
    let mut request = before.clone();
    request.path.waived.retain(|one| *one != step);
    request.path.unreached.retain(|one| *one != step);
    request.path.unrecorded.retain(|one| *one != step);
    Some(request)
}

pub(crate) fn is_known(request: &Terms, step: Name) -> bool {
    request.has_step(step) || request.path.failed.iter().any(|one| one.name == step)
}

/// R45: whether a step is one that must wait while others are missing.
pub(crate) fn is_new(request: &Terms, step: Name) -> bool {
    !is_known(request, step) && !planted!(PathLeft)
}

/// Starts or keeps the wait of a step. It starts anew while the attempt with this fence runs another step,
/// except the one `around` it, which waits with it.
pub(crate) fn wait(
    state: &impl State,
    tenant: &Tenant,
    request: &mut Terms,
    attempt: Fence,
    around: Option<Name>,
    now: Time,
) {
    let is_running =
        |other: Name| state_of(state, &other.within(tenant), attempt, now) == (StateWord::InProgress, true);
    let is_idle = !request.all_steps().filter(|other| Some(*other) != around).any(is_running);
    request.path.waits_since = is_idle.then(|| request.path.waits_since.unwrap_or(now));
}

pub(crate) fn has_waited(path: &Path, now: Time) -> bool {
    path.waits_since.is_some_and(|since| now >= since.plus_ms(WAIT_MS))
}

/// R45: why a new step may not start while others are missing.
pub(crate) fn off_path(path: &Path, now: Time) -> Refusal {
    if has_waited(path, now) { obstacle::diverged() } else { obstacle::waits() }
}

/// The state of a step, and whether the attempt with this fence has run it.
pub(crate) fn state_of(state: &impl State, step: &RecordRef, attempt: Fence, now: Time) -> (StateWord, bool) {
    let head = read::head(state, step, now);
    let standing = Standing::of(head.as_deref(), now, state.globals());
    (standing.word(), standing.present().is_some_and(|(_, grant)| grant.fence() > attempt))
}

/// The required steps that are listed.
pub(crate) fn required(request: &Terms) -> impl Iterator<Item = Name> {
    request.started().iter().filter(|one| !one.is_optional).map(|one| one.name)
}

/// The steps that have failed without an effect, and have left the list.
pub(crate) fn freed(request: &Terms) -> impl Iterator<Item = Name> {
    request.path.failed.iter().map(|one| one.name).filter(|name| !request.has_step(*name))
}

/// Whether the attempt has reached this step, and it neither runs nor has a result.
pub(crate) fn has_failed(state: &impl State, tenant: &Tenant, path: &Path, step: Name, now: Time) -> bool {
    let (word, _) = state_of(state, &step.within(tenant), Fence(0), now);
    matches!(word, StateWord::Absent | StateWord::Indeterminate)
        && !([&path.unreached, &path.waived, &path.unrecorded].iter().any(|steps| steps.contains(&step))
            || planted!(ErrorCaught))
}

pub(crate) fn attempt_failed() -> Refusal {
    let detail =
        "a step has failed, so this attempt can start no other step and record no result; let its error propagate";
    Refusal::new(Code::WrongState, detail)
}

pub(crate) fn store(state: &mut impl State, request: &RecordRef, path: Path, now: Time) {
    amend(state, request, now, |head| head.terms.edit(|terms| terms.path = path));
}
