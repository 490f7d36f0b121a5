//! Claim: the answers, in their order of precedence. `decide` only reads, so that the service can ask it first and
//! spare the log whatever changes nothing.

use std::sync::Arc;

use super::{
    answer::{Answer, ClaimAnswer, ExpiredReason, New, Phase, Reason, Replay},
    apply::effective,
    bundle,
    cancel::{self, is_barred, is_cancelled},
    change::{add_row, change},
    command::{Claim, Fingerprints, LapseRule, RecordRef, Sealed},
    extension::{self, Extension, Slot},
    former::{self, Name, Relation},
    late_report::{self, LostReport, PROOF_LEVEL},
    owner,
    policy::{Effective, ExpiredClaims},
    quarantine::{self, Gap},
    quota,
    reconcile::last_sent,
    record::{Completed, Grant, Head, Indeterminate, Moment, PastAttempt, ReasonTag, Row, RowKind, Standing, Stored},
    recovery::{ClaimOptions, Declared, Held, RECOVERY_LEVEL, Recovery, Sender, Terms},
    search,
    state::State,
    steps::{self, Steps},
};
use crate::{
    id::{Position, Time},
    refusal::{Code, Refusal},
};

/// What a claim would do.
#[derive(Debug)]
pub enum Decision {
    /// It changes nothing and gets this answer.
    Answer(ClaimAnswer),
    /// It is granted, or recorded as in doubt: only the log can say.
    Propose,
}

/// What a claim that changes the record makes of it.
enum Change {
    /// A first owner.
    Fresh,
    /// The next owner of a record that lapsed.
    Takeover,
    /// The next owner of an indeterminate record, as its `on_failure` allows.
    Recovery,
    /// A first owner again, over an expired record.
    Again,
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
}

/// A claim with its extension decoded.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The claim. Its labels are not read.
    pub claim: &'a Claim,
    /// Its extension.
    pub options: &'a ClaimOptions,
}

