//! Connects the future of a step to its attempt, and runs the steps `once`, `resend` and `retry`.

use std::{
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt;
use semel_core::{id::Operation, limits::LABEL_VALUE_BYTES_MAX};
use semel_proto::v1;
use serde::{Serialize, de::DeserializeOwned};
use tracing::Instrument;

use super::{
    Check, Checked,
    attempt::{Attempt, CURRENT, Lane, State, Turn},
    side_by_side,
};
use crate::{
    Declined, Error, IntoFailure, Later, NeedsPerson, NoEffect, OnFailure, Outcome, StepError, StepFailure, ValueError,
    attempt::{
        Id, Owner,
        protocol::{Ending, Event, Given, Kind, Place, Rejection, STEPS_MAX, Subject},
    },
    transport::{
        link::ms,
        telemetry::{EventKind, Measurement},
    },
    values::{
        recovery,
        results::{self, Method, members, watching_refusals, watching_waits},
        value::lossless_json,
    },
};

/// The largest result that travels with a later write.
const CARRIED_BYTES_MAX: usize = 16 << 10;

/// A step's name and key, and the ids of its item as text.
pub(crate) struct StepName<'a> {
    pub(crate) name: &'a str,
    pub(crate) key: String,
    pub(crate) item: &'a str,
}

/// Tells the attempt of a step whose future is dropped without a poll.
pub(crate) struct Awaited(pub(crate) Option<(Arc<Attempt>, String)>);

impl Awaited {
    pub(crate) async fn then<F: Future>(mut self, step: F) -> F::Output {
        self.0 = None;
        step.await
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        if let Some((attempt, name)) = self.0.take() {
            attempt.lock().unawaited.get_or_insert(name);
        }
    }
}

/// A step that has begun. Dropping it before it is given cancels it.
pub(super) struct Step<'a> {
    pub(super) attempt: &'a Arc<Attempt>,
    pub(super) id: Id,
    pub(super) name: &'a str,
    pub(super) run: Measurement,
    is_given: bool,
}

impl Attempt {
    pub(super) fn step_claim(&self, name: &str, key: String, on_failure: OnFailure) -> v1::ClaimRequest {
        // An empty principal keeps the client's default out.
        let (tenant, principal) = (self.record.tenant.clone(), Some(String::new()));
        let step_of =
            v1::StepOf { record: Some(self.record.clone()), fence: self.call.grant.fence, ..Default::default() };
        v1::ClaimRequest {
            record: Some(v1::RecordId { tenant, principal, operation: name.to_owned(), key }),
            fingerprints: self.call.claim.fingerprints.clone(),
            service: self.call.claim.service.clone(),
            staged: Some(false),
            on_failure: Some(on_failure.to_wire().into()),
            step_of: Some(Box::new(step_of)),
            ..Default::default()
        }
    }

