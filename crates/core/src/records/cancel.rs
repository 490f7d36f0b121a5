//! Cancellation (feature level 6, invariants R36 and R37).
//!
//! A cancellation travels as a claim that lists the key's names and asks for no grant. Where nothing may have acted
//! under any of them, it stores a tombstone that matches every request. Otherwise it changes nothing.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{
    answer::Answer,
    apply::effective,
    audit, bundle,
    change::{add_row, change},
    claim::{Request, past_attempt},
    clocks::Clocks,
    command::{Fingerprints, KeyedDigest, LapseRule, RecordRef, Sealed},
    compact, extension,
    former::{Identities, Identity, Name, Reservation},
    late_report, owner, quarantine, quota,
    record::{Completed, Grant, Head, Moment, Row, RowKind, Standing, Stored, VerdictWord},
    recovery::{Extras, Terms},
    state::{AuditKind, State},
};
use crate::{id::Time, refusal::Refusal};

/// What a cancellation adds to its claim.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Cancellation {
    /// Who cancels. Unlike the claim's own actor, this is never part of a bundle.
    pub actor: Sealed,
    /// Why, for the history and the audit log.
    pub evidence: Sealed,
}

/// What has become of a key, under all of its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// No request has it.
    Unknown,
    /// This record has it, and has not begun.
    Staged(RecordRef),
    /// No record has it, but a restore may have lost one.
    Lost,
    /// This record has or may have had an effect, or is cancelled.
    Recorded(RecordRef),
}

/// Whether this is the grant of a cancelled key.
#[inline]
pub fn is_cancelled(grant: &Grant) -> bool {
    grant.labels.as_ref().is_some_and(extension::has_extras) && Terms::of(grant).extras.is_cancelled
}

fn names(request: Request<'_>) -> impl Iterator<Item = RecordRef> {
    let (own, all) = (&request.claim.record, &request.options.identities.all);
    let others = all.iter().map(|identity| identity.name.within(&own.tenant));
    std::iter::once(own.clone()).chain(others.filter(move |name| name != own))
}

/// The records that the names have or point to.
fn records(state: &impl State, request: Request<'_>, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    let mut all: Vec<(RecordRef, Arc<Head>)> = Vec::new();
    for name in names(request) {
        let Some(head) = late_report::read(state, &name, now) else { continue };
        let holders = Reservation::of(&head).unwrap_or_default().holders(state, &name, now);
        for (record, head) in holders.into_iter().chain([(name, head)]) {
            let exists = Standing::of(Some(&head), now, state.globals()).present().is_some();
            if exists && all.iter().all(|(known, _)| *known != record) {
                all.push((record, head));
            }
        }
    }
    all
}

/// Reads what has become of the key that a request names. Its fingerprints don't matter.
pub fn fate(state: &impl State, request: Request<'_>, now: Time) -> Fate {
    let (mut cancelled, mut staged) = (None, None);
    for (record, head) in records(state, request, now) {
        match Standing::of(Some(&head), now, state.globals()) {
            Standing::InProgress { grant, .. } if !grant.ever_begun() || planted!(BegunCancelled) => {
                staged = Some(record);
            }
            Standing::Completed { grant, .. } if is_cancelled(grant) => cancelled = Some(record),
            _ => return Fate::Recorded(record),
        }
    }
    let may_be_lost = |name| quarantine::gap_for(state, request, state.head(&name).as_deref(), now).is_some();
    match (staged, cancelled) {
        (Some(record), _) => Fate::Staged(record),
        (None, Some(record)) => Fate::Recorded(record),
        (None, None) if names(request).all(may_be_lost) => Fate::Lost,
        (None, None) => Fate::Unknown,
    }
}

/// Whether every name is blocked already. An earlier cancellation may have listed fewer.
pub fn covers_all_names(state: &impl State, request: Request<'_>, now: Time) -> bool {
    names(request).all(|name| {
        late_report::read(state, &name, now).is_some_and(|head| match Reservation::of(&head) {
            Some(reservation) => !reservation.holders(state, &name, now).is_empty(),
            None => Standing::of(Some(&head), now, state.globals()).present().is_some(),
        })
    })
}