impl Request<'_> {
    /// Calls `then` with a claim and its options.
    pub(super) fn of<T>(claim: &Claim, then: impl FnOnce(Request<'_>) -> T) -> T {
        Self::with(claim, &Slot::in_field(claim.labels.as_ref()), then)
    }

    /// The same, where its slot has been read already.
    fn with<T>(claim: &Claim, slot: &Slot, then: impl FnOnce(Request<'_>) -> T) -> T {
        match slot.extension() {
            Some(Extension::Claim(options)) => then(Request { claim, options }),
            _ => then(Request { claim, options: &ClaimOptions::default() }),
        }
    }

    /// Decides the claim at `now` without changing anything.
    pub fn decide(self, state: &impl State, now: Time) -> Result<Decision, Refusal> {
        let record = &self.claim.record;
        super::apply::open_tenant(state, &record.tenant)?;
        let head = late_report::read(state, record, now);
        Ok(match decided(state, self, head.as_ref(), &effective(state, record), now, true)? {
            Decided::Answer(answer) => Decision::Answer(answer),
            Decided::Replay(head, done) => Decision::Answer(replay(state, self.claim, head, done)?),
            Decided::Change(..) | Decided::Link(_) | Decided::Adopt => Decision::Propose,
        })
    }

    /// Whether [`Self::decide`] would leave it to the log. No outcome is read for that.
    pub fn would_change(self, state: &impl State, now: Time) -> bool {
        let record = &self.claim.record;
        let (head, policy) = (late_report::read(state, record, now), effective(state, record));
        matches!(
            decided(state, self, head.as_ref(), &policy, now, true),
            Ok(Decided::Change(..) | Decided::Link(_) | Decided::Adopt)
        ) && super::apply::open_tenant(state, &record.tenant).is_ok()
    }

    /// The record that the claim must be addressed to at `now`.
    pub fn holder(self, state: &impl State, now: Time) -> RecordRef {
        let own = late_report::read(state, &self.claim.record, now);
        self.locate(state, own.as_ref(), now).0.within(&self.claim.record.tenant)
    }

    /// Why the claim may not take over the addressed record, whose attempt has failed.
    pub fn held_because(self, state: &impl State, now: Time) -> Option<Held> {
        let head = state.head(&self.claim.record)?;
        let sender = Sender::of_claim(state, self, &effective(state, &self.claim.record)).ok()?;
        sender.decide(state, &head, now).runs_at.err()
    }

    fn locate(self, state: &impl State, own: Option<&Arc<Head>>, now: Time) -> (Name, Relation) {
        let (name, relation) = match self.options.report {
            Some(_) => self.options.identities.without_windows().locate(state, self.claim, own, now),
            None => self.options.identities.locate(state, self.claim, own, now),
        };
        let is_listed = || self.options.step_of.is_some_and(|of| of.is_listed(state, &self.claim.record, now));
        (name, if relation == Relation::Conflict && is_listed() { Relation::Same } else { relation })
    }
}

/// Decides a claim at `now` without changing anything.
pub fn decide(state: &impl State, claim: &Claim, now: Time) -> Result<Decision, Refusal> {
    Request::of(claim, |request| request.decide(state, now))
}

/// Whether [`decide`] would leave it to the log. No outcome is read for that.
pub fn would_change(state: &impl State, claim: &Claim, now: Time) -> bool {
    Request::of(claim, |request| request.would_change(state, now))
}

fn decided<'a>(
    state: &impl State,
    request: Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_link: bool,
) -> Result<Decided<'a>, Refusal> {
    let Request { claim, options } = request;
    if claim.not_after.is_some_and(|not_after| now > not_after) {
        return Err(Refusal::new(
            Code::Unavailable,
            "ttl_ms passed before the claim could be applied; send it again if it is still wanted",
        ));
    }
    let standing = Standing::of(head.map(|head| &**head), now, state.globals());
    let (holder, relation) = request.locate(state, head, now);
    if holder != Name::of(&claim.record) {
        return Err(former::moved());
    }
    match (relation, head.zip(standing.present())) {
        (_, Some((_, (_, grant)))) if may_link && options.identities.must_link(relation) => {
            return Ok(Decided::Link(grant));
        }
        (Relation::Enclosing, Some((head, (_, grant)))) => {
            options.check_enclosing(grant)?;
            return Ok(Decided::Answer(ClaimAnswer::New(Box::new(granted(head, grant, true)))));
        }
        // R37. A cancellation doesn't know its key's request, so it can neither replay to this one nor call it another.
        (Relation::Conflict, Some((_, (_, grant)))) if is_barred(grant) && Steps::of(grant).is_none() => {
            if let Standing::Completed { done, .. } = standing {
                let (completed_at, evidence_until) = (Some(done.completed.at), Some(done.evidence_until));
                let reason = ExpiredReason::Forgotten;
                return Ok(Decided::Answer(ClaimAnswer::Expired { reason, completed_at, evidence_until }));
            }
        }
        (Relation::Conflict, _) => {
            let since = standing.since().unwrap_or(now);
            return Ok(Decided::Answer(ClaimAnswer::Conflict { state: standing.word(), since }));
        }
        (_, Some(_)) if options.step_of.is_some_and(|of| may_link && of.must_adopt(state, &claim.record, now)) => {
            return Ok(Decided::Adopt);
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
                Decided::Answer(ClaimAnswer::New(Box::new(granted(&head, grant, true))))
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
        Standing::InProgress { head, grant, .. } | Standing::Indeterminate { head, grant, .. } => {
            let (change, since, tag, stored) = match standing {
                Standing::Indeterminate { since, tag, stored, .. } => (Change::Recovery, since, tag, stored),
                _ => (Change::Takeover, grant.deadline, ReasonTag::LeaseLapsed, None),
            };
            let sender = Sender::of_claim(state, request, policy)?;
            match sender.decide(state, head, now).runs_at.ok().filter(|_| !options.identities.read_only) {
                Some(at) if now >= at => Decided::Change(change, sender.declared),
                Some(at) => in_progress(state, grant, at.since_ms(now)),
                None => {
                    let reason = Reason { tag, text: stored.and_then(|stored| stored.reason.clone()) };
                    let retry_after_ms = indeterminate_retry_after_ms(state, stored, now);
                    Decided::Answer(ClaimAnswer::Indeterminate { since, reason, retry_after_ms })
                }
            }
        }
        // R37. The released answer has no reason of its own for this, so it is the one without a time of completion.
        Standing::Completed { head, done, .. } if is_cancelled(head) => Decided::Answer(ClaimAnswer::Expired {
            reason: ExpiredReason::Forgotten,
            completed_at: None,
            evidence_until: Some(done.evidence_until),
        }),
        Standing::Completed { head, done, expired_since: None, .. } => Decided::Replay(head, done),
        Standing::Completed { done, expired_since: Some(_), .. } => {
            // A forgotten record never runs again before its original replay window is over.
            let may_run = policy.policy.expired_claims == ExpiredClaims::RunAsNew && now >= done.replay_until;
            if !may_run {
                let reason =
                    if done.was_forgotten_early() { ExpiredReason::Forgotten } else { ExpiredReason::ReplayOver };
                Decided::Answer(ClaimAnswer::Expired {
                    reason,
                    completed_at: Some(done.completed.at),
                    evidence_until: Some(done.evidence_until),
                })
            } else if is_too_old(claim, policy, now) {
                too_old()
            } else {
                Decided::Change(Change::Again, declared()?)
            }
        }
        Standing::Absent { .. } if is_too_old(claim, policy, now) => too_old(),
        Standing::Absent { .. } => Decided::Change(Change::Fresh, declared()?),
    };
    if let (Decided::Change(..), Some(of)) = (&decided, &options.step_of) {
        of.check(state, &claim.record, now)?;
    }
    Ok(decided)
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

fn is_too_old(claim: &Claim, policy: &Effective, now: Time) -> bool {
    claim.first_sent_at.is_some_and(|first_sent_at| {
        let (_, wanted_s) = policy.windows_s(claim.replay_s, claim.evidence_s);
        let evidence_s = if claim.evidence_s.is_some() { wanted_s } else { u32::MAX };
        let evidence_s = evidence_s.min(policy.evidence_s_at(first_sent_at));
        first_sent_at.plus_s(evidence_s) < now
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

fn granted(head: &Arc<Head>, grant: &Grant, repeated: bool) -> New {
    New {
        fence: grant.fence(),
        attempt: grant.attempt,
        attempt_id: grant.attempt_id,
        phase: if grant.begun.is_some() { Phase::Begun } else { Phase::Staged },
        version: head.version,
        repeated,
        lease_ms: grant.lease_ms,
        lease_deadline: grant.deadline,
        checkpoint: grant.checkpoint.clone(),
        head: head.clone(),
    }
}

/// Applies a claim.
pub(super) fn apply(
    state: &mut impl State,
    claim: &Claim,
    slot: &Slot,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    super::apply::open_tenant(state, &claim.record.tenant)?;
    let (labels, moment) = (slot.content(claim.labels.as_ref()), Moment { position: at, at: now });
    let policy = effective(state, &claim.record);
    Request::with(claim, slot, |request| {
        let step = Step { request, labels, policy, moment };
        match (&request.options.report, &request.options.cancellation) {
            (Some(report), _) => step.report(state, report),
            (None, Some(by)) => cancel::apply(state, request, by, moment),
            (None, None) => step.claim(state).map(Answer::Claim),
        }
    })
}

/// A claim that is being applied.
struct Step<'a> {
    request: Request<'a>,
    labels: Option<&'a Sealed>,
    policy: Effective,
    moment: Moment,
}

impl Step<'_> {
    fn claim(&self, state: &mut impl State) -> Result<ClaimAnswer, Refusal> {
        let (Request { claim, options }, now) = (self.request, self.moment.at);
        let mut head = late_report::write_down(state, &claim.record, now);
        let mut may_link = true;
        let (change, declared) = loop {
            match decided(state, self.request, head.as_ref(), &self.policy, now, may_link)? {
                Decided::Answer(answer) => return Ok(answer),
                Decided::Replay(head, done) => return replay(state, claim, head, done),
                Decided::Change(change, declared) => break (change, declared),
                Decided::Link(grant) => {
                    quota::admit_link(state, self.request, grant, &self.policy, now)?;
                    options.identities.reserve(state, claim, head.as_ref(), grant, self.moment);
                }
                Decided::Adopt => {
                    options.step_of.iter().for_each(|of| steps::adopt(state, of, &claim.record, self.moment));
                    head = state.head(&claim.record);
                }
            }
            may_link = false;
        };
        let gap = match &options.step_of {
            Some(of) => of.gap(state, &claim.record.tenant, head.as_deref(), now),
            None => quarantine::gap_for(state, self.request, head.as_deref(), now),
        };
        let gap = gap.filter(|_| !matches!(change, Change::Recovery));
        let head = quota::admit(state, self.request, head, &self.policy, self.moment)?;
        let head = self.store(state, head.as_ref(), declared, &change, gap)?;
        options.step_of.iter().for_each(|of| steps::enlist(state, of, &claim.record, self.moment));
        match &head.stored {
            Stored::InProgress(grant) => Ok(ClaimAnswer::New(Box::new(granted(&head, grant, false)))),
            // R21: the record now stands for the attempt that may have been lost, and the claim is decided against it.
            _ if declared.is_some() => self.claim(state),
            _ => Ok(ClaimAnswer::Indeterminate {
                since: now,
                reason: Reason { tag: ReasonTag::Restored, text: None },
                retry_after_ms: indeterminate_retry_after_ms(state, None, now),
            }),
        }
    }

    /// R25: records the success of an attempt that a restore has lost, and its record if need be. Quotas don't apply,
    /// because the effect has happened.
    fn report(&self, state: &mut impl State, report: &LostReport) -> Result<Answer, Refusal> {
        let (Request { claim, options }, now) = (self.request, self.moment.at);
        let head = late_report::write_down(state, &claim.record, now);
        let (holder, relation) = self.request.locate(state, head.as_ref(), now);
        if holder != Name::of(&claim.record) {
            return Err(former::moved());
        }
        let is_lost = report.fence.0 < state.globals().fence_floor.0;
        let standing = Standing::of(head.as_deref(), now, state.globals());
        // The lost cluster granted this name, so another request that had it before, or was only held since, had no effect.
        let is_superseded = matches!(standing, Standing::Indeterminate { grant, .. }
            if (holder == options.identities.first(claim) || (grant.attempt == 0 && is_barred(grant)))
                && (grant.attempt == 0 || grant.fence() < report.fence));
        let is_taken = relation == Relation::Conflict && !is_superseded;
        if !is_lost || is_taken || options.identities.read_only || planted!(LostReportDropped) {
            return Err(owner::stale());
        }
        let head = match (&head, standing.present().filter(|_| relation != Relation::Conflict)) {
            (Some(head), Some((_, grant))) => {
                options.identities.reserve(state, claim, Some(head), grant, self.moment);
                head.clone()
            }
            _ => {
                let gap = Gap { start: None, end: now, new_after: None };
                self.store(state, head.as_ref(), None, &Change::Fresh, Some(gap))?
            }
        };
        let head = late_report::accept(state, &claim.record, &head, (report.fence, &report.outcome), self.moment)?;
        let head = head.ok_or_else(owner::stale)?;
        if !options.search.is_empty() {
            search::label(state, &claim.record, self.labels, &options.search, now);
        }
        Ok(Answer::Changed(owner::changed(Some(&head), now, state)))
    }

    /// Stores a new grant in the place of `old`, and reserves its other names. With a gap, it is a lost attempt's.
    fn store(
        &self,
        state: &mut impl State,
        old: Option<&Arc<Head>>,
        declared: Option<Declared>,
        change: &Change,
        gap: Option<Gap>,
    ) -> Result<Arc<Head>, Refusal> {
        let (Request { claim, options }, Moment { position: at, at: now }) = (self.request, self.moment);
        let past = old
            .filter(|head| !matches!(Standing::of(Some(head), now, state.globals()), Standing::Absent { trace: None }));
        let mut new = Head {
            id: claim.id.clone(),
            version: at,
            cleared: at,
            rows: 0,
            row_bytes: 0,
            resolves: Vec::new(),
            stored: Stored::Trace((now, None)),
        };
        match past {
            Some(past) => {
                (new.rows, new.row_bytes, new.resolves) = (past.rows, past.row_bytes, past.resolves.clone());
                if let Some(row) = past_attempt(past, now) {
                    add_row(state, &claim.record, &mut new, row);
                }
            }
            None => remove_rows(state, claim, old),
        }
        let grant = self.grant(state, declared, past.map(|head| &**head), change);
        options.identities.reserve(state, claim, old, &grant, self.moment);
        new.stored = if let Some(gap) = gap {
            let grant = lost_attempt(state, grant, gap);
            let (since, tag) = (now, ReasonTag::Restored);
            let doubt = Indeterminate { since, tag, reason: None, check_again_at: None, investigation: None };
            new.cleared = past.map_or(Position(0), |head| head.cleared);
            Stored::Indeterminate((grant, Box::new(doubt)))
        } else {
            Stored::InProgress(Arc::new(grant))
        };
        let stored = self::change(state, &claim.record, old, Some(new), now);
        stored.ok_or_else(|| Refusal::new(Code::Internal, "the claim was not recorded"))
    }

    fn grant(&self, state: &impl State, declared: Option<Declared>, past: Option<&Head>, change: &Change) -> Grant {
        let (Request { claim, options }, policy, moment) = (self.request, &self.policy, self.moment);
        let limits = state.globals().formed.as_ref().map(|formed| formed.limits.clone()).unwrap_or_default();
        let lease_ms = declared.map_or_else(|| policy.lease_ms(claim.lease_ms, &limits), |declared| declared.lease_ms);
        let before = past.and_then(Head::grant).filter(|_| matches!(change, Change::Takeover | Change::Recovery));
        let acted = before.filter(|grant| grant.ever_begun() || matches!(change, Change::Recovery));
        let earlier = acted.zip(past).map(|(grant, head)| (&**grant, last_sent(state, head, moment.at)));
        let terms = Terms::granted(state.globals(), self.request, declared, earlier, moment.at);
        // R16: a further attempt is never staged, because a staged claim frees its key when its lease lapses.
        let recovered = acted.filter(|_| declared.is_some());
        let labels = self.labels.cloned().or_else(|| extension::content(recovered?.labels.as_ref()));
        let (replay_s, evidence_s) = policy.windows_s(claim.replay_s, claim.evidence_s);
        let (promised_replay_s, promised_evidence_s) =
            recovered.map_or((0, 0), |grant| (grant.replay_s, grant.evidence_s));
        let holds = declared.is_some() || options.never_retake;
        // R28: reservations know the record by its fingerprints, so a retry that matched a former one doesn't replace them.
        let matched_former = |grant: &&Arc<Grant>| {
            state.globals().has_level(PROOF_LEVEL) && !grant.fingerprints.matches(&claim.fingerprints)
        };
        let first = recovered.or(acted.filter(matched_former));
        let Fingerprints { keyed, sealed } = first.map_or(&claim.fingerprints, |grant| &grant.fingerprints);
        Grant {
            granted: before.filter(|_| planted!(FenceReused)).map_or(moment, |grant| grant.granted),
            attempt: before.map_or(1, |grant| grant.attempt.saturating_add(1)),
            attempt_id: claim.attempt_id,
            fingerprints: Fingerprints { keyed: keyed.clone(), sealed: bundle::resolve(sealed, &claim.id).clone() },
            labels: terms.attach(labels),
            lease_ms,
            deadline: moment.at.plus_ms(u64::from(lease_ms)),
            on_lapse: if holds { LapseRule::Hold } else { claim.on_lapse.unwrap_or(policy.policy.on_lapse) },
            replay_s_wanted: claim.replay_s,
            evidence_s_wanted: claim.evidence_s,
            replay_s: replay_s.max(promised_replay_s),
            evidence_s: evidence_s.max(promised_evidence_s),
            begun: (!(claim.staged || options.has_steps) || recovered.is_some()).then_some(moment),
            begun_before: acted.is_some(),
            checkpoint: before.filter(|_| !planted!(CheckpointLost)).and_then(|grant| grant.checkpoint.clone()),
            actor: bundle::resolve(&claim.actor, &claim.id).clone(),
        }
    }
}

/// R21: the grant of an attempt that the gap may hide. It began as early, and kept its lease as long, as it could have.
fn lost_attempt(state: &impl State, grant: Grant, gap: Gap) -> Arc<Grant> {
    let counts_from_gap = state.globals().has_level(RECOVERY_LEVEL);
    let deadline = if counts_from_gap { gap.end.plus_ms(u64::from(grant.lease_ms)) } else { grant.deadline };
    let first_at = if planted!(ResendWindowRestarted) { grant.granted.at } else { gap.start.unwrap_or(Time(0)) };
    Recovery::update(&Arc::new(Grant { attempt: 0, deadline, ..grant }), |lost| lost.first_at = first_at)
}

/// The row that keeps what a head tells of a grant that ends: by a takeover, a release or a verdict, or a new life.
pub(super) fn past_attempt(head: &Head, now: Time) -> Option<Row> {
    let grant = head.grant()?;
    let (completed, expired_at) = match &head.stored {
        Stored::Completed(both) => {
            let done = &both.1;
            let expired = !done.was_forgotten_early() && now >= done.replay_until;
            (Some(done.completed), expired.then_some(done.replay_until))
        }
        Stored::InProgress(_) | Stored::Indeterminate(_) | Stored::Trace(_) => (None, None),
    };
    let lapsed_at = head.lapsed_at(now);
    Some(Row {
        kind: RowKind::Attempt,
        moment: grant.granted,
        fence: Some(grant.fence()),
        actor: Some(grant.actor.clone()),
        detail: None,
        count: 1,
        verdict: None,
        attempt: Some(PastAttempt { begun: grant.begun, lapsed_at, completed, expired_at }),
    })
}

fn remove_rows(state: &mut impl State, claim: &Claim, old: Option<&Arc<Head>>) {
    for slot in 0..old.map_or(0, |head| head.rows) {
        state.put_row(&claim.record, slot, None);
    }
}
