//! The fields of a held record that bulk settling reads: when it may have taken effect, and whether `no_effect` is refused.

use std::collections::BTreeMap;

use semel_core::id::Time;
use semel_records::{
    data::{Grant, Head, ReasonTag, RecordRef, Standing, Terms},
    rules::{
        State,
        admin::policy::effective,
        call::{links, steps},
        key::{in_flight::owner_may_act_ms, repeat::Outlook},
    },
};

/// A restore moves the log position to its Unix time in ms, shifted left by this many bits.
const RESTORE_SHIFT: u32 = 20;

/// What limits a verdict of `no_effect`. The default knows no time, so it frees nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freeing {
    /// The earliest time at which it may have taken effect.
    pub may_act_from: Option<Time>,
    /// The latest.
    pub may_act_until: Option<Time>,
    /// Whether the store refuses that verdict at any time.
    pub refuses_no_effect: bool,
}

impl Freeing {
    pub(crate) fn of(state: &impl State, record: &RecordRef, head: &Head, outlook: Option<Outlook>, now: Time) -> Self {
        let globals = state.globals();
        let Standing::Indeterminate { grant, since, tag, .. } = Standing::of(Some(head), now, globals) else {
            return Self::default();
        };
        let terms = &head.terms;
        let is_passed_over = steps::is_passed_over(state, record, terms, now);

        // Otherwise the lease ended when the record became held, or its owner gave it up.
        let lease = (grant.attempt == 0 || tag == ReasonTag::Restored).then_some(grant.deadline);
        // The lost cluster may have run it again. The store forgets that with the quarantine, but old evidence stays old.
        let lost_lease = (grant.granted.position < globals.fence_floor)
            .then(|| Time(globals.fence_floor.0 >> RESTORE_SHIFT).plus_ms(grant.lease_ms.into()));
        // A resolver may resend the request until its window closes.
        let resend = outlook.and_then(|outlook| outlook.resend_until);
        let last_sent = [lease, lost_lease, resend].into_iter().flatten().fold(since, Time::max);
        let until = last_sent.plus_ms(effective(state, record).policy.effect_ms_max.into());
        // The store's own wait ends at 0, so only the wait as of `since` tells an end that is in the past.
        let waits = [since, now].map(|at| (at, owner_may_act_ms(state, record, head, at)));
        let ends = waits.into_iter().filter(|(_, ms)| *ms > 0).map(|(at, ms)| at.plus_ms(ms));
        Self {
            may_act_from: first_sent(state, record, head, grant, terms),
            may_act_until: Some(ends.fold(until, Time::max)),
            refuses_no_effect: is_passed_over
                || terms.is_call()
                || links::has_inner_call(state, record, terms, now)
                || terms.steps.as_ref().is_some_and(|steps| !steps.started.is_empty()),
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
        None if grant.granted.position < state.globals().fence_floor || terms.is_step() || terms.item().is_some() => {
            return None;
        }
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
