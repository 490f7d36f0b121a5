//! Writes a head together with its deadline entry, its since entry and its counters, so that R8 and R12 hold by
//! construction. Rules write through `change`, which also updates related records.
//!
//! `history`, `search`, `reservation`, `linked` and `queue` store the rows beside a head. `sweep` and `expiry` act on deadlines.
//!
//! # Rules
//!
//! - R8 The counters of a tenant and of an operation always equal a recount of their records. A claim is checked
//!   against them when it is applied, and not when it is proposed, so two claims can't both take the last place of a
//!   quota.
//! - R12 A head that will change with time has exactly one entry in the deadline index, at the time of that change, so
//!   the sweep finds what is due without reading other records. That time is the end of a running lease, of a stored
//!   outcome's replay window, of the evidence window or of a trace, or the next check of a finished item. If a stop has
//!   lengthened it (R94), the entry moves to the head's `recheck_at`. An indeterminate record has no entry, and neither
//!   has a lapsed `retake` lease, because only a command ends those.

pub(super) mod change;
pub(crate) mod expiry;
pub(super) mod history;
pub(super) mod linked;
pub mod queue;
pub(super) mod reservation;
pub mod search;
pub(crate) mod sweep;

use std::sync::Arc;

use semel_core::{
    id::{Position, Time},
    planted,
};

use super::state::State;
use crate::{
    codec::size,
    data::{
        Counters, Deadline, DeadlineKind, Event, Head, LapseRule, QUEUE, RecordRef, SinceList, Standing, StateWord,
        Stored,
    },
};

/// What the indexes and counters hold for a head.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Indexed {
    pub deadline: Option<(Time, Deadline)>,
    pub since: Option<(SinceList, Time)>,
    pub counts: Counters,
    /// R61: whether it counts as a waiting call.
    pub is_waiting_call: bool,
}

impl Indexed {
    /// What it adds to the counters of [`QUEUE`] alone, whose `records` are the tenant's waiting calls.
    pub(crate) fn waiting(self) -> Counters {
        Counters { records: self.is_waiting_call.into(), ..Counters::default() }
    }
}

/// The index entries of a head. `swept`: whether a sweep has written down the lapse of its lease.
#[inline]
pub(crate) fn indexed(head: &Head, swept: bool) -> Indexed {
    let bytes = size::of_head(head);
    let deadline = |at: Time, kind, then, since| {
        Some((at, Deadline { kind, then, since, bytes, has_body: head.has_body(), rows: head.rows }))
    };
    let end = |until: Time| until.max(head.recheck_at);
    let counts = Counters { records: 1, bytes, ..Counters::default() };
    match &head.stored {
        Stored::InProgress(grant) => {
            let (at, granted) = (grant.deadline, grant.granted.at);
            let owned = Indexed {
                since: Some((SinceList::InProgress, granted)),
                counts: Counters { in_progress: 1, ..counts },
                ..Indexed::default()
            };
            let evidence_end = grant.staged_evidence_end();
            // Without a window the lapse and the end of the evidence are one, and so is their entry.
            let swept = swept || (grant.begun.is_none() && evidence_end == at);
            match (grant.begun.is_some(), grant.on_lapse, swept) {
                (false, _, false) => {
                    Indexed { deadline: deadline(at, DeadlineKind::LeaseStaged, evidence_end, granted), ..owned }
                }
                (false, _, true) => Indexed {
                    deadline: deadline(evidence_end, DeadlineKind::StagedEvidence, evidence_end, granted),
                    ..owned
                },
                (true, LapseRule::Hold, false) => {
                    Indexed { deadline: deadline(at, DeadlineKind::LeaseHold, at, granted), ..owned }
                }
                (true, LapseRule::Hold, true) => Indexed {
                    since: Some((SinceList::Indeterminate, at)),
                    counts: Counters { indeterminate: 1, ..counts },
                    ..Indexed::default()
                },
                (true, LapseRule::Retake, false) => {
                    Indexed { deadline: deadline(at, DeadlineKind::LeaseRetake, at, granted), ..owned }
                }
                (true, LapseRule::Retake, true) => owned,
            }
        }
        Stored::Indeterminate(_, why) => Indexed {
            deadline: None,
            since: Some((SinceList::Indeterminate, head.terms.waits_until.unwrap_or(why.since))),
            counts: Counters { indeterminate: head.terms.waits_until.is_none().into(), ..counts },
            is_waiting_call: head.terms.waits_until.is_some() && head.terms.is_call(),
        },
        Stored::Completed(_, done) if let Some(item) = head.terms.item() => {
            let deadline = deadline(item.recheck_at(), DeadlineKind::Replay, done.evidence_until, Time(0));
            Indexed { deadline, counts, ..Indexed::default() }
        }
        Stored::Completed(grant, done) if grant.is_compact() => {
            // Times that the sweep doesn't need are zero, which takes one byte instead of nine.
            let deadline = if done.outcome.is_some() && done.replay_until < done.evidence_until {
                deadline(done.replay_until, DeadlineKind::Replay, done.evidence_until, Time(0))
            } else {
                deadline(end(done.evidence_until), DeadlineKind::Evidence, Time(0), Time(0))
            };
            Indexed { deadline, counts, ..Indexed::default() }
        }
        Stored::Completed(_, done) => {
            let until = end(done.evidence_until);
            Indexed {
                deadline: deadline(until, DeadlineKind::Evidence, until, done.completed.at),
                counts,
                ..Indexed::default()
            }
        }
        Stored::Cancelled { until, .. } => Indexed {
            deadline: deadline(end(*until), DeadlineKind::Evidence, Time(0), Time(0)),
            counts,
            ..Indexed::default()
        },
        Stored::Trace { until, .. } | Stored::Reserved { until, .. } => Indexed {
            deadline: deadline(end(*until), DeadlineKind::Trace, *until, *until),
            counts: Counters { bytes, ..Counters::default() },
            ..Indexed::default()
        },
    }
}

