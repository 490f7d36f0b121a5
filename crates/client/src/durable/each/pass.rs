//! One attempt's way through the items.
//!
//! The items and the source may borrow from the function, so they run in the step's own future. Whatever the pass waits
//! for, it polls them meanwhile: one that was left alone might hold a lock or a connection that another needs.

use std::{
    any::Any,
    collections::VecDeque,
    future::poll_fn,
    hash::Hash,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    task::{Context, Poll},
    thread,
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream::FuturesUnordered};
use semel_core::{limits::LABEL_VALUE_BYTES_MAX, refusal::Code};
use semel_proto::v1::{self, item::Command};
use semel_runtime::entropy;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    Terms,
    source::{Row, Source},
    writes::{CARRY, Claimed, Writes},
};
use crate::{
    CallError, Claim, Counts, Done, Error, IntoFailure, Later, NeedsPerson, NoEffect, OnFailure, Outcome, StepError,
    StepFailure,
    durable::{attempt::Runner, calls, link::INNER_WAIT, step::Step},
    transport::link::ms,
    values::{
        outcome::statement,
        results::{self, WAIT_MAX},
        value::lossless_json,
    },
};

/// The longest `Retry-After` that a worker waits out. A longer one ends the attempt.
const WORKER_PAUSE_MAX: Duration = Duration::from_mins(5);
/// The same for a caller.
const CALLER_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often a pause or a slow read looks whether the attempt goes on.
const POLL: Duration = Duration::from_millis(100);
/// The shortest wait of the step.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// The lease of an item that is held after a failure. The store chooses that of one which is sent again.
const LEASE_MS: u32 = 10_000;

/// An item whose function has returned or panicked.
pub(super) struct Ended<T> {
    pub(super) row: Row<T>,
    pub(super) claim: Claim,
    pub(super) result: thread::Result<Result<(), StepFailure>>,
}

/// `start` calls an item's function, and gives the future `R` of its end.
pub(super) struct Pass<'a, T, S, L, R> {
    step: &'a Step<'a>,
    terms: Terms,
    source: Source<'a, S>,
    start: L,
    writes: Writes,
    /// Whether the source is polled until it gives an item.
    is_reading: bool,
    /// The items to claim next.
    ready: VecDeque<Row<T>>,
    running: FuturesUnordered<R>,
    seen: Seen,
}

#[derive(Default)]
struct Seen {
    /// Whether no further item starts. That is final.
    has_stopped: bool,
    /// Whether it has met or left a held item. A verdict may free that before the pass ends, so the counts don't tell.
    is_held: bool,
    /// How many granted items have ended, or were put back.
    ended: u64,
    /// Why the store has refused a claim, unless that only stops the pass.
    refusal: Option<StepError>,
    /// The first error of an item that the next attempt runs again.
    failure: Option<StepFailure>,
    panic: Option<Box<dyn Any + Send>>,
    /// The end of the provider's last pause, and the evidence that came with it.
    pause: Option<(Instant, String)>,
    /// The first time at which an item that is neither finished nor held can go on.
    look_at: Option<Instant>,
}

impl Seen {
    fn pause_left(&self) -> Option<Duration> {
        Some(self.pause.as_ref()?.0.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero())
    }

    fn look_again(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.look_at = Some(self.look_at.map_or(at, |earlier| earlier.min(at)));
    }
}

