//! The results of steps and of their calls, as stored outcomes. `stored/FORMAT.md` defines them.

pub(crate) mod call_error;
mod counts;
mod declined;
mod error;
mod later;
pub(crate) mod members;

use std::time::Duration;

use semel_core::limits::OUTCOME_BYTES_MAX_DEFAULT;
use semel_proto::v1;
use serde::de::DeserializeOwned;

pub use self::{
    call_error::{CallError, Pending},
    counts::Counts,
    declined::Declined,
    error::{IntoFailure, StepError, StepFailure},
    later::{Later, NeedsPerson, NoEffect},
};
pub(crate) use self::{
    declined::watching_refusals,
    error::with_causes,
    later::{WAIT_MAX, watching_waits},
};
use super::outcome::{DECLINED, NOT_STORED};
use crate::{OnFailure, Outcome, ValueError};

/// How a step that is no transaction recovers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Method {
    Once,
    Resend(Duration),
    Retry,
}

impl Method {
    pub(crate) fn on_failure(self) -> OnFailure {
        match self {
            Self::Once => OnFailure::Hold,
            Self::Resend(_) => OnFailure::Resend,
            Self::Retry => OnFailure::Retry,
        }
    }
}

/// The outcome for the lossless JSON of a durable function's value or a step's.
pub(crate) fn outcome_of(json: Option<String>) -> Outcome {
    match json {
        Some(json) if json.len() <= OUTCOME_BYTES_MAX_DEFAULT as usize => {
            Outcome::new(200).content_type("application/json").body(json)
        }
        _ => Outcome::new(204).header(NOT_STORED, "true"),
    }
}

/// What replaces this outcome if the server won't store it.
pub(crate) fn fallback(outcome: &Outcome) -> fn() -> v1::Outcome {
    if outcome.is_declined() {
        || Outcome::new(422).header(NOT_STORED, "true").header(DECLINED, "true").into_message()
    } else {
        || Outcome::new(200).header(NOT_STORED, "true").into_message()
    }
}

/// A person who resolves a step may give it any status, and no body.
pub(crate) fn value_of<T: DeserializeOwned>(name: &str, outcome: &Outcome) -> Result<T, StepError> {
    if let Some(refusal) = Declined::of_outcome(outcome) {
        return Err(refusal.into());
    }
    let value = match outcome.body.as_deref().filter(|_| !outcome.headers.contains_key(NOT_STORED)) {
        // Code that asks for `()` can't depend on the result. An `Option` could, so it must not become `None`.
        _ if size_of::<T>() == 0
            && let Ok(unit) = serde_json::from_str("null") =>
        {
            Ok(unit)
        }
        None => Err(ValueError::NotStored),
        Some(body) => serde_json::from_slice(if body.is_empty() { b"null" } else { body })
            .map_err(|_| ValueError::OtherType(Box::new(outcome.clone()))),
    };
    value.map_err(|source| StepError::NoValue { name: name.to_owned(), source })
}
