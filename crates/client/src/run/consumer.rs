//! Message consumers: what to tell the broker after a delivery.

use std::time::Duration;

use semel_core::refusal::Code;

use crate::{Done, Error};

/// The redelivery delay when the server suggests none, and the shortest one.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);

/// What to do with a message, from [`Operation::consume`](crate::Operation::consume).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "pass it on to the broker"]
pub enum Disposition {
    /// Acknowledge it: the effect happened, in this delivery or an earlier one, or its key was cancelled.
    Ack,
    /// Have it delivered again: another consumer has it, its outcome is not settled yet, the handler reported no
    /// effect, or Semel is unavailable. After a failure, a redelivery runs only as `on_failure` allows.
    RetryLater {
        /// How long the broker should wait.
        after: Duration,
        /// Why, for logs.
        reason: String,
    },
    /// Move it to the dead-letter queue: no redelivery can succeed.
    DeadLetter {
        /// Why, for whoever inspects that queue.
        reason: String,
    },
}

impl Disposition {
    /// The disposition for a result of [`Operation::run`](crate::Operation::run).
    pub fn of(result: &Result<Done, Error>) -> Self {
        let retry = |after: Duration, reason| Self::RetryLater { after: after.max(RETRY_DELAY_MIN), reason };
        let dead_letter = |reason: &str| Self::DeadLetter { reason: reason.to_owned() };
        match result {
            Ok(Done::Expired(expired)) if expired.reason == "too_old" => {
                dead_letter("the message is older than the evidence window, so it may or may not have been processed")
            }
            Ok(Done::Ran(_) | Done::Replayed(_) | Done::Expired(_)) | Err(Error::Unrecorded { .. }) => Self::Ack,
            Ok(Done::Conflict(_)) => dead_letter("the key was already used for a different message"),
            Ok(Done::InProgress(other)) => retry(other.retry_after, "another consumer is processing it".to_owned()),
            Ok(Done::Indeterminate(open)) if let Some(step) = open.step() => {
                retry(open.retry_after, format!("its step `{step}` is held until it is settled"))
            }
            Ok(Done::Indeterminate(open)) => {
                retry(open.retry_after, format!("it has an unknown outcome: {}", open.reason))
            }
            Err(error)
                if matches!(error.code(), Some(Code::InvalidArgument | Code::RequestTooLarge))
                    && !error.is_refused_setting() =>
            {
                dead_letter(&error.to_string())
            }
            // This includes a bad token or setting: it is not the message's fault, and must not empty the queue.
            Err(error) => retry(Duration::from_millis(error.retry_after_ms().unwrap_or_default()), error.to_string()),
        }
    }
}
