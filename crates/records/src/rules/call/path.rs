//! Passes each question about the path of an attempt to the rules for the record's role.
//!
//! The *path* is the steps that the attempts have claimed so far. The rules for calls are in `call_path`, and those for
//! unqueued requests in `request_path`. Both build on `reach`.

use semel_core::{
    id::{Tenant, Time},
    refusal::Refusal,
};

use super::{call_path, order, reach};
use crate::{
    data::{Feature, Head, Name, Path, RecordRef, Request, Role, StepOf, Terms},
    rules::{
        replay::{fallbacks, request_path},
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
    if request.is_call() { call_path::begun(state, tenant, request, now) } else { Vec::new() }
}

/// R69: the required steps of a call that were released, and have left its list.
pub fn released(request: &Terms) -> impl Iterator<Item = Name> {
    reach::freed(request).filter(|_| request.is_call())
}

/// The steps that an operator's `continue` would skip.
pub(crate) fn skipped(request: &Terms) -> Vec<Name> {
    match request.role() {
        Role::Call(_) => call_path::skipped(request),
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
        Role::Call(_) => call_path::restarted(request),
        _ => request_path::restarted(request),
    }
}

/// The request's path after its running attempt has claimed this step, if that changes it.
pub(crate) fn after_claim(
    state: &impl State,
    of: &StepOf,
    claim: &Request<'_>,
    before: &Terms,
    now: Time,
) -> Option<Path> {
    match before.role() {
        Role::Call(_) => call_path::after_claim(state, of, claim, before, now),
        _ => request_path::after_claim(state, of, &claim.claim.record, before, now),
    }
}

/// R45: refuses a new step while one of an earlier attempt is unreached.
pub(crate) fn check_known(state: &impl State, request: &Terms, claim: &Request<'_>, now: Time) -> Result<(), Refusal> {
    let is_off_path = match request.role() {
        Role::Call(_) => call_path::is_off_path(state, request, claim, now),
        _ => request_path::is_off_path(request, Name::of(&claim.claim.record)),
    };
    if is_off_path { Err(reach::off_path(&request.path, now)) } else { Ok(()) }
}

/// Refuses a step that is about to run.
pub(crate) fn check_start(
    state: &impl State,
    request: &Head,
    of: &StepOf,
    claim: &Request<'_>,
    now: Time,
) -> Result<(), Refusal> {
    match request.terms.role() {
        Role::Call(function) => call_path::check_start(state, request, function, of, claim, now),
        _ => fallbacks::check_start(request, Name::of(&claim.claim.record), now),
    }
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
