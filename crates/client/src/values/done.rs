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
};

/// The result of [`Operation::run`](crate::Operation::run).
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
    /// [`Verdict::Unknown`](crate::Verdict::Unknown).
    Indeterminate(Indeterminate),
    /// The key can't run again, and its outcome is no longer available. The handler did not run.
    Expired(Expired),
}

impl Done {
    /// What a claim has found, or `None` for a grant, which then has the members that its owner needs.
    pub(crate) fn unless_granted(m: &mut v1::ClaimAnswer) -> Result<Option<Self>, Error> {
        let (since, completed_at) = (m.since.and_then(system_time), m.completed_at.and_then(system_time));
        let (retry_after, reason) = (Duration::from_millis(m.retry_after_ms().into()), m.reason().to_owned());
        let missing = |missing| Err(Error::Protocol { missing });
        Ok(Some(match m.answer() {
            v1::Answer::Unspecified => return missing("answer"),
            v1::Answer::New if m.fence.is_none() => return missing("fence"),
            v1::Answer::New if m.lease_ms.is_none() => return missing("lease_ms"),
            v1::Answer::New if m.downstream_key.is_none() => return missing("downstream_key"),
            v1::Answer::New => return Ok(None),
            v1::Answer::Completed => match m.outcome.take() {
                Some(kept) => Self::Replayed(Outcome { completed_at, stale: m.stale(), ..Outcome::of_message(kept) }),
                None => return missing("outcome"),
            },
            v1::Answer::Conflict => Self::Conflict(Conflict { state: m.state(), since }),
            v1::Answer::InProgress => Self::InProgress(InProgress { since, retry_after }),
            v1::Answer::Indeterminate => {
                let (held, step) = (m.held.clone(), m.step.take().map(|step| step.operation));
                Self::Indeterminate(Indeterminate { since, reason, retry_after, may_retry: false, held, step })
            }
            v1::Answer::Expired => {
                Self::Expired(Expired { reason, completed_at, evidence_until: m.evidence_until.and_then(system_time) })
            }
        }))
    }

    /// The result of a run that has found this, for telemetry.
    #[cfg(feature = "serde")]
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Ran(_) | Self::Replayed(_) => "replayed",
            Self::Conflict(_) => "conflict",
            Self::InProgress(_) => "in_progress",
            Self::Indeterminate(_) => "indeterminate",
            Self::Expired(_) => "expired",
        }
    }

    pub(crate) fn cancelled() -> Box<Self> {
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
    pub(crate) may_retry: bool,
    pub(crate) held: Option<String>,
    pub(crate) step: Option<String>,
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
pub(crate) const CANCELLED: &str = "cancelled";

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

/// The record that answered, if the claim named another. Its principal is set, so that the client's default can't apply.
pub(crate) fn answering_record(answer: &v1::ClaimAnswer) -> Option<v1::RecordId> {
    let mut record = answer.record.clone()?;
    record.principal.get_or_insert_default();
    Some(record)
}