    pub(super) fn begin<'a>(
        self: &'a Arc<Self>,
        name: &'a str,
        claim: v1::ClaimRequest,
        kind: Kind,
    ) -> Result<Step<'a>, StepError> {
        if Operation::parse(name).is_err() {
            return Err(self.fail(StepError::misuse(name, "its name must be 1 to 128 printable ASCII characters")));
        }
        let current = CURRENT.try_with(|(attempt, step)| Arc::ptr_eq(attempt, self).then_some(*step)).ok().flatten();
        let place = match current {
            Some(Some(_)) => Place::Enclosed,
            Some(None) if !side_by_side::is_inside() => Place::Inline,
            _ => Place::Beside,
        };
        let (is_optional, mut state) = (claim.step_of.as_ref().is_some_and(|of| of.optional()), self.lock());
        let (id, had_failed) = (state.id_of(claim.record.as_ref().expect("a step has a record")), state.has_failed());
        state.lanes[id].claim.get_or_insert(claim);
        let problem = match self.tell(&mut state, Event::Begin { id, kind, is_optional, place }) {
            None => {
                let telemetry = (kind != Kind::Link).then_some(&self.link.options.telemetry);
                let run = telemetry.map(|it| it.start(EventKind::Run, "run", name)).unwrap_or_default();
                return Ok(Step { attempt: self, id, name, run, is_given: false });
            }
            Some(Rejection::Closed) => {
                let error = StepError::misuse(name, "its function has ended; await the step before that returns");
                // Nobody may be left to catch it.
                tracing::error!(%error, "a step has not run");
                return Err(error);
            }
            Some(Rejection::Inside) => {
                let outer = current.flatten().map_or("", |outer| state.lanes[outer].name());
                format!("it is inside the step `{outer}`; call one after the other")
            }
            Some(why) => explain(why).to_owned(),
        };
        if !had_failed {
            state.call.error = Some(StepError::misuse(name, &problem));
        }
        Err(StepError::misuse(name, problem))
    }

    pub(crate) fn added(self: &Arc<Self>, StepName { name, key, .. }: StepName<'_>) -> Result<bool, StepError> {
        let mut state = self.lock();
        let record = v1::RecordId { operation: name.to_owned(), key, ..Default::default() };
        let (id, had_failed) = (state.id_of(&record), state.has_failed());
        let Some(why) = self.tell(&mut state, Event::Added { id, is_in_map: side_by_side::is_inside() }) else {
            name.clone_into(&mut state.added.0);
            return Ok(state.added.1);
        };
        if !had_failed && why != Rejection::Closed {
            state.call.error = Some(StepError::misuse(name, explain(why)));
        }
        Err(StepError::misuse(name, explain(why)))
    }

    /// Refuses a `map` that could not finish.
    pub(crate) fn check_room(self: &Arc<Self>, items: usize) -> Result<(), StepError> {
        if self.lock().machine.protocol.has_room(items) {
            return Ok(());
        }
        let problem = format!(
            "it has {items} items, but a call has {STEPS_MAX} steps at most; use steps.each, and finish by hand any call \
             that has already run some of these items"
        );
        Err(self.fail(StepError::misuse("map", problem)))
    }

    /// Replays or runs a step. An optional one has no value.
    pub(crate) async fn step<T, E, F, C, G>(
        self: &Arc<Self>,
        StepName { name, key, item }: StepName<'_>,
        method: Method,
        is_optional: bool,
        function: impl FnOnce(String) -> F,
        mut check: Option<Check<C>>,
    ) -> Result<Option<T>, StepError>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        E: IntoFailure,
        F: Future<Output = Result<T, E>>,
        C: FnOnce(String) -> G,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        let mut claim = self.step_claim(name, key, method.on_failure());
        claim.step_of.get_or_insert_default().optional = Some(is_optional);
        if method != Method::Retry && !item.is_empty() {
            // The key has only a digest, which tells a person nothing.
            claim.labels.insert("id".to_owned(), item[..item.floor_char_boundary(LABEL_VALUE_BYTES_MAX)].to_owned());
        }
        let (kind, window) = match method {
            Method::Once => (Kind::Once, Some(Duration::ZERO)),
            Method::Resend(window) => {
                claim.resend_for_s = Some(u32::try_from(window.as_secs()).unwrap_or(u32::MAX));
                (Kind::Resend, Some(window))
            }
            Method::Retry => (Kind::Retry, None),
        };
        let settles_after = check.as_ref().map(Check::settles_after).transpose();
        let settles_after = recovery::check_claim(&claim)
            .and(settles_after)
            .map_err(|error| self.fail(StepError::semel(name, error)))?;
        claim.settles_after_ms = settles_after.map(ms);
        let (mut step, mut function, mut own_error) = (self.begin(name, claim, kind)?, Some(function), None);
        let given = loop {
            if let Turn::Give(given) = step.next().await {
                break given;
            }
            let (key, terms) = step.with(|lane| (lane.grant.downstream_key().to_owned(), lane.grant.check.take()));
            if let Some(terms) = terms {
                own_error = Box::pin(step.check(check.take(), key, terms)).await;
            } else if let Some(function) = function.take_if(|_| step.may_start()) {
                if key.is_empty() {
                    // A read without a claim may end at once, before the futures beside it were polled.
                    tokio::task::yield_now().await;
                }
                step.with(|lane| lane.later = None);
                let result = watched(name, Box::pin(step.enclose(async { outcome_of(function(key).await) }))).await;
                own_error = step.end(result, window.filter(|_| settles_after.is_none()));
            } else {
                let mut state = self.lock();
                let event = state.skip(step.id);
                self.tell(&mut state, event);
            }
        };
        step.outcome(given, own_error)?.map(|outcome| self.value_of(name, &outcome)).transpose()
    }

    /// What every attempt gets, the first one too. Any error but a refusal ends the attempt.
    pub(super) fn value_of<T: Serialize + DeserializeOwned + PartialEq>(
        self: &Arc<Self>,
        name: &str,
        outcome: &Outcome,
    ) -> Result<T, StepError> {
        let body = outcome.body.as_deref().unwrap_or_default();
        let error = match results::value_of(name, outcome) {
            Ok(value) => match members::renamed(&value, body) {
                None => return Ok(value),
                Some(problem) => StepError::misuse(name, problem),
            },
            Err(refusal @ StepError::Declined(_)) => return Err(refusal),
            Err(error @ StepError::NoValue { source: ValueError::OtherType(_), .. }) => {
                if let Some(advice) = members::missing::<T>(body) {
                    tracing::error!(step = name, "{advice}");
                    self.lock().advice.get_or_insert(format!("`{name}`: {advice}"));
                }
                error
            }
            Err(error) => error,
        };
        Err(self.fail(error))
    }
}

