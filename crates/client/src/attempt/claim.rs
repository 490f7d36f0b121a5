//! An attempt without steps, from its grant to its owner's report.

use std::{
    fmt,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use semel_core::{limits, planted};
use semel_proto::v1::{self, item::Command};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::Instant,
};
use tracing::{Instrument, Span};

use super::{
    driver::{Clocks, Driver, Id, Machine, Owner, answer_of},
    labels::OutcomeLabels,
    protocol::{Action, Answer, Event, Setup, Subject, Verb, Word},
};
use crate::{
    stored::downstream,
    transport::{
        link::Link,
        report::{NextBegin, Proof, Report, release_unstarted},
        retry::Kind,
        status,
        telemetry::Measurement,
    },
    values::{
        done::{Checkpoint, Done, Indeterminate, answering_record},
        error::Error,
        outcome::{Outcome, Verdict, statement},
        recovery::OnFailure,
    },
};

/// A record that this attempt owns.
///
/// The lease is renewed in the background while this guard lives. If it is dropped without a report, the key is
/// released if the claim was still staged, and suspended as in flight if it had begun. A report that is cancelled, or
/// fails without the server refusing it for good, goes on in the background.
///
/// ```no_run
/// # mod semel { pub use {semel_client::{self as client, Client}, semel_core::fingerprint, semel_proto as proto}; }
/// # async fn example(semel: semel::Client, key: &str) -> Result<(), semel::client::Error> {
/// use semel::{client::{Found, Outcome}, fingerprint::Fingerprint};
///
/// let request = r#"{"amount":100}"#;
/// let found = semel.operation("charge.create").key(key).request_json(request).claim().await?;
/// if let Found::New(claim) = found {
///     claim.begin().await?;              // from here on an effect may happen
///     claim.checkpoint("reserved", "r-1").await?;
///     claim.complete(Outcome::new(201).body("done")).await?;
/// }
/// # Ok(()) }
/// ```
#[must_use = "a claim that is dropped gives its record up"]
pub struct Claim {
    owner: Arc<Plain>,
    timer: JoinHandle<()>,
    /// Writes go out one after the other, so that a retry never overtakes a later one.
    order: tokio::sync::Mutex<()>,
    /// Whether only a handler starts effects, and not whoever holds the guard.
    has_handler: bool,
    handler_panicked: AtomicBool,
    proof: Option<Box<Proof>>,
    /// Goes with this claim's outcome.
    next_begin: Option<Box<NextBegin>>,
    /// Has a value once another claim's outcome has taken this one's `begin` to the store.
    early_begin: Option<oneshot::Receiver<()>>,
    receipt_fence: Option<u64>,
    last_checkpoint: Option<Checkpoint>,
    labels: OutcomeLabels,
    pub(crate) run: Measurement,
}

/// What the guard shares with its timer. The guard's own futures send the writes, so they cost no task.
struct Plain {
    link: Arc<Link>,
    driver: Driver<Machine>,
    record: Option<v1::RecordId>,
    grant: v1::ClaimAnswer,
    /// True once the store has said that this attempt owns the record no more.
    lost: watch::Sender<bool>,
}

impl Owner for Plain {
    type State = Machine;

    fn link(&self) -> &Arc<Link> {
        &self.link
    }

    fn driver(&self) -> &Driver<Machine> {
        &self.driver
    }

    fn machine(state: &mut Machine) -> &mut Machine {
        state
    }

    fn grant<'a>(&'a self, _: &'a Machine, _: Subject<Id>) -> (Option<v1::RecordId>, &'a v1::ClaimAnswer) {
        (self.record.clone(), &self.grant)
    }

    /// Without steps, only renewals follow from the driver's own events.
    fn react(self: &Arc<Self>, state: &mut Machine, event: Event<Id>) {
        if let Event::Renewed { answer: Answer::Refused, .. } = event {
            self.lost.send_replace(true);
        }
        self.handle(state, event);
    }
}

