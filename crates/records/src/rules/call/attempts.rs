//! Counts the lapses and failures of a call's attempts, and applies the ending that one reports (R53 and R57 to R59).
//!
//! An attempt whose process dies reports nothing. One that only lost the store reports its end when the store is back,
//! which clears the count. So an outage is not taken for a call that kills its process.
//!
//! # Rules
//!
//! - R53 Once a caller may have been told that a call goes on, no failure frees its key, because that caller won't
//!   retry. Example: `start` has returned, and the first step can't reach its provider. The call stays, and a worker
//!   tries again. When a process shuts down and hands its call over, that is no failure, so the call is due at once.
//! - R57 An attempt *lapses* if its lease ends without a report, as when its process dies. After several lapses in a
//!   row, workers wait longer and longer before they take the call. A new result or a late report resets the count.
//!   Example: a call that runs its worker out of memory would otherwise take down every worker in turn. Lapses never
//!   hold a call, because the cause may lie elsewhere. This delay takes at most half of what is left of an open step's
//!   resend window, since the step would need a person once that closes. The same limit applies to waiting for an inner
//!   call (R56) or for an outcome (R61).
//! - R58 A call is held as overdue after a day of reported failures without a new result. The time between two failures
//!   counts for an hour at most, so a weekend without workers doesn't hold every open call.
//! - R59 A call is listed for a person as soon as an attempt ends whose code can never succeed, because more attempts
//!   would only delay the alert. Example: a deploy has changed the kind of an open step. The call stays due, so it
//!   finishes by itself once that deploy is rolled back.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Tenant, Time},
    planted,
};

use super::{links, order, steps, waits};
use crate::{
    data::{
        Attempt, CallEnding, Feature, Head, Progress, ReasonTag, RecordRef, Standing, Stored, Supports, Terms, Waits,
    },
    rules::{index::change::amend_progress, key::read, state::State},
};

// Replicas must agree on these numbers.
/// The delay after the second lapse in a row, ms. Each further one makes it four times as long.
const LAPSE_DELAY_MS: u64 = 5_000;
/// The longest such delay before its jitter, ms.
const LAPSE_DELAY_MS_MAX: u64 = 3_600_000;
/// The most that the time between two failures counts for, ms. Beyond it, no worker was trying.
const PAUSE_MS_MAX: u64 = 3_600_000;

/// From this many lapses in a row, a call is listed for a person.
pub const LAPSES_LISTED: u32 = 3;

