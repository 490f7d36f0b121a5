//! The commands that start a quarantine after a restore or a disk rollback, and that end it.
//!
//! A claim enters at `lost_attempt`.
//! `quarantine` and `losses` say what may be lost, `other_names`, `first_effect` and `receipts` what follows for a request,
//! and `marks` remembers what they need to know. `revocation` repeats what lost writes have revoked,
//! `backup_calls` releases the calls that have lost nothing, and `lost_items` asks about the items of the others.

pub mod backup_calls;
pub(super) mod first_effect;
pub mod losses;
pub(super) mod lost_attempt;
pub mod lost_items;
pub mod marks;
pub mod other_names;
pub mod quarantine;
pub(super) mod receipts;
pub mod revocation;

use std::{borrow::Cow, sync::Arc};

use semel_core::{
    id::{Position, Time},
    refusal::{Code, Refusal},
};

use self::{losses::loss, quarantine::Gap};
use super::{
    admin::audit,
    answers::forbidden,
    call::call_schedule,
    index::change::{load_for_update, rewrite},
    state::State,
};
use crate::data::{
    Answer, AuditKind, Command, Event, Feature, Formed, Globals, Indeterminate, Loss, Noted, Quarantine,
    QuarantineEnded, ReasonTag, Restored, Standing, Stored,
};

/// Records that one command examines. Part of the format: replicas must agree on it.
pub(crate) const RECORDS_MAX: usize = 16_384;

/// The command that quarantines a state which has lost no write up to `kept_until`. A cluster that can't store that time
/// gets the command without it.
pub fn command(globals: &Globals, restored: Restored, kept_until: Option<Time>) -> Command<'static> {
    Command::Restored(Cow::Owned(restored), kept_until.filter(|_| Feature::LostAttempts.is_on(globals)))
}

/// Applies a restore that may have lost writes.
pub(crate) fn apply(
    state: &mut impl State,
    restored: &Restored,
    gap_start: Option<Time>,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    // The entry's sweep and this command have the two positions after the backup's last.
    let kept = if state.globals().quarantine.is_some() { loss(state).kept } else { Position(at.0.saturating_sub(2)) };
    let intact_from = backup_calls::intact_from(state);
    start_anew(state, restored, gap_start, at, now)?;
    if Feature::ReceiptEvidence.is_on(state.globals()) {
        let revocations = revocation::after_loss(loss(state).revocations);
        state.put_last_loss(Loss {
            revocations,
            intact_from,
            ..Loss::new(kept, restored.first_position, state.gap_start())
        });
    }
    Ok(Answer::Done)
}

/// Applies a restore that has lost nothing.
pub(crate) fn apply_move(
    state: &mut impl State,
    restored: &Restored,
    gap_start: Option<Time>,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let before = loss(state);
    start_anew(state, restored, gap_start, at, now)?;
    state.put_last_loss(before);
    Ok(Answer::Done)
}

/// R43: stores the operator's statement, which holds until the next restore with a gap.
pub(crate) fn trust_receipts(
    state: &mut impl State,
    noted: &Noted,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let loss = loss(state);
    if loss.floor == Position(0) {
        return Err(Refusal::new(Code::WrongState, "this cluster has lost no writes; run this after a restore"));
    }
    if !loss.are_receipts_trusted {
        state.put_last_loss(Loss { are_receipts_trusted: true, ..loss });
        let (actor, detail) = (Some(&noted.actor), Some(&noted.detail));
        audit::append(state, None, at, now, audit::Note { kind: AuditKind::Restored, record: None, actor, detail });
    }
    Ok(Answer::Done)
}

/// R65: stores the operator's statement that every lost request is recorded. It too holds until the next such restore.
pub(crate) fn note_all_recorded(
    state: &mut impl State,
    noted: &Noted,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let loss = loss(state);
    if loss.floor == Position(0) || state.globals().quarantine.is_some() {
        return Err(Refusal::new(Code::WrongState, "no quarantine has ended; run this after a restore"));
    }
    if !loss.is_all_recorded {
        state.put_last_loss(Loss { is_all_recorded: true, ..loss });
        let (actor, detail) = (Some(&noted.actor), Some(&noted.detail));
        audit::append(
            state,
            None,
            at,
            now,
            audit::Note { kind: AuditKind::QuarantineEnded, record: None, actor, detail },
        );
    }
    Ok(Answer::Done)
}