impl Plain {
    /// Returns the first action that follows. Any other is the end of the attempt, which needs nothing done.
    fn tell(self: &Arc<Self>, event: Event<Id>) -> Option<Action<Id>> {
        self.handle(&mut self.lock(), event).into_iter().next()
    }

    /// Returns the report to send. There is none after another one, or if an enclosing attempt reports.
    fn end(self: &Arc<Self>, word: Word) -> Option<Verb> {
        if let Some(Action::Send(write)) = self.tell(Event::Report(word)) { Some(write.verb) } else { None }
    }

    fn note(&self, error: &Error) {
        if error.ends_ownership() {
            self.lost.send_replace(true);
        }
    }
}

/// A write of the protocol. If it is dropped before its answer, it counts as lost, and a report goes to the queue.
struct InFlight<'a> {
    owner: Option<&'a Arc<Plain>>,
    report: Option<Box<Report>>,
}

impl InFlight<'_> {
    fn answered(&mut self, answer: Answer) -> Option<Action<Id>> {
        let owner = self.owner.take()?;
        let next = owner.tell(Event::Answered(Subject::Call, answer));
        if let (Some(Action::Queue(_)), Some(report)) = (&next, self.report.take()) {
            owner.link.reports.push(&owner.link, *report);
        }
        next
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.answered(Answer::Lost);
    }
}

impl Claim {
    /// `sent_at` was read before the request was sent.
    pub(crate) fn new(
        link: Arc<Link>,
        request: &v1::ClaimRequest,
        mut grant: v1::ClaimAnswer,
        sent_at: Clocks,
    ) -> Self {
        // A phase that isn't told is taken as begun: the side on which nothing runs twice.
        // A recovering attempt is begun for its predecessors' sake. It still sends `begin`, which checks the resend window.
        let is_staged = grant.phase() == v1::Phase::Staged || (request.staged() && grant.recovering());
        let setup = Setup { is_plain: true, is_staged, has_result: grant.nested(), ..Setup::default() };
        let driver = Driver::new(&link, Machine::new(setup, sent_at), sent_at, Span::none());
        let (proof, last_checkpoint) = (grant.proof.take(), grant.checkpoint.take().map(Checkpoint::of_message));
        let record = answering_record(&grant).or_else(|| request.record.clone());
        let owner = Arc::new(Plain { link, driver, record, grant, lost: watch::Sender::new(false) });
        Self {
            timer: owner.start(),
            owner,
            order: tokio::sync::Mutex::new(()),
            has_handler: false,
            handler_panicked: AtomicBool::new(false),
            proof: proof.map(|proof| Proof::new(request, proof)),
            next_begin: None,
            early_begin: None,
            receipt_fence: None,
            last_checkpoint,
            labels: OutcomeLabels::default(),
            run: Measurement::default(),
        }
    }

    /// The fencing token, which is larger than that of every earlier owner. A system that remembers the largest one can
    /// reject late writes of a replaced owner. That does not stop the new owner from repeating a write that was already
    /// committed: deduplicate by [`downstream_key`](Self::downstream_key), or use transactional receipts.
    pub fn fence(&self) -> u64 {
        self.owner.grant.fence()
    }

    /// 1 for the first attempt.
    pub fn attempt(&self) -> u32 {
        self.owner.grant.attempt.unwrap_or(1)
    }

    /// The secret that lets another claim run inside of this one.
    #[doc(hidden)]
    pub fn attempt_id(&self) -> &str {
        &self.owner.grant.attempt_id
    }

    /// Whether an enclosing attempt owns the record. This claim's reports are then not sent.
    #[doc(hidden)]
    pub fn is_nested(&self) -> bool {
        self.owner.grant.nested()
    }

    /// Whether a cancel can still win against this attempt.
    fn may_be_cancelled(&self) -> bool {
        !self.owner.lock().protocol.may_be_begun()
    }

