//! What a claim found, and what a run came to.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use semel_proto::v1;

use super::{
    error::Error,
    outcome::{Outcome, system_time},
    recovery::OnFailure,
};

/// The result of [`Operation::run`](super::Operation::run).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// The handler ran, and its outcome is stored durably.
    Ran(Outcome),
    /// It was done before: this is the outcome, byte for byte. The handler did not run.
    Replayed(Outcome),
    /// The key belongs to another request. The handler did not run.
    Conflict(Conflict),
    /// Another attempt is in progress. The handler did not run.
    InProgress(InProgress),
    /// Nobody knows whether the effect happened: an earlier attempt's, or the handler's own after
    /// [`Verdict::Unknown`](super::Verdict::Unknown).
    Indeterminate(Indeterminate),
    /// The key can't run again, and its outcome is no longer available. The handler did not run.
    Expired(Expired),
}

impl Done {
    pub(super) fn cancelled() -> Box<Self> {
        Box::new(Self::Expired(Expired { reason: CANCELLED.to_owned(), completed_at: None, evidence_until: None }))
    }
}

/// The key was already used for a different request, which may have taken effect. To retry that request, send it
/// unchanged. Use another key only for a request that should take effect as well.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conflict {
    /// The state of the record.
    pub state: v1::State,
    /// When the record entered this state.
    pub since: Option<SystemTime>,
}

/// Another attempt owns the record, or the next attempt is not due yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InProgress {
    /// When the record entered this state.
    pub since: Option<SystemTime>,
    /// When to ask again.
    pub retry_after: Duration,
}

/// It is unknown whether the effect happened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Indeterminate {
    /// When the record entered this state.
    pub since: Option<SystemTime>,
    /// The reason that the owner gave, `lease_lapsed` or `restored`.
    pub reason: String,
    /// When to ask again.
    pub retry_after: Duration,
    pub(super) may_retry: bool,
    pub(super) held: Option<String>,
    pub(super) step: Option<String>,
}

impl Indeterminate {
    /// Whether `on_failure` lets a retry run the handler again, within the resend window and the policy's
    /// `attempts_max`. If not, the key is blocked until it is resolved.
    pub fn may_retry(&self) -> bool {
        self.may_retry
    }

    /// Why `on_failure` did not let this claim run: `method_changed`, `other_service`, `other_name`, `attempts_max`,
    /// `resend_window` or `step`. For a durable call also `diverged`, `passed`, `stopped`, `overdue` or `restored`.
    pub fn held(&self) -> Option<&str> {
        self.held.as_deref()
    }

    /// The name of the step that holds a durable call, or an earlier release's request with steps.
    pub fn step(&self) -> Option<&str> {
        self.step.as_deref()
    }
}

/// A recovery point saved by an earlier attempt.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checkpoint {
    /// Its name.
    pub name: String,
    /// The bytes that the attempt saved.
    pub data: Bytes,
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Checkpoint({}, {} bytes)", self.name, self.data.len())
    }
}

impl Checkpoint {
    pub(crate) fn of_message(m: v1::CheckpointData) -> Self {
        Self { name: m.name, data: m.data }
    }
}

/// The [reason](Expired::reason) of a cancelled key.
pub(super) const CANCELLED: &str = "cancelled";

/// The key can't run again, and its outcome is no longer available.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expired {
    /// `replay_over`, `forgotten`, `too_old`, or `cancelled` if the request has not run and never will.
    pub reason: String,
    /// When its outcome was reported, where that is known.
    pub completed_at: Option<SystemTime>,
    /// Until when the key can't run again.
    pub evidence_until: Option<SystemTime>,
}

/// What a claim's answer says, before there is a guard for it.
pub(super) enum Said {
    New(Grant),
    Completed(Outcome),
    Conflict(Conflict),
    InProgress(InProgress),
    Indeterminate(Indeterminate),
    Expired(Expired),
}

/// A record that was given to this attempt.
pub(super) struct Grant {
    pub(super) attempt_id: String,
    pub(super) nested: bool,
    pub(super) fence: u64,
    pub(super) attempt: u32,
    pub(super) begun: bool,
    pub(super) on_failure: Option<OnFailure>,
    pub(super) recovering: bool,
    pub(super) lease_ms: u32,
    pub(super) downstream_key: String,
    pub(super) checkpoint: Option<v1::CheckpointData>,
    pub(super) proof: Option<String>,
    #[cfg(feature = "postgres")]
    pub(super) wants_receipt_fence: bool,
}

impl Said {
    pub(super) fn of_message(mut m: v1::ClaimAnswer, staged: bool) -> Result<Self, Error> {
        let since = m.since.take().and_then(system_time);
        let retry_after = Duration::from_millis(m.retry_after_ms.unwrap_or_default().into());
        let reason = m.reason.take().unwrap_or_default();
        Ok(match m.answer() {
            v1::Answer::Unspecified => return Err(Error::Protocol { missing: "answer" }),
            v1::Answer::New => Said::New(grant(m, staged)?),
            v1::Answer::Completed => {
                let outcome = m.outcome.ok_or(Error::Protocol { missing: "outcome" })?;
                let completed_at = m.completed_at.and_then(system_time);
                let stale = m.stale.unwrap_or_default();
                Said::Completed(Outcome { completed_at, stale, ..Outcome::of_message(outcome) })
            }
            v1::Answer::Conflict => Said::Conflict(Conflict { state: m.state(), since }),
            v1::Answer::InProgress => Said::InProgress(InProgress { since, retry_after }),
            v1::Answer::Indeterminate => {
                let step = m.step.map(|step| step.operation);
                Said::Indeterminate(Indeterminate { since, reason, retry_after, may_retry: false, held: m.held, step })
            }
            v1::Answer::Expired => Said::Expired(Expired {
                reason,
                completed_at: m.completed_at.and_then(system_time),
                evidence_until: m.evidence_until.and_then(system_time),
            }),
        })
    }
}

/// The record that answered, if the claim named another. Its principal is set, so that the client's default can't apply.
pub(super) fn answering_record(answer: &v1::ClaimAnswer) -> Option<v1::RecordId> {
    let mut record = answer.record.clone()?;
    record.principal.get_or_insert_default();
    Some(record)
}

fn grant(m: v1::ClaimAnswer, staged: bool) -> Result<Grant, Error> {
    // A phase that isn't told is taken as begun: the side on which nothing runs twice.
    // A recovering attempt is begun for its predecessors' sake. It still calls `begin`, which checks the resend window.
    let begun = m.phase() != v1::Phase::Staged && !(staged && m.recovering());
    Ok(Grant {
        fence: m.fence.ok_or(Error::Protocol { missing: "fence" })?,
        attempt: m.attempt.unwrap_or(1),
        begun,
        on_failure: OnFailure::from_wire(m.on_failure()),
        recovering: m.recovering(),
        nested: m.nested(),
        #[cfg(feature = "postgres")]
        wants_receipt_fence: m.wants_receipt_fence(),
        attempt_id: m.attempt_id,
        lease_ms: m.lease_ms.ok_or(Error::Protocol { missing: "lease_ms" })?,
        downstream_key: m.downstream_key.ok_or(Error::Protocol { missing: "downstream_key" })?,
        checkpoint: m.checkpoint,
        proof: m.proof,
    })
}
