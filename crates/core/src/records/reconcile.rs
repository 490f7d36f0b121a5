//! Reconciling: investigate, resolve, forget. None of them blocks an owner.

use std::sync::Arc;

use super::{
    answer::{Answer, Changed},
    apply::{effective, open_tenant},
    audit, cancel,
    change::{add_row, change, merge_row},
    clocks::Clocks,
    command::{Forget, Investigate, KeyedDigest, RecordRef, Resolve, Sealed, TOMBSTONE_LEVEL, Verdict},
    completion::Completion,
    extension::Slot,
    late_report,
    owner::{absent, changed, trace, wrong_state},
    quarantine,
    record::{
        Completed, Grant, Head, Indeterminate, Investigation, Moment, ReasonTag, Resolved, Row, RowKind, Standing,
        StateWord, Stored, VerdictWord,
    },
    recovery::{self, RECOVERY_LEVEL, Recovery, ResolverOptions, Terms},
    search,
    state::{AuditKind, Globals, State},
    steps::{self, Steps, WHILE_OPEN},
};
use crate::{
    id::{Fence, Position, Time},
    refusal::{Code, Refusal},
};

fn not_found() -> Refusal {
    Refusal::new(Code::NotFound, "record not found; check the tenant, principal, operation and key")
}

/// A record that a reconciler may settle: indeterminate (stored so, or derived from its times) or abandoned.
struct Found {
    stored: Arc<Head>,
    grant: Arc<Grant>,
    doubt: Indeterminate,
    is_abandoned: bool,
}

impl Found {
    /// The head at a new version, still unsettled. An abandoned record stays in progress, so a retry can take it over.
    fn unsettled(&self, at: Position, doubt: Indeterminate) -> Head {
        let grant = self.grant.clone();
        let stored =
            if self.is_abandoned { Stored::InProgress(grant) } else { Stored::Indeterminate((grant, Box::new(doubt))) };
        self.stored.moved_to(at, stored)
    }
}

