//! The errors of steps.

use std::{fmt, iter};

use crate::{
    CallError, Declined, Done, Error, Indeterminate, Later, NeedsPerson, NoEffect, ValueError, values::done::CANCELLED,
};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The error of your own function in a step, or of a durable function. `?` makes one from any error.
///
/// It says that the effect may have happened, unless it is made from [`Declined`] or [`NoEffect`]. Its text is not stored.
#[derive(Debug)]
pub struct StepFailure(BoxError);

impl<E: Into<BoxError>> From<E> for StepFailure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl StepFailure {
    /// Nothing happened and nothing can still happen, so a retry runs the step again. The evidence says how that is
    /// known, and is stored. Never use it after a time-out.
    pub fn no_effect(evidence: impl fmt::Display) -> Self {
        NoEffect::new(evidence).into()
    }

    pub(crate) fn get<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.0.downcast_ref()
    }

    /// The refusal that this is, or else the failure itself.
    pub(crate) fn refusal(self) -> Result<Declined, Self> {
        match (self.get::<Declined>(), self.get(), self.get()) {
            (Some(refusal), _, _)
            | (_, Some(StepError::Declined(refusal)), _)
            | (_, _, Some(CallError::Declined(refusal))) => Ok(refusal.clone()),
            _ => Err(self),
        }
    }

    /// Takes a failure that is no refusal itself, and what [`watching_refusals`](super::watching_refusals) has seen. A
    /// refusal inside it is a mistake of the code, which would otherwise pass for an unknown outcome.
    pub(crate) fn or_hidden_refusal(self, name: &str, has_refusal: bool) -> Self {
        if !has_refusal || self.get::<StepError>().is_some() {
            return self;
        }
        let problem = "it has returned Declined inside another error; return that alone, or implement IntoFailure for \
                       the error and register the function with durable_with";
        StepError::semel(name, Error::setting("durable", problem)).into()
    }

    pub(crate) fn with_causes(&self) -> String {
        with_causes(&*self.0)
    }

    /// The error of a step that a handler has passed on keeps that step's name.
    pub(crate) fn named(self, name: &str) -> StepError {
        // With a pause it stays the source, so that the caller's answer can pass that on.
        if let Some(NoEffect { evidence, retry_after: None }) = self.get() {
            return StepError::semel(name, Error::NoEffect { reason: evidence.clone() });
        }
        if self.get::<Later>().is_some() {
            return StepError::misuse(
                name,
                "it can't wait here; return Later from a `retry` step of a durable function",
            );
        }
        if self.get::<NeedsPerson>().is_some() {
            return StepError::misuse(
                name,
                "it has returned NeedsPerson outside a step; return that from a `retry` step",
            );
        }
        self.0.downcast().map_or_else(|source| StepError::Failed { name: name.to_owned(), source }, |own| *own)
    }
}

impl fmt::Display for StepFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An error type for [`Client::durable_with`](crate::Client::durable_with), whose function and steps then return it.
///
/// Unwrap each error of Semel's that the type can hold, or else a refusal would count as an unknown outcome. With the
/// feature `anyhow`, `anyhow::Error` does that, also through its context.
///
/// ```
/// # use semel_client::{Declined, IntoFailure, Later, NoEffect, StepError, StepFailure};
/// #[derive(Debug, thiserror::Error)]
/// enum ShopError {
///     #[error("sold out")]
///     SoldOut,
///     #[error(transparent)]
///     Step(#[from] StepError),
///     #[error(transparent)]
///     Later(#[from] Later),
///     #[error(transparent)]
///     NoEffect(#[from] NoEffect),
///     #[error(transparent)]
///     Io(#[from] std::io::Error),
/// }
///
/// impl IntoFailure for ShopError {
///     fn into_failure(self) -> StepFailure {
///         match self {
///             Self::SoldOut => Declined::new("sold_out").into(),
///             Self::Step(error) => error.into(),
///             Self::Later(later) => later.into(),
///             Self::NoEffect(nothing) => nothing.into(),
///             unknown => unknown.into(),
///         }
///     }
/// }
/// ```
pub trait IntoFailure {
    /// Says what the error means: [`Declined`], [`NoEffect`], [`Later`], [`NeedsPerson`], a step's own error, or an unknown outcome.
    fn into_failure(self) -> StepFailure;
}

impl IntoFailure for StepFailure {
    fn into_failure(self) -> Self {
        self
    }
}

impl IntoFailure for BoxError {
    fn into_failure(self) -> StepFailure {
        self.into()
    }
}