/// Starts a quarantine, and makes every earlier fence stale.
fn start_anew(
    state: &mut impl State,
    restored: &Restored,
    gap_start: Option<Time>,
    at: Position,
    now: Time,
) -> Result<(), Refusal> {
    let Some(formed) = state.globals().formed.clone() else { return Err(forbidden()) };
    let least = Position(at.0.saturating_add(formed.limits.restore_position_gap));
    if restored.first_position < least {
        let detail =
            format!("first_position must be at least {least}; check whether the restoring machine's clock is behind");
        return Err(Refusal::new(Code::WrongState, detail));
    }
    let first_position = restored.first_position;
    begin(state, restored, gap_start, now);
    // A running cluster that quarantines itself keeps its retired node ids, and stays read-only if it was.
    let is_new_cluster = restored.cluster_id != formed.cluster_id || !Feature::StrictQuarantine.is_on(state.globals());
    let formed = Formed { cluster_id: restored.cluster_id, ..(*formed).clone() };
    let globals = state.globals_mut();
    globals.position = first_position;
    globals.formed = Some(Arc::new(formed));
    globals.fence_floor = first_position;
    if is_new_cluster {
        globals.retired.clear();
    }
    if is_new_cluster && state.ended().is_some() {
        state.put_ended(None);
    }
    let note = audit::Note { kind: AuditKind::Restored, record: None, actor: Some(&restored.actor), detail: None };
    audit::append(state, None, first_position, now, note);
    Ok(())
}

/// Starts a quarantine. From feature level 5, its gap includes that of a quarantine that is still on.
fn begin(state: &mut impl State, restored: &Restored, gap_start: Option<Time>, now: Time) {
    let mut gap_end = restored.gap_end;
    if Feature::LostAttempts.is_on(state.globals()) {
        let mut start = gap_start.map(|start| start.min(now));
        if let Some(earlier) = Gap::of(state) {
            start = start.zip(earlier.start).map(|(start, earlier)| start.min(earlier));
            gap_end = Some(gap_end.unwrap_or(now).max(earlier.end));
        }
        state.put_gap_start(start);
    }
    state.globals_mut().quarantine = Some(Quarantine { first_position: restored.first_position, since: now, gap_end });
}

pub(crate) fn end_quarantine(
    state: &mut impl State,
    ended: &QuarantineEnded,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let Some(quarantine) = state.globals().quarantine else { return Ok(Answer::Done) };
    // A restore without a gap ends its quarantine in the next command of the same entry: nothing ran after its backup.
    let has_gap = at.0 - 1 != quarantine.first_position.0;
    if has_gap && Feature::StrictQuarantine.is_on(state.globals()) {
        keep_indeterminate(state, quarantine, now)?;
    }
    // The restore can't store this: it runs at the backup's feature level, which may be lower.
    if has_gap && Feature::ReceiptEvidence.is_on(state.globals()) {
        state.put_last_loss(Loss { quarantine: Some(quarantine), ..loss(state) });
    }
    state.globals_mut().quarantine = None;
    if !Feature::KeptGapStart.is_on(state.globals()) {
        state.put_gap_start(None);
    }
    state.note(Event::QuarantineEnded);
    let note = audit::Note { kind: AuditKind::QuarantineEnded, record: None, actor: Some(&ended.actor), detail: None };
    audit::append(state, None, at, now, note);
    Ok(Answer::Done)
}

/// Stores as indeterminate the backup's records that would otherwise return to `in_progress`. They already read as
/// indeterminate, so their versions stay.
///
/// # Errors
/// `unavailable` if there may be more of them. A repeat continues with the rest.
fn keep_indeterminate(state: &mut impl State, quarantine: Quarantine, now: Time) -> Result<(), Refusal> {
    let afterwards = Globals { quarantine: None, ..state.globals().clone() };
    let records = state.in_progress_until(quarantine.since, RECORDS_MAX);
    for record in &records {
        let Some(head) = load_for_update(state, record, now) else { continue };
        if let Standing::InProgress { grant, .. } = Standing::of(Some(&head), now, &afterwards)
            && grant.granted.position < quarantine.first_position
        {
            let why = Indeterminate::new(quarantine.since, ReasonTag::Restored);
            let new = head.moved_to(head.version, Stored::Indeterminate(grant.clone(), Box::new(why)));
            rewrite(state, record, &head, new, now);
            call_schedule::schedule(state, record, now);
        }
    }
    if records.len() < RECORDS_MAX {
        return Ok(());
    }
    let detail = "the backup has more records in progress than one call can mark as indeterminate; \
                  repeat `semel cluster end-quarantine` until it succeeds";
    Err(Refusal::new(Code::Unavailable, detail))
}
