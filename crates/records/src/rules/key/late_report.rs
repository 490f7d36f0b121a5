//! Records a success that an attempt reports after it has lost its fence (R25).
//!
//! The fence decides who may act, but a true report counts whoever brings it. It completes the record at once, unless
//! another attempt is running. It then waits in the record, which reads as completed once that attempt fails.
//!
//! # Rules
//!
//! - R25 The success of an earlier attempt completes the record, although that attempt has lost its fence, because its
//!   effect has happened. If another attempt is running, the report waits, and counts once that attempt fails. This
//!   also holds for an attempt whose grant a restore has lost. A fence that was never granted for the request reports
//!   nothing. Example: a handler outlives its lease and then succeeds. Its report spares a person the look-up.
//! - R41 A late report (R25) is not recorded if a later attempt may have done something that the report would hide.
//!   Example: the first attempt reports "card declined" late, when the second may have charged the card. Besides such a
//!   refusal, this applies to the outcome of a request whose later attempt has started further steps. It also applies
//!   to the result of a required `resend` step, because that result may be a provider's refusal too. For a request with
//!   steps, the later attempt may be one that a restore has lost.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Time},
    planted,
    refusal::Refusal,
};

use super::{
    attempt,
    completion::Completion,
    details,
    names::{self, Relation},
    read,
};
use crate::{
    data::{
        Answer, Ending, Feature, Grant, Head, LostReport, Moment, Name, OnFailure, ProposedOutcome, RecordRef, Request,
        Role, Standing, StepOf,
    },
    rules::{
        admin::tenant::open_tenant,
        answers::{changed, stale},
        call::hooks,
        index::change::{change, load_for_update, rewrite},
        obstacle,
        replay::request_outcome,
        restore::losses::loss,
        state::State,
    },
};

/// The record that a late report must be addressed to at `now`.
pub fn holder(state: &impl State, request: &Request<'_>, now: Time) -> RecordRef {
    let own = read::head(state, &request.claim.record, now);
    locate(state, request, own.as_ref(), now).0.within(&request.claim.record.tenant)
}

fn locate(state: &impl State, request: &Request<'_>, own: Option<&Arc<Head>>, now: Time) -> (Name, Relation) {
    names::holder(state, request, &request.options.identities.without_windows(), own, now)
}

/// Records the success of an attempt that a restore has lost, and its record if need be. Quotas don't apply,
/// because the effect has happened.
pub(crate) fn apply(
    state: &mut impl State,
    request: &Request<'_>,
    report: &LostReport,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (Request { claim, options, kind, .. }, now) = (request, moment.at);
    open_tenant(state, &claim.record.tenant)?;
    let head = load_for_update(state, &claim.record, now);
    let (holder, relation) = locate(state, request, head.as_ref(), now);
    if holder != Name::of(&claim.record) {
        return Err(obstacle::moved());
    }
    let is_lost = report.fence.0 < state.globals().fence_floor.0;
    let standing = Standing::of(head.as_deref(), now, state.globals());
    // The lost cluster granted this name, so another request that had it before, or was only held since, had no effect.
    let is_superseded = matches!(standing, Standing::Indeterminate { head, grant, .. }
        if (holder == options.identities.first(&claim.record) || (grant.attempt == 0 && head.terms.is_barred))
                && (grant.attempt == 0 || grant.fence() < report.fence));
    // R40: this cancellation won only because the quarantine had ended, or by a wrong verdict.
    let is_overruled = matches!(standing, Standing::Cancelled { grant, .. } if grant.granted.position >= loss(state).floor && report.fence.0 < loss(state).floor.0)
        && !report.is_refusal
        && Feature::LateEvidence.is_on(state.globals());
    let is_taken = relation == Relation::Conflict && !is_superseded;
    if !is_lost || is_taken || options.identities.read_only || planted!(LostReportDropped) {
        return Err(stale());
    }
    // R48: an optional step may have been left open, and only another attempt can list it again.
    // Below level 9, such a result is recorded.
    let may_lack_steps =
        kind.call().is_some() && report.fence.0 < loss(state).floor.0 && Feature::LostCalls.is_on(state.globals());
    let head = match (&head, standing.present().filter(|_| relation != Relation::Conflict && !is_overruled)) {
        (Some(head), Some((_, grant))) => {
            names::reserve(state, &options.identities, claim, Some(head), grant, moment);
            if may_lack_steps && standing.is_open() {
                return Err(stale());
            }
            head.clone()
        }
        // R41: the refusal is not recorded, but it shows that the key was used.
        _ if report.is_refusal
            && kind.has_steps()
            && request_outcome::may_precede_lost_attempt(state, report.fence) =>
        {
            if standing.present().is_none() {
                attempt::store_inferred(state, claim, head.as_ref(), options.service.clone(), moment)?;
            }
            return Err(stale());
        }
        _ if may_lack_steps => {
            attempt::store_inferred(state, claim, head.as_ref(), options.service.clone(), moment)?;
            let stored = state.load(&claim.record);
            if let Some(grant) = stored.as_ref().and_then(|head| head.grant()) {
                names::reserve(state, &options.identities, claim, stored.as_ref(), grant, moment);
            }
            return Err(stale());
        }
        _ => attempt::store_lost(state, request, head.as_ref(), moment)?,
    };
    let LostReport { fence, ref outcome, is_refusal, request: ref lost } = *report;
    let head = Report { record: &claim.record, fence, outcome, is_refusal, moment }.accept(state, &head)?;
    if head.is_none() && !is_refusal {
        hooks::note_lost_success(state, &claim.record, fence, now);
    }
    let head = head.ok_or_else(stale)?;
    if let Some(of) = kind.step_of().filter(|_| lost.is_some() && head.version == moment.position) {
        hooks::attach_late_step(state, (&claim.record, fence), &of, lost.as_ref(), moment)?;
    }
    if !options.search.is_empty() {
        details::set_labels(state, &claim.record, claim.labels.as_ref(), &options.search, now);
    }
    Ok(Answer::Changed(changed(Some(&head), now, state)))
}

