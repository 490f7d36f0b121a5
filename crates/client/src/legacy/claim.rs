//! An owned record, from its grant to its owner's report.

use std::{
    fmt,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use semel_core::{limits, planted};
use semel_proto::v1::{self, item::Command};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};
use tracing::Instrument;

use crate::{
    done::{Checkpoint, Done, Grant, Indeterminate},
    error::Error,
    labels::OutcomeLabels,
    lease::Lease,
    link::Link,
    outcome::{Outcome, Verdict, statement},
    recovery::{self, OnFailure},
    report::{Proof, Report, release_unstarted},
    retry::Kind,
    status,
    telemetry::{Measurement, with_traceparent},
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
    owner: Arc<Owner>,
    renewal: JoinHandle<()>,
    /// Commands of one owner go out one after the other, so that a retry never overtakes a later one.
    order: tokio::sync::Mutex<()>,
    reported: bool,
    /// A report that was attempted. Unless it was answered, dropping the claim queues it.
    report: Option<Box<Report>>,
    proof: Option<Box<Proof>>,
    /// Whether an effect may have been started: by hand, as soon as the record is begun.
    starts: Starts,
    granted_begun: bool,
    attempt: u32,
    attempt_id: String,
    on_failure: Option<OnFailure>,
    recovering: bool,
    #[cfg(feature = "postgres")]
    wants_receipt_fence: bool,
    receipt_fence: Option<u64>,
    handler_panicked: AtomicBool,
    downstream_key: String,
    last_checkpoint: Option<Checkpoint>,
    labels: OutcomeLabels,
    pub(crate) run: Measurement,
}

/// Who starts effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Starts {
    /// Whoever holds the guard, at any time after the record is begun.
    ByHand,
    /// A handler that hasn't been called yet.
    NotYet,
    /// A handler that was called.
    Handler,
}

/// What the guard and its renewal share.
struct Owner {
    link: Arc<Link>,
    record: Option<v1::RecordId>,
    fence: u64,
    /// An enclosing attempt renews and reports, so this one sends only checkpoints.
    nested: bool,
    lease: Mutex<Lease>,
    /// Set before the command that begins is sent: in doubt an effect may have been permitted.
    begun: AtomicBool,
    /// True once the service has said that this attempt owns the record no more.
    ended: watch::Sender<bool>,
}

impl Owner {
    fn allows_start(&self) -> bool {
        let ended = *self.ended.borrow();
        self.nested || (!ended && self.lease().allows_start(Instant::now()))
    }

