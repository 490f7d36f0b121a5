//! The commands of a record's owner. Each is checked in this order: fence, state, sizes, quota.
//!
//! # Rules
//!
//! - R3 A command with any fence but the record's current one is refused, and noted in its history. Otherwise an owner
//!   that has been replaced could free the key while its successor runs. The exception is the report of a success
//!   (R25).
//! - R16 A release speaks only for its own attempt. If an earlier attempt or a resolver's resend may have acted, the
//!   record stays indeterminate. Example: the first attempt times out at the provider, and the second can't connect and
//!   releases. The first may still have charged the card, so the key must not become free.

use std::sync::Arc;

use semel_core::{
    id::Time,
    planted,
    refusal::{Code, Refusal},
};

use super::{cancel, completion::Completion, details, late_report::Report, quota::over_quota, read, sender};
use crate::{
    codec::size,
    data::{
        Answer, AuditKind, Delay, Effective, Ending, Feature, Grant, Head, Indeterminate, Moment, OnFailure,
        OutcomeDetails, OwnerAction, OwnerCommand, OwnerOption, Point, ProposedOutcome, ProposedPoint, ReasonTag,
        RecordRef, Recovery, Role, Row, RowKind, Sealed, Standing, StateWord, Steps, Stored,
    },
    rules::{
        admin::{
            audit,
            policy::{self, effective},
        },
        answers::{absent, changed, stale, wrong_state},
        call::hooks,
        index::{
            change::{change, load_for_update},
            history::{self, add_row},
        },
        replay::{request_outcome, request_path},
        restore::{losses, receipts},
        state::State,
    },
};

pub(crate) fn is_failure(action: &OwnerAction) -> bool {
    matches!(action, OwnerAction::Release(_) | OwnerAction::Suspend(_) | OwnerAction::SuspendInFlight(_))
}