/// How many of a call's steps and their items have a result.
pub(crate) fn results(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> usize {
    let of_step = |step: RecordRef| {
        let items = state.load(&step).and_then(|head| Some(head.terms.items()?.finished())).unwrap_or(0);
        usize::from(read::completion(state, &step, now).is_some()) + items as usize
    };
    call.all_steps().map(|step| of_step(step.within(tenant))).sum()
}

/// When the last attempt lapsed, unless a person has acted since. After the call's result, only its steps have leases.
fn lapsed_at(state: &impl State, tenant: &Tenant, call: &Head, now: Time) -> Option<Time> {
    let function = call.terms.function.as_ref()?;
    let lapse = |head: &Head| match Standing::of(Some(head), now, state.globals()) {
        Standing::Indeterminate { grant, tag: ReasonTag::LeaseLapsed, .. } => {
            (grant.granted.at >= function.taken_at && grant.deadline > function.since).then_some(grant.deadline)
        }
        _ => None,
    };
    match call.stored {
        Stored::Completed(..) => {
            steps::open_ones(state, tenant, &call.terms, now).iter().filter_map(|(_, step)| lapse(step)).max()
        }
        _ => lapse(call),
    }
}

/// R57: the attempts in a row that have lapsed without a new result.
pub fn lapses(state: &impl State, tenant: &Tenant, call: &Head, now: Time) -> u32 {
    let Some(progress) = call.terms.progress() else { return 0 };
    let count = progress.lapses.saturating_add(lapsed_at(state, tenant, call, now).is_some().into());
    if count == 0 || results(state, tenant, &call.terms, now) > progress.results { 0 } else { count }
}

/// R58: how long a call's failures count for, if its last attempt to report has failed and no step has had a result since.
pub fn failing_ms(state: &impl State, tenant: &Tenant, call: &Head, now: Time) -> Option<u64> {
    let progress = call.terms.progress().filter(|progress| progress.failed_at.is_some())?;
    (results(state, tenant, &call.terms, now) <= progress.results).then_some(progress.failing_ms)
}

/// R57: from when and until when workers leave a call alone, if it keeps lapsing.
pub(crate) fn lapse_delay(state: &impl State, record: &RecordRef, call: &Head, now: Time) -> Option<(Time, Time)> {
    let count = lapses(state, &record.tenant, call, now);
    let factor = 4_u64.saturating_pow(count.checked_sub(2).filter(|_| !planted!(LapsesIgnored))?);
    let delay_ms = LAPSE_DELAY_MS.saturating_mul(factor).min(LAPSE_DELAY_MS_MAX);
    // Up to half as much again, so that the calls which died together don't run together.
    let hash = record.record.0;
    let jitter_ms = delay_ms * u64::from(hash[count as usize % hash.len()]) / 512;
    lapsed_at(state, &record.tenant, call, now).map(|at| (at, at.plus_ms(delay_ms + jitter_ms)))
}

/// The progress with which a further attempt begins. `call` is from before it.
pub(crate) fn begin(state: &impl State, tenant: &Tenant, call: &Head, supports: Supports, now: Time) -> Progress {
    let Some(function) = call.terms.function.as_ref().filter(|_| Feature::CallProgress.is_on(state.globals())) else {
        return Progress::default();
    };
    let mut progress = Progress { lapses: lapses(state, tenant, call, now), ..function.progress.clone() };
    if progress.attempt.is_none() {
        progress.ends = order::estimated_ends(state, tenant, &call.terms, now);
    }
    progress.count_results(results(state, tenant, &call.terms, now));
    // R48: such a run reports no end. Unless a step waits, that another one is needed shows that it has failed.
    if matches!(call.stored, Stored::Completed(..))
        && lapsed_at(state, tenant, call, now).is_none()
        && progress.waits.waiting().next().is_none()
    {
        count_failure(&mut progress, now);
    }
    // R62: an optional step that is still running may have looked before the wake.
    let is_running = |(_, step): &(_, Arc<Head>)| {
        matches!(Standing::of(Some(step), now, state.globals()), Standing::InProgress { .. })
    };
    let woken_at =
        progress.waits.woken_at.filter(|_| steps::open_ones(state, tenant, &call.terms, now).iter().any(is_running));
    let delayed = waits::optional_pauses(state, &call.terms, now);
    let waits = Waits { delayed, data: None, woken_at, has_new_label: false, ..progress.waits };
    let was_refused = progress.is_refused;
    Progress { attempt: Some(Attempt::Unreported), supports, is_refused: false, was_refused, waits, ..progress }
}

/// Takes note that the current attempt at a record has reported its end, if that has left a call open.
pub(crate) fn note_end(state: &mut impl State, record: &RecordRef, ending: Option<CallEnding>, now: Time) {
    let Some(call) = state.load(record).filter(|head| head.terms.is_call()) else { return };
    if !Feature::CallProgress.is_on(state.globals()) {
        return;
    }
    let results = results(state, &record.tenant, &call.terms, now);
    let waits = !links::awaited(state, &record.tenant, &call.terms, now).is_empty();
    amend_progress(state, record, now, |progress| {
        // R53. Older SDKs promise nothing, and expect that a retry without an effect frees the key.
        progress.is_promised |= ending.is_some() || progress.supports.calls;
        progress.is_refused |= ending == Some(CallEnding::Hold);
        if progress.attempt != Some(Attempt::Unreported) {
            return;
        }
        progress.count_results(results);
        (progress.attempt, progress.lapses) = (Some(Attempt::Paused), 0);
        if ending == Some(CallEnding::Wait) {
            progress.attempt = Some(Attempt::Waiting);
            progress.forgive();
        } else if waits {
            progress.forgive();
        } else if ending != Some(CallEnding::HandOver) {
            progress.attempt = Some(Attempt::Failed);
            count_failure(progress, now);
        }
    });
}

/// R57: takes note that an attempt has reported its end after another took over. So its process did not die.
pub(crate) fn note_late_end(state: &mut impl State, record: &RecordRef, fence: Fence, now: Time) {
    let has_lapsed =
        |call: &Terms| call.earlier_fences.contains(&fence) && call.progress().is_some_and(|it| it.lapses > 0);
    if state.load(record).is_some_and(|head| has_lapsed(&head.terms)) {
        amend_progress(state, record, now, |progress| count_failure(progress, now));
    }
}

fn count_failure(progress: &mut Progress, now: Time) {
    let pause_ms = progress.failed_at.replace(now).map_or(0, |last| now.since_ms(last));
    progress.failing_ms = progress.failing_ms.saturating_add(pause_ms.min(PAUSE_MS_MAX));
    progress.lapses = 0;
}
