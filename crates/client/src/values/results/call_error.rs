//! The errors of a call.

use std::time::{Duration, SystemTime};

use semel_core::refusal::Code;
use semel_proto::v1;
use serde_json::Value;

use crate::{Declined, Done, Error, StepError, values::outcome::system_time};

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
    /// expired ([`StepError::NoOutcome`]). After any other error, this call has had no effect.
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

    /// If a step waits for its outcome: when it looks again without a wake.
    pub fn waits_until(&self) -> Option<SystemTime> {
        self.wait.as_ref()?.until
    }

    /// The data of that step's [`Later`](crate::Later).
    pub fn data(&self) -> Option<&Value> {
        self.wait.as_ref()?.data.as_ref()
    }

    /// When to ask again.
    pub fn retry_after(&self) -> Duration {
        self.cause.indeterminate().map_or(RETRY_AFTER_MIN, |open| open.retry_after.max(RETRY_AFTER_MIN))
    }

    /// What has ended or prevented this attempt.
    pub fn cause(&self) -> &StepError {
        &self.cause
    }
}

impl CallError {
    pub(crate) fn pending(cause: StepError) -> Self {
        Self::open(cause, false, None, None)
    }

    /// With what the store has said about the call.
    pub(crate) fn open(
        cause: StepError,
        is_accepted: bool,
        held: Option<String>,
        waiting: Option<Box<v1::Waiting>>,
    ) -> Self {
        let wait = waiting.map(|waiting| Box::new(Wait::from(*waiting)));
        Self::Pending(Pending { cause: Box::new(cause), is_accepted, held, wait })
    }

    /// For an error of the store after which the call is open, unless its key was cancelled.
    pub(crate) fn interrupted(name: &str, error: Error) -> Self {
        match error {
            Error::Cancelled => Self::Other(StepError::NoOutcome { name: name.to_owned(), done: Done::cancelled() }),
            error => Self::pending(StepError::semel(name, error)),
        }
    }
}