#[cfg(feature = "anyhow")]
impl IntoFailure for anyhow::Error {
    fn into_failure(self) -> StepFailure {
        (self.downcast::<Declined>().map(StepFailure::from))
            .or_else(|error| error.downcast::<StepError>().map(StepFailure::from))
            .or_else(|error| error.downcast::<CallError>().map(StepFailure::from))
            .or_else(|error| error.downcast::<NoEffect>().map(StepFailure::from))
            .or_else(|error| error.downcast::<Later>().map(StepFailure::from))
            .or_else(|error| error.downcast::<NeedsPerson>().map(StepFailure::from))
            .unwrap_or_else(StepFailure::from)
    }
}

/// Why a step or a call has no result. `name` is that of the step or the function.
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
    /// A call to Semel failed, a step is misplaced, the function had no effect, or the step is
    /// [unfinished](Error::Unfinished).
    #[error("`{name}`: {source}")]
    #[non_exhaustive]
    Semel {
        /// What the error is about.
        name: String,
        /// The error.
        source: Error,
    },
    /// The final answer is a refusal. This is the only error after which a durable function can go on.
    #[error(transparent)]
    Declined(#[from] Declined),
}

impl StepError {
    pub(crate) fn semel(name: &str, source: Error) -> Self {
        Self::Semel { name: name.to_owned(), source }
    }

    /// An error that this code will always have.
    pub(crate) fn misuse(name: &str, problem: impl Into<String>) -> Self {
        Self::semel(name, Error::setting("step", problem))
    }

    pub(crate) fn indeterminate(&self) -> Option<&Indeterminate> {
        let Self::NoOutcome { done, .. } = self else { return None };
        if let Done::Indeterminate(open) = &**done { Some(open) } else { None }
    }

    /// The [`NoEffect`] that this is, if that has asked for a pause.
    pub(crate) fn pause(&self) -> Option<&NoEffect> {
        if let Self::Failed { source, .. } = self { source.downcast_ref() } else { None }
    }

    /// Whether every further attempt would have it too. That includes a final answer about a step's key or an inner call's.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            Self::NoValue { .. } | Self::Semel { source: Error::Configuration { .. }, .. } => true,
            Self::NoOutcome { done, .. } => matches!(**done, Done::Conflict(_) | Done::Expired(_)),
            Self::Failed { source, .. } => {
                matches!(source.downcast_ref(), Some(CallError::Other(it)) if it.is_lasting())
            }
            Self::Semel { .. } | Self::Declined(_) => false,
        }
    }

    /// A clone, except that it has only the text of the function's own error and of its causes.
    pub(crate) fn copy(&self) -> Self {
        match self {
            Self::Failed { name, .. } if let Some(pause) = self.pause() => {
                Self::Failed { name: name.clone(), source: pause.clone().into() }
            }
            Self::Failed { name, source } => Self::Failed { name: name.clone(), source: with_causes(&**source).into() },
            Self::NoOutcome { name, done } => Self::NoOutcome { name: name.clone(), done: done.clone() },
            Self::NoValue { name, source } => Self::NoValue { name: name.clone(), source: source.clone() },
            Self::Semel { name, source } => Self::semel(name, source.clone()),
            Self::Declined(refusal) => refusal.clone().into(),
        }
    }

    /// The reason for the record. The text of the function's own error may quote the request, so it is left out.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Failed { name, .. } if self.pause().is_none() => format!("`{name}` failed with an error"),
            Self::NoValue { .. } => format!("{self}; to go on without the value, make the step return ()"),
            Self::Semel { source: Error::Refused(refusal), .. } => refusal.detail.to_string(),
            _ => self.indeterminate().map_or_else(|| self.to_string(), |open| open.reason.clone()),
        }
    }
}

/// The text of an error and of its causes, for a log. Many errors quote their cause, which is then not repeated.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string);
    causes.fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") })
}

fn explain(done: &Done) -> String {
    match done {
        Done::Indeterminate(open) => match open.step() {
            _ if open.held() == Some("diverged") => {
                format!("its request is held as diverged ({}); put new steps behind steps.added", open.reason)
            }
            _ if let Some(held @ ("stopped" | "overdue")) = open.held() => {
                format!("its request is held as {held} ({})", open.reason)
            }
            Some(step) => format!("it is held by its step `{step}`, which may have taken effect; settle that step"),
            None if open.may_retry() => format!("{}; retry with the same key", open.reason),
            None => format!("it may have taken effect, and is held until its unknown outcome is settled ({})", open.reason),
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