/// Whether a sweep has written down the lapse of this head's lease.
pub(crate) fn is_swept(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> bool {
    match &head.stored {
        Stored::InProgress(grant) => now >= grant.deadline && !state.has_deadline(grant.deadline, record),
        _ => false,
    }
}

/// Writes or removes a head, updates its index entries, and tells watchers.
pub(crate) fn write(
    state: &mut impl State,
    record: &RecordRef,
    old: Option<&Arc<Head>>,
    new: Option<Head>,
    now: Time,
) -> Option<Arc<Head>> {
    let swept = old.is_some_and(|head| is_swept(state, record, head, now));
    let before = old.map_or(Indexed::default(), |head| indexed(head, swept));
    let same_lease = match (old.map(|head| &head.stored), new.as_ref().map(|head| &head.stored)) {
        (Some(Stored::InProgress(old)), Some(Stored::InProgress(new))) => {
            old.granted == new.granted && old.deadline == new.deadline && old.begun.is_some() == new.begun.is_some()
        }
        _ => false,
    };
    let after = new.as_ref().map_or(Indexed::default(), |head| indexed(head, swept && same_lease));
    reindex(state, record, before, after, None);
    if old.is_some_and(|head| head.has_body()) && !new.as_ref().is_some_and(Head::has_body) {
        state.put_body(record, None);
    }
    let word = |head: Option<&Head>| Standing::of(head, now, state.globals()).word();
    let (was, is) = (word(old.map(|head| &**head)), word(new.as_ref()));
    if is == StateWord::Indeterminate {
        state.note(Event::Indeterminate(record.clone()));
    } else if let Some(old) = old.filter(|_| was == StateWord::Indeterminate) {
        state.note(Event::Gone(record.clone(), old.id.clone(), is));
    }
    let new = new.map(Arc::new);
    state.save(record, new.clone());
    new
}

/// Moves the index entries and the counters from `before` to `after`; `swept` where a sweep writes down a lapse.
pub(crate) fn reindex(
    state: &mut impl State,
    record: &RecordRef,
    before: Indexed,
    after: Indexed,
    swept: Option<Position>,
) {
    if before.deadline != after.deadline {
        let place = |index: &Indexed| index.deadline.map(|(at, _)| at);
        if let Some(at) = place(&before).filter(|_| place(&before) != place(&after) && !planted!(OldDeadlineLeft)) {
            state.put_deadline(at, record, None, false);
        }
        if let Some((at, deadline)) = after.deadline {
            state.put_deadline(at, record, Some(deadline), place(&before) != Some(at));
        }
    }
    if before.since != after.since {
        if let Some((list, at)) = before.since {
            state.put_since(list, at, record, None);
        }
        if let Some((list, at)) = after.since {
            state.put_since(list, at, record, Some(swept.unwrap_or_default()));
        }
    }
    count(state, record, after.counts, before.counts);
    if before.is_waiting_call != after.is_waiting_call {
        state.count_level(&record.tenant, Some(QUEUE), after.waiting(), before.waiting());
    }
}

/// Changes the counters of the tenant, of the operation and of all.
fn count(state: &mut impl State, record: &RecordRef, more: Counters, less: Counters) {
    if more == less || planted!(QuotaNotReturned) && more.records < less.records {
        return;
    }
    state.count(record, more, less);
    let total = &mut state.globals_mut().total;
    *total = total.changed(more, less);
}
