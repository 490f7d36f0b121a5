//! A step's check, which asks the provider about an attempt whose outcome is unknown.

use std::{fmt, future::Ready, time::Duration};

use semel_proto::v1;
use serde::{Serialize, de::DeserializeOwned};

use super::step::{Step, outcome_of};
use crate::{
    Error, IntoFailure, Later, StepError, StepFailure,
    attempt::{
        Owner,
        protocol::{Event, Finding},
    },
    values::results::{WAIT_MAX, watching_refusals, with_causes},
};

const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The type of the check of a step that has none.
pub(crate) type NoCheck<T, E> = Check<fn(String) -> Ready<Result<Checked<T>, E>>>;

/// Asks the provider what has become of a step that may have acted, in place of a person. See
/// [`Steps::once_checked`](crate::Steps::once_checked).
pub struct Check<C> {
    settles_after: Duration,
    ask: C,
}

/// What a [`Check`] has found. It may also fail with [`Declined`](crate::Declined) or [`Later`]. Any other error
/// settles nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Checked<T> {
    /// The effect has happened, and this is what the step would have returned.
    Found(T),
    /// The provider has no trace of it. The step runs again once `settles_after` is over.
    NotFound,
}

impl<C> Check<C> {
    /// `ask` gets the step's key. **`settles_after` must cover the time until the provider's look-up shows a request,
    /// plus the longest pause of this process.** If it is too short, the effect can happen twice.
    pub fn new<G>(settles_after: Duration, ask: C) -> Self
    where
        C: FnOnce(String) -> G,
    {
        Self { settles_after, ask }
    }

    pub(super) fn settles_after(&self) -> Result<Duration, Error> {
        let is_valid = (Duration::from_millis(1)..=WAIT_MAX).contains(&self.settles_after);
        let problem = "a request may still be on its way, so give a time from 1 ms to 28 days";
        if is_valid { Ok(self.settles_after) } else { Err(Error::setting("settles_after", problem)) }
    }
}

impl<C> fmt::Debug for Check<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check").field("settles_after", &self.settles_after).finish_non_exhaustive()
    }
}

impl Step<'_> {
    /// Runs the check, and returns its error.
    pub(super) async fn check<T, E, C, G>(
        &self,
        check: Option<Check<C>>,
        key: String,
        terms: v1::Check,
    ) -> Option<StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        E: IntoFailure,
        C: FnOnce(String) -> G,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        // Each pause is as long as the time since the attempt, so an effect that shows soon is found soon.
        let left = Duration::from_millis(terms.settles_in_ms);
        let passed = check.as_ref().map(|check| check.settles_after.saturating_sub(left)).unwrap_or_default();
        let too_early = (!left.is_zero()).then(|| Later::new(left.min(passed.max(PAUSE_MIN)).min(WAIT_MAX)));
        let answer = match check {
            Some(Check { ask, .. }) => {
                let asking = async {
                    match ask(key).await {
                        Ok(Checked::Found(value)) => outcome_of(Ok::<_, StepFailure>(value)).map(Some),
                        Ok(Checked::NotFound) => Ok(None),
                        Err(error) => outcome_of(Err::<(), _>(error)).map(Some),
                    }
                };
                let (answer, has_refusal) = watching_refusals(Box::pin(self.enclose(asking))).await;
                answer.map_err(|failure| failure.or_hidden_refusal(self.name, has_refusal))
            }
            None => Err(StepError::misuse(
                self.name,
                "its outcome is unknown, and this code has no check for it; restore that",
            )
            .into()),
        };
        let (finding, outcome, later, error) = match answer {
            Ok(Some(refusal)) if refusal.is_declined() => (Finding::Refused, Some(refusal), too_early, None),
            Ok(Some(outcome)) => (Finding::Found, Some(outcome), None, None),
            // If it may be sent, it waits only when its lease is spent.
            Ok(None) if terms.may_send => (Finding::NotFound, None, Some(Later::new(Duration::ZERO)), None),
            Ok(None) => (Finding::NotFound, None, too_early, None),
            Err(failure) if let Some(error) = self.note_needs_person(&failure) => {
                (Finding::NeedsPerson, None, None, Some(error))
            }
            Err(failure) => match failure.get::<Later>().map(|later| (later.problem(), later.clone())) {
                Some((None, later)) => (Finding::Later, None, Some(later), None),
                Some((Some(problem), _)) => {
                    (Finding::Undecided, None, None, Some(StepError::misuse(self.name, problem)))
                }
                None => (Finding::Undecided, None, None, Some(failure.named(self.name))),
            },
        };
        if let Some(error) = &error {
            tracing::warn!(error = %with_causes(error), "the check of a step has failed");
        }
        let mut state = self.attempt.lock();
        let lane = &mut state.lanes[self.id];
        lane.error = error.as_ref().map(StepError::copy).or_else(|| later.as_ref().map(|_| self.waiting()));
        lane.result = Some(if later.is_some() {
            "waiting"
        } else if outcome.is_some() {
            "replayed"
        } else {
            "failed"
        });
        (lane.outcome, lane.later) = (outcome, later);
        let (id, is_settled, may_send) = (self.id, left.is_zero(), terms.may_send);
        self.attempt.tell(&mut state, Event::Checked { id, finding, is_settled, may_send });
        error
    }
}
