//! Compares a world's state with the reference model.

use std::sync::Arc;

use crate::{
    codec::{Entry, Logged},
    data::{Applied, Head, OutcomeKind, RecordRef, Standing},
    driver::MemoryState,
    model::{self, Model, Said},
    rules::{
        State,
        call::{attempts, call_schedule, correction, order},
        index::queue,
        key::{read, timeline::history},
    },
};

/// Gives the model an entry that the core has applied. Its answers must be the same, and so must the records after it.
pub(super) fn entry(model: &mut Model, state: &MemoryState, entry: &Entry, applied: &[Applied]) {
    model.begin_entry(entry.time.0, entry.stop().map_or(0, |stopped| stopped.ms));
    for (command, applied) in entry.commands.iter().zip(applied) {
        let actual = Said::of(&applied.answer);
        assert_eq!(actual, model.apply(command, applied.index.0, &actual), "the core and the model, on {command:?}");
    }
    model.end_entry(state.globals().position.0);
    let named = entry.commands.iter().map(Arc::as_ref).filter_map(|command: &Logged| command.record());
    for of in named.chain(model.records.keys()) {
        record(model, state, of);
    }
}

fn record(model: &Model, state: &MemoryState, of: &RecordRef) {
    let now = state.globals().time;
    let head = read::head(state, of, now);
    let standing = Standing::of(head.as_deref(), now, state.globals());
    let found = standing.present().map(|(head, grant)| {
        let windows = match standing {
            Standing::Completed { done, stopped_ms, .. } => {
                Some([done.replay_until.0, done.evidence_until.0].map(|end| end + stopped_ms))
            }
            Standing::Cancelled { until, .. } => Some([until.0; 2]),
            _ => None,
        };
        (standing.word(), standing.since().map(|at| at.0), head.version.0, grant.fence().0, grant.attempt, windows)
    });
    let expected = model.read(of).map(|(word, record)| {
        let windows = match &record.state {
            model::State::Done(done) => {
                Some([done.replay_until, done.evidence_until].map(|end| end + record.lengthened_ms()))
            }
            _ => None,
        };
        (word.state(), Some(record.since(&word)), record.version, record.grant.fence, record.grant.attempt, windows)
    });
    assert_eq!(found, expected, "the core's record and the model's");
    if let (Standing::Completed { done, .. }, Some((_, model::Record { state: model::State::Done(expected), .. }))) =
        (standing, model.read(of))
    {
        assert_eq!(done.kind, expected.is_refusal.map_or(OutcomeKind::Unknown, OutcomeKind::of), "R89: its kind");
    }
    let is_correctable = head.as_ref().is_some_and(|head| correction::is_possible(state, of, head, now));
    assert_eq!(is_correctable, model.is_correctable(of), "R90: whether its value can be corrected");
    let due_at = head.as_ref().and_then(|head| call_schedule::due_at(state, of, head, now));
    assert_eq!(due_at.is_some_and(|at| at <= now), model.is_due(of), "R49: whether it is due");
    head.iter().for_each(|head| progress(model, state, of, head));
    if let Some(items) = standing.present().and_then(|(head, _)| head.terms.items()) {
        assert_eq!([items.open, items.done, items.declined], model.items(of), "R77: the counts of its items");
        assert_eq!(items.is_accepted, model.are_items_accepted(of), "R96: whether an operator has continued it");
    }

    // The model's history has no limit, and leaves out what happens to a reserved name.
    let slots = head.as_ref().map_or(0, |head| head.rows);
    if slots < model.limits.history_rows_max && !model.was_reserved(of) {
        let rows: Vec<_> = (0..slots).filter_map(|slot| state.row(of, slot)).collect();
        let events = history(head.as_deref(), &rows, now, state.globals());
        let mut events: Vec<_> = events.iter().map(|event| (event.at.0, event.kind, event.count)).collect();
        events.sort_unstable();
        let expected = model.records.get(of).filter(|record| !record.is_over(now.0));
        assert_eq!(events, expected.map_or(Vec::new(), |record| record.history(now.0)), "the two histories");
    }
}

fn progress(model: &Model, state: &MemoryState, of: &RecordRef, head: &Head) {
    let Some(function) = &head.terms.function else { return };
    let now = state.globals().time;
    assert_eq!(attempts::lapses(state, &of.tenant, head, now), model.lapses(of), "R57: its lapses");
    assert_eq!(function.progress.is_refused, model.is_hopeless(of), "R59: whether its code can succeed");
    let mut wakes = head.terms.wakes.clone();
    wakes.sort_unstable();
    assert_eq!((wakes, head.terms.needs_person), model.wakes_and_lack(of), "R80 and R82: its worker and its wakes");
    assert_eq!(head.terms.progress().is_some(), model.order(of).is_some(), "R54: whether it has an order");
    if let Some((expected, unplaced)) = model.order(of) {
        let found: Vec<_> =
            order::of(state, &of.tenant, &head.terms, now).iter().map(|step| step.within(&of.tenant)).collect();
        assert_eq!(Vec::from_iter(found.iter().filter(|step| !unplaced.contains(step))), expected, "R54: its order");
    }
    // After a restore, an operator's statement can make a call due, which only the sweep finds.
    let may_be_woken = !head.terms.links().is_empty() || function.progress.needs_later;
    if model.is_due(of) && may_be_woken && model.is_always_swept && state.last_loss().is_none() {
        assert!(function.queued_at.is_some_and(|at| at <= now), "R56 and R62: workers find it in the queue");
    }
}

/// The counters of a state in which nothing is due.
pub(super) fn counters(model: &Model, state: &MemoryState) {
    for of in model.records.keys().filter(|_| model.counts_exactly()) {
        for operation in [None, Some(of.operation)] {
            let counted = state.counters(&of.tenant, operation);
            let counted = [counted.records, counted.in_progress, counted.indeterminate];
            assert_eq!(counted, model.counters(&of.tenant, operation), "the core's counters and the model's");
        }
        assert_eq!(queue::waiting_calls(state, &of.tenant), model.waiting_calls(&of.tenant), "R61: the waiting calls");
    }
}