    async fn explain_loss(&self, error: Error) -> Error {
        status::explain_loss(&self.owner.link, self.owner.record.as_ref(), error).await
    }

    /// The record, which may be under a [former](crate::Operation::formerly) identity.
    pub fn record(&self) -> v1::RecordId {
        self.named().unwrap_or_default()
    }

    /// The record's fingerprints, if it has had an earlier attempt. It keeps the first one's, which may differ from this
    /// claim's in all schemes but one.
    #[doc(hidden)]
    pub async fn earlier_fingerprints(&self) -> Result<Vec<v1::Fingerprint>, Error> {
        if self.attempt() <= 1 {
            return Ok(Vec::new());
        }
        let client = crate::Client { link: self.owner.link.clone() };
        let record = client.get(v1::GetRequest { record: self.named(), with_outcome: None }).await?;
        // With another fence, the key may by now belong to another request.
        Ok(if record.fence == self.fence() { record.fingerprints } else { Vec::new() })
    }

    /// Whether this attempt runs under [`on_failure`](Self::on_failure) after one that may have taken effect.
    pub fn recovering(&self) -> bool {
        self.owner.grant.recovering()
    }

    /// The recovery method that the claim or the policy declared.
    pub fn on_failure(&self) -> Option<OnFailure> {
        OnFailure::from_wire(self.owner.grant.on_failure())
    }

    /// Takes the fence of the attempt that wrote the receipt, for the completion to report.
    #[cfg(feature = "postgres")]
    pub(crate) fn note_receipt_fence(&mut self, fence: Option<u64>) {
        self.receipt_fence = fence.filter(|_| self.owner.grant.wants_receipt_fence());
    }

    /// The idempotency key to send to the provider. It is the same for every attempt, even after a release.
    pub fn downstream_key(&self) -> &str {
        self.owner.grant.downstream_key()
    }

    /// The downstream key as a UUID, for providers that limit a key's length. A handler with several calls names a
    /// different `step` for each; otherwise pass `""`.
    pub fn downstream_uuid(&self, step: &str) -> String {
        downstream::downstream_uuid(self.downstream_key(), step)
    }

    /// Adds a label that is recorded with the outcome, such as the provider's id. `semel find` finds the record by it.
    pub fn label(&self, name: impl Into<String>, value: impl fmt::Display) {
        self.labels.add(name.into(), value.to_string());
    }

    /// The last recovery point that an earlier attempt saved, if any.
    pub fn last_checkpoint(&self) -> Option<&Checkpoint> {
        self.last_checkpoint.as_ref()
    }

    /// Whether [`check`](Self::check) would succeed.
    pub fn is_live(&self) -> bool {
        self.check().is_ok()
    }

    /// Checks locally that the claim is still valid. Call it just before each effect.
    ///
    /// # Errors
    /// [`Error::LeaseSpent`] if the claim is lost, or 95% of the lease has passed by the local clock.
    pub fn check(&self) -> Result<(), Error> {
        if self.owner.is_live(Subject::Call) && !*self.owner.lost.borrow() { Ok(()) } else { Err(Error::LeaseSpent) }
    }

    /// How much longer an effect may be started, if no renewal comes in between.
    pub fn time_left(&self) -> Duration {
        // Inside an enclosing attempt, the protocol knows no end.
        self.owner.time_left(Subject::Call).min(Duration::from_millis(self.owner.grant.lease_ms().into()))
    }

    /// Waits until the server reports that this attempt no longer owns the record. For handlers that can stop early.
    pub async fn lost(&self) {
        let mut lost = self.owner.lost.subscribe();
        // The sender lives as long as `self`.
        let _ = lost.wait_for(|lost| *lost).await;
    }

    /// Records that an effect is about to start. It can be called more than once.
    ///
    /// # Errors
    /// [`Error::Cancelled`], [`Error::LeaseSpent`], `lease_lapsed`, `stale_fence` or a network error. After any error,
    /// do not start the effect.
    pub async fn begin(&self) -> Result<(), Error> {
        self.enter_with(true).await
    }

