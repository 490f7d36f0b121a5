//! Links steps to their request or call, and says when a step may start (R30 to R35).
//!
//! A step is an ordinary record that names its request, and the request lists its steps. The request itself has no
//! effect, so it may run again at once. It is stored under `retry`, and is staged for as long as its list is empty.
//!
//! A step's claim passes `check_start` and ends with `enlist`. When a step is freed or its request finishes, `change`
//! updates the other side.
//!
//! These rules apply to calls and to unqueued requests alike, and "request" means both. What differs is in `calls`
//! and `request_outcome`.
//!
//! # Rules
//!
//! - R30 A step starts only with the fence of its request's running attempt. Otherwise a process that has lost its
//!   lease could start steps beside the one that has taken over.
//! - R31 A request with steps has no effect outside of them, so after a failure it may run again at once. The new
//!   attempt must use steps too, so that it replays the finished ones. Once a step may have acted, nothing frees the
//!   request's key, because a fresh run would repeat that step. Until then, a failure needs no verdict.
//! - R32 A finished step keeps its result for as long as its request is open, whatever its own windows are. Example: an
//!   order is charged, and then held for a month. When it goes on, the charge must be replayed and not run again.
//! - R33 While a required step is running or held, its request gets no further attempt, which could only wait for that
//!   step. An attempt in which a required step has failed starts no new step, and records no outcome, until it has
//!   claimed that step's result. Example: a charge times out, and the code falls back to a second provider. That step
//!   is refused, because the first charge may have gone through.
//! - R34 A request completes only when none of its required steps is open, so that its outcome hides no unknown effect.
//!   It may complete while an optional step is open. The verdict `no_effect` is refused for such a step if no attempt
//!   would run it again, because its effect would be silently lost. Example: a request has finished without its mail,
//!   and no worker will retry that. A person must send the mail, and resolve the step as completed. While its request
//!   still wants it, an optional step whose attempts were all released may run again even under `hold`, because it has
//!   never acted.
//! - R63 A step's resend window begins with its first attempt that may have acted, because the provider can't forget a
//!   key that it has never seen. Example: a mail server refuses connections for two days. The mail is still sent
//!   afterwards, although its window is a day.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Tenant, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::{
    links, optional, order,
    path::{self, reach},
};
use crate::{
    data::{
        Feature, Grant, Head, Kind, LINKS_MAX, Moment, Name, OnFailure, RecordRef, Request, STEPS_MAX, Standing,
        Started, StepClaim, StepOf, Stored, Terms, WHILE_OPEN,
    },
    rules::{
        answers::stale,
        index::change::{amend, change},
        key::read,
        replay::{fallbacks, request_path},
        restore::{
            backup_calls,
            losses::{is_proven_new, loss},
            marks::Mark,
            quarantine::Gap,
        },
        state::State,
    },
};

