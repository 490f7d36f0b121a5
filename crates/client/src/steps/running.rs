//! The three kinds of step.

use std::time::Duration;

use semel_proto::wire;
use serde::{Serialize, de::DeserializeOwned};

use super::{StepError, StepFailure, Steps};
use crate::{Claim, Done, Error, OnFailure, Outcome, ValueError, outcome::NOT_STORED};

/// How a claim and its function ended.
pub(super) enum Ended<T> {
    /// The function returned, and its result is recorded.
    Ran { value: T, is_stored: bool },
    /// The function failed, or its result is not recorded.
    Failed(StepError),
    /// The function was not called.
    Found(Box<Done>),
}

impl<T: Serialize + DeserializeOwned + PartialEq> Ended<T> {
    /// Awaits the work of a started claim, and reports how it ended.
    pub(super) async fn report(name: &str, claim: Claim, work: impl Future<Output = Result<T, StepFailure>>) -> Self {
        let value = match claim.supervise(work).await {
            Ok(value) => value,
            Err(failure) => {
                // A report that fails is queued or logged. The caller needs the function's own error.
                return match claim.finish(failure.verdict()).await {
                    Err(Error::Cancelled) => Self::Found(Done::cancelled()),
                    _ => Self::Failed(failure.named(name)),
                };
            }
        };
        let outcome = Outcome::from_value(&value);
        let has_value = !outcome.headers.contains_key(NOT_STORED);
        match claim.complete_or(outcome, not_stored).await {
            Ok(fits) => Self::Ran { value, is_stored: has_value && fits },
            Err(Error::Cancelled) => Self::Found(Done::cancelled()),
            Err(error) => Self::Failed(StepError::semel(name, error)),
        }
    }

    pub(super) fn value(self, name: &str) -> Result<T, StepError> {
        match self {
            Self::Ran { value, .. } => Ok(value),
            Self::Failed(error) => Err(error),
            Self::Found(done) => match &*done {
                Done::Replayed(outcome) => {
                    stored_value(outcome).map_err(|source| StepError::NoValue { name: name.to_owned(), source })
                }
                _ => Err(StepError::NoOutcome { name: name.to_owned(), done }),
            },
        }
    }
}

pub(super) fn not_stored() -> wire::Outcome {
    Outcome::new(200).header(NOT_STORED, "true").into_message()
}

/// A person who resolves a step may give it any status, and no body.
fn stored_value<T: DeserializeOwned>(outcome: &Outcome) -> Result<T, ValueError> {
    let body =
        outcome.body.as_ref().filter(|_| !outcome.headers.contains_key(NOT_STORED)).ok_or(ValueError::NotStored)?;
    let json: &[u8] = if body.is_empty() { b"null" } else { body };
    serde_json::from_slice(json).map_err(|_| ValueError::OtherType(Box::new(outcome.clone())))
}

impl Steps {
    /// Calls the function in a transaction that also stores its result, and commits it. After a failure, a retry finds
    /// that result or runs the transaction. The rules are those of [`Receipts::run`](crate::receipts::Receipts::run).
    ///
    /// # Errors
    /// See [`StepError`].
    #[cfg(feature = "postgres")]
    pub async fn transaction<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        name: &str,
        receipts: &crate::receipts::Receipts,
        db: &mut tokio_postgres::Client,
        function: impl AsyncFnOnce(&mut tokio_postgres::Transaction<'_>) -> Result<T, StepFailure>,
    ) -> Result<T, StepError> {
        use crate::receipts::ReceiptError;

        let step = self.progress.enter(name, self.key()).map_err(|error| StepError::semel(name, error))?;
        let mut first = None;
        let run = receipts.run(step.operation(false).on_failure(OnFailure::Receipt), db, async |transaction| {
            step.note_known();
            function(transaction).await.map(|value| Outcome::from_value(first.insert(value)))
        });
        let result = step.enclose(Box::pin(run)).await;
        if first.is_none() && matches!(result, Err(ReceiptError::Semel(Error::Unrecorded { .. }))) {
            self.progress.note_unreported_receipt();
        }
        self.progress.refresh_method().await;
        let ended = match (result, first) {
            (Ok(Done::Ran(outcome)), Some(value)) => {
                Ended::Ran { value, is_stored: !outcome.headers.contains_key(NOT_STORED) }
            }
            (Ok(done), _) => Ended::Found(Box::new(done)),
            (Err(error), _) => Ended::Failed(match error {
                ReceiptError::Handler(failure) => failure.named(name),
                ReceiptError::Semel(error) => StepError::semel(name, self.progress.explain_loss(error).await),
                ReceiptError::Database(error) => StepFailure::from(error).named(name),
                error => StepFailure::from(error.to_string()).named(name),
            }),
        };
        self.checked(name, ended)?.value(name).inspect(|_| step.returned())
    }