    fn lease(&self) -> Lease {
        *self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn extend(&self, sent_at: Instant, lease_ms: Option<u32>) {
        if let Some(lease_ms) = lease_ms {
            let mut lease = self.lease.lock().unwrap_or_else(PoisonError::into_inner);
            *lease = lease.extended(Lease::new(sent_at, lease_ms));
        }
    }

    /// One command of the owner. A refusal that ends the ownership is remembered.
    async fn send(&self, kind: Kind, command: Command, give_up: Instant) -> Result<v1::OwnerAnswer, Error> {
        if self.nested && !matches!(command, Command::Checkpoint(_)) {
            return Ok(v1::OwnerAnswer::default());
        }
        let answer = self.link.owner_as(kind, command, give_up).await;
        if answer.as_ref().is_err_and(Error::ends_ownership) {
            self.ended.send_replace(true);
        }
        answer
    }

    async fn renew(&self) -> Result<(), Error> {
        self.renew_as(Kind::Owner, self.link.deadline()).await
    }

    async fn renew_as(&self, kind: Kind, give_up: Instant) -> Result<(), Error> {
        let sent_at = Instant::now();
        let request = v1::RenewRequest { record: self.record.clone(), fence: Some(self.fence), lease_ms: None };
        let answer = self.send(kind, Command::Renew(request), give_up).await?;
        self.extend(sent_at, answer.lease_ms);
        Ok(())
    }

    /// Renews until the record is lost or the task is ended. By the cluster's clock the lease may run on a little after
    /// it has ended by ours, so that the service alone says that it is over.
    async fn keep(self: Arc<Self>) {
        let pause_min = Duration::from_millis(limits::LEASE_MS_MIN.into()) / limits::CLIENT_RENEWALS_PER_LEASE;
        if self.nested {
            return;
        }
        loop {
            sleep_until(self.lease().renew_at()).await;
            let give_up = self.link.deadline().min(Instant::now() + self.lease().renewal_timeout());
            match self.renew_as(Kind::Renewal, give_up).await {
                Ok(()) => {}
                Err(error) if error.ends_ownership() => return,
                Err(error) => tracing::debug!(%error, "a lease was not renewed yet"),
            }
            // A renewal that brings the lease no further (a reply that took longer than it) must not spin.
            sleep(pause_min).await;
        }
    }
}

impl Claim {
    pub(crate) fn new(
        link: Arc<Link>,
        record: Option<v1::RecordId>,
        request: &v1::ClaimRequest,
        grant: Grant,
        sent_at: Instant,
    ) -> Self {
        let owner = Arc::new(Owner {
            link,
            record,
            fence: grant.fence,
            nested: grant.nested,
            lease: Mutex::new(Lease::new(sent_at, grant.lease_ms)),
            begun: AtomicBool::new(grant.begun),
            ended: watch::Sender::new(false),
        });
        Self {
            renewal: tokio::spawn(with_traceparent(owner.link.options.telemetry.traceparent(), owner.clone().keep())),
            run: Measurement::default(),
            owner,
            order: tokio::sync::Mutex::new(()),
            reported: grant.nested,
            labels: OutcomeLabels::default(),
            report: None,
            proof: grant.proof.map(|proof| Proof::new(request, proof)),
            starts: Starts::ByHand,
            granted_begun: grant.begun,
            attempt: grant.attempt,
            attempt_id: grant.attempt_id,
            on_failure: grant.on_failure,
            recovering: grant.recovering,
            #[cfg(feature = "postgres")]
            wants_receipt_fence: grant.wants_receipt_fence,
            receipt_fence: None,
            handler_panicked: AtomicBool::new(false),
            downstream_key: grant.downstream_key,
            last_checkpoint: grant.checkpoint.map(Checkpoint::of_message),
        }
    }

    /// The fencing token, which is larger than that of every earlier owner. A system that remembers the largest one can
    /// reject late writes of a replaced owner. That does not stop the new owner from repeating a write that was already
    /// committed: deduplicate by [`downstream_key`](Self::downstream_key), or use transactional receipts.
    pub fn fence(&self) -> u64 {
        self.owner.fence
    }

    /// 1 for the first attempt.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// The secret that lets another claim run inside of this one.
    #[doc(hidden)]
    pub fn attempt_id(&self) -> &str {
        &self.attempt_id
    }

    /// Whether an enclosing attempt owns the record. This claim's reports are then not sent.
    #[doc(hidden)]
    pub fn is_nested(&self) -> bool {
        self.owner.nested
    }

    /// Whether a cancel can still win against this attempt.
    fn may_be_cancelled(&self) -> bool {
        !self.owner.begun.load(Ordering::Acquire)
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
        if self.attempt <= 1 {
            return Ok(Vec::new());
        }
        let client = crate::Client { link: self.owner.link.clone() };
        let record = client.get(v1::GetRequest { record: self.named(), with_outcome: None }).await?;
        // With another fence, the key may by now belong to another request.
        Ok(if record.fence == self.fence() { record.fingerprints } else { Vec::new() })
    }

    /// Whether this attempt runs under [`on_failure`](Self::on_failure) after one that may have taken effect.
    pub fn recovering(&self) -> bool {
        self.recovering
    }

    /// The recovery method that the claim or the policy declared.
    pub fn on_failure(&self) -> Option<OnFailure> {
        self.on_failure
    }

    /// Takes the fence of the attempt that wrote this step's receipt, for its completion to report.
    #[cfg(feature = "postgres")]
    pub(crate) fn note_receipt_fence(&mut self, fence: Option<u64>) {
        self.receipt_fence = fence.filter(|_| self.wants_receipt_fence);
    }

