//! The steps `once`, `resend` and `retry`.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use tracing::Instrument;

use super::{StepError, StepFailure, Steps, progress::Entered, results};
use crate::{
    Claim, Done, Error, OnFailure, Outcome, Verdict, outcome::NOT_STORED, telemetry::EventKind, value::lossless_json,
};

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Once,
    Resend(Duration),
    Retry,
}

/// How a claim and its function ended.
pub(super) enum Ended<T> {
    /// The function returned, and its result is recorded.
    Ran { value: T, is_stored: bool },
    /// The function failed, or its result is not recorded.
    Failed(StepError),
    /// The function was not called, or its result is to be read from the outcome.
    Found(Box<Done>),
}

impl<T: Serialize + DeserializeOwned + PartialEq> Ended<T> {
    /// Awaits the work of a started claim, and reports how it ended. A read is released after any error.
    pub(super) async fn report(
        name: &str,
        claim: Claim,
        is_read: bool,
        work: impl Future<Output = Result<T, StepFailure>>,
    ) -> Self {
        let (outcome, value) = match claim.supervise(work).await.map_err(StepFailure::refusal) {
            // In a durable function, the first attempt gets what a retry would get.
            Ok(value) if claim.parent.is_some() => (results::outcome_of(lossless_json(&value)), None),
            Ok(value) => (Outcome::from_value(&value), Some(value)),
            Err(Ok(refusal)) => (refusal.outcome(), None),
            Err(Err(failure)) => {
                let verdict = if is_read { Verdict::no_effect("a retry step failed") } else { failure.verdict() };
                // A report that fails is queued or logged. The caller needs the function's own error.
                return match claim.finish(verdict).await {
                    Err(Error::Cancelled) => Self::Found(Done::cancelled()),
                    _ => Self::Failed(failure.named(name)),
                };
            }
        };
        let fallback = results::fallback(&outcome);
        match claim.complete_or(outcome.clone(), fallback).await {
            Ok(fits) => match value {
                Some(value) => Self::Ran { value, is_stored: fits && !outcome.headers.contains_key(NOT_STORED) },
                None => Self::Found(Box::new(Done::Ran(if fits { outcome } else { Outcome::of_message(fallback()) }))),
            },
            Err(Error::Cancelled) => Self::Found(Done::cancelled()),
            Err(error) => Self::Failed(StepError::semel(name, error)),
        }
    }

    pub(super) fn value(self, name: &str) -> Result<T, StepError> {
        match self {
            Self::Ran { value, .. } => Ok(value),
            Self::Failed(error) => Err(error),
            Self::Found(done) => match &*done {
                Done::Ran(outcome) | Done::Replayed(outcome) => results::value_of(name, outcome),
                _ => Err(StepError::NoOutcome { name: name.to_owned(), done }),
            },
        }
    }
}

