//! Decides a claim and grants it. Deciding only reads, so the service asks first, and keeps a claim that would change
//! nothing out of the log.
//!
//! # Rules
//!
//! - R1 at most one owner (one live fence) per record; under `hold` at most one effect is permitted between two
//!   statements that none happened (`no_effect`, release)
//! - R5 within the evidence window, expired never becomes new, unless the policy in force at the claim says `run_as_new`.
//!   An unknown key that was first sent before that window is refused, because it may have been forgotten. From level 10,
//!   its age leaves out what cluster time is ahead of every clock, as after a start with a wrong one that was corrected
//! - R7 another fingerprint is a conflict in every state of a record that exists

use std::sync::Arc;

use semel_core::{
    id::Time,
    planted,
    refusal::{Code, Refusal},
};

use super::{
    attempt::{Change, NewAttempt},
    method::Declared,
    names::{self, Relation},
    quota, read,
    repeat::Sender,
};
use crate::{
    data::{
        Claim, ClaimAnswer, Completed, Effective, ExpiredClaims, ExpiredReason, Feature, Grant, Head, Held, Identities,
        Indeterminate, Kind, Moment, Name, OnFailure, Path, Reason, ReasonTag, RecordRef, Replay, Request, Standing,
        StateWord, Stored, Supports, Tally, Terms,
    },
    rules::{
        admin::{clocks::Clocks, policy::effective, tenant::open_tenant},
        call::{
            attempts, call_path, call_schedule, calls, checks, items, links, notes::Note, optional, path, reach, steps,
        },
        index::change::{amend, load_for_update},
        obstacle,
        restore::{
            first_effect, quarantine,
            revocation::{self, Bar},
        },
        state::State,
    },
};

/// What a claim would do.
#[derive(Debug)]
pub enum Decision {
    /// It changes nothing and gets this answer.
    Answer(ClaimAnswer),
    /// It is granted, or recorded as indeterminate: only the log can say.
    Propose,
}