    /// Calls the function with a key, which it must send to a provider as its idempotency key. After a failure it is
    /// called again with the same key, `within` the time for which the provider remembers keys.
    ///
    /// # Errors
    /// See [`StepError`].
    pub async fn resend<T, F>(
        &self,
        name: &str,
        within: Duration,
        function: impl FnOnce(String) -> F,
    ) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        self.run(name, Some(within), false, function).await?
    }

    /// Calls the function at most once. After a failure the step is held until it is resolved, and so is its request.
    ///
    /// # Errors
    /// See [`StepError`].
    pub async fn once<T, F>(&self, name: &str, function: impl FnOnce() -> F) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        self.run(name, None, false, |_| function()).await?
    }

    /// For a step that the request can do without.
    #[must_use]
    pub fn optional(&self) -> OptionalSteps {
        OptionalSteps(self.clone())
    }

    /// The inner error is that of an optional step which waits in the queue, so that its request may go on.
    async fn run<T, F>(
        &self,
        name: &str,
        resend_for: Option<Duration>,
        is_optional: bool,
        function: impl FnOnce(String) -> F,
    ) -> Result<Result<T, StepError>, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        let semel = |error| StepError::semel(name, error);
        let step = self.progress.enter(name, self.key()).map_err(semel)?;
        let operation = match resend_for {
            Some(window) => step.operation(is_optional).on_failure(OnFailure::Resend).resend_for(window),
            None => step.operation(is_optional).on_failure(OnFailure::Hold),
        };
        // Boxed: a handler's future would otherwise hold room for every call that a step makes.
        let found = match Box::pin(operation.claim()).await {
            Ok(found) => found,
            Err(error) => return Err(semel(self.progress.explain_loss(error).await)),
        };
        let ended = match found.owned() {
            Ok(claim) => {
                let claim = Box::pin(claim.start(false)).await.map_err(semel)?;
                step.note_known();
                let key = claim.downstream_key().to_owned();
                Box::pin(Ended::report(name, claim, step.enclose(async { function(key).await }))).await
            }
            Err(done) => {
                if !is_optional && matches!(&*done, Done::Indeterminate(held) if held.reason == "restored") {
                    self.progress.held.get_or_init(|| name.to_owned());
                }
                Ended::Found(done)
            }
        };
        let is_queued = match &ended {
            Ended::Found(done) => is_optional && !matches!(**done, Done::Conflict(_) | Done::Expired(_)),
            _ => is_optional,
        };
        if is_queued {
            step.note_known();
        }
        match self.checked(name, ended)?.value(name) {
            Err(error) if !is_queued => Err(error),
            result => {
                step.returned();
                Ok(result)
            }
        }
    }

    /// A result that was not stored would fail only in a retry, so the test kit fails at once.
    fn checked<T>(&self, name: &str, ended: Ended<T>) -> Result<Ended<T>, StepError> {
        if matches!(ended, Ended::Ran { is_stored: false, .. }) {
            let problem = "its result is too large or does not survive JSON; return an id instead";
            tracing::error!(step = name, "a retry could not go on after this step: {problem}");
            if self.progress.link.options.is_test_kit() {
                return Err(StepError::semel(name, Error::setting("step", problem)));
            }
        }
        Ok(ended)
    }
}

/// Steps that the request can do without, from [`Steps::optional`].
///
/// One that fails, or is held or in progress, returns `None`. It waits in the queue by itself, and the request goes on.
#[derive(Clone, Debug)]
pub struct OptionalSteps(Steps);

impl OptionalSteps {
    /// See [`Steps::resend`].
    ///
    /// # Errors
    /// If the step is misplaced or could not be claimed.
    pub async fn resend<T, F>(
        &self,
        name: &str,
        within: Duration,
        function: impl FnOnce(String) -> F,
    ) -> Result<Option<T>, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        self.0.run(name, Some(within), true, function).await.map(or_nothing)
    }

    /// See [`Steps::once`].
    ///
    /// # Errors
    /// If the step is misplaced or could not be claimed.
    pub async fn once<T, F>(&self, name: &str, function: impl FnOnce() -> F) -> Result<Option<T>, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        self.0.run(name, None, true, |_| function()).await.map(or_nothing)
    }
}

fn or_nothing<T>(result: Result<T, StepError>) -> Option<T> {
    result.inspect_err(|error| tracing::warn!(%error, "the request goes on without an optional step")).ok()
}