/// Applies an owner's command to its record.
pub(crate) fn run(
    state: &mut impl State,
    command: &OwnerCommand,
    option: Option<&OwnerOption>,
    details: &mut Option<&OutcomeDetails>,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (now, is_refusal) = (moment.at, option.is_some_and(OwnerOption::is_refusal));
    let mut stored = load_for_update(state, &command.record, now);
    // R40: the key was cancelled after a verdict that this success proves wrong.
    if matches!(command.action, OwnerAction::Complete(_))
        && !is_refusal
        && stored.as_ref().is_some_and(|head| head.is_cancelled() || head.holders().is_some())
        && let Some((record, head)) = cancel::find(state, &command.record, now)
        && head.terms.earlier_fences.contains(&command.fence)
    {
        cancel::reopen(state, &record, &head, command.fence, moment);
        stored = state.load(&command.record);
    }
    let standing = Standing::of(stored.as_deref(), now, state.globals());
    let stale = command.fence.0 < state.globals().fence_floor.0;
    let is_its = |grant: &Grant| grant.fence() == command.fence || planted!(StaleFenceAccepted);
    let current = standing.present().is_some_and(|(_, grant)| is_its(grant) && grant.attempt > 0);
    let report = |outcome| Report { record: &command.record, fence: command.fence, outcome, is_refusal, moment };
    if let Standing::Absent { trace } = standing {
        if let (OwnerAction::Complete(outcome), Some(head), Some(_)) = (&command.action, &stored, trace)
            && let Some(head) = report(outcome).overrule_verdict(state, head)?
        {
            return Ok(Answer::Changed(changed(Some(&head), now, state)));
        }
        let released = trace.and_then(|head| match head.stored {
            Stored::Trace { released, .. } => released,
            _ => None,
        });
        let repeats = matches!(command.action, OwnerAction::Release(_)) && released == Some(command.fence) && !stale;
        if repeats {
            return Ok(Answer::Changed(absent()));
        }
        let traced = trace.is_some();
        return Err(stale_fence(state, command, stored.filter(|_| traced), moment));
    }
    let Some(stored) = stored.clone().filter(|_| current && !stale) else {
        if let (OwnerAction::Complete(outcome), Some(head)) = (&command.action, &stored)
            && Feature::LateReports.is_on(state.globals())
            && head.was_granted(command.fence)
            && let Some(head) = report(outcome).accept(state, head)?
        {
            return Ok(Answer::Changed(changed(Some(&head), now, state)));
        }
        if matches!(command.action, OwnerAction::Complete(_)) && !is_refusal {
            hooks::note_lost_success(state, &command.record, command.fence, now);
        }
        // A report that now waits has changed the head.
        return Err(stale_fence(state, command, state.load(&command.record), moment));
    };
    let owner = CurrentOwner { command, stored, option, moment };
    if is_failure(&command.action)
        && let Some(completed) = read::completed_by_waiting(state.globals(), &owner.stored, moment)
    {
        return Ok(owner.put(state, completed));
    }
    let is_checked = matches!(option, Some(OwnerOption::Checked(_)));
    let finding = hooks::Finding::of(state, &owner.stored, &command.action, is_checked, is_refusal)?;
    let ending = if option.is_some_and(OwnerOption::has_ended) { Ending::Ended } else { Ending::Unknown };
    let steps = || owner.stored.terms.steps.as_ref().zip(owner.stored.grant());
    match &command.action {
        // A request begins with its first step.
        OwnerAction::Begin(lease_ms) if steps().is_some() => owner.renew(state, *lease_ms),
        OwnerAction::Checkpoint(_) if steps().is_some() && !matches!(owner.stored.stored, Stored::Completed(..)) => {
            Err(Refusal::invalid("a request with steps takes no checkpoint; return the value from a step instead"))
        }
        // R31: without a step, no outcome is unknown.
        OwnerAction::Suspend(_) | OwnerAction::SuspendInFlight(_)
            if steps().is_some_and(|(steps, grant)| !owner.must_go_on(state, steps, grant)) =>
        {
            owner.release(state, None, false)
        }
        OwnerAction::Begin(lease_ms) => owner.begin(state, *lease_ms),
        OwnerAction::Renew(lease_ms) => owner.renew(state, *lease_ms),
        OwnerAction::Checkpoint(point) => owner.checkpoint(state, point),
        OwnerAction::Complete(outcome) => owner.complete(state, outcome, is_refusal, finding, details),
        OwnerAction::Release(_) if let Some((finding, grant)) = finding.zip(owner.stored.grant()) => {
            let mut head = hooks::never_ran(&owner.stored, grant, moment);
            finding.record(state, command, &mut head, moment);
            Ok(owner.put(state, head))
        }
        OwnerAction::Release(evidence) => owner.release(state, evidence.as_ref(), ending == Ending::Ended),
        OwnerAction::Suspend(reason) => owner.suspend(state, ReasonTag::Owner, reason.as_ref(), ending),
        // R80: nothing of a `retry` step can be in flight, so a person may decide at once.
        OwnerAction::SuspendInFlight(reason) if option == Some(&OwnerOption::NeedsPerson) && owner.is_retry_step() => {
            owner.suspend(state, ReasonTag::Owner, reason.as_ref(), ending)
        }
        OwnerAction::SuspendInFlight(reason) => owner.suspend(state, ReasonTag::InFlight, reason.as_ref(), ending),
    }
}

/// An owner's command that carries the current fence.
struct CurrentOwner<'a> {
    command: &'a OwnerCommand,
    stored: Arc<Head>,
    option: Option<&'a OwnerOption>,
    moment: Moment,
}