enum Decided<'a> {
    Answer(ClaimAnswer),
    /// Its answer is made by whoever wants it ([`replay`]): the body may be large, and in the store.
    Replay(&'a Head, &'a Completed),
    /// With the method that the new attempt declares.
    Change(Change, Option<Declared>),
    /// The claim's names are reserved for this record before it is answered.
    Link(&'a Grant),
    /// The record becomes a step of the claim's request before it is answered.
    Adopt,
    /// The claim's request gets this path before the claim is answered.
    Reach(Name, Path),
    /// A call takes note of the claim before it is answered.
    Note(Note),
    /// R48: a worker runs the optional steps of a completed call.
    Resume(&'a Arc<Head>, Supports),
}

/// Applies a claim.
pub(crate) fn apply(state: &mut impl State, request: &Request<'_>, moment: Moment) -> Result<ClaimAnswer, Refusal> {
    let (claim, options, kind, now) = (&*request.claim, &request.options, &request.kind, moment.at);
    open_tenant(state, &claim.record.tenant)?;
    let policy = &effective(state, &claim.record);
    let mut head = load_for_update(state, &claim.record, now);
    let mut may_link = true;
    let (change, declared) = loop {
        match decided(state, request, head.as_ref(), policy, now, may_link)? {
            Decided::Answer(answer) => return Ok(answer),
            Decided::Replay(head, done) => return replay(state, claim, head, done),
            Decided::Change(change, declared) => break (change, declared),
            Decided::Link(grant) => {
                quota::admit_link(state, request, grant, policy, now)?;
                names::reserve(state, &options.identities, claim, head.as_ref(), grant, moment);
            }
            Decided::Reach(request, new) => {
                reach::store(state, &request.within(&claim.record.tenant), new, now);
                continue;
            }
            Decided::Note(note) => {
                note.store(state, request, moment);
                head = state.load(&claim.record);
                continue;
            }
            Decided::Resume(head, supports) => {
                let progress = attempts::begin(state, &claim.record.tenant, head, supports, now);
                calls::edit(state, &claim.record, now, |function| {
                    (function.taken_at, function.progress) = (now, progress)
                });
                amend(state, &claim.record, now, |head| head.terms.edit(|terms| terms.needs_person = false));
                let head = state.load(&claim.record).unwrap_or_else(|| head.clone());
                return Ok(ClaimAnswer::New { head, repeated: true });
            }
            Decided::Adopt => {
                kind.step_of().iter().for_each(|of| steps::adopt(state, of, &claim.record, moment));
                links::enlist(state, request, now);
                head = state.load(&claim.record);
            }
        }
        may_link = false;
    };
    revocation::check_none_missing(state)?;
    // R37: a request that is known to have acted may finish although it was cancelled.
    let bar = Bar::of(state, request, now).filter(|bar| *bar == Bar::Stopped || !matches!(change, Change::Recovery));
    let gap = match &kind.step_of() {
        _ if bar.is_some() => Some(revocation::gap(state, now)),
        Some(of) => steps::gap(state, of, &claim.record.tenant, head.as_deref(), now),
        None if kind.item().is_some() => items::gap(state, request, head.as_deref(), now),
        None => quarantine::gap_for(state, request, head.as_deref(), now),
    };
    let is_read = kind.step_of().is_some_and(|of| call_path::is_read(state, &of, request));
    let gap = gap.filter(|_| !matches!(change, Change::Recovery) && !is_read && kind.link().is_none());
    if let Some(gap) = gap.filter(|_| bar.is_none()) {
        items::check_decided(state, request, gap, now)?;
    }
    let head = quota::admit(state, request, head, policy, moment)?;
    let old_tally = head.as_ref().map_or(Tally::None, |head| head.tally());
    let head = NewAttempt { request, policy, declared, change, moment }.store(state, head.as_ref(), gap)?;
    match &kind.step_of() {
        Some(of) if is_read => calls::enlist_read(state, of, &claim.record, now),
        Some(of) => steps::enlist(state, of, &claim.record, moment),
        None => {}
    }
    links::enlist(state, request, now);
    checks::enlist(state, &claim.record, &head, now);
    first_effect::note_step(state, request, is_read, moment);
    items::note_claim(state, request, old_tally, &head, moment);
    bar.iter().for_each(|bar| bar.enforce(state, request, moment));
    match gap {
        None => Ok(ClaimAnswer::New { head, repeated: false }),
        // R21: the record now stands for the attempt that may have been lost, and the claim is decided against it.
        Some(_) if declared.is_some() => apply(state, request, moment),
        Some(_) => Ok(ClaimAnswer::Indeterminate {
            since: now,
            reason: Reason { tag: ReasonTag::Restored, text: None },
            retry_after_ms: indeterminate_retry_after_ms(state, None, now),
        }),
    }
}

/// Decides the claim at `now` without changing anything.
pub fn decide(state: &impl State, request: &Request<'_>, now: Time) -> Result<Decision, Refusal> {
    let record = &request.claim.record;
    open_tenant(state, &record.tenant)?;
    let head = read::head(state, record, now);
    Ok(match decided(state, request, head.as_ref(), &effective(state, record), now, true)? {
        Decided::Answer(answer) => Decision::Answer(answer),
        Decided::Replay(head, done) => Decision::Answer(replay(state, &request.claim, head, done)?),
        _ => Decision::Propose,
    })
}

/// Whether [`decide`] would leave it to the log. No outcome is read for that.
pub fn would_change(state: &impl State, request: &Request<'_>, now: Time) -> bool {
    let record = &request.claim.record;
    let (head, policy) = (read::head(state, record, now), effective(state, record));
    decided(state, request, head.as_ref(), &policy, now, true)
        .is_ok_and(|decided| !matches!(decided, Decided::Answer(_) | Decided::Replay(..)))
        && open_tenant(state, &record.tenant).is_ok()
}

/// The record that the claim must be addressed to at `now`.
pub fn holder(state: &impl State, request: &Request<'_>, now: Time) -> RecordRef {
    let own = read::head(state, &request.claim.record, now);
    locate(state, request, &request.options.identities, own.as_ref(), now).0.within(&request.claim.record.tenant)
}

/// Why the claim may not take over the addressed record, whose attempt has failed.
pub fn held_because(state: &impl State, request: &Request<'_>, now: Time) -> Option<Held> {
    let head = state.load(&request.claim.record)?;
    let sender = Sender::of_claim(state, request, &effective(state, &request.claim.record)).ok()?;
    sender.decide(state, &head, now).runs_at.err()
}

/// The record that answers for some of a request's names, and what it is to the request. `own` is the addressed head.
pub(crate) fn locate(
    state: &impl State,
    request: &Request<'_>,
    names: &Identities,
    own: Option<&Arc<Head>>,
    now: Time,
) -> (Name, Relation) {
    let Request { claim, kind, .. } = request;
    let (name, relation) = names::locate(state, names, claim, own, now);
    if matches!(relation, Relation::Same | Relation::Duplicate) && names::is_foreign_step(state, request, name, now) {
        return (name, Relation::Conflict);
    }
    let is_listed = || kind.step_of().is_some_and(|of| steps::is_listed(state, &of, &claim.record, now));
    (name, if relation == Relation::Conflict && is_listed() { Relation::Same } else { relation })
}

/// The next thing to do for a claim.
fn decided<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_link: bool,
) -> Result<Decided<'a>, Refusal> {
    let decided = by_precedence(state, request, head, policy, now, may_link);
    let note = match &decided {
        Ok(Decided::Answer(answer)) => Note::of_step(state, request, Ok(answer), now),
        Err(refusal) => Note::of_step(state, request, Err(refusal), now),
        Ok(_) => None,
    };
    note.map_or(decided, |note| Ok(Decided::Note(note)))
}

