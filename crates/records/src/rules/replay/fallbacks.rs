//! Keeps a failed step from running again after the handler has started others that may stand in for it (R47).
//!
//! Only an unqueued request can catch a step's error and go on. A call has such a step only if it began as one.
//!
//! # Rules
//!
//! - R47 A failed step of an unqueued request runs again only after the attempt has reached every step that started
//!   after its failure, because one of those may be its fallback. Example: `charge_a` fails, and the handler runs
//!   `charge_b`. If a retry ran `charge_a` first, the customer would pay twice. Unlike a call (R45), such a request may
//!   start a new step before it has reached all earlier ones, until one of its attempts has been seen to diverge.

use semel_core::{id::Time, refusal::Refusal};

use crate::{
    data::{Head, Name, Path, Terms},
    rules::{call::path::reach::has_waited, obstacle},
};

/// How much longer the step waits that [`waits_longest`], ms. Both waits must fit into one call, which SDKs give 5 s.
const EXTRA_WAIT_MS: u64 = 1_500;

/// R47: the steps that have started after this one failed, and that may stand in for it.
pub(crate) fn followers(request: &Terms, step: Name) -> impl Iterator<Item = Name> {
    let failed = request.path.failed.iter().find(|one| one.name == step);
    request.started().iter().skip(failed.and_then(|one| one.started_before).unwrap_or(usize::MAX)).map(|one| one.name)
}

/// Whether a step has a follower that this attempt has not reached.
pub(crate) fn is_passed(request: &Terms, step: Name) -> bool {
    followers(request, step).any(|follower| request.path.unreached.contains(&follower))
}

/// Refuses such a step.
pub(crate) fn check_start(head: &Head, step: Name, now: Time) -> Result<(), Refusal> {
    let request = &head.terms;
    if is_passed(request, step) {
        let attempt = head.grant().map_or(0, |grant| grant.attempt as usize);
        let extra_ms = if waits_longest(request, step, attempt) { EXTRA_WAIT_MS } else { 0 };
        let is_over = has_waited(&request.path, Time(now.0.saturating_sub(extra_ms)));
        return Err(if is_over { obstacle::passed() } else { obstacle::waits() });
    }
    Ok(())
}

/// The request's path once this step is about to run. A failure that no other step has followed is forgotten.
pub(crate) fn after_start(request: &Terms, step: Name) -> Path {
    let mut path = request.path.clone();
    // R47: this run may fail too, and the steps that have followed the first failure may still stand in for it.
    if followers(request, step).all(|follower| follower == step) {
        path.failed.retain(|one| one.name != step);
    }
    path
}

/// R47: the unreached steps, optional ones too, that keep a required step of this attempt from running.
pub(crate) fn blockers(request: &Terms) -> impl Iterator<Item = Name> {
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

pub(crate) fn is_optional(request: &Terms, step: Name) -> bool {
    request.started().iter().any(|one| one.is_optional && one.name == step)
}