/// Runs the application's code. A `Later` or a `Declined` inside its error is a mistake, and no unknown outcome.
pub(super) async fn watched<T>(
    name: &str,
    work: impl Future<Output = Result<T, StepFailure>>,
) -> Result<T, StepFailure> {
    let ((result, has_later), has_refusal) = watching_refusals(watching_waits(work)).await;
    result.map_err(|failure| match failure.refusal() {
        Ok(refusal) => refusal.into(),
        Err(failure) if has_later && failure.get::<Later>().is_none() => {
            let problem = "it has returned Later inside another error; return that alone, or unwrap it in the error's \
                           IntoFailure";
            StepError::misuse(name, problem).into()
        }
        Err(failure) => failure.or_hidden_refusal(name, has_refusal),
    })
}

fn explain(why: Rejection) -> &'static str {
    match why {
        Rejection::Closed => "its function has ended",
        Rejection::Repeated => "the request has two steps of this name; in a loop, use steps.item(id)",
        Rejection::Inside | Rejection::Beside => {
            "steps.added is asked inside or beside a step, or in steps.map; ask before those start"
        }
        Rejection::Asked => {
            "steps.added is asked twice, or after its step; ask once, and keep the answer in a variable"
        }
        Rejection::Unexpected => "it comes before the step for which steps.added was true; begin that one next",
        Rejection::Restored => {
            "steps.added has no answer, because a restore may have lost steps of this call; check which it has run, \
             and then continue the call"
        }
        Rejection::Store | Rejection::Lease => unreachable!("only an attempt without steps is rejected so"),
    }
}

pub(super) fn outcome_of<T: Serialize + DeserializeOwned + PartialEq>(
    result: Result<T, impl IntoFailure>,
) -> Result<Outcome, StepFailure> {
    match result {
        Ok(value) => Ok(results::outcome_of(lossless_json(&value))),
        Err(error) => error.into_failure().refusal().map(|refusal| refusal.outcome()),
    }
}

impl State {
    /// Ends a step whose function can't run.
    pub(super) fn skip(&mut self, id: Id) -> Event<Id> {
        let (has_failed, lane) = (self.has_failed(), &mut self.lanes[id]);
        // The store wants a result for a read that has lost a race, and its function is gone.
        let ending = if lane.is_dropped && lane.is_read() && !has_failed {
            lane.outcome = Some(abandoned());
            Ending::Refusal
        } else {
            lane.error =
                Some(StepError::semel(lane.name(), Error::NoEffect { reason: "it was never started".to_owned() }));
            Ending::NoEffect
        };
        Event::Ended { id, ending, can_wait: false }
    }
}

fn abandoned() -> Outcome {
    Declined::new("abandoned").outcome()
}