/// The answers, in their order of precedence.
fn by_precedence<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_link: bool,
) -> Result<Decided<'a>, Refusal> {
    let (claim, options, kind) = (&*request.claim, &request.options, &request.kind);
    if claim.not_after.is_some_and(|not_after| now > not_after) {
        return Err(Refusal::new(
            Code::Unavailable,
            "ttl_ms passed before the claim could be applied; send it again if it is still wanted",
        ));
    }
    let standing = Standing::of(head.map(|head| &**head), now, state.globals());
    let (holder, relation) = locate(state, request, &options.identities, head, now);
    if holder != Name::of(&claim.record) {
        return Err(obstacle::moved());
    }
    items::check_claim(state, request, standing, now)?;
    if let Some(of) = &kind.step_of()
        && let Ok(running) = steps::running_request(state, of, &claim.record.tenant, now)
    {
        if let Some(new) = path::after_claim(state, of, request, &running.terms, now) {
            return Ok(Decided::Reach(of.request, new));
        }
        path::check_known(state, &running.terms, request, now)?;
    }
    let resumed = match kind {
        Kind::Resume(worker) => head.filter(|head| head.terms.is_call()).map(|call| (call, worker.supports)),
        _ => None,
    };
    if matches!(kind, Kind::Resume(_)) && resumed.is_none() {
        // R49: the call has ended since it was listed, and its caller may have been told that nothing has happened.
        return Ok(too_old());
    }
    match (relation, head.zip(standing.present())) {
        (_, Some((_, (_, grant)))) if may_link && names::must_link(&options.identities, relation) => {
            return Ok(Decided::Link(grant));
        }
        (Relation::Enclosing, Some((head, _))) => {
            check_enclosing(request, &head.terms)?;
            return Ok(Decided::Answer(ClaimAnswer::New { head: head.clone(), repeated: true }));
        }
        // R37. A cancellation doesn't know its key's request, so it can neither replay to this one nor call it another.
        (Relation::Conflict, Some((head, _))) if head.terms.is_barred && !has_steps(state, head, now) => {
            if let Standing::Completed { done, .. } = standing {
                let (completed_at, evidence_until) = (Some(done.completed.at), head.blocks_until(state.globals()));
                let reason = ExpiredReason::Forgotten;
                return Ok(Decided::Answer(ClaimAnswer::Expired { reason, completed_at, evidence_until }));
            }
        }
        (Relation::Conflict, Some((head, _))) if head.terms.is_inferred => {}
        (Relation::Vacant, _) if names::is_crowded(state, &options.identities, claim, head, now) => {
            return Ok(Decided::Answer(ClaimAnswer::Conflict { state: StateWord::Indeterminate, since: now }));
        }
        (Relation::Conflict, _) => {
            let since = standing.since().unwrap_or(now);
            return Ok(Decided::Answer(ClaimAnswer::Conflict { state: standing.word(), since }));
        }
        (_, Some(_)) if kind.step_of().is_some_and(|of| may_link && steps::must_adopt(state, &of, request, now)) => {
            return Ok(Decided::Adopt);
        }
        _ if let Some(note) = Note::of_call(request, standing) => return Ok(Decided::Note(note)),
        _ if let Some(note) = resumed.and_then(|(call, _)| Note::of_worker(state, request, call, now)) => {
            return Ok(Decided::Note(note));
        }
        _ => {}
    }
    let declared = || Declared::of(state, request, claim.record.operation, policy);
    let decided = match standing {
        Standing::InProgress { head: owned, grant, lapsed: false } => {
            let floor = state.globals().fence_floor;
            if planted!(AttemptIdIgnored) && grant.attempt_id == claim.attempt_id {
                return Ok(Decided::Change(Change::Takeover, declared()?));
            }
            if grant.attempt_id == claim.attempt_id && grant.granted.position >= floor {
                let head = head.cloned().unwrap_or_else(|| Arc::new(owned.clone()));
                Decided::Answer(ClaimAnswer::New { head, repeated: true })
            } else {
                // Wrong settings are refused now, and not after the wait.
                declared()?;
                let remaining = grant.deadline.since_ms(now).min(u64::from(grant.lease_ms));
                in_progress(state, grant, remaining)
            }
        }
        Standing::InProgress { grant, .. } if options.identities.read_only => {
            in_progress(state, grant, grant.lease_ms.into())
        }
        Standing::InProgress { grant, .. } if !grant.ever_begun() => Decided::Change(Change::Takeover, declared()?),
        Standing::Indeterminate { head, .. } if items::runs_again(state, request, head, now) => {
            Decided::Change(Change::Again, declared()?)
        }
        Standing::InProgress { head, grant, .. } | Standing::Indeterminate { head, grant, .. } => {
            let (change, since, tag, stored) = match standing {
                Standing::Indeterminate { since, tag, stored, .. } => (Change::Recovery, since, tag, stored),
                _ => (Change::Takeover, grant.deadline, ReasonTag::LeaseLapsed, None),
            };
            let change = if steps::is_held_in_vain(state, &claim.record, head, now) { Change::Again } else { change };
            let sender = Sender::of_claim(state, request, policy)?;
            let may_run = !options.identities.read_only
                && !call_schedule::is_paused(state, &claim.record, head, now)
                && !optional::is_deferred(state, &claim.record, &head.terms, now);
            match sender.decide(state, head, now).runs_at.ok().filter(|_| may_run) {
                Some(at) if now >= at => Decided::Change(change, sender.declared),
                Some(at) => in_progress(state, grant, at.since_ms(now)),
                None => {
                    let reason = Reason { tag, text: stored.and_then(|stored| stored.reason.clone()) };
                    let retry_after_ms = indeterminate_retry_after_ms(state, stored, now);
                    Decided::Answer(ClaimAnswer::Indeterminate { since, reason, retry_after_ms })
                }
            }
        }
        Standing::Completed { head, done, .. }
            if resumed.is_some_and(|(_, supports)| !head.terms.is_supported_by(supports)) =>
        {
            let reason = Reason { tag: ReasonTag::Owner, text: None };
            let retry_after_ms = indeterminate_retry_after_ms(state, None, now);
            Decided::Answer(ClaimAnswer::Indeterminate { since: done.completed.at, reason, retry_after_ms })
        }
        Standing::Completed { grant, .. } if let Some((head, supports)) = resumed => {
            match call_schedule::due_at(state, &claim.record, head, now) {
                Some(at) if now >= at && !options.identities.read_only => Decided::Resume(head, supports),
                _ => in_progress(state, grant, 0),
            }
        }
        Standing::Cancelled { until, .. } => Decided::Answer(ClaimAnswer::Cancelled { until }),
        Standing::Completed { head, done, expired_since: None, .. } => Decided::Replay(head, done),
        Standing::Completed { done, expired_since: Some(_), stopped_ms, .. } => {
            // A forgotten record never runs again before its original replay window is over.
            let may_run =
                policy.policy.expired_claims == ExpiredClaims::RunAsNew && now >= done.replay_until.plus_ms(stopped_ms);
            if !may_run {
                let reason =
                    if done.was_forgotten_early() { ExpiredReason::Forgotten } else { ExpiredReason::ReplayOver };
                Decided::Answer(ClaimAnswer::Expired {
                    reason,
                    completed_at: Some(done.completed.at),
                    evidence_until: Some(done.evidence_until.plus_ms(stopped_ms)),
                })
            } else if is_too_old(state, claim, policy, now) {
                too_old()
            } else {
                Decided::Change(Change::Again, declared()?)
            }
        }
        Standing::Absent { .. } if is_too_old(state, claim, policy, now) => too_old(),
        Standing::Absent { .. } => Decided::Change(Change::Fresh, declared()?),
    };
    if let Decided::Change(..) = decided {
        steps::check_start(state, request, now)?;
        items::check_start(state, request, standing, now)?;
    }
    Ok(decided)
}