    /// Like [`begin`](Self::begin), but sends nothing if the claim was granted as begun and is still live.
    #[doc(hidden)]
    pub async fn enter(&self) -> Result<(), Error> {
        self.enter_with(self.recovering()).await
    }

    async fn enter_with(&self, must_begin: bool) -> Result<(), Error> {
        let (_order, owner) = (self.order.lock().await, &self.owner);
        let (may_be_cancelled, mut next) = (self.may_be_cancelled(), owner.tell(Event::Enter { must_begin }));
        while let Some(Action::Send(write)) = next {
            let mut in_flight = InFlight { owner: Some(owner), report: None };
            let answer = if write.verb == Verb::Begin && self.has_begun_early() {
                Ok(Answer::Recorded)
            } else if write.verb == Verb::Begin {
                let answer = owner.link.owner(Command::Begin(self.begin_request()), owner.link.deadline());
                answer.instrument(self.run.span()).await.map(|_| Answer::Recorded)
            } else {
                Box::pin(owner.renew(Subject::Call, Kind::Owner)).await
            };
            next = in_flight.answered(answer.as_ref().map_or_else(answer_of, |answer| *answer));
            if let Err(error) = answer {
                owner.note(&error);
                return Err(if may_be_cancelled { self.explain_loss(error).await } else { error });
            }
        }
        if matches!(next, Some(Action::Run(_))) { Ok(()) } else { Err(Error::LeaseSpent) }
    }

    fn begin_request(&self) -> v1::BeginRequest {
        v1::BeginRequest { record: self.named(), fence: self.owner.grant.fence, lease_ms: None }
    }

    /// Lets this claim's outcome carry the `begin` of the claim that is [started](Self::start) right after it.
    ///
    /// That one must be a first attempt. If it never starts, only a first attempt's release can undo its `begin`.
    pub(crate) fn precede(&mut self, next: &mut Self) {
        let is_first = next.attempt() <= 1 && !next.recovering() && !next.is_nested();
        if is_first && Arc::ptr_eq(&self.owner.link, &next.owner.link) {
            let (recorded, early_begin) = oneshot::channel();
            self.next_begin = Some(Box::new(NextBegin { request: next.begin_request(), recorded }));
            next.early_begin = Some(early_begin);
        }
    }

    fn has_begun_early(&self) -> bool {
        self.early_begin.as_ref().is_some_and(|recorded| !recorded.is_empty())
    }

    /// Prepares for a handler, which must be called next. On an error the key is released.
    pub(crate) async fn start(mut self) -> Result<Self, Error> {
        self = self.for_handler();
        let Err(error) = self.enter().await else { return Ok(self) };
        self.run.end(error.label());
        if !matches!(error, Error::Cancelled)
            && let Err(error) = self.conclude(Word::Unstarted, self.unstarted("the handler was never started")).await
        {
            tracing::debug!(%error, "could not release a claim that never started");
        }
        Err(error)
    }

    /// From now on a drain waits for this guard, and dropping it releases the key unless it has entered.
    pub(crate) fn for_handler(mut self) -> Self {
        self.has_handler = true;
        self.owner.link.reports.handler_started();
        self
    }

    /// For a claim that was granted as begun: enters if that needs no write.
    #[cfg(feature = "serde")]
    pub(crate) fn try_enter(&self) -> bool {
        let is_live = self.is_live();
        if is_live {
            self.owner.tell(Event::Acted);
        }
        is_live
    }

    /// Ends the attempt without a write. The caller must send or queue this report in its place.
    #[cfg(feature = "serde")]
    pub(crate) fn into_report(self, report: Report) -> Report {
        // Any word of the owner's own keeps the guard from adding one.
        self.owner.end(Word::Unknown);
        report
    }

