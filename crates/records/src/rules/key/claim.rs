//! Decides the claim of a plain key, and grants it. Calls, steps and items reuse the same three stages: `check_address`,
//! `by_relation` and `by_state`.
//!
//! # Rules
//!
//! - R1 A record has at most one owner: the attempt with its latest fence. While that attempt's lease runs, other
//!   claims are told to wait. Under `hold`, an effect that may have begun is permitted again only after somebody has
//!   stated that it didn't happen, by a release or by the verdict `no_effect`.
//! - R5 After its replay window, a key is refused as expired until its evidence window ends, so that a late retry
//!   doesn't run again. Only a policy that says `run_as_new` at the time of the claim lets it run. An unknown key is
//!   refused too if it was first sent more than an evidence window ago, because the store may have run and forgotten
//!   it.
//! - R7 A claim whose fingerprint differs from its record's is a conflict, in whatever state the record is. Example: a
//!   client reuses the key of a payment of 10 euros for one of 20. Replaying the first outcome would report a payment
//!   that never ran.

use std::sync::Arc;

use semel_core::{
    id::Time,
    planted,
    refusal::{Code, Refusal},
};

use super::{
    attempt::{Change, NewAttempt},
    method::{Declared, check_enclosing},
    names::{self, Relation},
    quota, repeat,
    sender::Sender,
};
use crate::{
    data::{
        Claim, ClaimAnswer, Completed, Effective, ExpiredClaims, ExpiredReason, Feature, Grant, Head, Moment, Name,
        ReasonTag, Request, Standing, StateWord, Stored,
    },
    rules::{
        admin::{clocks::Clocks, policy::effective},
        answers::{indeterminate, replay},
        index::change::load_for_update,
        obstacle,
        restore::lost_attempt,
        state::State,
    },
};

/// The next thing to do for a claim.
pub(crate) enum Decided<'a> {
    Answer(ClaimAnswer),
    /// The recorded outcome. Only [`replay`] reads its body, which may be large.
    Replay(&'a Head, &'a Completed),
    /// The claim's other names are reserved for the record with this grant, before it is answered.
    Reserve(&'a Grant),
    /// A new attempt, with the method that it declares.
    Grant(Change, Option<Declared>),
}

/// Applies a claim to the head of its record.
pub(crate) fn apply(
    state: &mut impl State,
    request: &Request<'_>,
    mut head: Option<Arc<Head>>,
    moment: Moment,
) -> Result<ClaimAnswer, Refusal> {
    let (policy, mut may_reserve) = (&effective(state, &request.claim.record), true);
    loop {
        match decide(state, request, head.as_ref(), policy, moment.at, may_reserve)? {
            Decided::Answer(answer) => return Ok(answer),
            Decided::Replay(head, done) => return replay(state, &request.claim, head, done),
            Decided::Reserve(grant) => {
                quota::admit_names(state, request, grant, policy, moment.at)?;
                names::reserve(state, &request.options.identities, &request.claim, head.as_ref(), grant, moment);
                may_reserve = false;
            }
            Decided::Grant(change, declared) => {
                let attempt = NewAttempt { request, policy, declared, change, moment };
                match grant(state, &attempt, head, |_, _, _| {})? {
                    Some(answer) => return Ok(answer),
                    None => (head, may_reserve) = (load_for_update(state, &request.claim.record, moment.at), true),
                }
            }
        }
    }
}

/// Stores a new attempt in the place of `old`. `enlist` gets the old and the new head, to update related records.
///
/// R21: if a restore may have lost an attempt at this request, the record stands for that one instead. None then means
/// that the claim's method may allow a repeat, so the claim must be decided again.
pub(crate) fn grant<S: State>(
    state: &mut S,
    attempt: &NewAttempt<'_>,
    old: Option<Arc<Head>>,
    enlist: impl FnOnce(&mut S, Option<&Head>, &Head),
) -> Result<Option<ClaimAnswer>, Refusal> {
    let NewAttempt { request, policy, moment, .. } = *attempt;
    let lost = lost_attempt::check(state, request, old.as_deref(), attempt.change == Change::Recovery, moment.at)?;
    let old = quota::admit(state, request, old, policy, moment)?;
    let head = attempt.store(state, old.as_ref(), lost.gap)?;
    enlist(state, old.as_deref(), &head);
    lost.repeat_revocation(state, request, moment);
    if lost.gap.is_none() {
        return Ok(Some(ClaimAnswer::New { head, repeated: false }));
    }
    Ok(attempt.declared.is_none().then(|| indeterminate(state, moment.at, ReasonTag::Restored, None, moment.at)))
}

/// Decides a claim without changing anything.
pub(crate) fn decide<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_reserve: bool,
) -> Result<Decided<'a>, Refusal> {
    let relation = check_address(state, request, head, now)?;
    match by_relation(state, request, head, relation, now, may_reserve)? {
        Some(decided) => Ok(decided),
        None => by_state(state, request, head, policy, now, true),
    }
}

/// Refuses a claim that comes too late, or whose names lead to another record. Returns what its own record is to it.
pub(crate) fn check_address(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&Arc<Head>>,
    now: Time,
) -> Result<Relation, Refusal> {
    if request.claim.not_after.is_some_and(|not_after| now > not_after) {
        let detail = "ttl_ms passed before the claim could be applied; send it again if it is still wanted";
        return Err(Refusal::new(Code::Unavailable, detail));
    }
    let (holder, relation) = names::holder(state, request, &request.options.identities, head, now);
    if holder == Name::of(&request.claim.record) { Ok(relation) } else { Err(obstacle::moved()) }
}