/// Whether a record was claimed with steps. The sweep drops them after its replay window, and an answer must not depend on when.
fn has_steps(state: &impl State, head: &Head, now: Time) -> bool {
    let is_over = matches!(&head.stored, Stored::Completed(_, done) if now >= done.replay_until);
    head.terms.has_steps() && !head.terms.is_inferred && !(is_over && Feature::WholeCancellation.is_on(state.globals()))
}

/// R17: the enclosing attempt's method decides what is repeated, so it must not be one that this claim rules out.
fn check_enclosing(Request { options, kind, .. }: &Request<'_>, terms: &Terms) -> Result<(), Refusal> {
    if kind.has_steps() != terms.has_steps() {
        return Err(Refusal::invalid(
            "a request with steps must be claimed in one place only; leave this route out of the proxy or the \
                 other middleware",
        ));
    }
    let outer = terms.recovery.map_or(OnFailure::Hold, |recovery| recovery.on_failure);
    match options.on_failure {
        Some(own) if outer != own && outer != OnFailure::Hold => Err(Refusal::invalid(format!(
            "on_failure is {own} here, but {outer} at the proxy in front; set the same on_failure and resend_for_s in both"
        ))),
        _ => Ok(()),
    }
}

fn replay(state: &impl State, claim: &Claim, head: &Head, done: &Completed) -> Result<ClaimAnswer, Refusal> {
    let outcome =
        done.outcome.clone().ok_or_else(|| Refusal::new(Code::Internal, "the recorded outcome is missing"))?;
    let body = if head.has_body() { state.body(&claim.record) } else { None };
    Ok(ClaimAnswer::Completed(Box::new(Replay { outcome, body, completed_at: done.completed.at })))
}