/// Refuses a step that may not start.
pub(crate) fn check_start(state: &impl State, claim: &Request<'_>, now: Time) -> Result<(), Refusal> {
    let (step, Some(StepClaim { of, after })) = (&claim.claim.record, claim.kind.step()) else { return Ok(()) };
    let request = running_request(state, of, &step.tenant, now)?;
    let (terms, is_listed) = (&request.terms, request.terms.has_step(Name::of(step)));
    if terms.is_call() {
        path::check_wanted(&request, of, step)?;
    }
    if claim.kind.link().is_some() && terms.progress().is_none() {
        return Err(Refusal::invalid(
            "step_of.link needs a call of a durable function that was granted at feature level 8; leave it out",
        ));
    }
    if matches!(claim.kind, Kind::Each(_)) && !terms.is_call() {
        return Err(Refusal::invalid("step_of.each needs a call of a durable function; leave it out"));
    }
    let is_recorded = |(name, fence): (Name, Fence)| {
        let head = read::head(state, &name.within(&step.tenant), now);
        matches!(Standing::of(head.as_deref(), now, state.globals()), Standing::Completed { head, expired_since: None, .. }
            if head.outcome().is_some_and(|outcome| outcome.fence == fence))
    };
    if !after.is_none_or(is_recorded) {
        return Err(Refusal::new(Code::WrongState, "the result in `after` was not recorded; report it alone first"));
    }
    path::check_start(state, &request, of, claim, now)?;
    if is_listed {
        return Ok(());
    }
    // R33: the new step may be a substitute for the failed one, such as a charge at a second provider.
    let has_failed = |other| {
        let head = read::head(state, &other, now);
        let standing = Standing::of(head.as_deref(), now, state.globals());
        matches!(standing, Standing::Indeterminate { grant, .. } if grant.fence().0 > of.fence.0)
    };
    if request_path::has_seen_error(terms) || required(state, &step.tenant, terms, now).any(has_failed) {
        let detail = "a required step of this request has failed and may have taken effect, so no other step can \
                          start; let its error propagate";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    if !has_room(terms, claim) {
        return Err(Refusal::invalid(match claim.kind.link() {
            Some(_) => format!("a call may have at most {LINKS_MAX} calls inside it; put several items into one call"),
            None => format!(
                "a call may have at most {STEPS_MAX} steps; use `steps.each` for new calls, and finish this one by \
                 hand, because other steps would repeat what these have done"
            ),
        }));
    }
    claim.kind.link().map_or(Ok(()), |_| links::check_depth(state, of.request.within(&step.tenant)))
}

/// R60: the time that a step's claim declares for its check. It counts only in a call from feature level 8 on.
pub(crate) fn settles_after_ms(state: &impl State, claim: &Request<'_>) -> Option<u32> {
    let Kind::Step(StepClaim { of, .. }, Some(ms)) = claim.kind else { return None };
    state.load(&of.request.within(&claim.claim.record.tenant))?.terms.progress().map(|_| ms)
}

/// Links have a limit of their own, and so have the other steps that have failed.
fn has_room(request: &Terms, claim: &Request<'_>) -> bool {
    let step = Name::of(&claim.claim.record);
    if claim.kind.link().is_some() {
        let others = request.links().iter().filter(|(name, _)| *name != step && reach::is_known(request, *name));
        return request.progress().is_some() && others.count() < LINKS_MAX;
    }
    let counts = |other: &Name| *other != step && request.link(*other).is_none();
    let failed = request.path.failed.iter().map(|one| one.name);
    request.all_steps().filter(counts).count() < STEPS_MAX && failed.filter(counts).count() < STEPS_MAX
}

/// The listed steps that the request can't finish without.
fn required(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> impl Iterator<Item = RecordRef> {
    reach::required(request)
        .filter(move |step| !links::is_excused(state, tenant, request, *step, now))
        .map(|step| step.within(tenant))
}

/// R30: the request, if the claim comes from its running attempt, or from a worker that runs its optional steps (R48).
pub(crate) fn running_request(
    state: &impl State,
    of: &StepOf,
    tenant: &Tenant,
    now: Time,
) -> Result<Arc<Head>, Refusal> {
    let head = read::head(state, &of.request.within(tenant), now);
    let standing = Standing::of(head.as_deref(), now, state.globals());
    let is_current = |grant: &Grant| grant.fence() == of.fence && of.fence.0 >= state.globals().fence_floor.0;
    match standing {
        Standing::InProgress { grant, lapsed: false, .. } if is_current(grant) || planted!(StaleOwnerStartsStep) => {}
        Standing::Completed { head, grant, .. } if head.terms.is_call() && grant.fence() == of.fence => {}
        Standing::InProgress { grant, .. } | Standing::Indeterminate { grant, .. } if is_current(grant) => {
            let detail = "the request's attempt has ended or lost its lease, so it can't start a step; retry the \
                              request";
            return Err(Refusal::new(Code::LeaseLapsed, detail));
        }
        _ => return Err(stale()),
    }
    head.filter(|head| head.terms.has_steps())
        .ok_or_else(|| Refusal::invalid("step_of names a request that was not claimed with steps"))
}

/// Whether the running attempt already has this step. It is then the same request, whatever its fingerprints are.
pub(crate) fn is_listed(state: &impl State, of: &StepOf, step: &RecordRef, now: Time) -> bool {
    running_request(state, of, &step.tenant, now).is_ok_and(|request| request.terms.has_step(Name::of(step)))
}

/// Whether a record that exists under the step's name has yet to be listed, and can be.
pub(crate) fn must_adopt(state: &impl State, of: &StepOf, claim: &Request<'_>, now: Time) -> bool {
    let step = &claim.claim.record;
    running_request(state, of, &step.tenant, now).is_ok_and(|request| {
        let is_open = matches!(request.stored, Stored::InProgress(_));
        is_open && !request.terms.has_step(Name::of(step)) && has_room(&request.terms, claim)
    })
}

/// R35: the period in which an attempt at this step may have been lost. `head` is the step's.
pub(crate) fn gap(state: &impl State, of: &StepOf, tenant: &Tenant, head: Option<&Head>, now: Time) -> Option<Gap> {
    let globals = state.globals();
    let is_known =
        !Standing::of(head, now, globals).is_gone() && head.is_some_and(|head| head.cleared >= loss(state).floor);
    let request = state.load(&of.request.within(tenant))?;
    let terms = &request.terms;
    // R86: the statement may have come during this attempt.
    if !terms.steps.as_ref()?.is_incomplete || backup_calls::is_trusted(state, &request) {
        return None;
    }
    let (quarantine, start) = (Gap::of(state), terms.recovery.map(|recovery| recovery.first_at));
    let is_remembered = quarantine.is_some() || !planted!(LostStepsForgotten);
    let gap = Gap { start, end: quarantine.map_or(now, |gap| gap.end), new_after: None };
    (!is_known && is_remembered && !is_proven_new(state, terms)).then_some(gap)
}

/// Adds a step that may act to its request, which has begun from then on.
pub(crate) fn enlist(state: &mut impl State, of: &StepOf, step: &RecordRef, moment: Moment) {
    path::note_start(state, of, step, moment.at);
    let request = of.request.within(&step.tenant);
    let Some(old) = state.load(&request) else { return };
    let entry = Started { name: Name::of(step), is_optional: of.is_optional };
    let Some(mut steps) = old.terms.steps.clone().filter(|steps| !steps.started.contains(&entry)) else { return };
    match steps.started.iter_mut().find(|one| one.name == entry.name) {
        Some(known) => *known = entry,
        None => steps.started.push(entry),
    }
    if let [first, second] = steps.started[..] {
        mark_concurrent(state, [first, second].map(|one| one.name.within(&step.tenant)), moment);
    }
    let mut new = Head { version: moment.position, ..(*old).clone() };
    if let Stored::InProgress(grant) = &mut new.stored {
        Arc::make_mut(grant).begun.get_or_insert(moment);
    }
    new.terms.edit(|terms| {
        // R43: another step is the first now.
        terms.no_receipt_before.take_if(|_| steps.started.len() == 1);
        terms.steps = Some(steps);
        // A deploy may have changed the step's kind.
        terms.function.iter_mut().for_each(|function| function.reads.retain(|name| *name != entry.name));
    });
    change(state, &request, Some(&old), Some(new), moment.at);
    if entry_in(&old, step).is_none() {
        optional::note_new_step(state, &request, &old.terms, moment.at);
    }
}

/// R43: if a request's first two steps are both open, neither of them waits for the other's receipt.
fn mark_concurrent(state: &mut impl State, steps: [RecordRef; 2], moment: Moment) {
    let open = |step| {
        let head = read::head(state, step, moment.at)?;
        Standing::of(Some(&head), moment.at, state.globals()).is_open().then_some(head)
    };
    if Feature::ReceiptEvidence.is_on(state.globals())
        && let Some(first) = open(&steps[0])
        && let Some(second) = open(&steps[1])
    {
        for (step, head) in steps.iter().zip([first, second]) {
            if head.terms.recovery.is_some_and(|recovery| recovery.on_failure == OnFailure::Receipt) {
                Mark::Concurrent.set(state, step, moment);
            }
        }
    }
}

/// R43 and R86: whether a step is held only for a lost attempt, which has turned out not to exist.
pub(crate) fn is_held_in_vain(state: &impl State, step: &RecordRef, head: &Head, now: Time) -> bool {
    head.grant().is_some_and(|grant| grant.attempt == 0)
        && head.terms.recovery.is_some_and(|recovery| recovery.sent_until.is_none())
        && open_request(state, step, &head.terms, now).is_some_and(|request| {
            entry_in(&request, step).is_some()
                && (is_proven_new(state, &request.terms) || backup_calls::is_trusted(state, &request))
        })
}

/// Makes a record that exists a step of this request: one from before steps, or one that a late report has recorded.
pub(crate) fn adopt(state: &mut impl State, of: &StepOf, step: &RecordRef, moment: Moment) {
    amend(state, step, moment.at, |head| {
        head.terms.edit(|terms| terms.step_of = Some(of.request));
        head.edit_completion(|done| {
            if done.forgotten.is_none() && moment.at < done.replay_until {
                (done.replay_until, done.evidence_until) = (WHILE_OPEN, WHILE_OPEN);
            }
        });
    });
    enlist(state, of, step, moment);
    // R54: its result may be older than those of the steps that the function ran before it.
    if read::completion(state, step, moment.at).is_some() && Feature::CallProgress.is_on(state.globals()) {
        order::note_end(state, &of.request.within(&step.tenant), Name::of(step), moment);
    }
}

/// Whether a step of a request is known to have acted. Below level 7, a cancelled step counts too.
pub(crate) fn has_finished_one(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> bool {
    request.steps.iter().flat_map(|steps| &steps.started).any(|one| {
        let head = read::head(state, &one.name.within(tenant), now);
        match Standing::of(head.as_deref(), now, state.globals()) {
            Standing::Cancelled { .. } => !Feature::WholeCancellation.is_on(state.globals()),
            Standing::Completed { .. } => true,
            _ => head.as_ref().and_then(|head| head.terms.items()).is_some_and(|items| items.finished() > 0),
        }
    })
}

/// R34: refuses the request's outcome while a required step is open.
pub(crate) fn check_finished(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> Result<(), Refusal> {
    if required(state, tenant, request, now).any(|step| read::is_open(state, &step, now)) && !planted!(OpenStepIgnored)
    {
        let detail = "a required step of this request has no result yet; run the request again, or resolve that \
                          step first";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(())
}

/// The request of a step, while it is open or has optional steps to run.
pub(crate) fn open_request(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> Option<Arc<Head>> {
    let request = state.load(&terms.step_of?.within(&step.tenant))?;
    (request.terms.is_call() || Standing::of(Some(&request), now, state.globals()).is_open()).then_some(request)
}

fn entry_in(request: &Head, step: &RecordRef) -> Option<Started> {
    request.terms.steps.as_ref()?.find(step).copied()
}

/// Whether a record is a step of a request that is open.
pub(crate) fn is_needed(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    open_request(state, step, terms, now).is_some_and(|request| request.terms.has_step(Name::of(step)))
}

/// R34: whether a step is still wanted and has only been released, so that running it repeats nothing, even under `hold`.
/// A release from a backup counts only under R86, because the lost cluster may have run the step afterwards.
pub(crate) fn awaits_first_run(state: &impl State, step: &RecordRef, head: &Head, now: Time) -> bool {
    let is_trusted =
        || open_request(state, step, &head.terms, now).is_some_and(|call| backup_calls::is_trusted(state, &call));
    head.terms.recovery.is_some_and(|recovery| !recovery.may_have_acted())
        && (head.cleared >= loss(state).floor || is_trusted())
        && is_needed(state, step, &head.terms, now)
}

/// R63: whether a step's resend window has yet to begin.
pub(crate) fn is_unsent(state: &impl State, step: &RecordRef, head: &Head, now: Time) -> bool {
    // Below level 8, the window begins with the first attempt, even if that was released.
    Feature::OptionalSteps.is_on(state.globals()) && awaits_first_run(state, step, head, now)
}

/// Whether a record is a step that its request may finish without.
pub(crate) fn is_optional(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    match open_request(state, step, terms, now) {
        Some(request) => entry_in(&request, step).is_some_and(|one| one.is_optional),
        // A request that has finished left only optional steps open.
        None => terms.is_step(),
    }
}

/// Whether a record is an optional step that no attempt would run again. Freeing it would silently lose its effect.
pub fn is_passed_over(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let request = open_request(state, step, terms, now);
    let awaits_retry = matches!(Standing::of(request.as_deref(), now, state.globals()), Standing::Indeterminate { .. });
    let runs_again = request.is_some_and(|request| {
        (awaits_retry || request.terms.is_call())
            && fallbacks::followers(&request.terms, Name::of(step)).next().is_none()
    });
    (!runs_again && is_optional(state, step, terms, now)) || optional::is_superseded(state, step, terms)
}

/// The listed steps of a request that are running or indeterminate, without links, which end with it.
pub(crate) fn open_ones(
    state: &impl State,
    tenant: &Tenant,
    request: &Terms,
    now: Time,
) -> Vec<(RecordRef, Arc<Head>)> {
    let open = |step: RecordRef| {
        let head = read::head(state, &step, now)?;
        Standing::of(Some(&head), now, state.globals()).is_open().then_some((step, head))
    };
    request
        .started()
        .iter()
        .filter(|one| request.link(one.name).is_none())
        .filter_map(|one| open(one.name.within(tenant)))
        .collect()
}
