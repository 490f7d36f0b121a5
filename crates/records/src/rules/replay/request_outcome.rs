//! Decides which outcomes an unqueued request accepts, from its owner and from an earlier attempt (R33 and R41).
//!
//! Such a request is claimed with steps, but not as a durable function, so it is never queued for a worker. The rules
//! for its path are in `request_path` and `fallbacks`.

use semel_core::{
    id::{Fence, Tenant, Time},
    refusal::Refusal,
};

use super::request_path;
use crate::{
    data::{Feature, Head, Held, RecordRef, Steps, Stored, Terms},
    rules::{
        call::{path::reach, steps},
        key::read,
        restore::losses::loss,
        state::State,
    },
};

/// R33 and R47: refuses the owner's outcome if it answers an error that no longer tells what has happened.
pub(crate) fn check_result(
    state: &mut impl State,
    record: &RecordRef,
    request: &Terms,
    is_refusal: bool,
    now: Time,
) -> Result<(), Refusal> {
    if request_path::has_seen_error(request) {
        steps::check_finished(state, &record.tenant, request, now)?;
        return Err(reach::attempt_failed());
    }
    if is_refusal { request_path::check_refusal(state, record, request, now) } else { Ok(()) }
}

/// Why the path that a request has taken keeps further attempts from ending it.
pub(crate) fn stuck(request: &Terms) -> Option<Held> {
    (!request.path.diverged.is_empty()).then_some(Held::Diverged)
}

/// R41: whether a later attempt may have done what the outcome of the one with this fence doesn't tell.
pub(crate) fn is_outdated(
    state: &impl State,
    tenant: &Tenant,
    request: &Head,
    listed: &Steps,
    fence: Fence,
    is_refusal: bool,
    now: Time,
) -> bool {
    if is_refusal && may_precede_lost_attempt(state, fence) {
        return true;
    }
    // After a restore, a retry repeats the steps that a successful attempt has already taken.
    if !is_refusal && fence.0 < loss(state).floor.0 {
        return false;
    }
    let has_successor = request.grant().is_some_and(|grant| grant.fence() > fence);
    has_later_one(state, tenant, request, fence, is_refusal)
        || (is_refusal && has_successor && has_settled_one(state, tenant, listed, now))
}

/// R41: whether a restore may have lost an attempt that came after the one with this fence.
pub(crate) fn may_precede_lost_attempt(state: &impl State, fence: Fence) -> bool {
    // Below level 8, only the attempts that the store knows count.
    fence.0 < loss(state).floor.0 && Feature::SafeRestores.is_on(state.globals())
}

/// R41: whether an attempt after the one with this fence has started a step. If `counts_optional` is false, it must be
/// a required one.
fn has_later_one(state: &impl State, tenant: &Tenant, request: &Head, fence: Fence, counts_optional: bool) -> bool {
    let mut attempts = request.terms.earlier_fences.iter().copied().chain(request.grant().map(|grant| grant.fence()));
    let Some(next) = attempts.find(|later| *later > fence) else { return false };
    let steps = request.terms.steps.iter().flat_map(|steps| &steps.started);
    let mut heads =
        steps.filter(|one| counts_optional || !one.is_optional).filter_map(|one| state.load(&one.name.within(tenant)));
    heads.any(|head| head.grant().is_some_and(|grant| grant.attempt > 0 && grant.fence() > next))
}

/// R33: whether a required step has a result that its owner did not bring. The handler may have seen an error instead.
fn has_settled_one(state: &impl State, tenant: &Tenant, steps: &Steps, now: Time) -> bool {
    let mut heads = steps.required(tenant).filter_map(|step| read::head(state, &step, now));
    heads.any(|head| matches!(&head.stored, Stored::Completed(_, done) if done.by_verdict))
}