    /// The idempotency key to send to the provider. It is the same for every attempt, even after a release.
    pub fn downstream_key(&self) -> &str {
        &self.downstream_key
    }

    /// The downstream key as a UUID, for providers that limit a key's length. A handler with several calls names a
    /// different `step` for each; otherwise pass `""`.
    pub fn downstream_uuid(&self, step: &str) -> String {
        recovery::downstream_uuid(&self.downstream_key, step)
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

    /// Whether the claim was granted as begun and is still live, so that it needs no [`begin`](Self::begin).
    #[doc(hidden)]
    pub fn may_start(&self) -> bool {
        self.granted_begun && !self.recovering && self.is_live()
    }

    /// Checks locally that the claim is still valid. Call it just before each effect.
    ///
    /// # Errors
    /// [`Error::LeaseSpent`] if the claim is lost, or 95% of the lease has passed by the local clock.
    pub fn check(&self) -> Result<(), Error> {
        if self.owner.allows_start() { Ok(()) } else { Err(Error::LeaseSpent) }
    }

    /// How much longer an effect may be started, if no renewal comes in between.
    pub fn time_left(&self) -> Duration {
        self.owner.lease().last_start_at().saturating_duration_since(Instant::now())
    }

    /// Waits until the server reports that this attempt no longer owns the record. For handlers that can stop early.
    pub async fn lost(&self) {
        let mut ended = self.owner.ended.subscribe();
        // The sender lives as long as `self`.
        let _ = ended.wait_for(|ended| *ended).await;
    }

    /// Records that an effect is about to start. It can be called more than once.
    ///
    /// # Errors
    /// [`Error::Cancelled`], [`Error::LeaseSpent`], `lease_lapsed`, `stale_fence` or a network error. After any error,
    /// do not start the effect.
    pub async fn begin(&self) -> Result<(), Error> {
        let _order = self.order.lock().await;
        let may_be_cancelled = self.may_be_cancelled();
        self.owner.begun.store(true, Ordering::Release);
        let lease = self.owner.lease();
        let sent_at = Instant::now();
        // Where the claim has waited long, most of the lease has passed by our count: one command does both.
        let lease_ms = (sent_at >= lease.renew_at()).then(|| lease.granted_ms());
        let request = v1::BeginRequest { record: self.named(), fence: Some(self.owner.fence), lease_ms };
        let begin = self.owner.send(Kind::Owner, Command::Begin(request), self.owner.link.deadline());
        let answer = match begin.instrument(self.run.span()).await {
            Err(error) if may_be_cancelled => return Err(self.explain_loss(error).await),
            answer => answer?,
        };
        self.owner.extend(sent_at, answer.lease_ms.filter(|_| lease_ms.is_some()));
        self.check()
    }

    /// Prepares for a handler, which must be called next. On an error the key is released.
    pub(crate) async fn start(mut self, staged: bool) -> Result<Self, Error> {
        self.starts = Starts::NotYet;
        self.owner.link.reports.handler_started();
        let ready = match self.check() {
            _ if staged || self.recovering => self.begin().await,
            // A claim that waited for another owner may have little of its lease left by the local count.
            Err(_) => match self.renew().await {
                Err(error) if self.may_be_cancelled() => Err(self.explain_loss(error).await),
                renewed => renewed.and_then(|()| self.check()),
            },
            Ok(()) => Ok(()),
        };
        if let Err(error) = ready {
            self.run.end(error.label());
            if !matches!(error, Error::Cancelled) {
                self.release_unstarted("the handler was never started").await;
            }
            return Err(error);
        }
        self.starts = Starts::Handler;
        Ok(self)
    }

    pub(crate) async fn release_unstarted(mut self, evidence: &str) {
        let release = release_unstarted(self.named(), self.fence(), self.attempt, evidence);
        if let Err(error) = self.report(release).await {
            tracing::debug!(%error, "could not release a claim that never started");
        }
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

    /// Renews the lease if it may have run out since `claimed_at`. The wall clock counts too, because the monotonic
    /// one stands still while a machine is suspended.
    #[cfg(feature = "postgres")]
    pub(crate) async fn confirm(&self, claimed_at: std::time::SystemTime) -> Result<(), Error> {
        let elapsed = self.owner.link.options.wall.now().duration_since(claimed_at);
        if self.is_live() && elapsed.is_ok_and(|elapsed| elapsed < self.owner.lease().usable()) {
            return Ok(());
        }
        self.renew().await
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
        let may_retry = self.on_failure.is_some_and(|method| method != OnFailure::Hold);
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
        self.owner.renew().await
    }

    /// Saves a recovery point for a later attempt or a resolver. Implies [`begin`](Self::begin).
    ///
    /// # Errors
    /// `lease_lapsed` or `stale_fence` once the record is lost, `invalid_argument` if it is too large.
    pub async fn checkpoint(&self, name: impl Into<String>, data: impl Into<Bytes>) -> Result<(), Error> {
        let _order = self.order.lock().await;
        self.owner.begun.store(true, Ordering::Release);
        let request = v1::CheckpointRequest {
            record: self.named(),
            fence: Some(self.owner.fence),
            name: name.into(),
            data: Some(data.into()),
        };
        self.owner.send(Kind::Owner, Command::Checkpoint(request), self.owner.link.deadline()).await.map(drop)
    }

    /// Records the outcome and returns once it is durable. It is sent even if the lease seems lost, because a
    /// true report counts after a takeover or a restore too.
    ///
    /// # Errors
    /// [`Error::Unrecorded`] with the outcome, if it was refused or not recorded in time.
    pub async fn complete(mut self, outcome: Outcome) -> Result<(), Error> {
        self.report_outcome(outcome, None).await
    }

    /// Like [`complete`](Self::complete), but an outcome that is too large or invalid is replaced by `fallback`, also in
    /// the background. Returns whether the outcome itself was recorded.
    #[doc(hidden)]
    pub async fn complete_or(mut self, outcome: Outcome, fallback: fn() -> v1::Outcome) -> Result<bool, Error> {
        self.report_outcome(outcome, Some(fallback)).await?;
        Ok(self.report.as_ref().is_none_or(|report| report.fallback.is_some()))
    }

    async fn report_outcome(&mut self, outcome: Outcome, fallback: Option<fn() -> v1::Outcome>) -> Result<(), Error> {
        let mut report = Report::from(self.completion(outcome.clone()));
        (report.fallback, report.proof) = (fallback, self.proof.take());
        let Err(source) = self.report(report).await.map_err(Box::new) else { return Ok(()) };
        if matches!(*source, Error::Cancelled) {
            return Err(Error::Cancelled);
        }
        Err(Error::Unrecorded { outcome: Box::new(outcome), source })
    }

    fn completion(&self, outcome: Outcome) -> Command {
        Command::Complete(v1::CompleteRequest {
            record: self.named(),
            fence: Some(self.owner.fence),
            outcome: Some(outcome.into_message()),
            labels: self.labels.all(),
            receipt_fence: self.receipt_fence,
            ..Default::default()
        })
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
            v1::ReleaseRequest { record: self.named(), fence: Some(self.owner.fence), evidence, ..Default::default() };
        self.report(Command::Release(request)).await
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
            v1::SuspendRequest { record: self.named(), fence: Some(self.owner.fence), reason, ..Default::default() };
        self.report(Command::Suspend(request)).await.map(drop)
    }

    /// Reports that the outcome is unknown and that the request may still take effect, as after a time-out. The record
    /// becomes indeterminate, and `no_effect` is refused until the policy's `effect_ms_max` has passed.
    ///
    /// # Errors
    /// `stale_fence` once another attempt owns the record.
    pub async fn suspend_in_flight(mut self, reason: impl fmt::Display) -> Result<(), Error> {
        let command = self.in_flight(&reason.to_string(), false);
        self.report(command).await.map(drop)
    }

    /// Like [`suspend_in_flight`](Self::suspend_in_flight), but a late outcome can still be [completed](Self::complete).
    /// If this call fails or is cancelled, dropping the claim repeats it.
    #[doc(hidden)]
    pub async fn suspend_and_keep(&self, reason: &str) -> Result<(), Error> {
        self.renewal.abort();
        match self.owner.send(Kind::Owner, self.in_flight(reason, false), self.owner.link.deadline()).await {
            Err(error) if self.may_be_cancelled() => return Err(self.explain_loss(error).await),
            answer => answer?,
        };
        self.owner.ended.send_replace(true);
        Ok(())
    }

    /// Like [`suspend_in_flight`](Self::suspend_in_flight), and also reports that the handler has stopped. Under
    /// [`OnFailure::Retry`] the next attempt then runs without waiting for `effect_ms_max`.
    ///
    /// # Errors
    /// `stale_fence` once another attempt owns the record.
    pub async fn fail(mut self, reason: impl fmt::Display) -> Result<(), Error> {
        let command = self.in_flight(&reason.to_string(), true);
        self.report(command).await.map(drop)
    }

    fn in_flight(&self, reason: &str, has_ended: bool) -> Command {
        Command::SuspendInFlight(v1::SuspendRequest {
            record: self.named(),
            fence: Some(self.owner.fence),
            reason: Some(statement(reason)),
            ended: has_ended.then_some(true),
            ..Default::default()
        })
    }

    /// Sends the owner's last command. No other is sent in its place, unless the server has refused it.
    async fn report(&mut self, report: impl Into<Report>) -> Result<v1::State, Error> {
        let report = Box::new(report.into());
        self.run.set_result(report.run_result(self.owner.nested));
        if self.owner.nested {
            return Ok(v1::State::Unspecified);
        }
        // An outcome follows an effect, whatever has become of the key.
        let may_be_cancelled = self.may_be_cancelled() && !report.is_outcome();
        let (link, report) = (&self.owner.link, self.report.insert(report));
        let sent = report.send(link, Kind::Owner, Instant::now() + link.options.report);
        let mut answer = sent.instrument(self.run.span()).await.map(|answer| answer.state());
        if may_be_cancelled && let Err(error) = answer {
            answer = Err(status::explain_loss(link, self.owner.record.as_ref(), error).await);
        }
        self.run.end(match &answer {
            Err(error @ Error::Cancelled) => error.label(),
            _ => report.run_result(answer.is_ok()),
        });
        match &answer {
            Err(Error::Cancelled) => {}
            Err(error) if !error.is_final() => return answer,
            Err(error) => report.summary(link).log_lost(&error.to_string()),
            Ok(_) => {}
        }
        self.reported = true;
        answer
    }

    /// What remains to be reported when the claim is dropped.
    fn unreported(&mut self) -> Option<Report> {
        match self.report.take() {
            _ if self.reported => return None,
            Some(report) => return Some(*report),
            None if *self.owner.ended.borrow() => return None,
            None => {}
        }
        let begun = self.owner.begun.load(Ordering::Acquire);
        let command = if self.starts == Starts::Handler || (self.starts == Starts::ByHand && begun) {
            let reason = if std::thread::panicking() {
                "the handler panicked"
            } else {
                "the claim was dropped without a report"
            };
            self.in_flight(reason, self.handler_panicked.load(Ordering::Acquire))
        } else {
            let evidence = "the claim was dropped before anything was started";
            release_unstarted(self.named(), self.owner.fence, self.attempt, evidence)
        };
        Some(command.into())
    }

    fn named(&self) -> Option<v1::RecordId> {
        self.owner.record.clone()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.renewal.abort();
        if let Some(report) = self.unreported() {
            self.run.end(report.run_result(false));
            self.owner.link.reports.push(&self.owner.link, report);
        }
        if self.starts != Starts::ByHand {
            self.owner.link.reports.handler_ended();
        }
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("fence", &self.owner.fence)
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}