impl<'a, T, E, S, L, R> Pass<'a, T, S, L, R>
where
    T: Hash,
    E: IntoFailure,
    S: Stream<Item = Result<(String, T), E>>,
    L: FnMut(Row<T>, Claim) -> R,
    R: Future<Output = Ended<T>>,
{
    pub(super) fn new(step: &'a Step<'a>, terms: Terms, source: Source<'a, S>, start: L) -> Self {
        let (writes, ready, running) = (Writes::start(step.attempt), VecDeque::new(), FuturesUnordered::new());
        Self { step, terms, source, start, writes, is_reading: false, ready, running, seen: Seen::default() }
    }

    /// None if the attempt can't go on.
    pub(super) async fn run(mut self) -> Result<Option<Outcome>, StepFailure> {
        let counts = self.step.with(|lane| lane.grant.items.take()).unwrap_or_default();
        let mut cursor = (counts.done > 0 || counts.declined > 0).then(String::new);
        while cursor.is_some() && self.goes_on() {
            let page = items_of(self.step, cursor).await?;
            self.source.skip(&page.finished);
            cursor = page.cursor;
        }
        self.start_items().await;
        self.source.close();
        self.until(|pass| pass.running.is_empty()).await;
        self.writes.claim(Vec::new()).await;
        if let Some(panic) = self.seen.panic.take() {
            resume_unwind(panic);
        }
        self.ending().await
    }

    async fn start_items(&mut self) {
        loop {
            self.until(|pass| pass.running.len() < pass.terms.limit).await;
            self.read().await;
            if self.ready.is_empty() && self.goes_on() {
                // The source has ended, but a running item may get a second try.
                self.until(|pass| !pass.ready.is_empty() || pass.running.is_empty()).await;
            }
            if self.ready.is_empty() {
                return;
            }
            while let Some(left) = self.seen.pause_left().filter(|_| self.goes_on()) {
                self.beside(sleep(left.min(POLL))).await;
            }
            if !self.goes_on() {
                return;
            }
            self.claim().await;
        }
    }

    /// Gets an item for each free lane. If the source is slow, it gets at least one.
    async fn read(&mut self) {
        let until = Instant::now() + CARRY;
        while self.goes_on() && !self.source.has_ended() && self.running.len() + self.ready.len() < self.terms.limit {
            let (count, now) = (self.ready.len(), Instant::now());
            if count > 0 && now >= until {
                return;
            }
            self.is_reading = true;
            let read = self.until(move |pass| !pass.is_reading || pass.ready.len() > count);
            let _ = timeout_at(if count > 0 { until } else { now + POLL }, read).await;
        }
    }

    async fn claim(&mut self) {
        let count = self.ready.len().min(self.terms.limit - self.running.len());
        let (rows, ended, mut paused) = (Vec::from_iter(self.ready.drain(..count)), self.seen.ended, None);
        let answers = self.writes.claim(rows.iter().map(|row| self.claim_of(row)).collect());
        let answers = self.beside(answers).await;
        for (row, claimed) in rows.into_iter().zip(answers) {
            match claimed {
                Claimed::Granted(claim) => self.start_item(row, *claim).await,
                Claimed::Found(Done::InProgress(other)) => self.seen.look_again(other.retry_after),
                Claimed::Found(Done::Indeterminate(_)) => self.seen.is_held = true,
                Claimed::Found(_) => {}
                Claimed::Refused(error) => match (error.code(), error.retry_after_ms()) {
                    (Some(Code::WrongState), Some(pause_ms @ 1..)) => {
                        paused = Some(Duration::from_millis(pause_ms));
                        self.ready.push_back(row);
                    }
                    (Some(Code::WrongState), _) => self.seen.has_stopped = true,
                    (Some(Code::InvalidArgument), _) => {
                        self.refused(StepError::misuse(self.step.name, format!("an item was refused: {error}")));
                    }
                    _ => self.refused(StepError::semel(self.step.name, error)),
                },
            }
        }
        if let Some(pause) = paused {
            // The store suspects an outage, and the outcome of a running item would end its pause.
            self.until(move |pass| pass.seen.ended != ended || pass.running.is_empty()).await;
            if self.seen.ended == ended {
                (self.seen.has_stopped, self.seen.look_at) = (true, Some(Instant::now() + pause));
            }
        }
    }

    fn refused(&mut self, error: StepError) {
        self.seen.refusal.get_or_insert(error);
        self.seen.has_stopped = true;
    }

    fn claim_of(&self, Row { id, key, .. }: &Row<T>) -> v1::ClaimRequest {
        let (Terms { limit, window }, attempt) = (self.terms, self.step.attempt);
        let (record, fence) = self.step.with(|lane| (lane.record(), lane.grant.fence));
        let method = if window.is_some() { OnFailure::Resend } else { OnFailure::Hold };
        v1::ClaimRequest {
            item_of: Some(v1::ItemOf { record, fence, limit: u32::try_from(limit).ok() }.into()),
            step_of: None,
            attempt_id: Some(entropy::uuid().hyphenated()),
            resend_for_s: window.map(|window| u32::try_from(window.as_secs()).unwrap_or(u32::MAX)),
            lease_ms: window.is_none().then_some(LEASE_MS),
            ttl_ms: Some(ms(attempt.link.options.attempt)),
            labels: [("id".to_owned(), id[..id.floor_char_boundary(LABEL_VALUE_BYTES_MAX)].to_owned())].into(),
            ..attempt.step_claim(self.step.name, key.clone(), method)
        }
    }

    async fn start_item(&mut self, row: Row<T>, claim: Claim) {
        if self.goes_on() && self.seen.pause_left().is_none() && claim.try_enter() {
            self.running.push((self.start)(row, claim));
            // What it does before it first waits may keep the next item from starting.
            self.beside(async {}).await;
        } else {
            self.release(claim, "the item was never started");
            self.ready.push_back(row);
            self.seen.ended += 1;
        }
    }

    fn goes_on(&mut self) -> bool {
        let (attempt, seen) = (self.step.attempt, &mut self.seen);
        let pause_max = if matches!(attempt.runner, Runner::Caller) { CALLER_PAUSE_MAX } else { WORKER_PAUSE_MAX };
        let has_failed = seen.panic.is_some() || self.writes.error().is_some() || seen.pause_left() > Some(pause_max);
        seen.has_stopped |= has_failed || !attempt.takes_item(self.step.id);
        !seen.has_stopped
    }

    async fn beside<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| {
            self.poll_items(cx);
            future.as_mut().poll(cx)
        })
        .await
    }

    async fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        poll_fn(move |cx| {
            self.poll_items(cx);
            if holds(self) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn poll_items(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(ended)) = self.running.poll_next_unpin(cx) {
            self.item_ended(ended);
        }
        if !self.is_reading {
            return;
        }
        match catch_unwind(AssertUnwindSafe(|| self.source.poll_row(cx))) {
            Ok(Poll::Pending) => return,
            Ok(Poll::Ready(row)) => self.ready.extend(row),
            Err(panic) => drop(self.seen.panic.get_or_insert(panic)),
        }
        self.is_reading = false;
    }

    fn item_ended(&mut self, Ended { row, claim, result }: Ended<T>) {
        self.seen.ended += 1;
        match result.map(|result| result.map_err(StepFailure::refusal)) {
            Ok(Ok(())) => self.writes.report(claim.into_completion(Outcome::json_value("null"), None)),
            Ok(Err(Ok(refusal))) => {
                let outcome = refusal.outcome();
                let fallback = results::fallback(&outcome);
                self.writes.report(claim.into_completion(outcome, Some(fallback)));
            }
            Ok(Err(Err(failure))) => match failure.get::<NoEffect>().cloned() {
                Some(no_effect) => self.had_no_effect(row, claim, no_effect),
                None => self.failed(&row.id, claim, failure),
            },
            Err(panic) => {
                self.suspend(claim, "the item panicked", v1::SuspendRequest::default());
                self.seen.panic.get_or_insert(panic);
            }
        }
    }

    fn had_no_effect(&mut self, row: Row<T>, claim: Claim, NoEffect { evidence, retry_after }: NoEffect) {
        self.release(claim, &format!("the item has had no effect: {evidence}"));
        if let Some(pause) = retry_after {
            self.seen.pause = self.seen.pause.take().max(Some((Instant::now() + pause, evidence.clone())));
            if !row.is_retried {
                return self.ready.push_front(Row { is_retried: true, ..row });
            }
        }
        tracing::warn!(step = self.step.name, id = row.id, evidence, "an item has had no effect");
        self.seen.failure.get_or_insert_with(|| NoEffect::new(format!("the item {:?}: {evidence}", row.id)).into());
    }

    fn failed(&mut self, id: &str, claim: Claim, failure: StepFailure) {
        let inner_wait = match failure.get() {
            Some(CallError::Pending(pending)) => pending.waits_until().map(|_| Later::new(INNER_WAIT)),
            _ => None,
        };
        let question = match failure.get::<Later>().cloned().or(inner_wait) {
            Some(later) if let Some(problem) = later.problem() => Some(problem),
            Some(later) if self.terms.window.is_some_and(|window| later.delay < window) => {
                self.seen.look_again(later.delay);
                let request = v1::SuspendRequest { later_ms: Some(ms(later.delay)), ..Default::default() };
                return self.suspend(claim, "the item waits for its outcome", request);
            }
            Some(_) => Some(
                "the item waits, but can't be sent again by then; use resend_each with a longer time, or steps.map",
            ),
            None => failure.get::<NeedsPerson>().map(|needs_person| &*needs_person.reason),
        };
        // The text of the function's own error may quote the request, so it is not stored.
        let reason = match (question, failure.get::<StepError>()) {
            (Some(question), _) => question.to_owned(),
            (_, Some(mistake @ StepError::Semel { source: Error::Configuration { .. }, .. })) => mistake.reason(),
            _ => "the item failed with an error".to_owned(),
        };
        let is_sent_again = self.terms.window.is_some() && question.is_none();
        let fate = if is_sent_again { "is sent again" } else { "is held" };
        tracing::warn!(step = self.step.name, id, reason, failure = %failure.with_causes(), "an item {fate}");
        self.suspend(claim, &reason, v1::SuspendRequest { needs_person: question.map(|_| true), ..Default::default() });
        if is_sent_again {
            self.seen.failure.get_or_insert(failure);
        } else {
            self.seen.is_held = true;
        }
    }

    fn release(&self, claim: Claim, evidence: &str) {
        let (record, fence, evidence) = (Some(claim.record()), Some(claim.fence()), Some(statement(evidence)));
        let request = v1::ReleaseRequest { record, fence, evidence, ..Default::default() };
        self.writes.report(claim.into_report(Command::Release(request).into()));
    }

    fn suspend(&self, claim: Claim, reason: &str, request: v1::SuspendRequest) {
        let (record, fence, reason) = (Some(claim.record()), Some(claim.fence()), Some(statement(reason)));
        let request = v1::SuspendRequest { record, fence, reason, ended: Some(true), ..request };
        self.writes.report(claim.into_report(Command::SuspendInFlight(request).into()));
    }

    async fn ending(self) -> Result<Option<Outcome>, StepFailure> {
        let (step, pause_left) = (self.step, self.seen.pause_left());
        let Seen { has_stopped, is_held, refusal, failure, pause, look_at, .. } = self.seen;
        if let Some((left, (_, evidence))) = pause_left.zip(pause).filter(|_| has_stopped || failure.is_some()) {
            return Err(NoEffect::new(evidence).retry_after(left).into());
        }
        if !step.attempt.takes_item(step.id) {
            return Ok(None);
        }
        let write_error = self.writes.error().map(|error| StepError::semel(step.name, error.clone())).or(refusal);
        if let Some(failure) = write_error.map(StepFailure::from).or(self.source.failure) {
            return Err(failure);
        }
        let items = items_of(step, None).await?;
        if let Some(id) = self.source.conflict.filter(|_| !has_stopped && !items.accepted()) {
            let reason = format!(
                "different items have the id {id:?}, and only the first has run; give the others ids of their own, or \
                 leave them out, and then continue the call"
            );
            return Err(NeedsPerson::new(reason).into());
        }
        if let Some(failure) = failure {
            return Err(match failure.get::<NoEffect>().cloned().zip(look_at.filter(|_| has_stopped)) {
                // An earlier attempt would only be refused, and its wait would hide this failure.
                Some((no_effect, at)) => no_effect.retry_after(at.saturating_duration_since(Instant::now())).into(),
                None => failure,
            });
        }
        if has_stopped || look_at.is_some() {
            let wait = look_at.map(|at| at.saturating_duration_since(Instant::now())).unwrap_or_default();
            return Err(Later::new(wait.clamp(WAIT_MIN, WAIT_MAX)).into());
        }
        if is_held || items.open > 0 {
            // A verdict wakes it.
            return Err(Later::new(WAIT_MAX).into());
        }
        Ok(Some(results::outcome_of(lossless_json(&Counts { done: items.done, declined: items.declined }))))
    }
}

/// Repeats the step's claim, which only reads. With a cursor, the answer has a page of the finished items.
async fn items_of(step: &Step<'_>, cursor: Option<String>) -> Result<v1::Items, StepError> {
    let (mut request, fence) = step.with(|lane| (lane.claim.clone().unwrap_or_default(), lane.grant.fence));
    let step_of = request.step_of.get_or_insert_default();
    (step_of.labels, step_of.replaced_labels) = Default::default();
    step_of.finished_after = cursor;
    let answer = calls::claim(&step.attempt.link, &request, Duration::ZERO).await;
    let items = answer.and_then(|answer| answer.items.filter(|_| answer.fence == fence).ok_or(Error::LeaseSpent));
    items.map_err(|error| StepError::semel(step.name, error))
}