fn in_progress(state: &impl State, grant: &Grant, remaining_ms: u64) -> Decided<'static> {
    let least = state.globals().formed.as_ref().map_or(0, |formed| formed.limits.retry_after_ms_min);
    let retry_after_ms = remaining_ms.max(u64::from(least));
    Decided::Answer(ClaimAnswer::InProgress { retry_after_ms, since: grant.granted.at })
}

fn too_old() -> Decided<'static> {
    let reason = ExpiredReason::TooOld;
    Decided::Answer(ClaimAnswer::Expired { reason, completed_at: None, evidence_until: None })
}

fn is_too_old(state: &impl State, claim: &Claim, policy: &Effective, now: Time) -> bool {
    claim.first_sent_at.is_some_and(|first_sent_at| {
        let (_, wanted_s) = policy.windows_s(claim.replay_s, claim.evidence_s);
        let evidence_s = if claim.evidence_s.is_some() { wanted_s } else { u32::MAX };
        let evidence_s = evidence_s.min(policy.evidence_s_at(first_sent_at));
        let ahead_ms =
            if Feature::AgeByClocks.is_on(state.globals()) { Clocks::of(state).certain_lead_ms() } else { 0 };
        first_sent_at.plus_s(evidence_s).plus_ms(ahead_ms) < now
    })
}

fn indeterminate_retry_after_ms(state: &impl State, stored: Option<&Indeterminate>, now: Time) -> u64 {
    let Some(formed) = &state.globals().formed else { return 0 };
    let limits = &formed.limits;
    match stored.and_then(|stored| stored.check_again_at) {
        Some(at) => at.since_ms(now).clamp(u64::from(limits.retry_after_ms_min), u64::from(limits.retry_after_ms_max)),
        None => u64::from(limits.retry_after_ms_indeterminate),
    }
}
