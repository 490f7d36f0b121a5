//! The errors of a call.

use std::time::Duration;

use semel_core::refusal::Code;

use crate::{Declined, Done, Error, StepError};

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
        /// `KeyMissing`, `KeyInvalid`, `Unauthenticated` or `BodyTooLarge`.
        code: Code,
        /// What to do.
        problem: &'static str,
    },
    /// The function took effect but its result can't be read ([`StepError::NoValue`]), or the key is in conflict or has
    /// expired ([`StepError::NoOutcome`]). After any other error, this call has had no effect.
    #[error(transparent)]
    Other(StepError),
}

/// A call that has not ended. A worker goes on if the store has it, and only a retry with the same key makes sure.
#[derive(Debug, thiserror::Error)]
#[error("the call has not finished: {cause}")]
pub struct Pending {
    #[source]
    cause: Box<StepError>,
}

impl Pending {
    /// Why the call needs a person, if it does: for example `step`, `diverged`, `stopped` or `overdue`.
    pub fn held(&self) -> Option<&str> {
        self.cause.indeterminate()?.held()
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
    pub(super) fn pending(cause: StepError) -> Self {
        Self::Pending(Pending { cause: Box::new(cause) })
    }

    /// For an error of the store after which the call is open, unless its key was cancelled.
    pub(super) fn interrupted(name: &str, error: Error) -> Self {
        match error {
            Error::Cancelled => Self::Other(StepError::NoOutcome { name: name.to_owned(), done: Done::cancelled() }),
            error => Self::pending(StepError::semel(name, error)),
        }
    }
}