/// The outcome of an attempt that no longer owns its record.
#[derive(Clone, Copy)]
pub(crate) struct Report<'a> {
    pub record: &'a RecordRef,
    pub fence: Fence,
    pub outcome: &'a ProposedOutcome,
    pub is_refusal: bool,
    pub moment: Moment,
}

impl Report<'_> {
    /// R40: completes a record that a verdict has freed, if this is the success of one of its attempts.
    pub(crate) fn overrule_verdict(
        self,
        state: &mut impl State,
        trace: &Arc<Head>,
    ) -> Result<Option<Arc<Head>>, Refusal> {
        let Self { record, fence, outcome, is_refusal, moment } = self;
        let head = trace
            .before_verdict(moment)
            .filter(|head| head.was_granted(fence) && !head.terms.has_steps() && !is_refusal)
            .filter(|head| !hooks::used_old_value(state, record, &head.terms, fence));
        let Some((head, grant)) = head.as_ref().and_then(|head| Some((head, head.grant()?))) else { return Ok(None) };
        let completion =
            Completion { record, head, grant, outcome, is_refusal, fence, moment, is_by_other: grant.fence() != fence };
        let completed = completion.store(state)?;
        let completed = change(state, record, Some(trace), Some(completed), moment.at);
        if let Some(request) = head.terms.step_of {
            hooks::attach_late_step(
                state,
                (record, fence),
                &StepOf { request, fence, is_optional: false },
                None,
                moment,
            )?;
        }
        Ok(completed)
    }

    /// R41: whether a later attempt may have done what this outcome doesn't tell.
    fn is_outdated(self, state: &impl State, head: &Head, grant: &Grant) -> bool {
        let has_later = match head.terms.role() {
            Role::Key | Role::Step => {
                let terms = &head.terms;
                // A step returns a provider's refusal like any result. The next resend tells what stands.
                let is_resent = (terms.is_step() || terms.item().is_some())
                    && terms.recovery.is_some_and(|it| it.on_failure == OnFailure::Resend)
                    && !hooks::is_optional_step(state, self.record, terms, self.moment.at);
                let is_last_sender = terms.earlier_fences.last().is_none_or(|last| *last <= self.fence)
                    && terms.recovery.is_some_and(|it| it.ending == Ending::Released);
                (self.is_refusal || is_resent) && grant.attempt > 0 && grant.fence() > self.fence && !is_last_sender
            }
            // R45: only the running attempt's result can be checked against the path, and a worker will bring one.
            Role::Call(_) => true,
            Role::Request(listed) => {
                let Self { record, fence, is_refusal, moment, .. } = self;
                request_outcome::is_outdated(state, &record.tenant, head, listed, fence, is_refusal, moment.at)
            }
        };
        // Below level 7, every late outcome is recorded.
        has_later && Feature::LateEvidence.is_on(state.globals()) && !planted!(LateRefusalRecorded)
    }

    /// Takes the report of an earlier attempt at the record's request. Returns the head if it has this outcome now.
    pub(crate) fn accept(self, state: &mut impl State, head: &Arc<Head>) -> Result<Option<Arc<Head>>, Refusal> {
        let Self { record, fence, outcome, is_refusal, moment } = self;
        let standing = Standing::of(Some(head), moment.at, state.globals());
        let Some((_, grant)) = standing.present().filter(|_| !planted!(EarlierSuccessDropped)) else { return Ok(None) };
        let completion =
            Completion { record, head, grant, outcome, is_refusal, fence, moment, is_by_other: grant.fence() != fence };
        match standing {
            Standing::Completed { done, expired_since, .. } => {
                let is_its = expired_since.is_none() && done.outcome.as_ref().is_some_and(|own| own.fence == fence);
                Ok((is_its && grant.is_same_digest(&done.digest, &outcome.digest)).then(|| head.clone()))
            }
            Standing::Cancelled { .. } => Ok(None),
            _ if self.is_outdated(state, head, grant) => Ok(None),
            _ if hooks::used_old_value(state, record, &head.terms, fence) => Ok(None),
            // An attempt at a request with steps has no effect of its own, so a report need not wait for it.
            Standing::InProgress { lapsed: false, .. } if grant.fence() != fence && !head.terms.has_steps() => {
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
}