impl CurrentOwner<'_> {
    fn record(&self) -> &RecordRef {
        &self.command.record
    }

    fn now(&self) -> Time {
        self.moment.at
    }

    fn is_retry_step(&self) -> bool {
        let terms = &self.stored.terms;
        terms.role() == Role::Step && terms.recovery.is_some_and(|recovery| recovery.on_failure == OnFailure::Retry)
    }

    /// R31, R44 and R53: whether a request with steps stays after a failure.
    fn must_go_on(&self, state: &impl State, steps: &Steps, grant: &Grant) -> bool {
        losses::may_have_acted(state, steps, grant) || hooks::outlasts_failure(state, &self.stored.terms, self.option)
    }

    /// The grant while its lease runs, for what an owner may do only then.
    fn running(&self, state: &impl State) -> Result<Grant, Refusal> {
        match Standing::of(Some(&self.stored), self.now(), state.globals()) {
            Standing::InProgress { grant, lapsed: false, .. } => {
                sender::check_window(state, self.record(), grant, &self.stored.terms)?;
                Ok((**grant).clone())
            }
            Standing::InProgress { .. } | Standing::Indeterminate { tag: ReasonTag::LeaseLapsed, .. } => {
                let detail = "the lease has expired; claim again, or complete, release or suspend with this fence";
                Err(Refusal::new(Code::LeaseLapsed, detail))
            }
            standing => Err(wrong_state(standing.word())),
        }
    }

    fn put(&self, state: &mut impl State, head: Head) -> Answer {
        let head = change(state, self.record(), Some(&self.stored), Some(head), self.now());
        Answer::Changed(changed(head.as_deref(), self.now(), state))
    }

    fn unchanged(&self, state: &impl State) -> Answer {
        Answer::Changed(changed(Some(&self.stored), self.now(), state))
    }

    fn with(&self, stored: Stored) -> Head {
        self.stored.moved_to(self.moment.position, stored)
    }

    fn begin(&self, state: &mut impl State, lease_ms: Option<u32>) -> Result<Answer, Refusal> {
        let mut grant = self.running(state)?;
        hooks::check_item_may_begin(state, self.record(), &self.stored, &grant, self.now())?;
        let wanted = lease_ms.filter(|ms| *ms > 0);
        let extended = wanted.is_some() && self.extend(state, &mut grant, wanted)?;
        if grant.begun.is_some() && !extended {
            return Ok(self.unchanged(state));
        }
        grant.begun = grant.begun.or(Some(self.moment));
        let head = self.with(Stored::InProgress(Arc::new(grant)));
        if planted!(BegunForgotten) {
            return Ok(Answer::Changed(changed(Some(&head), self.now(), state)));
        }
        Ok(self.put(state, head))
    }

    fn renew(&self, state: &mut impl State, lease_ms: Option<u32>) -> Result<Answer, Refusal> {
        let mut grant = self.running(state)?;
        if self.extend(state, &mut grant, lease_ms)? {
            return Ok(self.put(state, self.with(Stored::InProgress(Arc::new(grant)))));
        }
        Ok(self.unchanged(state))
    }

    /// Grants a lease of the wanted length, or of the last one: never an earlier deadline. Tells if anything changed.
    fn extend(&self, state: &impl State, grant: &mut Grant, wanted: Option<u32>) -> Result<bool, Refusal> {
        let wanted = wanted.filter(|ms| *ms > 0).unwrap_or(grant.lease_ms);
        let lease_ms = policy::lease_ms(state, &effective(state, self.record()), Some(wanted));
        let least = if planted!(RenewShortens) { Time::default() } else { grant.deadline };
        let deadline = least.max(self.now().plus_ms(u64::from(lease_ms)));
        let before = (grant.lease_ms, grant.deadline);
        (grant.lease_ms, grant.deadline) = (lease_ms, deadline);
        sender::check_window(state, self.record(), grant, &self.stored.terms)?;
        Ok(before != (lease_ms, deadline))
    }

    fn checkpoint(&self, state: &mut impl State, point: &ProposedPoint) -> Result<Answer, Refusal> {
        let mut grant = self.running(state)?;
        hooks::check_item_may_begin(state, self.record(), &self.stored, &grant, self.now())?;
        if grant.begun.is_some() && grant.checkpoint.as_ref().is_some_and(|kept| kept.digest == point.digest) {
            return Ok(self.unchanged(state));
        }
        let policy = effective(state, self.record());
        if point.data_bytes > policy.policy.checkpoint_bytes_max {
            let detail = format!(
                "data is {} bytes; the policy allows {} (checkpoint_bytes_max)",
                point.data_bytes, policy.policy.checkpoint_bytes_max
            );
            return Err(Refusal::invalid(detail));
        }
        grant.begun = grant.begun.or(Some(self.moment));
        grant.checkpoint = Some(Point {
            sealed: point.sealed.clone(),
            digest: point.digest,
            data_bytes: point.data_bytes,
            fence: self.command.fence,
        });
        let mut head = self.with(Stored::InProgress(Arc::new(grant)));
        let row = self.row(RowKind::Checkpointed, None);
        let grown = (size::of_head(&head) + u64::from(row.bytes())).saturating_sub(size::of_head(&self.stored));
        self.admit_bytes(state, &policy, grown)?;
        add_row(state, self.record(), &mut head, row);
        Ok(self.put(state, head))
    }

    fn admit_bytes(&self, state: &impl State, policy: &Effective, grown: u64) -> Result<(), Refusal> {
        for (quotas, level) in [(policy.tenant, None), (policy.operation, Some(self.record().operation))] {
            let counters = state.counters(&self.record().tenant, level);
            if quotas.bytes_max.is_some_and(|max| counters.bytes.saturating_add(grown) > max) {
                return Err(over_quota("bytes_max"));
            }
        }
        Ok(())
    }

    fn complete(
        &self,
        state: &mut impl State,
        outcome: &ProposedOutcome,
        is_refusal: bool,
        finding: Option<hooks::Finding>,
        details: &mut Option<&OutcomeDetails>,
    ) -> Result<Answer, Refusal> {
        if let Stored::Completed(grant, done) = &self.stored.stored
            && !planted!(OutcomeOverwritten)
        {
            if grant.is_same_digest(&done.digest, &outcome.digest) {
                return Ok(self.unchanged(state));
            }
            let note = audit::Note {
                kind: AuditKind::OutcomeImmutable,
                record: Some(self.record().record),
                actor: Some(&self.command.actor),
                detail: None,
            };
            audit::append(state, Some(&self.record().tenant), self.moment.position, self.now(), note);
            let detail = "a different outcome is already recorded for this fence and cannot be changed";
            return Err(Refusal::new(Code::OutcomeImmutable, detail));
        }
        if planted!(LateReportRefused) {
            self.running(state)?;
        }
        let Some(grant) = self.stored.grant() else { return Err(wrong_state(StateWord::Absent)) };
        let (record, head, moment) = (self.record(), &*self.stored, self.moment);
        if hooks::used_old_value(state, record, &head.terms, grant.fence()) {
            return Err(stale());
        }
        match head.terms.role() {
            Role::Call(function) => hooks::check_path(state, record, &head.terms, function, is_refusal, moment.at)?,
            Role::Request(_) => request_outcome::check_result(state, record, &head.terms, is_refusal, moment.at)?,
            Role::Key | Role::Step => {}
        }
        let completion =
            Completion { record, head, grant, outcome, is_refusal, fence: grant.fence(), moment, is_by_other: false };
        let mut head = completion.store(state)?;
        if let Some(added) = details.take() {
            details::label(&mut head, added.labels.as_ref(), &added.search);
            head.terms.edit(|terms| hooks::add_wakes(terms, &added.wakes));
        }
        if let Some(finding) = finding {
            finding.record(state, self.command, &mut head, moment);
        }
        Ok(self.put(state, head))
    }

    fn release(&self, state: &mut impl State, evidence: Option<&Sealed>, is_fenced: bool) -> Result<Answer, Refusal> {
        let is_over = matches!(self.stored.stored, Stored::Completed(..)) && !planted!(ReleaseOfCompleted);
        let Some(grant) = self.stored.grant().filter(|_| !is_over) else {
            return Err(wrong_state(Standing::of(Some(&self.stored), self.now(), state.globals()).word()));
        };
        let terms = &self.stored.terms;
        let waits = matches!(self.option, Some(OwnerOption::Delayed(Delay { is_wait: true, .. }, _)));
        let stays = |recovery: &Recovery| match &terms.steps {
            Some(steps) => self.must_go_on(state, steps, grant) && !planted!(StepsReleased),
            // R77: its counts must last.
            None if terms.items().is_some() => true,
            // Its request may complete without an optional step, which must then be in the queue.
            None if hooks::is_optional_step(state, self.record(), terms, self.now()) => true,
            // R61: a step that waits stays in sight, so that a person can decline it and the function cleans up.
            None if waits && hooks::is_step_of_call(state, self.record(), terms, self.now()) => true,
            // The receipts table speaks for every attempt. Kept open, the step would block its request's refusal.
            None if is_fenced && terms.is_step() && recovery.on_failure == OnFailure::Receipt => false,
            None => (grant.begun_before || recovery.sent_until.is_some()) && !planted!(UnknownReleased),
        };
        if let Some(recovery) = terms.recovery.filter(stays) {
            return match recovery.ending {
                Ending::Released => Ok(self.unchanged(state)),
                // R34: this release lets the step run again, as freeing it would.
                _ if recovery.on_failure == OnFailure::Hold && evidence.is_none() => Err(evidence_missing()),
                _ => Ok(self.release_attempt(state, grant, evidence)),
            };
        }
        let begun = grant.ever_begun() && !terms.is_call();
        if begun && evidence.is_none() {
            return Err(evidence_missing());
        }
        if begun {
            let note = audit::Note {
                kind: AuditKind::Released,
                record: Some(self.record().record),
                actor: Some(&self.command.actor),
                detail: evidence,
            };
            audit::append(state, Some(&self.record().tenant), self.moment.position, self.now(), note);
        }
        if is_fenced {
            receipts::note_none_before(state, self.record(), &self.stored, self.command.fence, self.now());
        }
        let row = self.row(RowKind::Released, evidence);
        let mut head = history::trace(state, self.record(), &self.stored, row, Some(self.command.fence), self.moment);
        hooks::keep_released_step(state, self.record(), &self.stored, &mut head, self.now());
        change(state, self.record(), Some(&self.stored), Some(head), self.now());
        Ok(Answer::Changed(absent()))
    }

    /// R16: the release speaks for this attempt alone. An earlier one, a resolver or a step may have acted, so the record
    /// stays.
    fn release_attempt(&self, state: &mut impl State, grant: &Arc<Grant>, evidence: Option<&Sealed>) -> Answer {
        let why = Indeterminate::new(self.now(), ReasonTag::Owner);
        let mut head = self.with(Stored::Indeterminate(grant.clone(), Box::new(why)));
        head.terms.edit_recovery(|recovery| recovery.ending = Ending::Released);
        add_row(state, self.record(), &mut head, self.row(RowKind::Released, evidence));
        self.put(state, head)
    }

    fn suspend(
        &self,
        state: &mut impl State,
        tag: ReasonTag,
        reason: Option<&Sealed>,
        ending: Ending,
    ) -> Result<Answer, Refusal> {
        let tag = if planted!(EndedSkipsWait) && ending == Ending::Ended { ReasonTag::Owner } else { tag };
        let (grant, before) = match &self.stored.stored {
            Stored::InProgress(grant) => (grant, None),
            // A repeat changes nothing, and a plain suspend cannot cancel the wait of an in-flight one.
            Stored::Indeterminate(_, why) if why.tag == tag || why.tag == ReasonTag::InFlight => {
                return Ok(self.unchanged(state));
            }
            Stored::Indeterminate(grant, why) => (grant, Some(why)),
            Stored::Completed(..) | Stored::Cancelled { .. } | Stored::Trace { .. } | Stored::Reserved { .. } => {
                return Err(wrong_state(Standing::of(Some(&self.stored), self.now(), state.globals()).word()));
            }
        };
        let indeterminate = Indeterminate {
            since: self.now(),
            tag,
            reason: reason.cloned(),
            check_again_at: before.and_then(|before| before.check_again_at),
            investigation: before.and_then(|before| before.investigation.clone()),
        };
        let mut head = self.with(Stored::Indeterminate(grant.clone(), Box::new(indeterminate)));
        head.terms.edit_recovery(|recovery| recovery.ending = ending);
        if let Some(missing) = request_path::replaced(state, &self.record().tenant, &head.terms, self.now()) {
            head.terms.edit(|terms| terms.path.diverged = missing);
        }
        add_row(state, self.record(), &mut head, self.row(RowKind::Suspended, reason));
        Ok(self.put(state, head))
    }

    fn row(&self, kind: RowKind, detail: Option<&Sealed>) -> Row {
        Row::new(kind, self.moment, self.command.fence, Some(&self.command.actor), detail)
    }
}

