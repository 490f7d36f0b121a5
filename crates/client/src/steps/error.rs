//! The errors of steps, and of requests with steps.

use std::fmt;

use crate::{Done, Error, ValueError, Verdict, done::CANCELLED};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The error of your own function in a step, or of a handler with steps. `?` makes one from any error.
///
/// It says that the effect may have happened. Its text is not stored.
#[derive(Debug)]
pub struct StepFailure(Cause);

#[derive(Debug)]
enum Cause {
    Unknown(BoxError),
    NoEffect(String),
}

impl<E: Into<BoxError>> From<E> for StepFailure {
    fn from(error: E) -> Self {
        Self(Cause::Unknown(error.into()))
    }
}

impl StepFailure {
    /// Nothing happened and nothing can still happen, so a retry runs the step again. The evidence says how that is
    /// known, and is stored. Never use it after a time-out.
    pub fn no_effect(evidence: impl fmt::Display) -> Self {
        Self(Cause::NoEffect(evidence.to_string()))
    }

    /// An error's text may quote the request, so it stays out of the record.
    pub(super) fn verdict(&self) -> Verdict {
        match &self.0 {
            Cause::Unknown(_) => Verdict::unknown("the function returned an error"),
            Cause::NoEffect(evidence) => Verdict::no_effect(evidence),
        }
    }

    /// The error of a step that a handler has passed on keeps that step's name.
    pub(super) fn named(self, name: &str) -> StepError {
        match self.0 {
            Cause::Unknown(error) => {
                error.downcast().map_or_else(|source| StepError::Failed { name: name.to_owned(), source }, |own| *own)
            }
            Cause::NoEffect(reason) => StepError::semel(name, Error::NoEffect { reason }),
        }
    }
}

impl fmt::Display for StepFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Cause::Unknown(error) => error.fmt(f),
            Cause::NoEffect(evidence) => write!(f, "nothing happened: {evidence}"),
        }
    }
}

/// Why a step, or a request with steps, has no result. `name` is the step's name or the request's operation.
///
/// Other steps may have taken effect. Retrying with the same key is always safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The function returned an error, or its transaction failed.
    #[error("`{name}` failed: {source}")]
    #[non_exhaustive]
    Failed {
        /// What failed.
        name: String,
        /// The error.
        source: BoxError,
    },
    /// The record is in conflict, in progress, indeterminate or expired.
    #[error("`{name}` has no outcome: {}", explain(done))]
    #[non_exhaustive]
    NoOutcome {
        /// What has no outcome.
        name: String,
        /// The answer to its claim.
        done: Box<Done>,
    },
    /// It took effect, but its result was not stored or is not a value of the type.
    #[error("`{name}`: {source}")]
    #[non_exhaustive]
    NoValue {
        /// What has no value.
        name: String,
        /// Why.
        source: ValueError,
    },
    /// A call to Semel failed, a step is misplaced, the function had no effect, or the request is
    /// [unfinished](Error::Unfinished).
    #[error("`{name}`: {source}")]
    #[non_exhaustive]
    Semel {
        /// What the error is about.
        name: String,
        /// The error.
        source: Error,
    },
}

impl StepError {
    pub(super) fn semel(name: &str, source: Error) -> Self {
        Self::Semel { name: name.to_owned(), source }
    }
}

fn explain(done: &Done) -> String {
    match done {
        Done::Indeterminate(open) => match open.step() {
            Some(step) => format!("it waits for its step `{step}`, which may have taken effect; resolve that step"),
            None if open.may_retry() => format!("{}; retry with the same key", open.reason),
            None => format!("it may have taken effect, and is held until it is resolved ({})", open.reason),
        },
        Done::InProgress(_) => "another attempt is in progress; retry shortly".to_owned(),
        Done::Conflict(_) => {
            "its key was already used for a different request, which may have taken effect; to retry it, send it unchanged"
                .to_owned()
        }
        Done::Expired(expired) if expired.reason == CANCELLED => Error::Cancelled.to_string(),
        Done::Expired(_) | Done::Ran(_) | Done::Replayed(_) => "its result is no longer available".to_owned(),
    }
}