fn unsettled(state: &mut impl State, record: &RecordRef, by: &KeyedDigest, now: Time) -> Result<Found, Refusal> {
    let stored = late_report::write_down(state, record, now).ok_or_else(not_found)?;
    let standing = Standing::of(Some(&stored), now, state.globals());
    let is_abandoned = standing.is_abandoned(state.globals());
    let derived = |since, tag| Indeterminate { since, tag, reason: None, check_again_at: None, investigation: None };
    let (grant, doubt) = match standing {
        Standing::Absent { .. } => return Err(not_found()),
        Standing::Indeterminate { grant, since, tag, stored, .. } => {
            (grant.clone(), stored.cloned().unwrap_or(derived(since, tag)))
        }
        Standing::InProgress { grant, .. } if is_abandoned => {
            (grant.clone(), derived(grant.deadline, ReasonTag::LeaseLapsed))
        }
        other => return Err(wrong_state(other.word())),
    };
    let holds = |other: &Investigation| now < other.deadline && other.by.digest != *by;
    if doubt.investigation.as_ref().is_some_and(holds) && !planted!(InvestigationIgnored) {
        let detail = "another actor is investigating the record; retry after that investigation ends";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(Found { stored, grant, doubt, is_abandoned })
}

fn same_version(found: &Head, wanted: Position) -> Result<(), Refusal> {
    if found.version == wanted || planted!(ResolveWithoutVersion) {
        return Ok(());
    }
    let detail = format!("the record is now at version {}; read it again before deciding", found.version);
    Err(Refusal::new(Code::VersionChanged, detail))
}

/// Applies an investigation.
pub(super) fn investigate(
    state: &mut impl State,
    command: &Investigate,
    slot: &Slot,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    open_tenant(state, &command.record.tenant)?;
    let mut found = unsettled(state, &command.record, &command.by.digest, now)?;
    let (options, by) = ResolverOptions::split(slot, &command.by);
    options.check_service(&found.grant)?;
    if let Some(version) = command.version {
        same_version(&found.stored, version)?;
    }
    let limits = state.globals().formed.as_ref().map(|formed| formed.limits.clone()).unwrap_or_default();
    let lease_ms = effective(state, &command.record).lease_ms(command.lease_ms, &limits);
    let running = found.doubt.investigation.as_ref().map_or(now, |own| own.deadline);
    let deadline = running.max(now.plus_ms(u64::from(lease_ms)));
    let row = row(RowKind::Investigated, at, now, Some(found.grant.fence()), &by.actor, None);
    found.doubt.investigation = Some(Investigation { by, deadline });
    let resend_until = || recovery::outlook(state, &command.record, &found.stored, now)?.resend_until;
    if options.resend && resend_until().is_some_and(|until| now < until) {
        found.grant =
            Recovery::update(&found.grant, |recovery| recovery.sent_until = recovery.sent_until.max(Some(deadline)));
    }
    let mut head = found.unsettled(at, found.doubt.clone());
    add_question(state, &command.record, &mut head, row, &options);
    match change(state, &command.record, Some(&found.stored), Some(head), now) {
        Some(head) => Ok(Answer::Investigated(head)),
        None => Err(not_found()),
    }
}

/// Adds a row that settles nothing, and returns whether it repeats an earlier one. An automatic resolver's rows carry
/// no fence and are merged, so that they neither push the cause out of the history nor replace a person's notes.
fn add_question(state: &mut impl State, record: &RecordRef, head: &mut Head, row: Row, by: &ResolverOptions) -> bool {
    if by.is_automatic() {
        return merge_row(state, record, head, Row { fence: None, ..row });
    }
    add_row(state, record, head, row);
    false
}

/// Applies a verdict.
pub(super) fn resolve(
    state: &mut impl State,
    command: &Resolve,
    slot: &Slot,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    open_tenant(state, &command.record.tenant)?;
    if let Some(first) = known_request(state, command, now) {
        return Ok(Answer::Changed(first));
    }
    let found = unsettled(state, &command.record, &command.by.digest, now)?;
    let (options, by) = ResolverOptions::split(slot, &command.by);
    options.check_service(&found.grant)?;
    same_version(&found.stored, command.version)?;
    let moment = Moment { position: at, at: now };
    let word = match &command.verdict {
        Verdict::Completed(_) => VerdictWord::Completed,
        Verdict::NoEffect(()) => VerdictWord::NoEffect,
        Verdict::Unknown(_) => VerdictWord::Unknown,
    };
    let row = Row {
        verdict: Some(word),
        ..row(RowKind::Resolved, at, now, Some(found.grant.fence()), &by.actor, Some(command.evidence.clone()))
    };
    let mut head = match &command.verdict {
        Verdict::Completed(outcome) => {
            let (record, head, grant) = (&command.record, &*found.stored, &found.grant);
            let completion =
                Completion { record, head, grant, outcome, fence: grant.fence(), moment, is_by_other: true };
            Head { cleared: at, ..completion.store(state)? }
        }
        Verdict::NoEffect(()) => {
            // R31. With an empty list, a person may still vouch for the steps that a restore may have lost.
            if Steps::of(&found.grant).is_some_and(|steps| !steps.started.is_empty() || options.is_automatic())
                && !planted!(StepsResolvedAway)
            {
                let detail = "a step of this request may have taken effect, so the key can't be freed; run the request \
                              again to finish it, or resolve its steps";
                return Err(Refusal::new(Code::WrongState, detail));
            }
            steps::check_runs_again(state, &command.record, &Terms::of(&found.grant), now)?;
            if (options.is_automatic() || options.basis.is_some())
                && quarantine::may_have_run_elsewhere(state, &command.record, &found.stored, false, now)
            {
                let detail = "before the restore, this request may have run under another name or key, which a look-up \
                     by its downstream key would miss; search by the request's content, and resolve the record by hand";
                return Err(Refusal::new(Code::WrongState, detail));
            }
            if !options.has_fenced_owners(&found.grant)? {
                owner_is_out(owner_may_act_ms(state, &command.record, &found.stored, now))?;
            }
            let freed = trace(state, &command.record, &found.stored, row.clone(), None, moment);
            if cancel::is_barred(&found.grant) { cancel::finish(state, freed, &found.grant, moment) } else { freed }
        }
        Verdict::Unknown(check_again_at) => {
            let doubt =
                Indeterminate { check_again_at: Some(*check_again_at), investigation: None, ..found.doubt.clone() };
            found.unsettled(at, doubt)
        }
    };
    let mut is_repeat = false;
    match word {
        VerdictWord::Completed => add_row(state, &command.record, &mut head, row),
        VerdictWord::Unknown => is_repeat = add_question(state, &command.record, &mut head, row, &options),
        VerdictWord::NoEffect => {}
    }
    let kept = state.globals().formed.as_ref().map_or(1, |formed| usize::from(formed.limits.resolves_kept.max(1)));
    let to = Standing::of(Some(&head), now, state.globals()).word();
    head.resolves.push(Resolved { request_id: command.request_id, state: to, version: at });
    let surplus = head.resolves.len().saturating_sub(kept);
    head.resolves.drain(..surplus);
    let head = change(state, &command.record, Some(&found.stored), Some(head), now);
    let note = audit::Note {
        kind: AuditKind::Resolved,
        record: Some(command.record.record),
        actor: Some(&by.actor),
        detail: Some(&command.evidence),
    };
    if !is_repeat {
        audit::append(state, Some(&command.record.tenant), at, now, note);
    }
    Ok(Answer::Changed(changed(head.as_deref(), now, state)))
}

/// The first answer of a request that is known, also where its verdict left the record absent.
fn known_request(state: &impl State, command: &Resolve, now: Time) -> Option<Changed> {
    let head = late_report::read(state, &command.record, now)?;
    if matches!(Standing::of(Some(&head), now, state.globals()), Standing::Absent { trace: None }) {
        return None;
    }
    let is_it = |known: &&Resolved| known.request_id == command.request_id && !planted!(RequestIdIgnored);
    let known = head.resolves.iter().find(is_it)?;
    let version = (known.state != StateWord::Absent).then_some(known.version);
    Some(Changed { state: known.state, version, ..absent() })
}

/// How long the owner of this head may still cause an effect. `no_effect` is accepted only at 0.
pub fn owner_may_act_ms(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> u64 {
    // R19: earlier attempts and a resolver's resend count too.
    let by_others = head.grant().and_then(|grant| Some(at_the_latest(state, grant, Recovery::of(grant)?.sent_until?)));
    let effect_ms = u64::from(effective(state, record).policy.effect_ms_max);
    last_sent(state, head, now).max(by_others).map_or(0, |at| at.plus_ms(effect_ms).since_ms(now))
}

/// During a quarantine: the time of the restore, if this head comes from the backup.
pub(super) fn restored_at(globals: &Globals, head: &Head) -> Option<Time> {
    let doubt = globals.doubt?;
    let is_from_backup = head.grant()?.granted.position < doubt.first_position;
    (is_from_backup && globals.has_level(TOMBSTONE_LEVEL)).then_some(doubt.since)
}

/// R21: when the lease of an owner in the lost cluster ends, if this head may have had one. Its lease is taken to be as
/// long as this one's, and renewed just before the loss.
fn lost_lease_end(globals: &Globals, head: &Head) -> Option<Time> {
    let (doubt, grant) = (globals.doubt?, head.grant()?);
    let may_be_lost = grant.attempt == 0 || grant.granted.position < doubt.first_position;
    let lease_end = doubt.gap_end.unwrap_or(doubt.since).plus_ms(u64::from(grant.lease_ms));
    (may_be_lost && globals.has_level(RECOVERY_LEVEL)).then_some(lease_end)
}

/// The last time at which the owner of this head may have sent something. None: nothing of it is in flight.
pub(super) fn last_sent(state: &impl State, head: &Head, now: Time) -> Option<Time> {
    let globals = state.globals();
    // Whatever the backup says of a record, the lost cluster may have freed it and run it again.
    let restored_at = restored_at(globals, head);
    let last_sent = match Standing::of(Some(head), now, globals) {
        Standing::Absent { .. } | Standing::Completed { .. } => return None,
        Standing::InProgress { grant, .. } => grant.deadline,
        Standing::Indeterminate { grant, since, tag, .. } => match tag {
            ReasonTag::Owner if restored_at.is_none() => return None,
            ReasonTag::Owner | ReasonTag::InFlight => since,
            ReasonTag::LeaseLapsed => grant.deadline,
            ReasonTag::Restored if grant.attempt == 0 && globals.has_level(RECOVERY_LEVEL) => grant.deadline,
            ReasonTag::Restored if grant.attempt == 0 => since,
            // The lease may have been renewed after the backup, up to the restore.
            ReasonTag::Restored => grant.deadline.max(globals.doubt.map_or(since, |doubt| doubt.since)),
        },
    };
    let last_sent = Some(last_sent).max(restored_at).max(lost_lease_end(globals, head))?;
    Some(at_the_latest(state, head.grant()?, last_sent))
}

/// R27: the end of a lease, or a time within it, moved by what cluster time may have gained since the lease began.
fn at_the_latest(state: &impl State, grant: &Grant, sent: Time) -> Time {
    sent.plus_ms(Clocks::of(state).overcounted_ms(Time(sent.0.saturating_sub(grant.lease_ms.into()))))
}

/// Rejects `no_effect` while the owner may still act.
fn owner_is_out(wait_ms: u64) -> Result<(), Refusal> {
    if wait_ms == 0 || planted!(NoEffectTooEarly) {
        return Ok(());
    }
    let detail = "the owner's request may still take effect; wait for retry_after_ms, then check again \
             whether it happened";
    Err(Refusal::new(Code::OwnerMayAct, detail).retry_after_ms(wait_ms))
}

/// Applies a forget.
pub(super) fn forget(state: &mut impl State, command: &Forget, at: Position, now: Time) -> Result<Answer, Refusal> {
    open_tenant(state, &command.record.tenant)?;
    let stored = late_report::write_down(state, &command.record, now).ok_or_else(not_found)?;
    let (grant, done) = match Standing::of(Some(&stored), now, state.globals()) {
        Standing::Absent { .. } => return Err(not_found()),
        Standing::Completed { done, .. } if done.replay_until >= WHILE_OPEN => {
            let detail = "this step's request is still open and needs its result; finish the request, and forget that";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        // The first forget of an expired record is audited too, whether or not the sweep has deleted its outcome.
        Standing::Completed { grant, done, .. }
            if done.outcome.is_some() || (grant.is_compact() && done.forgotten.is_none()) =>
        {
            (grant.clone(), done.clone())
        }
        Standing::Completed { .. } => return Ok(Answer::Changed(changed(Some(&stored), now, state))),
        other => return Err(wrong_state(other.word())),
    };
    let row = row(RowKind::Forgotten, at, now, Some(grant.fence()), &command.actor, command.reason.clone());
    let early = now < done.replay_until;
    let done = Completed { outcome: None, forgotten: (early || grant.is_compact()).then_some(now), ..done };
    let stored_anew = Stored::Completed((search::erased(&grant), Box::new(done)));
    let mut head = Head { version: if early { at } else { stored.version }, stored: stored_anew, ..(*stored).clone() };
    if early {
        add_row(state, &command.record, &mut head, row);
    }
    let head = change(state, &command.record, Some(&stored), Some(head), now);
    let note = audit::Note {
        kind: AuditKind::Forgotten,
        record: Some(command.record.record),
        actor: Some(&command.actor),
        detail: command.reason.as_ref(),
    };
    audit::append(state, Some(&command.record.tenant), at, now, note);
    Ok(Answer::Changed(changed(head.as_deref(), now, state)))
}

/// Erases an outcome in a state that is being restored, and returns whether there was one. Unlike [`Forget`] it needs
/// no keys, because it writes no history or audit row.
pub fn erase_outcome(state: &mut impl State, record: &RecordRef) -> bool {
    let (now, Some(old)) = (state.globals().time, state.head(record)) else { return false };
    // The erased outcome may be one that still waits in this state.
    let waited = late_report::completed_by_waiting(state.globals(), &old, Moment { position: old.version, at: now });
    let Stored::Completed((grant, done)) = &waited.as_ref().unwrap_or(&old).stored else { return false };
    let erased = search::erased(grant);
    if done.outcome.is_none() && erased == *grant {
        return false;
    }
    let done = Completed { outcome: None, forgotten: Some(now), ..(**done).clone() };
    let head = Head { stored: Stored::Completed((erased, Box::new(done))), ..(*old).clone() };
    change(state, record, Some(&old), Some(head), now);
    true
}

fn row(kind: RowKind, at: Position, now: Time, fence: Option<Fence>, actor: &Sealed, detail: Option<Sealed>) -> Row {
    Row {
        kind,
        moment: Moment { position: at, at: now },
        fence,
        actor: Some(actor.clone()),
        detail,
        count: 1,
        verdict: None,
        attempt: None,
    }
}
