//! The errors of a call.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use semel_core::refusal::Code;
use semel_proto::v1;
use serde_json::Value;

use crate::{Counts, Declined, Done, Error, StepError, values::outcome::system_time};

const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);

/// Why a call of a durable function has no value.
///
/// `?` turns it into a `tonic::Status`, and with the feature `tower` an axum handler can return it. Other frameworks
/// use [`http_response`](Self::http_response).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The function's final answer is a refusal.
    #[error(transparent)]
    Declined(Declined),
    /// The call may be partly done, and has not ended. Never tell the user that it has failed.
    #[error(transparent)]
    Pending(Pending),
    /// The key or the principal is missing or invalid, or the input is too large. Nothing has run.
    #[error("{problem}")]
    #[non_exhaustive]
    Invalid {
        /// `KeyMissing`, `KeyInvalid`, `Unauthenticated` or `BodyTooLarge`, or from `result` also `NotFound`.
        code: Code,
        /// What to do.
        problem: &'static str,
    },
    /// The function took effect but its result can't be read ([`StepError::NoValue`]), or the key is in conflict or has
    /// expired ([`StepError::NoOutcome`]). After any other error, retry with the same key: this attempt has had no effect,
    /// but if Semel could not be asked, an earlier one may have.
    #[error(transparent)]
    Other(StepError),
}

/// A call that has not ended. Unless it [is accepted](Self::is_accepted), only a retry with the same key makes sure that
/// it goes on.
#[derive(Debug, thiserror::Error)]
#[error("the call has not finished: {cause}")]
pub struct Pending {
    #[source]
    cause: Box<StepError>,
    is_accepted: bool,
    held: Option<String>,
    wait: Option<Box<Wait>>,
    state: Option<&'static str>,
    due_in_ms: Option<u32>,
    counts: BTreeMap<String, Counts>,
}

/// What the store has said about an open call.
#[derive(Default)]
pub(crate) struct OpenCall {
    pub(crate) is_accepted: bool,
    pub(crate) held: Option<String>,
    pub(crate) waiting: Option<Box<v1::Waiting>>,
    pub(crate) activity: Option<String>,
    pub(crate) retry_after_ms: Option<u32>,
    pub(crate) step_items: Vec<v1::StepItems>,
}

/// The source of [`StepError::Failed`] after a panic.
#[derive(Debug, thiserror::Error)]
#[error("it panicked")]
pub(crate) struct Panicked;

/// Until when a call waits, and the data of its `Later`.
#[derive(Clone, Debug)]
pub(crate) struct Wait {
    pub(crate) until: Option<SystemTime>,
    pub(crate) data: Option<Value>,
}

impl From<v1::Waiting> for Wait {
    fn from(waiting: v1::Waiting) -> Self {
        Self { until: waiting.until.and_then(system_time), data: waiting.data.and_then(|json| json.parse().ok()) }
    }
}

impl Pending {
    /// Whether Semel has promised to finish or hold the call, even if nobody retries it.
    pub fn is_accepted(&self) -> bool {
        self.is_accepted || self.held().is_some() || self.wait.is_some()
    }

    /// Why the call needs a person, if it does: for example `step`, `diverged`, `code`, `stopped` or `overdue`.
    pub fn held(&self) -> Option<&str> {
        self.held.as_deref().or_else(|| self.cause.indeterminate()?.held())
    }

    /// `queued`, `running`, `waiting` or `held`. None if the store has not said.
    pub fn state(&self) -> Option<&str> {
        self.held().map(|_| "held").or(self.wait.as_ref().map(|_| "waiting")).or(self.state)
    }

    /// Whether this caller's own attempt has ended with an error.
    pub(crate) fn has_just_failed(&self) -> bool {
        self.wait.is_none() && !matches!(*self.cause, StepError::NoOutcome { .. })
    }

    /// If a step waits for its outcome: when it looks again without a wake.
    pub fn waits_until(&self) -> Option<SystemTime> {
        self.wait.as_ref()?.until
    }

    /// The data of that step's [`Later`](crate::Later).
    pub fn data(&self) -> Option<&Value> {
        self.wait.as_ref()?.data.as_ref()
    }

    /// From [`Durable::result`](crate::Durable::result): the counts of each [step with items](crate::Steps::each) that
    /// has begun, by its name. Steps that share a name are added up.
    pub fn counts(&self) -> &BTreeMap<String, Counts> {
        &self.counts
    }

    /// When to ask again.
    pub fn retry_after(&self) -> Duration {
        // While an attempt runs, the store's hint is the rest of its lease, and most attempts end far sooner.
        let due_in_ms = self.due_in_ms.filter(|_| matches!(self.state(), Some("queued" | "waiting")));
        Duration::from_millis(due_in_ms.unwrap_or(0).into()).max(RETRY_AFTER_MIN)
    }

    /// What has ended or prevented this attempt.
    pub fn cause(&self) -> &StepError {
        &self.cause
    }
}

impl CallError {
    pub(crate) fn pending(cause: StepError) -> Self {
        Self::open(cause, OpenCall::default())
    }

    pub(crate) fn open(cause: StepError, call: OpenCall) -> Self {
        let OpenCall { is_accepted, held, waiting, activity, retry_after_ms: due_in_ms, step_items } = call;
        let counts =
            step_items.into_iter().map(|it| (it.step, Counts { done: it.done, declined: it.declined })).collect();
        let wait = waiting.map(|waiting| Box::new(Wait::from(*waiting)));
        let state = ["queued", "running", "waiting", "held"].into_iter().find(|word| activity.as_deref() == Some(word));
        Self::Pending(Pending { cause: Box::new(cause), is_accepted, held, wait, state, due_in_ms, counts })
    }

    /// For an error of the store after which the call is open, unless its key was cancelled.
    pub(crate) fn interrupted(name: &str, error: Error) -> Self {
        match error {
            Error::Cancelled => Self::Other(StepError::NoOutcome { name: name.to_owned(), done: Done::cancelled() }),
            error => Self::pending(StepError::semel(name, error)),
        }
    }
}