/// Refuses a fence that is not the current one. Where there is history it is evidence of a possible second effect:
/// noted there, equal ones in one row, and audited once.
fn stale_fence(state: &mut impl State, command: &OwnerCommand, stored: Option<Arc<Head>>, moment: Moment) -> Refusal {
    let Moment { position: at, at: now } = moment;
    let refusal = stale();
    let Some(stored) = stored else { return refusal };
    let record = &command.record;
    let known = (0..stored.rows).find_map(|slot| {
        let row = state.row(record, slot)?;
        (row.kind == RowKind::StaleFence && row.fence == Some(command.fence)).then_some((slot, row))
    });
    if let Some((slot, row)) = known {
        // The same length as before: neither bytes nor indexes change.
        state.put_row(record, slot, Some(Row { moment, count: row.count.saturating_add(1), ..(*row).clone() }));
        return refusal;
    }
    let mut head = (*stored).clone();
    let row = Row::new(RowKind::StaleFence, moment, command.fence, Some(&command.actor), None);
    add_row(state, record, &mut head, row);
    change(state, record, Some(&stored), Some(head), now);
    let note = audit::Note {
        kind: AuditKind::StaleFence,
        record: Some(record.record),
        actor: Some(&command.actor),
        detail: None,
    };
    audit::append(state, Some(&record.tenant), at, now, note);
    refusal
}

fn evidence_missing() -> Refusal {
    Refusal::invalid("evidence is required to release a begun record; describe how you know that there was no effect")
}
