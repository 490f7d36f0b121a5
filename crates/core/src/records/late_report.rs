//! A success that an attempt reports after it has lost its fence (R25, feature level 6).
//!
//! The fence decides who may act, but a true report counts whoever brings it. It completes the record at once, unless
//! another attempt is running. It then waits in the record, which reads as completed as soon as that attempt fails.
//! Like a lapse, this is derived from the head by [`read`], and stored by the next command or sweep.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{
    change::{change, rewrite},
    command::{ProposedOutcome, RecordRef},
    completion::{self, Completion},
    extension,
    record::{Completed, Grant, Head, Moment, Outcome, Standing, Stored},
    recovery::Terms,
    state::{Globals, State},
    steps::Steps,
};
use crate::{
    id::{Fence, Time},
    refusal::Refusal,
};

/// The feature level that adds late reports, clock readings and owners of reservations.
pub const PROOF_LEVEL: u32 = 6;

/// The success of an attempt whose grant a restore may have lost. It travels in a copy of that attempt's claim, after
/// the service has checked the grant's proof.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LostReport {
    /// The attempt's fence, which the outcome is encrypted with.
    pub fence: Fence,
    /// Its outcome.
    pub outcome: ProposedOutcome,
}

/// Whether the record shows that this fence was granted for its request.
pub(super) fn was_granted(head: &Head, fence: Fence) -> bool {
    let Some(grant) = head.grant() else { return false };
    if grant.fence() == fence {
        return grant.attempt > 0;
    }
    match &head.stored {
        Stored::Completed((_, done)) => done.outcome.as_ref().is_some_and(|outcome| outcome.fence == fence),
        _ => Terms::of(grant).earlier_fences.contains(&fence) || planted!(AnyFenceReports),
    }
}

/// Takes the report of an earlier attempt at the record's request. Returns the head if it has this outcome now.
pub(super) fn accept(
    state: &mut impl State,
    record: &RecordRef,
    head: &Arc<Head>,
    (fence, outcome): (Fence, &ProposedOutcome),
    moment: Moment,
) -> Result<Option<Arc<Head>>, Refusal> {
    let standing = Standing::of(Some(head), moment.at, state.globals());
    let Some((_, grant)) = standing.present().filter(|_| !planted!(EarlierSuccessDropped)) else { return Ok(None) };
    let completion = Completion { record, head, grant, outcome, fence, moment, is_by_other: grant.fence() != fence };
    match standing {
        Standing::Completed { done, expired_since, .. } => {
            let is_its = expired_since.is_none() && done.outcome.as_ref().is_some_and(|own| own.fence == fence);
            Ok((is_its && grant.is_same_digest(&done.digest, &outcome.digest)).then(|| head.clone()))
        }
        // An attempt at a request with steps has no effect of its own, so a report need not wait for it.
        Standing::InProgress { lapsed: false, .. } if grant.fence() != fence && Steps::of(grant).is_none() => {
            let mut terms = Terms::of(grant);
            if terms.waiting.is_none() && !planted!(WaitingReportDropped) {
                terms.waiting = Some(Box::new(completion.prepare(state)?));
                let labels = terms.attach(extension::content(grant.labels.as_ref()));
                let stored = Stored::InProgress(Arc::new(Grant { labels, ..(**grant).clone() }));
                rewrite(state, record, head, head.moved_to(head.version, stored), moment.at);
            }
            Ok(None)
        }
        _ => {
            let completed = completion.store(state)?;
            Ok(change(state, record, Some(head), Some(completed), moment.at))
        }
    }
}

/// The head, completed by its waiting report because the running attempt has failed at `at`. None if no report waits.
/// The report's windows start then.
pub(super) fn completed_by_waiting(globals: &Globals, head: &Head, Moment { position, at }: Moment) -> Option<Head> {
    let Stored::InProgress(grant) = &head.stored else { return None };
    let done = Terms::of(grant).waiting?;
    let waited_ms = at.since_ms(done.completed.at);
    let done = Completed {
        completed: Moment { position, at },
        lapsed_at: grant.lapsed_by(at),
        replay_until: done.replay_until.plus_ms(waited_ms),
        evidence_until: done.evidence_until.plus_ms(waited_ms),
        ..*done
    };
    Some(head.moved_to(position, completion::completed(globals, grant, done)))
}

/// The same where the attempt has failed without a command, by a lapse or a restore. It then ends with its lease.
fn completed_by_time(globals: &Globals, head: &Head, now: Time) -> Option<Head> {
    let Stored::InProgress(grant) = &head.stored else { return None };
    let is_restored = globals.doubt.is_some_and(|doubt| grant.granted.position < doubt.first_position);
    if now < grant.deadline && !is_restored {
        return None;
    }
    completed_by_waiting(globals, head, Moment { position: head.version, at: grant.deadline })
}

/// The outcome that a head stores, whether it is recorded or waits.
pub fn stored_outcome(head: &Head) -> Option<Outcome> {
    match &head.stored {
        Stored::Completed((_, done)) => done.outcome.clone(),
        Stored::InProgress(grant) => Terms::of(grant).waiting?.outcome,
        Stored::Indeterminate(_) | Stored::Trace(_) => None,
    }
}

/// A stored head as it reads at `now`.
pub fn settled(globals: &Globals, head: Arc<Head>, now: Time) -> Arc<Head> {
    completed_by_time(globals, &head, now).map_or(head, Arc::new)
}

/// A record's head as it reads at `now`.
#[inline]
pub fn read(state: &impl State, record: &RecordRef, now: Time) -> Option<Arc<Head>> {
    Some(settled(state.globals(), state.head(record)?, now))
}

/// Like [`read`], but stores what it reads, as every command must before it changes the head.
#[inline]
pub(super) fn write_down(state: &mut impl State, record: &RecordRef, now: Time) -> Option<Arc<Head>> {
    let head = state.head(record)?;
    match completed_by_time(state.globals(), &head, now) {
        Some(completed) => change(state, record, Some(&head), Some(completed), now),
        None => Some(head),
    }
}
