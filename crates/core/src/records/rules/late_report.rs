//! Records a success that an attempt reports after it has lost its fence (R25).
//!
//! The fence decides who may act, but a true report counts whoever brings it. It completes the record at once, unless
//! another attempt is running. It then waits in the record, which reads as completed once that attempt fails.

use std::sync::Arc;

use super::{
    answers::{changed, stale},
    change::{change, load_for_update, rewrite},
    claim,
    completion::Completion,
    labels,
    names::{self, Relation},
    read,
    state::State,
    tenant::open_tenant,
};
use crate::{
    id::{Fence, Time},
    records::data::{Answer, Head, LostReport, Moment, Name, ProposedOutcome, RecordRef, Request, Standing, Stored},
    refusal::Refusal,
};

/// The record that a late report must be addressed to at `now`.
pub fn holder(state: &impl State, request: &Request<'_>, now: Time) -> RecordRef {
    let own = read::head(state, &request.claim.record, now);
    locate(state, request, own.as_ref(), now).0.within(&request.claim.record.tenant)
}

fn locate(state: &impl State, request: &Request<'_>, own: Option<&Arc<Head>>, now: Time) -> (Name, Relation) {
    claim::locate(state, request, &request.options.identities.without_windows(), own, now)
}

/// Records the success of an attempt that a restore has lost, and its record if need be. Quotas don't apply,
/// because the effect has happened.
pub(crate) fn apply(
    state: &mut impl State,
    request: &Request<'_>,
    report: &LostReport,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (Request { claim, options, .. }, now) = (request, moment.at);
    open_tenant(state, &claim.record.tenant)?;
    let head = load_for_update(state, &claim.record, now);
    let (holder, relation) = locate(state, request, head.as_ref(), now);
    if holder != Name::of(&claim.record) {
        return Err(names::moved());
    }
    let is_lost = report.fence.0 < state.globals().fence_floor.0;
    let standing = Standing::of(head.as_deref(), now, state.globals());
    // The lost cluster granted this name, so another request that had it before, or was only held since, had no effect.
    let is_superseded = matches!(standing, Standing::Indeterminate { head, grant, .. }
        if (holder == options.identities.first(&claim.record) || (grant.attempt == 0 && head.terms.is_barred))
                && (grant.attempt == 0 || grant.fence() < report.fence));
    let is_taken = relation == Relation::Conflict && !is_superseded;
    if !is_lost || is_taken || options.identities.read_only || planted!(LostReportDropped) {
        return Err(stale());
    }
    let head = match (&head, standing.present().filter(|_| relation != Relation::Conflict)) {
        (Some(head), Some((_, grant))) => {
            names::reserve(state, &options.identities, claim, Some(head), grant, moment);
            head.clone()
        }
        _ => claim::store_lost(state, request, head.as_ref(), moment)?,
    };
    let head = accept(state, &claim.record, &head, (report.fence, &report.outcome), moment)?;
    let head = head.ok_or_else(stale)?;
    if !options.search.is_empty() {
        labels::set(state, &claim.record, claim.labels.as_ref(), &options.search, now);
    }
    Ok(Answer::Changed(changed(Some(&head), now, state)))
}

/// Whether the record shows that this fence was granted for its request.
pub(super) fn was_granted(head: &Head, fence: Fence) -> bool {
    let Some(grant) = head.grant() else { return false };
    if grant.fence() == fence {
        return grant.attempt > 0;
    }
    match &head.stored {
        Stored::Completed(_, done) => done.outcome.as_ref().is_some_and(|outcome| outcome.fence == fence),
        _ => head.terms.earlier_fences.contains(&fence) || planted!(AnyFenceReports),
    }
}

/// Takes the report of an earlier attempt at the record's request. Returns the head if it has this outcome now.
pub(super) fn accept(
    state: &mut impl State,
    record: &RecordRef,
    head: &Arc<Head>,
    (fence, outcome): (Fence, &ProposedOutcome),
    moment: Moment,
) -> Result<Option<Arc<Head>>, Refusal> {
    let standing = Standing::of(Some(head), moment.at, state.globals());
    let Some((_, grant)) = standing.present().filter(|_| !planted!(EarlierSuccessDropped)) else { return Ok(None) };
    let completion = Completion { record, head, grant, outcome, fence, moment, is_by_other: grant.fence() != fence };
    match standing {
        Standing::Completed { done, expired_since, .. } => {
            let is_its = expired_since.is_none() && done.outcome.as_ref().is_some_and(|own| own.fence == fence);
            Ok((is_its && grant.is_same_digest(&done.digest, &outcome.digest)).then(|| head.clone()))
        }
        Standing::Cancelled { .. } => Ok(None),
        // An attempt at a request with steps has no effect of its own, so a report need not wait for it.
        Standing::InProgress { lapsed: false, .. } if grant.fence() != fence && head.terms.steps.is_none() => {
            if head.terms.waiting.is_none() && !planted!(WaitingReportDropped) {
                let (mut new, done) = ((**head).clone(), completion.prepare(state)?);
                new.terms.edit(|terms| terms.waiting = Some(Box::new(done)));
                rewrite(state, record, head, new, moment.at);
            }
            Ok(None)
        }
        _ => {
            let completed = completion.store(state)?;
            Ok(change(state, record, Some(head), Some(completed), moment.at))
        }
    }
}
