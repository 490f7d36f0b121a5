//! The quarantine after a restore or a disk rollback: which writes may be lost, and which requests that affects (R21
//! and R66).
//!
//! The *gap* is the period whose writes are lost, from the backup's last write until the old cluster stopped. A *lost
//! attempt* is one that was granted in the gap. The *quarantine* lasts from the restore until an operator ends it.
//!
//! # Rules
//!
//! - R21 A restored backup lacks the keys that ran in the gap, so an unknown key may have run already. In a quarantine
//!   it is therefore stored as a failed attempt with the claim's own `on_failure` method, and runs only if that method
//!   allows a repeat (R15). Example: under `hold` it waits for a person, and under `resend` it is sent again while the
//!   provider remembers its key. That attempt is assumed to have begun at the start of the gap, and to have renewed its
//!   lease until the gap's end. A request that was created after the gap is new, and runs.
//! - R66 Once the quarantine has ended, unknown keys run again. But a retry can arrive under another name than the lost
//!   request had, and would then miss the record that the operator has made for it. So two kinds of unknown request
//!   stay held for a while. The first is one that is recognized by its content, such as a form that is sent again with
//!   a new key. It is held until one duplicate window after the gap. The second is one whose operation is being
//!   renamed, which is held until a day after the gap. If its claim lists the former name, it finds a record under
//!   either name, so it runs as soon as the operator has stated that every lost request is recorded (R65).

pub use super::losses::loss;
use semel_core::{id::Time, planted};

use super::marks::Mark;
use crate::{
    data::{Feature, Globals, Head, Quarantine, ReasonTag, Recovery, Request, Standing},
    rules::{admin::clocks::Clocks, state::State},
};

/// How far a request's time may be ahead of cluster time and still prove that it is new, ms. Replicas must agree on it.
const AHEAD_MS_MAX: u64 = 5_000;

/// R66: for how long after a gap's end a lost request is taken to be retried, whatever the operator has said, s.
const RETRIED_FOR_S: u32 = 24 * 3600;

/// The period whose writes may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The time of the last write that is certainly not lost, if that is known.
    pub start: Option<Time>,
    /// When the lost cluster had stopped.
    pub end: Time,
    /// A request that was created after this time is new. None: no time proves that.
    pub new_after: Option<Time>,
}

impl Gap {
    /// None outside a quarantine.
    pub fn of(state: &impl State) -> Option<Self> {
        Some(Self::of_quarantine(state, state.globals().quarantine?))
    }

    /// R66: the gap of the last quarantine, if that has ended.
    pub fn ended(state: &impl State) -> Option<Self> {
        Some(Self::of_quarantine(state, ended(state)?))
    }

    /// R66: until when an unknown request is held if it is being renamed.
    pub fn retried_until(self) -> Time {
        self.end.plus_s(RETRIED_FOR_S)
    }

    /// R94: the end of a hold after this gap, moved by the time for which the cluster has been stopped since.
    pub fn lengthened(self, globals: &Globals, until: Time) -> Time {
        until.plus_ms(globals.stops.since(self.end))
    }

    fn of_quarantine(state: &impl State, quarantine: Quarantine) -> Self {
        let globals = state.globals();
        let end = quarantine.gap_end.unwrap_or(quarantine.since);
        let skew_ms = globals.formed.as_ref().map_or(0, |formed| u64::from(formed.limits.gap_skew_ms));
        let takes_proof = quarantine.gap_end.is_some() || Feature::LostAttempts.is_on(globals);
        // R27: requests are dated by real clocks, and the gap's end may have been dated by a late one.
        let new_after = end.plus_ms(skew_ms).plus_ms(Clocks::of(state).possible_lag_ms(quarantine.since));
        Self { start: state.gap_start(), end, new_after: takes_proof.then_some(new_after) }
    }
}

fn ended(state: &impl State) -> Option<Quarantine> {
    let globals = state.globals();
    // Below level 8, nothing is held once the quarantine has ended.
    state.last_loss()?.quarantine.filter(|_| globals.quarantine.is_none() && Feature::SafeRestores.is_on(globals))
}

/// Whether lost requests are still expected: in a quarantine, and for a day after its gap. No receipt is cleaned up meanwhile.
pub fn is_recent(state: &impl State, now: Time) -> bool {
    state.globals().quarantine.is_some() || Gap::ended(state).is_some_and(|gap| now < gap.retried_until())
}