impl Step<'_> {
    pub(super) async fn next(&mut self) -> Turn {
        let turn = poll_fn(|cx| self.attempt.lock().lanes[self.id].poll_turn(cx)).await;
        self.is_given = matches!(turn, Turn::Give(_));
        turn
    }

    pub(super) fn with<R>(&self, access: impl FnOnce(&mut Lane) -> R) -> R {
        access(&mut self.attempt.lock().lanes[self.id])
    }

    /// The future may have been polled long after its grant.
    pub(super) fn may_start(&self) -> bool {
        self.with(|lane| lane.grant.fence.is_none()) || self.attempt.is_live(Subject::Step(self.id))
    }

    /// Runs the step's function or check, in which no other step of this attempt may start.
    pub(super) async fn enclose<F: Future>(&self, work: F) -> F::Output {
        let work = CURRENT.scope((Arc::clone(self.attempt), Some(self.id)), work).instrument(self.run.span());
        AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|panic| {
            self.with(|lane| lane.has_panicked = true);
            resume_unwind(panic)
        })
    }

    /// Reports how the function has ended, and returns its error. Without a check, the step can wait only for `window`.
    pub(super) fn end(&self, result: Result<Outcome, StepFailure>, window: Option<Duration>) -> Option<StepError> {
        let failure = match result {
            Ok(outcome) => return self.ended(Ok(outcome)),
            Err(failure) => failure,
        };
        if let Some(error) = self.note_needs_person(&failure) {
            return self.ended(Err((Ending::NeedsPerson, error)));
        }
        let inner_wait = self.with(|lane| lane.inner_wait.take());
        let Some(later) = failure.get::<Later>().cloned().or(inner_wait) else {
            let no_effect = failure.get::<NoEffect>().cloned();
            let ending = if no_effect.is_some() { Ending::NoEffect } else { Ending::Error };
            self.with(|lane| lane.no_effect = no_effect);
            return self.ended(Err((ending, failure.named(self.name))));
        };
        let too_late = "it has returned Later, but can't be sent again by then; give it a check, or return an id and \
                        wait in a `retry` step";
        if let Some(problem) = later.problem().or(window.filter(|window| later.delay >= *window).map(|_| too_late)) {
            return self.ended(Err((Ending::Error, StepError::misuse(self.name, problem))));
        }
        if self.with(|lane| lane.is_read()) {
            if let Some(refusal) = side_by_side::refusal_beside(self.attempt, self.id) {
                return self.ended(Ok(refusal));
            }
            self.with(|lane| lane.outcome = Some(abandoned()));
        }
        self.wait(later)
    }

    /// Returns the step's error, if the failure asks for a person.
    pub(super) fn note_needs_person(&self, failure: &StepFailure) -> Option<StepError> {
        let needs_person = failure.get::<NeedsPerson>()?;
        self.with(|lane| lane.needs_person = Some(needs_person.reason.clone()));
        Some(StepError::semel(self.name, Error::Unfinished { reason: needs_person.to_string() }))
    }

    pub(super) fn wait(&self, later: Later) -> Option<StepError> {
        self.with(|lane| lane.later = Some(later));
        self.ended(Err((Ending::Later, self.waiting())))
    }

    pub(super) fn waiting(&self) -> StepError {
        StepError::semel(self.name, Error::Unfinished { reason: "this step waits for its outcome".to_owned() })
    }

    pub(super) fn ended(&self, result: Result<Outcome, (Ending, StepError)>) -> Option<StepError> {
        let mut state = self.attempt.lock();
        let lane = &mut state.lanes[self.id];
        let (ending, can_wait, error) = match result {
            Ok(outcome) => {
                let ending = if outcome.is_declined() { Ending::Refusal } else { Ending::Result };
                let is_small = outcome.body.as_ref().is_none_or(|body| body.len() <= CARRIED_BYTES_MAX);
                lane.outcome = Some(outcome);
                // The store must know of an earlier attempt's receipt before it decides on any later step.
                (ending, is_small && lane.receipt_fence.is_none_or(|fence| fence == lane.grant.fence()), None)
            }
            Err((ending, error)) => (ending, false, Some(error)),
        };
        lane.error = error.as_ref().map(StepError::copy);
        lane.result = Some(match ending {
            Ending::Result | Ending::Refusal => "ran",
            Ending::Later => "waiting",
            Ending::NeedsPerson | Ending::Paused => "failed",
            Ending::Error if !lane.is_read() => "failed",
            Ending::Error | Ending::NoEffect => "no_effect",
        });
        self.attempt.tell(&mut state, Event::Ended { id: self.id, ending, can_wait });
        error
    }

    /// What the function gets. `own_error` is that of the step's function, whose source still has its type.
    pub(super) fn outcome(mut self, given: Given, own_error: Option<StepError>) -> Result<Option<Outcome>, StepError> {
        let mut state = self.attempt.lock();
        state.has_refusal |= given == Given::Refusal;
        let lane = &state.lanes[self.id];
        self.run.set_result(lane.result.unwrap_or("failed"));
        match given {
            Given::Result | Given::Refusal => Ok(lane.outcome.clone()),
            Given::Nothing => {
                if let Some(error) = lane.error.as_ref().filter(|_| lane.result != Some("waiting")) {
                    tracing::warn!(%error, "the request goes on without an optional step");
                }
                Ok(None)
            }
            Given::Error => Err(own_error.or_else(|| state.failure()).expect("an error is given after a failure")),
        }
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        if self.is_given {
            return;
        }
        let mut state = self.attempt.lock();
        let lane = &mut state.lanes[self.id];
        (lane.is_dropped, lane.reads_receipts) = (true, false);
        let is_unstarted = mem::take(&mut lane.turns).iter().any(|turn| matches!(turn, Turn::Run));
        if is_unstarted && !lane.is_read() {
            let event = state.skip(self.id);
            self.attempt.tell(&mut state, event);
        }
        self.attempt.tell(&mut state, Event::Cancelled(self.id));
    }
}