/// Cancels the key, unless something may have acted under it. The caller reads its fate afterwards.
pub(super) fn apply(
    state: &mut impl State,
    request: Request<'_>,
    by: &Cancellation,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (own, now) = (&request.claim.record, moment.at);
    let is_cancelled_at =
        |record| state.head(record).is_some_and(|head| head.grant().is_some_and(|it| is_cancelled(it)));
    match &fate(state, request, now) {
        Fate::Unknown | Fate::Staged(_) => {}
        Fate::Recorded(record) if is_cancelled_at(record) && !covers_all_names(state, request, now) => {}
        Fate::Recorded(_) | Fate::Lost => return Ok(Answer::Done),
    }
    let evidence_s = names(request).map(|name| effective(state, &name).windows_s(None, None).1).max().unwrap_or(0);
    if evidence_s == 0 {
        return Err(Refusal::invalid("the policy keeps no record, so a key can't stay cancelled; raise evidence_s"));
    }
    let (head, policy) = (late_report::write_down(state, own, now), effective(state, own));
    quota::admit(state, request, head, &policy, moment)?;

    let row = Row {
        kind: RowKind::Resolved,
        moment,
        fence: None,
        actor: Some(by.actor.clone()),
        detail: Some(by.evidence.clone()),
        count: 1,
        verdict: Some(VerdictWord::NoEffect),
        attempt: None,
    };
    // A staged record under another name loses its owner, and that name then points here like those that were listed.
    let mut all: Vec<Identity> = names(request).map(|name| Identity::current(&name)).collect();
    for (record, head) in records(state, request, now) {
        if record != *own && matches!(head.stored, Stored::InProgress(_)) {
            let freed = owner::trace(state, &record, &head, row.clone(), None, moment);
            change(state, &record, Some(&head), Some(freed), now);
            if all.iter().all(|known| known.name != Name::of(&record)) {
                all.push(Identity::current(&record));
            }
        }
    }
    let grant = grant(request, by, evidence_s, moment);
    store(state, request, &grant, row, moment);
    if !planted!(CancelledNameOnly) {
        Identities { all, ..Identities::default() }.reserve(state, request.claim, None, &grant, moment);
    }
    let note = audit::Note {
        kind: AuditKind::Resolved,
        record: Some(own.record),
        actor: Some(&by.actor),
        detail: Some(&by.evidence),
    };
    audit::append(state, Some(&own.tenant), moment.position, now, note);
    Ok(Answer::Done)
}

/// A grant to nobody: its attempt is 0, so no fence matches it.
fn grant(Request { claim, .. }: Request<'_>, by: &Cancellation, evidence_s: u32, moment: Moment) -> Grant {
    let terms = Terms { extras: Extras { is_cancelled: true, ..Extras::default() }, ..Terms::default() };
    let Fingerprints { keyed, sealed } = &claim.fingerprints;
    Grant {
        granted: moment,
        attempt: 0,
        attempt_id: claim.attempt_id,
        fingerprints: Fingerprints { keyed: keyed.clone(), sealed: bundle::resolve(sealed, &claim.id).clone() },
        labels: terms.attach(None),
        lease_ms: 0,
        deadline: moment.at,
        on_lapse: LapseRule::Hold,
        replay_s_wanted: None,
        evidence_s_wanted: None,
        replay_s: evidence_s,
        evidence_s,
        begun: None,
        begun_before: false,
        checkpoint: None,
        actor: by.actor.clone(),
    }
}

/// Stores the tombstone. It reads as forgotten within its replay window, which `run_as_new` never runs again.
fn store(state: &mut impl State, Request { claim, .. }: Request<'_>, grant: &Grant, row: Row, moment: Moment) {
    let (record, now) = (&claim.record, moment.at);
    let until = now.plus_ms(Clocks::of(state).certain_lag_ms()).plus_s(grant.evidence_s);
    let done = Completed {
        completed: moment,
        lapsed_at: None,
        by_verdict: true,
        outcome: None,
        digest: KeyedDigest::default(),
        body_bytes: 0,
        replay_until: until,
        evidence_until: until,
        forgotten: Some(now),
    };
    let mut new = Head {
        id: claim.id.clone(),
        version: moment.position,
        cleared: moment.position,
        rows: 0,
        row_bytes: 0,
        resolves: Vec::new(),
        stored: compact::stored(grant, done),
    };
    let old = state.head(record);
    match old.as_deref() {
        Some(past) if !matches!(Standing::of(Some(past), now, state.globals()), Standing::Absent { trace: None }) => {
            (new.rows, new.row_bytes, new.resolves) = (past.rows, past.row_bytes, past.resolves.clone());
            if let Some(row) = past_attempt(past, now).filter(|_| matches!(past.stored, Stored::InProgress(_))) {
                add_row(state, record, &mut new, row);
            }
        }
        _ => (0..old.as_ref().map_or(0, |old| old.rows)).for_each(|slot| state.put_row(record, slot, None)),
    }
    add_row(state, record, &mut new, row);
    change(state, record, old.as_ref(), Some(new), now);
}