/// The gap, if it may hide an attempt at this claim's request.
pub(crate) fn gap_for(state: &impl State, request: &Request<'_>, head: Option<&Head>, now: Time) -> Option<Gap> {
    let globals = state.globals();
    let quarantine = globals.quarantine.or_else(|| ended(state))?;
    let gap = Gap::of_quarantine(state, quarantine);
    let cleared = match Standing::of(head, now, globals) {
        Standing::Absent { trace } => trace.map(|head| head.cleared),
        standing => standing.present().map(|(head, _)| head.cleared),
    };
    let is_known = cleared >= Some(quarantine.first_position);
    let created_at = request.claim.first_sent_at.into_iter().chain(request.options.created_at).min();
    let ahead_ms = if Feature::LostAttempts.is_on(globals) { AHEAD_MS_MAX } else { 0 };
    let latest = now.plus_ms(ahead_ms).plus_ms(Clocks::of(state).certain_lag_ms());
    // R29: within its duplicate window, a new request may still repeat a lost one.
    let windows = request.options.identities.all.iter().filter_map(|identity| identity.window_s);
    let window_s = windows.max().filter(|_| Feature::OtherNames.is_on(globals)).unwrap_or(0);
    let is_new = created_at.zip(gap.new_after).is_some_and(|(at, after)| after.plus_s(window_s) < at && at <= latest);
    let lengthened = |until| gap.lengthened(globals, until);
    let may_be_duplicate = window_s > 0 && gap.new_after.is_some_and(|after| now <= lengthened(after.plus_s(window_s)));
    let is_held = globals.quarantine.is_some()
        || (may_be_duplicate && !planted!(DuplicateAfterQuarantine))
        || (now < lengthened(gap.retried_until()) && may_have_had_other_name(state, request, now));
    (is_held && !is_known && !is_new).then_some(gap)
}

/// R66: whether a lost attempt at a request may have had a former or a future name, and no record under it.
fn may_have_had_other_name(state: &impl State, request: &Request<'_>, now: Time) -> bool {
    if planted!(RenamedAfterQuarantine) {
        false
    } else if request.options.identities.all.iter().any(|identity| identity.is_renamed) {
        !loss(state).is_all_recorded
    } else {
        // Old code wouldn't find a record that the operator has made under the new name.
        Mark::Renamed.is_set(state, &request.claim.record, now)
    }
}

/// Whether a record is indeterminate, and a restore may have lost what became of it.
pub(crate) fn may_hide_writes(globals: &Globals, head: &Head, now: Time) -> bool {
    let Standing::Indeterminate { grant, tag, .. } = Standing::of(Some(head), now, globals) else { return false };
    grant.attempt == 0 || tag == ReasonTag::Restored || restored_at(globals, globals.quarantine, head).is_some()
}

/// Whether an open record stands for an attempt that a restore may have lost. It then has the fingerprints of the claim
/// that made it, which need not be those of that attempt.
pub fn stands_for_lost(state: &impl State, head: &Head) -> bool {
    let began_with_gap = |recovery: Recovery| recovery.first_at == state.gap_start().unwrap_or(Time(0));
    // A lost attempt has no number, but counts among the failures.
    let failures = head.terms.recovery.map_or(0, |recovery| recovery.earlier_failures);
    head.grant().is_some_and(|grant| {
        grant.attempt <= failures
            || (grant.granted.position >= loss(state).floor && head.terms.recovery.is_some_and(began_with_gap))
    })
}

/// Why a record is indeterminate, as people are told. A lease that was still running at the last write before a restore
/// did not lapse by its owner's fault. A backup that doesn't tell its last write leaves the reason as it is.
pub fn shown_reason(state: &impl State, head: &Head, now: Time) -> Option<ReasonTag> {
    let globals = state.globals();
    let Standing::Indeterminate { grant, tag, .. } = Standing::of(Some(head), now, globals) else { return None };
    let was_running = state.gap_start().is_some_and(|start| start < grant.deadline);
    let is_restored = tag == ReasonTag::LeaseLapsed && grant.granted.position < globals.fence_floor && was_running;
    Some(if is_restored { ReasonTag::Restored } else { tag })
}

/// The quarantine whose lost owners may have run this record. Ending it doesn't stop them.
pub(crate) fn of_lost_owners(state: &impl State, head: &Head) -> Option<Quarantine> {
    state.globals().quarantine.or_else(|| loss(state).quarantine.filter(|ended| head.cleared < ended.first_position))
}

/// The time of the quarantine's restore, if this head comes from its backup.
pub(crate) fn restored_at(globals: &Globals, quarantine: Option<Quarantine>, head: &Head) -> Option<Time> {
    let quarantine = quarantine?;
    let is_from_backup = head.grant()?.granted.position < quarantine.first_position;
    (is_from_backup && Feature::StrictQuarantine.is_on(globals)).then_some(quarantine.since)
}
