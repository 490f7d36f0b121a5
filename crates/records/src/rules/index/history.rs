//! Writes a record's history, which has a bounded number of rows.

use std::sync::Arc;

use semel_core::id::{Fence, Time};

use crate::{
    data::{Freed, Head, Moment, PastAttempt, RecordRef, Row, RowKind, Standing, Stored},
    rules::state::State,
};

/// Adds a row to a record's history: into a free slot, or into that of the oldest that may go, or, where none may, into
/// the one that the oldest two of a kind leave when they are folded into one. The head gets the new count of slots and
/// bytes.
pub(crate) fn add_row(state: &mut impl State, record: &RecordRef, head: &mut Head, row: Row) {
    let rows_max = state.globals().formed.as_ref().map_or(1, |formed| formed.limits.history_rows_max.max(1));
    if head.rows < rows_max {
        head.row_bytes += row.bytes();
        state.put_row(record, head.rows, Some(row));
        head.rows += 1;
        return;
    }
    let mut rows: Vec<(u8, Arc<Row>)> =
        (0..head.rows).filter_map(|slot| Some((slot, state.row(record, slot)?))).collect();
    rows.sort_by_key(|(_, row)| row.moment.position);
    let evicted = rows.iter().find(|(_, old)| !old.kind.is_kept()).map(|(slot, old)| (*slot, old.bytes()));
    let Some((slot, freed)) = evicted.or_else(|| fold(state, record, &rows)) else {
        // So few slots that every one holds a kept row of a kind of its own: what may go is what came last.
        return;
    };
    head.row_bytes = head.row_bytes - freed + row.bytes();
    state.put_row(record, slot, Some(row));
}

/// Like [`add_row`], but replaces and counts an earlier row of the same kind, verdict and fence. Returns whether it did.
pub(crate) fn merge_row(state: &mut impl State, record: &RecordRef, head: &mut Head, row: Row) -> bool {
    let is_same = |old: &Arc<Row>| (old.kind, old.verdict, old.fence) == (row.kind, row.verdict, row.fence);
    let Some((slot, old)) = (0..head.rows).find_map(|slot| Some((slot, state.row(record, slot).filter(is_same)?)))
    else {
        add_row(state, record, head, row);
        return false;
    };
    head.row_bytes = head.row_bytes - old.bytes() + row.bytes();
    state.put_row(record, slot, Some(Row { count: old.count.saturating_add(1), ..row }));
    true
}

/// Folds the oldest two rows of one kind into the later one, which counts both. Returns the slot and the bytes freed.
fn fold(state: &mut impl State, record: &RecordRef, rows: &[(u8, Arc<Row>)]) -> Option<(u8, u32)> {
    rows.iter().enumerate().find_map(|(index, (slot, older))| {
        let (into, later) = rows[index + 1..].iter().find(|(_, later)| later.kind == older.kind)?;
        let count = older.count.saturating_add(later.count);
        state.put_row(record, *into, Some(Row { count, ..(**later).clone() }));
        Some((*slot, older.bytes()))
    })
}

/// The row that keeps a grant that ends by a takeover, a release, a verdict or a new use of its key.
pub(crate) fn past_attempt(head: &Head, now: Time) -> Option<Row> {
    let grant = head.grant()?;
    let (completed, expired_at) = match &head.stored {
        Stored::Completed(_, done) => {
            let expired = !done.was_forgotten_early() && now >= done.replay_until;
            (Some(done.completed), expired.then_some(done.replay_until))
        }
        _ => (None, None),
    };
    let attempt = Some(PastAttempt { begun: grant.begun, lapsed_at: head.lapsed_at(now), completed, expired_at });
    Some(Row { attempt, ..Row::new(RowKind::Attempt, grant.granted, grant.fence(), Some(&grant.actor), None) })
}

/// A head as absent from now on, with the trace that its history leaves.
pub(crate) fn trace(
    state: &mut impl State,
    record: &RecordRef,
    stored: &Head,
    row: Row,
    released: Option<Fence>,
    moment: Moment,
) -> Head {
    let evidence_s = stored.grant().map_or(0, |grant| grant.evidence_s);
    let until = moment.at.plus_s(evidence_s);
    let mut head = stored.moved_to(moment.position, Stored::Trace { until, released, freed: None });
    head.cleared = moment.position;
    if let Some(past) = past_attempt(stored, moment.at) {
        add_row(state, record, &mut head, past);
    }
    add_row(state, record, &mut head, row);
    head
}

/// R40: lets a trace keep the attempt of the head that it replaces.
pub(crate) fn keep_attempt(trace: &mut Head, old: &Head) {
    if let Stored::Trace { freed, .. } = &mut trace.stored {
        *freed = Freed::of(old);
    }
}

/// Gives a new head the history of the one that it replaces, and returns that one. An expired history is deleted instead.
pub(crate) fn inherit<'a>(
    state: &mut impl State,
    record: &RecordRef,
    old: Option<&'a Head>,
    new: &mut Head,
    now: Time,
) -> Option<&'a Head> {
    let old = old?;
    if Standing::of(Some(old), now, state.globals()).is_gone() {
        delete(state, record, old);
        return None;
    }
    (new.rows, new.row_bytes, new.resolves) = (old.rows, old.row_bytes, old.resolves.clone());
    Some(old)
}

/// Deletes the rows of a head.
pub(crate) fn delete(state: &mut impl State, record: &RecordRef, head: &Head) {
    (0..head.rows).for_each(|slot| state.put_row(record, slot, None));
}
