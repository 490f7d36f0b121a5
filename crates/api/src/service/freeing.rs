//! What a dry run of `semel resolve --file` must know before it frees a held record, beyond the record's public fields.

use std::collections::BTreeMap;

use semel_core::{
    id::Time,
    records::{
        command::RecordRef,
        record::{Grant, Head, Standing},
        recovery::Terms,
        state::State,
        steps::is_optional,
    },
};

/// The default knows no time, so it frees nothing by absence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Freeing {
    /// The earliest time at which any attempt may have sent the request, if that is known.
    pub first_sent: Option<Time>,
    /// Whether it is an optional step that its request has gone on without. The store refuses to free it.
    pub is_passed_over: bool,
    /// Whether it is a request with a step that may have taken effect. The store refuses to free that too.
    pub has_started_steps: bool,
}

impl Freeing {
    pub(super) fn of(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Self {
        let Standing::Indeterminate { grant, .. } = Standing::of(Some(head), now, state.globals()) else {
            return Self::default();
        };
        let terms = Terms::of(grant);
        let request = terms.step_of.and_then(|request| state.head(&request.within(&record.tenant)));
        let awaits_retry =
            matches!(Standing::of(request.as_deref(), now, state.globals()), Standing::Indeterminate { .. });
        Self {
            first_sent: first_sent(state, record, head, grant, &terms),
            is_passed_over: !awaits_retry && is_optional(state, record, &terms, now),
            has_started_steps: terms.steps.as_ref().is_some_and(|steps| !steps.started.is_empty()),
        }
    }
}

fn first_sent(state: &impl State, record: &RecordRef, head: &Head, grant: &Grant, terms: &Terms) -> Option<Time> {
    let is_lost = grant.attempt == 0;
    let first = match terms.recovery {
        // This is the gap's start if an attempt may be lost, and 0 if that is unknown.
        Some(recovery) if recovery.first_at == Time(0) => return None,
        Some(recovery) => recovery.first_at,
        None if !is_lost => grant.granted.at,
        // Only the latest gap is remembered, and a step may have been lost in an earlier one.
        None if grant.granted.position < state.globals().fence_floor || terms.step_of.is_some() => return None,
        None => state.gap_start()?,
    };
    if !grant.begun_before || grant.attempt == 1 {
        return Some(first);
    }
    // Only the history knows the attempts that declared no method. It drops its oldest rows first.
    let back = usize::try_from(grant.attempt.checked_sub(2)?).ok()?;
    let rows = (0..head.rows).filter_map(|slot| state.row(record, slot));
    let earlier: BTreeMap<_, _> = rows
        .filter(|row| row.attempt.is_some() && row.moment.position < grant.granted.position)
        .map(|row| (row.moment.position, row.moment.at))
        .collect();
    let covers_all = terms.recovery.is_some_and(|recovery| recovery.earlier_failures >= grant.attempt - 1);
    earlier.into_values().nth_back(back).map(|at| at.min(first)).or(covers_all.then_some(first))
}