impl Steps {
    /// Calls the function until one attempt has stored its result. Use it for reads, random ids, the time, and calls that
    /// are harmless to repeat.
    ///
    /// # Errors
    /// See [`StepError`].
    pub async fn retry<T, F>(&self, name: &str, function: impl FnOnce() -> F) -> Result<T, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        if !self.progress.reads.has_room() {
            return self.run(name, Kind::Retry, false, |_| function()).await?;
        }
        let step = self.progress.enter(name, self.key())?;
        let mut run = self.progress.link.options.telemetry.start(EventKind::Run, "run", name);
        let work = step.enclose(false, async { function().await }).instrument(run.span());
        let outcome = match work.await.map_err(StepFailure::refusal) {
            Ok(value) => results::outcome_of(lossless_json(&value)),
            Err(Ok(refusal)) => refusal.outcome(),
            Err(Err(failure)) => {
                run.end("no_effect");
                return step.leave(Err(failure.named(name)));
            }
        };
        run.end("ran");
        let done = Box::pin(Self::record_read(&step, outcome)).await.map_err(|error| StepError::semel(name, error));
        step.leave(done.and_then(|done| Ended::Found(done).value(name)))
    }

    /// Leaves a result to the next write, or records it now if that can't carry it.
    async fn record_read(step: &Entered<'_>, mut outcome: Outcome) -> Result<Box<Done>, Error> {
        if !step.keep_read(outcome.clone().into_message()) {
            let claim = match step.operation(false).on_failure(OnFailure::Retry).claim().await?.started(false).await? {
                Ok(claim) => claim,
                Err(done) => return Ok(done),
            };
            let fallback = results::fallback(&outcome);
            if !claim.complete_or(outcome.clone(), fallback).await? {
                outcome = Outcome::of_message(fallback());
            }
        }
        Ok(Box::new(Done::Ran(outcome)))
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
        self.run(name, Kind::Resend(within), false, function).await?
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
        self.run(name, Kind::Once, false, |_| function()).await?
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
        kind: Kind,
        is_optional: bool,
        function: impl FnOnce(String) -> F,
    ) -> Result<Result<T, StepError>, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        let step = self.progress.enter(name, self.key())?;
        let operation = match kind {
            Kind::Once => step.operation(is_optional).on_failure(OnFailure::Hold),
            Kind::Resend(window) => step.operation(is_optional).on_failure(OnFailure::Resend).resend_for(window),
            Kind::Retry => step.operation(is_optional).on_failure(OnFailure::Retry),
        };
        // Boxed: a handler's future would otherwise hold room for every call that a step makes.
        let ended = match Box::pin(async { operation.claim().await?.started(false).await }).await {
            Err(error) => return step.leave(Err(StepError::semel(name, self.progress.explain_loss(error).await))),
            Ok(Ok(claim)) => {
                step.note_known();
                let (key, effects) = (claim.downstream_key().to_owned(), isize::from(kind != Kind::Retry));
                self.progress.count_effects(effects);
                let work = step.enclose(false, async {
                    function(key).await.inspect_err(|failure| {
                        if matches!(failure.verdict(), Verdict::NoEffect(_)) {
                            self.progress.count_effects(-effects);
                        }
                    })
                });
                Box::pin(Ended::report(name, claim, kind == Kind::Retry, work)).await
            }
            Ok(Err(done)) => {
                if !is_optional && matches!(&*done, Done::Indeterminate(held) if held.reason == "restored") {
                    self.progress.held.get_or_init(|| name.to_owned());
                }
                Ended::Found(done)
            }
        };
        let is_queued = is_optional && self.may_go_on(&ended);
        if is_queued {
            step.note_known();
        }
        let result = self.checked(name, ended).and_then(|ended| match ended.value(name) {
            Err(error) if !is_queued => Err(error),
            result => Ok(result.inspect_err(|_| step.note_skipped())),
        });
        step.leave(result)
    }

    /// Whether the request may go on after an optional step has ended in this way.
    fn may_go_on<T>(&self, ended: &Ended<T>) -> bool {
        let is_strict = self.progress.is_durable;
        match ended {
            Ended::Found(done) => match &**done {
                Done::Ran(_) | Done::Replayed(_) => true,
                Done::Conflict(_) | Done::Expired(_) => false,
                Done::InProgress(_) => !is_strict,
                Done::Indeterminate(open) => !(is_strict && matches!(open.held(), Some("diverged" | "stopped"))),
            },
            Ended::Failed(StepError::Semel { source: Error::Unrecorded { .. }, .. }) => !is_strict,
            Ended::Failed(_) | Ended::Ran { .. } => true,
        }
    }

    /// A result that was not stored would fail only in a retry, so the test kit fails at once.
    pub(super) fn checked<T>(&self, name: &str, ended: Ended<T>) -> Result<Ended<T>, StepError> {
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
/// In a durable function they always return `None`, because a worker may run them after the result.
#[derive(Clone, Debug)]
pub struct OptionalSteps(Steps);

impl OptionalSteps {
    /// See [`Steps::retry`].
    ///
    /// # Errors
    /// If the step is misplaced or could not be claimed.
    pub async fn retry<T, F>(&self, name: &str, function: impl FnOnce() -> F) -> Result<Option<T>, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, StepFailure>>,
    {
        self.0.run(name, Kind::Retry, true, |_| function()).await.map(|result| self.or_nothing(result))
    }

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
        self.0.run(name, Kind::Resend(within), true, function).await.map(|result| self.or_nothing(result))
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
        self.0.run(name, Kind::Once, true, |_| function()).await.map(|result| self.or_nothing(result))
    }

    fn or_nothing<T>(&self, result: Result<T, StepError>) -> Option<T> {
        result
            .inspect_err(|error| tracing::warn!(%error, "the request goes on without an optional step"))
            .ok()
            .filter(|_| !self.0.progress.is_durable)
    }
}
