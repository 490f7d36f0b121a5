//! The quarantine after a restore or a disk rollback: which writes may be lost, which claims that affects (R21), and
//! what stays indeterminate when it ends.

use super::{
    change::rewrite,
    claim::Request,
    clocks::Clocks,
    command::{RecordRef, Restored, Sealed},
    extension::{Extension, Slot},
    former,
    late_report::{self, PROOF_LEVEL},
    reconcile::restored_at,
    record::{Head, Indeterminate, ReasonTag, Standing, Stored},
    recovery::{RECOVERY_LEVEL, Terms},
    state::{Doubt, Globals, State},
};
use crate::{
    id::Time,
    refusal::{Code, Refusal},
};

/// Records that one command examines. Part of the format: replicas must agree on it.
pub(super) const RECORDS_MAX: usize = 16_384;
/// How far a request's time may be ahead of cluster time and still prove that it is new, ms. Part of the format too.
const AHEAD_MS_MAX: u64 = 5_000;

/// The meta row that holds [`Gap::start`].
pub const META_GAP_START: &str = "gap-start";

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
        let globals = state.globals();
        let doubt = globals.doubt?;
        let end = doubt.gap_end.unwrap_or(doubt.since);
        let skew_ms = globals.formed.as_ref().map_or(0, |formed| u64::from(formed.limits.gap_skew_ms));
        let takes_proof = doubt.gap_end.is_some() || globals.has_level(RECOVERY_LEVEL);
        // R27: requests are dated by real clocks, and the gap's end may have been dated by a late one.
        let new_after = end.plus_ms(skew_ms).plus_ms(Clocks::of(state).possible_lag_ms(doubt.since));
        Some(Self { start: state.gap_start(), end, new_after: takes_proof.then_some(new_after) })
    }
}

/// The `actor` of a [`Restored`] for a state that has lost no write up to `kept_until`. Below feature level 5 the time
/// is dropped.
pub fn restored_actor(globals: &Globals, actor: Sealed, kept_until: Option<Time>) -> Sealed {
    match kept_until.filter(|_| globals.has_level(RECOVERY_LEVEL)) {
        Some(time) => Extension::GapStart(time).attach(Some(actor)),
        None => actor,
    }
}

/// Starts a quarantine. From feature level 5, its gap includes that of a quarantine that is still on.
pub(super) fn begin(state: &mut impl State, restored: &Restored, slot: &Slot, now: Time) {
    let mut gap_end = restored.gap_end;
    if state.globals().has_level(RECOVERY_LEVEL) {
        let mut start = match slot.extension() {
            Some(Extension::GapStart(time)) => Some(now.min(*time)),
            _ => None,
        };
        if let Some(earlier) = Gap::of(state) {
            start = start.zip(earlier.start).map(|(start, earlier)| start.min(earlier));
            gap_end = Some(gap_end.unwrap_or(now).max(earlier.end));
        }
        state.put_gap_start(start);
    }
    state.globals_mut().doubt = Some(Doubt { first_position: restored.first_position, since: now, gap_end });
}

/// The gap, if it may hide an attempt at this claim's request.
pub(super) fn gap_for(state: &impl State, request: Request<'_>, head: Option<&Head>, now: Time) -> Option<Gap> {
    let (globals, gap) = (state.globals(), Gap::of(state)?);
    let cleared = match Standing::of(head, now, globals) {
        Standing::Absent { trace } => trace.map(|head| head.cleared),
        standing => standing.present().map(|(head, _)| head.cleared),
    };
    let is_known = cleared >= Some(globals.doubt?.first_position);
    let created_at = request.claim.first_sent_at.into_iter().chain(request.options.created_at).min();
    let ahead_ms = if globals.has_level(RECOVERY_LEVEL) { AHEAD_MS_MAX } else { 0 };
    let latest = now.plus_ms(ahead_ms).plus_ms(Clocks::of(state).certain_lag_ms());
    // R29: within its duplicate window, a new request may still repeat a lost one.
    let windows = request.options.identities.all.iter().filter_map(|identity| identity.window_s);
    let window_s = windows.max().filter(|_| globals.has_level(PROOF_LEVEL)).unwrap_or(0);
    let is_new = created_at.zip(gap.new_after).is_some_and(|(at, after)| after.plus_s(window_s) < at && at <= latest);
    (!is_known && !is_new).then_some(gap)
}

/// Whether a record is indeterminate, and a restore may have lost what became of it.
pub(super) fn may_hide_writes(globals: &Globals, head: &Head, now: Time) -> bool {
    let Standing::Indeterminate { grant, tag, .. } = Standing::of(Some(head), now, globals) else { return false };
    grant.attempt == 0 || tag == ReasonTag::Restored || restored_at(globals, head).is_some()
}

/// R29: whether a lost attempt may have run this record's request under another downstream key. Then neither a resend
/// nor a look-up by the record's own key proves anything. `has_other_names` is what a retry says of the request.
pub fn may_have_run_elsewhere(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    has_other_names: bool,
    now: Time,
) -> bool {
    let globals = state.globals();
    let Some(grant) = head.grant() else { return false };
    may_hide_writes(globals, head, now)
        && globals.has_level(PROOF_LEVEL)
        && (has_other_names || Terms::of(grant).has_other_names || former::is_renamed(state, record, now))
        && !planted!(OtherNameIgnored)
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

/// Stores as indeterminate the backup's records that would otherwise return to `in_progress`. They already read as
/// indeterminate, so their versions stay.
///
/// # Errors
/// `unavailable` if there may be more of them. A repeat continues with the rest.
pub(super) fn keep_indeterminate(state: &mut impl State, doubt: Doubt, now: Time) -> Result<(), Refusal> {
    let afterwards = Globals { doubt: None, ..state.globals().clone() };
    let records = state.in_progress_until(doubt.since, RECORDS_MAX);
    for record in &records {
        let Some(head) = late_report::write_down(state, record, now) else { continue };
        if let Standing::InProgress { grant, .. } = Standing::of(Some(&head), now, &afterwards)
            && grant.granted.position < doubt.first_position
        {
            let (since, tag) = (doubt.since, ReasonTag::Restored);
            let why = Indeterminate { since, tag, reason: None, check_again_at: None, investigation: None };
            let new = head.moved_to(head.version, Stored::Indeterminate((grant.clone(), Box::new(why))));
            rewrite(state, record, &head, new, now);
        }
    }
    if records.len() < RECORDS_MAX {
        return Ok(());
    }
    let detail = "the backup has more records in progress than one call can mark as indeterminate; \
                  repeat `semel cluster end-quarantine` until it succeeds";
    Err(Refusal::new(Code::Unavailable, detail))
}