    /// The same for an outcome.
    #[cfg(feature = "serde")]
    pub(crate) fn into_completion(mut self, outcome: Outcome, fallback: Option<fn() -> v1::Outcome>) -> Report {
        let report = self.completion(outcome, fallback);
        self.into_report(report)
    }

    fn unstarted(&self, evidence: &str) -> Box<Report> {
        Box::new(release_unstarted(self.named(), self.fence(), self.attempt(), evidence).into())
    }

    /// Awaits a handler. Its own panic shows that it has ended; a panic elsewhere in the task only cancels it.
    #[doc(hidden)]
    pub fn supervise<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> {
        AssertUnwindSafe(handler.instrument(self.run.span())).catch_unwind().map(|result| {
            result.unwrap_or_else(|panic| {
                self.handler_panicked.store(true, Ordering::Release);
                resume_unwind(panic)
            })
        })
    }

    /// Renews the lease if it may have run out.
    #[cfg(feature = "postgres")]
    pub(crate) fn confirm(&self) -> futures_util::future::BoxFuture<'_, Result<(), Error>> {
        self.owner.confirm(Subject::Call)
    }

    /// Reports a handler's verdict.
    pub(crate) async fn finish(self, verdict: Verdict) -> Result<Done, Error> {
        let reason = match verdict {
            Verdict::Completed(outcome) => return self.complete(outcome.clone()).await.map(|()| Done::Ran(outcome)),
            Verdict::NoEffect(reason) if reason.trim().is_empty() => {
                "the handler said that nothing happened, without evidence".to_owned()
            }
            Verdict::Unknown(reason) if !planted!(TimeoutIsNotDone) => reason,
            Verdict::NoEffect(reason) | Verdict::Unknown(reason) => {
                let is_free = self.release_attempt(&reason).await? != v1::State::Indeterminate;
                let note = if is_free { "" } else { " (in this attempt; another one may have taken effect)" };
                return Err(Error::NoEffect { reason: reason + note });
            }
        };
        let may_retry = self.on_failure().is_some_and(|method| method != OnFailure::Hold);
        // An error from `run` means that nothing happened, so a failed report must not become one.
        match self.fail(&reason).await {
            Err(Error::Cancelled) => return Err(Error::Cancelled),
            Err(error) => tracing::warn!(%error, "could not suspend the record"),
            Ok(()) => {}
        }
        let retry_after =
            Duration::from_millis(if may_retry { 0 } else { limits::RETRY_AFTER_MS_INDETERMINATE.into() });
        Ok(Done::Indeterminate(Indeterminate { since: None, reason, retry_after, may_retry, held: None, step: None }))
    }

    /// Extends the lease now. It is also renewed automatically.
    ///
    /// # Errors
    /// `lease_lapsed` or `stale_fence` once the record is lost.
    pub async fn renew(&self) -> Result<(), Error> {
        if self.is_nested() { Ok(()) } else { self.owner.renew_beside(Subject::Call, Kind::Owner).await }
    }

    /// Saves a recovery point for a later attempt or a resolver. Implies [`begin`](Self::begin).
    ///
    /// # Errors
    /// `lease_lapsed` or `stale_fence` once the record is lost, `invalid_argument` if it is too large.
    pub async fn checkpoint(&self, name: impl Into<String>, data: impl Into<Bytes>) -> Result<(), Error> {
        let _order = self.order.lock().await;
        self.owner.tell(Event::Acted);
        let request = v1::CheckpointRequest {
            record: self.named(),
            fence: self.owner.grant.fence,
            name: name.into(),
            data: Some(data.into()),
        };
        let answer = self.owner.link.owner(Command::Checkpoint(request), self.owner.link.deadline()).await;
        answer.map(drop).inspect_err(|error| self.owner.note(error))
    }

    /// Records the outcome and returns once it is durable. It is sent even if the lease seems lost, because a
    /// true report counts after a takeover or a restore too.
    ///
    /// # Errors
    /// [`Error::Unrecorded`] with the outcome, if it was refused or not recorded in time.
    pub async fn complete(mut self, outcome: Outcome) -> Result<(), Error> {
        self.report_outcome(outcome, None).await.map(drop)
    }

    /// Like [`complete`](Self::complete), but an outcome that is too large or invalid is replaced by `fallback`, also in
    /// the background. Returns whether the outcome itself was recorded.
    #[doc(hidden)]
    pub async fn complete_or(mut self, outcome: Outcome, fallback: fn() -> v1::Outcome) -> Result<bool, Error> {
        self.report_outcome(outcome, Some(fallback)).await
    }

    fn completion(&mut self, outcome: Outcome, fallback: Option<fn() -> v1::Outcome>) -> Report {
        let mut report = Report::from(Command::Complete(v1::CompleteRequest {
            record: self.named(),
            fence: self.owner.grant.fence,
            outcome: Some(outcome.into_message()),
            labels: self.labels.all(),
            receipt_fence: self.receipt_fence,
            ..Default::default()
        }));
        (report.fallback, report.proof, report.next_begin) = (fallback, self.proof.take(), self.next_begin.take());
        report
    }

    async fn report_outcome(&mut self, outcome: Outcome, fallback: Option<fn() -> v1::Outcome>) -> Result<bool, Error> {
        let report = Box::new(self.completion(outcome.clone(), fallback));
        let reported = self.conclude(Word::Result, report).await;
        reported
            .map(|it| it.is_whole)
            .map_err(|source| Error::Unrecorded { outcome: outcome.into(), source: source.into() })
    }

    /// Frees the key. Call it only if no effect happened and none can still happen; `evidence` says how you know.
    ///
    /// After a [`recovering`](Self::recovering) attempt the record stays indeterminate: the same request can run again,
    /// and a different one conflicts.
    ///
    /// # Errors
    /// `stale_fence` once another attempt owns the record.
    pub async fn release(self, evidence: impl fmt::Display) -> Result<(), Error> {
        self.release_attempt(&evidence.to_string()).await.map(drop)
    }

    async fn release_attempt(mut self, evidence: &str) -> Result<v1::State, Error> {
        let evidence = Some(statement(evidence));
        let request =
            v1::ReleaseRequest { record: self.named(), fence: self.owner.grant.fence, evidence, ..Default::default() };
        Ok(self.conclude(Word::NoEffect, Box::new(Command::Release(request).into())).await?.state)
    }

    /// Reports that the outcome is unknown and that nothing is running any more. The record becomes indeterminate and
    /// can be resolved as `no_effect` at once. After a time-out or a broken connection, use
    /// [`suspend_in_flight`](Self::suspend_in_flight) instead.
    ///
    /// # Errors
    /// `stale_fence` once another attempt owns the record.
    pub async fn suspend(mut self, reason: impl fmt::Display) -> Result<(), Error> {
        let reason = Some(statement(&reason.to_string()));
        let request =
            v1::SuspendRequest { record: self.named(), fence: self.owner.grant.fence, reason, ..Default::default() };
        self.conclude(Word::Unknown, Box::new(Command::Suspend(request).into())).await.map(drop)
    }

    /// Reports that the outcome is unknown and that the request may still take effect, as after a time-out. The record
    /// becomes indeterminate, and `no_effect` is refused until the policy's `effect_ms_max` has passed.
    ///
    /// # Errors
    /// `stale_fence` once another attempt owns the record.
    pub async fn suspend_in_flight(mut self, reason: impl fmt::Display) -> Result<(), Error> {
        self.conclude(Word::Unknown, self.in_flight(&reason.to_string(), false)).await.map(drop)
    }

    /// Like [`suspend_in_flight`](Self::suspend_in_flight), but a late outcome can still be [completed](Self::complete).
    #[doc(hidden)]
    pub async fn suspend_and_keep(&self, reason: &str) -> Result<(), Error> {
        let _order = self.order.lock().await;
        self.report(Word::Unknown, self.in_flight(reason, false)).await?;
        self.owner.lost.send_replace(true);
        Ok(())
    }

    /// Like [`suspend_in_flight`](Self::suspend_in_flight), and also reports that the handler has stopped. Under
    /// [`OnFailure::Retry`] the next attempt then runs without waiting for `effect_ms_max`.
    ///
    /// # Errors
    /// `stale_fence` once another attempt owns the record.
    pub async fn fail(mut self, reason: impl fmt::Display) -> Result<(), Error> {
        self.conclude(Word::Unknown, self.in_flight(&reason.to_string(), true)).await.map(drop)
    }

    fn in_flight(&self, reason: &str, has_ended: bool) -> Box<Report> {
        let (record, reason, ended) = (self.named(), Some(statement(reason)), has_ended.then_some(true));
        let request = v1::SuspendRequest { record, fence: self.owner.grant.fence, reason, ended, ..Default::default() };
        Box::new(Command::SuspendInFlight(request).into())
    }

    /// Sends the owner's last report, and ends the run's measurement.
    async fn conclude(&mut self, word: Word, report: Box<Report>) -> Result<Reported, Error> {
        let (unrecorded, recorded) = (report.run_result(false), report.run_result(true));
        self.run.set_result(unrecorded);
        let reported = self.report(word, report).await;
        self.run.end(match &reported {
            Ok(_) => recorded,
            Err(error @ Error::Cancelled) => error.label(),
            Err(_) => unrecorded,
        });
        reported
    }

    async fn report(&self, word: Word, report: Box<Report>) -> Result<Reported, Error> {
        // An outcome follows an effect, whatever has become of the key.
        let (link, may_be_cancelled) = (&self.owner.link, word != Word::Result && self.may_be_cancelled());
        if self.owner.end(word).is_none() {
            return Ok(Reported { state: v1::State::Unspecified, is_whole: true });
        }
        let mut in_flight = InFlight { owner: Some(&self.owner), report: None };
        let report = in_flight.report.insert(report);
        let sent = report.send(link, Kind::Owner, Instant::now() + link.options.report);
        let answer = match sent.instrument(self.run.span()).await.map(|answer| answer.state()) {
            Ok(state) => Ok(Reported { state, is_whole: report.fallback.is_some() }),
            Err(error) if may_be_cancelled => Err(self.explain_loss(error).await),
            Err(error) => Err(error),
        };
        match &answer {
            Err(error) if error.is_final() && !matches!(error, Error::Cancelled) => {
                report.summary(link).log_lost(&error.to_string());
            }
            _ => {}
        }
        in_flight.answered(answer.as_ref().map_or_else(answer_of, |_| Answer::Recorded));
        answer
    }

    fn named(&self) -> Option<v1::RecordId> {
        self.owner.record.clone()
    }
}

/// What the store has made of a report.
struct Reported {
    state: v1::State,
    /// For an outcome with a fallback: whether that was not needed.
    is_whole: bool,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.timer.abort();
        let word = if self.has_handler { Word::Unstarted } else { Word::Error };
        let is_lost = *self.owner.lost.borrow();
        if !is_lost && let Some(verb) = self.owner.end(word) {
            let reason = if std::thread::panicking() {
                "the handler panicked"
            } else {
                "the claim was dropped without a report"
            };
            let report = match verb {
                Verb::Release => self.unstarted("the claim was dropped before anything was started"),
                _ => self.in_flight(reason, self.handler_panicked.load(Ordering::Acquire)),
            };
            self.run.end(report.run_result(false));
            drop(InFlight { owner: Some(&self.owner), report: Some(report) });
        }
        if self.has_handler {
            self.owner.link.reports.handler_ended();
        }
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim").field("fence", &self.fence()).field("attempt", &self.attempt()).finish_non_exhaustive()
    }
}