/// The answers that depend on whose request the record has. None leaves the claim to the record's state.
pub(crate) fn by_relation<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    relation: Relation,
    now: Time,
    may_reserve: bool,
) -> Result<Option<Decided<'a>>, Refusal> {
    let (names, standing) =
        (&request.options.identities, || Standing::of(head.map(|head| &**head), now, state.globals()));
    let present = || head.filter(|_| standing().present().is_some());
    let answer = match relation {
        _ if may_reserve
            && names::must_reserve(names, relation)
            && let Some((_, grant)) = standing().present() =>
        {
            return Ok(Some(Decided::Reserve(grant)));
        }
        Relation::Enclosing if let Some(head) = present() => {
            check_enclosing(request, &head.terms)?;
            ClaimAnswer::New { head: head.clone(), repeated: true }
        }
        // R37. A cancellation doesn't know its key's request, so it can neither replay to this one nor call it another.
        Relation::Conflict
            if let Some(head) = present()
                && head.terms.is_barred
                && !has_steps(state, head, now) =>
        {
            let Standing::Completed { done, .. } = standing() else { return Ok(None) };
            let (completed_at, evidence_until) = (Some(done.completed.at), head.blocks_until(state.globals()));
            ClaimAnswer::Expired { reason: ExpiredReason::Forgotten, completed_at, evidence_until }
        }
        // R40: the record's fingerprints are only a guess.
        Relation::Conflict if present().is_some_and(|head| head.terms.is_inferred) => return Ok(None),
        Relation::Conflict => {
            ClaimAnswer::Conflict { state: standing().word(), since: standing().since().unwrap_or(now) }
        }
        Relation::Vacant if names::is_crowded(state, names, &request.claim, head, now) => {
            ClaimAnswer::Conflict { state: StateWord::Indeterminate, since: now }
        }
        _ => return Ok(None),
    };
    Ok(Some(Decided::Answer(answer)))
}

/// Decides by the state of the record. Without `may_repeat`, a failed attempt gets no successor.
pub(crate) fn by_state<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_repeat: bool,
) -> Result<Decided<'a>, Refusal> {
    let (claim, is_read_only) = (&*request.claim, request.options.identities.read_only);
    let declared = || Declared::of(state, request, claim.record.operation, policy);
    let standing = Standing::of(head.map(|head| &**head), now, state.globals());
    Ok(match standing {
        // R1: a running lease has one owner. Its own claim may come again, if the answer was lost.
        Standing::InProgress { head: owned, grant, lapsed: false } => {
            let floor = state.globals().fence_floor;
            if planted!(AttemptIdIgnored) && grant.attempt_id == claim.attempt_id {
                return Ok(Decided::Grant(Change::Takeover, declared()?));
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
        Standing::InProgress { grant, .. } if is_read_only => in_progress(state, grant, grant.lease_ms.into()),
        // The lease has lapsed before any effect began.
        Standing::InProgress { grant, .. } if !grant.ever_begun() => Decided::Grant(Change::Takeover, declared()?),
        // R6: the last attempt may have acted, so only the method that it declared can allow another.
        Standing::InProgress { head, grant, .. } | Standing::Indeterminate { head, grant, .. } => {
            let (change, since, tag, stored) = match standing {
                Standing::Indeterminate { since, tag, stored, .. } => (Change::Recovery, since, tag, stored),
                _ => (Change::Takeover, grant.deadline, ReasonTag::LeaseLapsed, None),
            };
            let sender = Sender::of_claim(state, request, policy)?;
            match repeat::decide(state, &sender, head, now).runs_at.ok().filter(|_| may_repeat && !is_read_only) {
                Some(at) if now >= at => Decided::Grant(change, sender.declared),
                Some(at) => in_progress(state, grant, at.since_ms(now)),
                None => Decided::Answer(indeterminate(state, since, tag, stored, now)),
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
                Decided::Grant(Change::Again, declared()?)
            }
        }
        Standing::Absent { .. } if is_too_old(state, claim, policy, now) => too_old(),
        Standing::Absent { .. } => Decided::Grant(Change::Fresh, declared()?),
    })
}

/// Whether a record was claimed with steps. The sweep drops them after its replay window, and an answer must not depend on when.
fn has_steps(state: &impl State, head: &Head, now: Time) -> bool {
    let is_over = matches!(&head.stored, Stored::Completed(_, done) if now >= done.replay_until);
    head.terms.has_steps() && !head.terms.is_inferred && !(is_over && Feature::WholeCancellation.is_on(state.globals()))
}

pub(crate) fn in_progress(state: &impl State, grant: &Grant, remaining_ms: u64) -> Decided<'static> {
    let least = state.globals().formed.as_ref().map_or(0, |formed| formed.limits.retry_after_ms_min);
    let retry_after_ms = remaining_ms.max(u64::from(least));
    Decided::Answer(ClaimAnswer::InProgress { retry_after_ms, since: grant.granted.at })
}

pub(crate) fn too_old() -> Decided<'static> {
    let reason = ExpiredReason::TooOld;
    Decided::Answer(ClaimAnswer::Expired { reason, completed_at: None, evidence_until: None })
}

fn is_too_old(state: &impl State, claim: &Claim, policy: &Effective, now: Time) -> bool {
    claim.first_sent_at.is_some_and(|first_sent_at| {
        let (_, wanted_s) = policy.windows_s(claim.replay_s, claim.evidence_s);
        let evidence_s = if claim.evidence_s.is_some() { wanted_s } else { u32::MAX };
        let evidence_s = evidence_s.min(policy.evidence_s_at(first_sent_at));
        // After a start with a wrong clock, cluster time may be ahead of every clock. Below level 10, that counts as
        // age.
        let ahead_ms =
            if Feature::AgeByClocks.is_on(state.globals()) { Clocks::of(state).certain_lead_ms() } else { 0 };
        first_sent_at.plus_s(evidence_s).plus_ms(ahead_ms) < now
    })
}
