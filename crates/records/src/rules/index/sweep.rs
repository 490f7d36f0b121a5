//! The expiry sweep: processes the deadline index, oldest first, and changes nothing that a caller can see. It reads a
//! head to record a lapsed lease and to delete an outcome or a trace. Before it deletes a whole record, it reads that only
//! if the cluster was ever stopped (R94). It also trims expired rows from audit chains, for which it reads the row after
//! the last one that it removes.

use std::sync::Arc;

use semel_core::id::{Position, Time};

use super::{Indexed, change::load_for_update, expiry, queue::QUEUE, reindex, reservation, search};
use crate::{
    data::{Counters, Deadline, DeadlineKind, Event, Head, RecordRef, SinceList, StateWord},
    rules::{
        admin::{audit, closing},
        call::call_schedule,
        replay::migration,
        state::State,
    },
};

/// Writes down what is due at `now`, at most the limit of one sweep.
pub(crate) fn sweep(state: &mut impl State, at: Position, now: Time) {
    let Some(max) = state.globals().formed.as_ref().map(|formed| formed.limits.swept_per_entry_max) else { return };
    let found = state.due(now, max as usize);
    // What may go beyond one for each entry that is due: rows of audit chains.
    let mut left = max as usize - found.len();
    let (mut migration, mut calls, mut items) = (None, Vec::new(), Vec::new());
    for (due, record, deadline) in found {
        if deadline.kind == DeadlineKind::Audit {
            left -= audit::trim(state, &record.tenant, due, now, 1 + left).saturating_sub(1);
        } else if deadline.kind == DeadlineKind::Migration {
            state.put_deadline(due, &record, None, false);
            migration = Some(record);
        } else {
            if deadline.kind == DeadlineKind::LeaseHold {
                calls.extend(call_schedule::request_of(state, &record));
            } else if record.operation == QUEUE
                && let Some(entry) = state.load(&record)
            {
                calls.extend(
                    entry.holders().unwrap_or_default().iter().map(|holder| holder.name.within(&record.tenant)),
                );
            }
            write_down(state, &record, (due, deadline), &mut items, at, now);
        }
    }
    // After the loop, because these rewrite deadline entries that `found` may hold.
    items.iter().for_each(|item| expiry::check_item(state, item, now));
    calls.iter().for_each(|request| call_schedule::schedule(state, request, now));
    if let Some(cursor) = migration {
        migration::migrate(state, Some(&cursor), now);
    }
    audit::trim_cluster(state, now, left);
    closing::empty(state, at, now, left);
}

/// A finished item is only added to `items`.
fn write_down(
    state: &mut impl State,
    record: &RecordRef,
    (due, deadline): (Time, Deadline),
    items: &mut Vec<RecordRef>,
    at: Position,
    now: Time,
) {
    let counts = Counters { records: 1, bytes: deadline.bytes, ..Counters::default() };
    let owned = Indexed {
        deadline: Some((due, deadline)),
        since: Some((SinceList::InProgress, deadline.since)),
        counts: Counters { in_progress: 1, ..counts },
        is_waiting_call: false,
    };
    let is_lease = matches!(
        deadline.kind,
        DeadlineKind::LeaseHold | DeadlineKind::LeaseRetake | DeadlineKind::LeaseStaged | DeadlineKind::StagedEvidence
    );
    let is_finished = |head: Arc<Head>| head.evidence_until().is_some();
    if is_lease && load_for_update(state, record, now).is_some_and(is_finished) {
        return;
    }
    match deadline.kind {
        DeadlineKind::LeaseHold => {
            let since = Some((SinceList::Indeterminate, due));
            let held = Indexed { deadline: None, since, counts: Counters { indeterminate: 1, ..counts }, ..owned };
            reindex(state, record, owned, held, Some(at));
            state.note(Event::Indeterminate(record.clone()));
        }
        DeadlineKind::LeaseRetake => reindex(state, record, owned, Indexed { deadline: None, ..owned }, None),
        DeadlineKind::LeaseStaged => {
            let then = Deadline { kind: DeadlineKind::StagedEvidence, ..deadline };
            reindex(state, record, owned, Indexed { deadline: Some((deadline.then, then)), ..owned }, None);
        }
        DeadlineKind::StagedEvidence => {
            // Read as indeterminate until now, where a restore left it indeterminate.
            if state.globals().quarantine.is_some()
                && let Some(head) = state.load(record)
            {
                state.note(Event::Gone(record.clone(), head.id.clone(), StateWord::Absent));
            }
            remove(state, record, owned);
        }
        DeadlineKind::Replay if now < deadline.then => {
            let head = state.load(record).expect("R12: a deadline entry has its head");
            if head.terms.item().is_some() {
                items.push(record.clone());
            } else {
                expiry::shrink(state, record, &head, now);
            }
        }
        DeadlineKind::Replay | DeadlineKind::Evidence | DeadlineKind::Trace if expiry::put_off(state, record, now) => {}
        DeadlineKind::Replay | DeadlineKind::Evidence => {
            remove(state, record, Indexed { since: None, counts, ..owned })
        }
        DeadlineKind::Audit | DeadlineKind::Migration => {}
        DeadlineKind::Trace if record.operation == search::INDEX => search::refresh(state, record, None, now),
        DeadlineKind::Trace if record.operation != QUEUE && reservation::prolong(state, record, now) => {}
        DeadlineKind::Trace => {
            let counts = Counters { records: 0, ..counts };
            remove(state, record, Indexed { since: None, counts, ..owned });
        }
    }
}

fn remove(state: &mut impl State, record: &RecordRef, before: Indexed) {
    let (has_body, rows) = before.deadline.map_or((false, 0), |(_, deadline)| (deadline.has_body, deadline.rows));
    reindex(state, record, before, Indexed::default(), None);
    state.save(record, None);
    if has_body {
        state.put_body(record, None);
    }
    for slot in 0..rows {
        state.put_row(record, slot, None);
    }
}
