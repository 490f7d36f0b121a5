//! Settles a record by asking a resolver.
//!
//! Reservations and backoff are stored in the record, and every step is conditional on the record's version. Any number
//! of processes can therefore work on the same records, and each can be killed at any point.

use std::{
    convert::Infallible,
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use semel_core::refusal::Code;
use semel_proto::v1::{self, State};
use semel_runtime::entropy;
use tokio::{
    sync::{RwLock, Semaphore},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{Resolver, schedule};
use crate::{
    Client, Error, Finding, Unresolved,
    reconcile::investigation::{Investigation, Investigator, default_services},
    transport::link::ms,
    values::outcome::{statement, system_time},
};

/// How long a record is reserved at a time, and so how long a killed process delays it.
const RESERVATION: Duration = Duration::from_secs(4);
/// How often a record is read while another process asks about it.
const RESERVATION_POLL: Duration = Duration::from_millis(100);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// The backoff stays here while a record is young and its caller is probably still retrying.
const BACKOFF_PLATEAU: Duration = Duration::from_secs(4);
/// Repeated questions per second.
const RATE_DEFAULT: u32 = 10;
/// At most one warning is logged in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

type Filter = dyn Fn(&v1::Record) -> bool + Send + Sync;
type Owns = dyn Fn(&Unresolved) -> bool + Send + Sync;
type Observer = dyn Fn(&Report) + Send + Sync;

/// The settings of a [`Settler`].
#[derive(Clone)]
pub struct Options {
    /// The name that the records' history shows.
    pub actor: String,
    /// The tenant to sweep, if not the client's.
    pub tenant: Option<String>,
    /// The operations to sweep. Empty means all.
    pub operations: Vec<String>,
    /// Sweep only the records that pass.
    pub filter: Option<Arc<Filter>>,
    /// Time limit for one question.
    pub timeout: Duration,
    /// Most questions at once from a sweep. [`Settler::settle`] may ask as many again.
    pub concurrency: usize,
    /// Sweep only records that have been open for this long.
    pub older_than: Duration,
    /// Longest delay between two questions about one record.
    pub backoff_max: Duration,
    /// Ask and report, but change no record.
    pub dry_run: bool,
    /// Called after each attempt to settle a record.
    pub observer: Option<Arc<Observer>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            actor: "resolver".to_owned(),
            tenant: None,
            operations: Vec::new(),
            filter: None,
            timeout: Duration::from_secs(10),
            concurrency: 32,
            older_than: Duration::ZERO,
            backoff_max: Duration::from_secs(300),
            dry_run: false,
            observer: None,
        }
    }
}

/// The result of an attempt to settle a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// The resolver's outcome is recorded.
    Completed,
    /// The key is free again.
    NoEffect,
    /// The record is no longer open: its owner or another process got there first.
    Gone,
    /// The resolver found no effect, but the request could still take effect when it was asked.
    OwnerMayAct,
    /// The resolver does not know.
    Unknown,
    /// The resolver gave no usable answer.
    ResolverFailed,
    /// Another process is working on the record, or has just changed it.
    Busy,
}

impl Settled {
    /// Every value.
    pub const ALL: [Self; 7] = [
        Self::Completed,
        Self::NoEffect,
        Self::Gone,
        Self::OwnerMayAct,
        Self::Unknown,
        Self::ResolverFailed,
        Self::Busy,
    ];

    /// The name in metrics and output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::NoEffect => "no_effect",
            Self::Gone => "already_settled",
            Self::OwnerMayAct => "owner_may_act",
            Self::Unknown => "unknown",
            Self::ResolverFailed => "resolver_failed",
            Self::Busy => "busy",
        }
    }

    /// Whether the record is no longer open, so that a new claim gets a different answer.
    pub fn claim_again(self) -> bool {
        matches!(self, Self::Completed | Self::NoEffect | Self::Gone)
    }
}

/// One attempt to settle a record.
pub struct Report {
    /// Which record.
    pub record: v1::RecordId,
    /// The result, or the error of a call to Semel.
    pub result: Result<Settled, Error>,
    /// The resolver's evidence, or why it failed. Untrusted text.
    pub detail: String,
    /// How long the resolver took, if it was asked.
    pub asked_for: Option<Duration>,
    /// When to try again if the record is still open.
    pub(super) retry_after: Duration,
    /// After a `no_effect` that came too early: from when the same answer counts.
    pub(super) counts_from: Option<Instant>,
}

/// Asks a resolver about open records and records its answers. Clones share their limits.
#[derive(Clone)]
pub struct Settler {
    pub(super) client: Client,
    pub(super) options: Arc<Options>,
    investigator: Investigator,
    owns: Option<Arc<Owns>>,
    pub(super) rate: u32,
    resolver: Arc<dyn Resolver>,
    on_demand: Arc<Semaphore>,
    /// Each attempt holds it for reading.
    attempts: Arc<RwLock<()>>,
    warned_at: Arc<Mutex<Option<Instant>>>,
}

impl Settler {
    /// The client's token needs the `reconcile` permission.
    pub fn new(client: &Client, resolver: Arc<dyn Resolver>, mut options: Options) -> Self {
        options.concurrency = options.concurrency.max(1);
        let on_demand = Arc::new(Semaphore::new(options.concurrency));
        let mut investigator = Investigator::new(options.actor.clone(), RESERVATION);
        investigator.services = default_services(client.service(), !options.operations.is_empty());
        Self {
            client: client.clone(),
            options: Arc::new(options),
            investigator,
            owns: None,
            rate: RATE_DEFAULT,
            resolver,
            on_demand,
            attempts: Arc::default(),
            warned_at: Arc::default(),
        }
    }

    /// The services to settle, as patterns, and whether to adopt records without one. With no pattern the default is as
    /// for [`Reconciler::service`](crate::Reconciler::service).
    pub fn services(mut self, patterns: Vec<String>, adopt: bool) -> Self {
        if !patterns.is_empty() {
            self.investigator.services = patterns;
        }
        self.investigator.services.extend(adopt.then(String::new));
        self
    }

    /// Restricts sweeps further, for a resolver that the service name alone does not identify.
    pub fn owning(self, owns: impl Fn(&Unresolved) -> bool + Send + Sync + 'static) -> Self {
        Self { owns: Some(Arc::new(owns)), ..self }
    }

    /// Whether the resolver may send requests again. Default: false.
    pub fn resend(mut self, resend: bool) -> Self {
        self.investigator.may_resend = resend;
        self
    }

    /// Limits repeated questions that settle nothing. Default: 10 per second.
    pub fn rate(self, per_second: u32) -> Self {
        Self { rate: per_second.max(1), ..self }
    }

    pub(super) fn owns(&self, record: &v1::Record) -> bool {
        self.investigator.covers(record) && self.owns.as_ref().is_none_or(|owns| owns(&Unresolved::of_record(record)))
    }

    /// Asks about one record now, whatever its backoff. Concurrent calls share a question, and dropping the future does
    /// not interrupt it.
    ///
    /// # Errors
    /// If a call to Semel fails.
    pub async fn settle(&self, id: v1::RecordId) -> Result<Settled, Error> {
        let give_up = Instant::now() + self.options.timeout;
        let Some(record) = self.read_when_free(&id, give_up).await? else { return Ok(Settled::Gone) };
        let Ok(Ok(permit)) = timeout_at(give_up, Arc::clone(&self.on_demand).acquire_owned()).await else {
            return Ok(Settled::Busy);
        };
        let settler = self.clone();
        let task = tokio::spawn(async move {
            let _permit = permit;
            settler.attempt(record).await.result
        });
        match task.await.map_err(|_| Error::Closed)?? {
            Settled::Busy => Ok(self.read_when_free(&id, give_up).await?.map_or(Settled::Gone, |_| Settled::Busy)),
            settled => Ok(settled),
        }
    }

    /// Asks once about every open record, whatever its backoff.
    ///
    /// # Errors
    /// If the records can't be listed, or the token is refused.
    pub async fn run_once(&self) -> Result<(), Error> {
        schedule::once(self).await
    }

    /// Keeps settling open records until the future is dropped.
    ///
    /// # Errors
    /// Only those that retrying can't fix: the token is refused, or the cluster was replaced.
    pub async fn run(&self) -> Result<Infallible, Error> {
        self.run_reporting(|_| {}).await
    }

    /// Like [`run`](Self::run), and passes on the number of open records after each complete listing.
    ///
    /// # Errors
    /// As for [`run`](Self::run).
    pub async fn run_reporting(&self, listed: impl Fn(u64)) -> Result<Infallible, Error> {
        schedule::forever(self, listed).await
    }

    /// Waits until the open questions are answered and recorded. No new one starts while the result is held.
    pub async fn pause(&self) -> impl Send + use<> {
        Arc::clone(&self.attempts).write_owned().await
    }

    /// Reads a record, first waiting out another settler's reservation. `None` if the record is no longer open.
    async fn read_when_free(&self, id: &v1::RecordId, give_up: Instant) -> Result<Option<v1::Record>, Error> {
        loop {
            let record = match self.client.get(v1::GetRequest { record: Some(id.clone()), with_outcome: None }).await {
                Ok(record) if is_open(&record) => record,
                Err(error) if error.code() != Some(Code::NotFound) => return Err(error),
                _ => return Ok(None),
            };
            // A longer reservation is a person's, and not worth waiting for.
            if self.reserved_for(&record).is_none_or(|left| left > 2 * RESERVATION) || Instant::now() >= give_up {
                return Ok(Some(record));
            }
            sleep(RESERVATION_POLL).await;
        }
    }

    pub(super) fn reserved_for(&self, record: &v1::Record) -> Option<Duration> {
        self.time_until(record.investigation.as_ref()?.deadline)
    }

    /// The local clock decides only when to ask, never whether an answer counts.
    pub(super) fn time_until(&self, at: Option<prost_types::Timestamp>) -> Option<Duration> {
        system_time(at?)?.duration_since(self.client.link.options.wall.now()).ok()
    }

    /// How long the record has been open.
    pub(super) fn age(&self, record: &v1::Record) -> Duration {
        let since = if record.state() == State::InProgress { record.lease_deadline } else { record.since };
        let now = self.client.link.options.wall.now();
        since.and_then(system_time).and_then(|since| now.duration_since(since).ok()).unwrap_or_default()
    }

    /// Like [`attempt`](Self::attempt), but outwaits the reservation of a process that was killed.
    pub(super) async fn attempt_when_free(&self, mut record: v1::Record) -> Report {
        if self.reserved_for(&record).is_some() && !self.options.dry_run {
            let id = record.record.clone().unwrap_or_default();
            if let Ok(Some(current)) = self.read_when_free(&id, Instant::now() + RESERVATION).await {
                record = current;
            }
        }
        self.attempt(record).await
    }

    async fn attempt(&self, record: v1::Record) -> Report {
        let _running = self.attempts.read().await;
        let delay = backoff(self.age(&record), self.options.backoff_max);
        let mut report = Report {
            record: record.record.clone().unwrap_or_default(),
            result: Ok(Settled::Busy),
            detail: String::new(),
            asked_for: None,
            counts_from: None,
            retry_after: delay - Duration::from_millis(entropy::up_to(ms(delay / 8).into())),
        };
        if self.options.dry_run {
            let question = self.dry_question(record).await;
            report.result = Ok(self.ask(&question, &mut report).await.0);
        } else if self.reserved_for(&record).is_none() {
            report.result = self.investigate(&record, &mut report).await.or_else(|error| match error.code() {
                Some(Code::NotFound) => Ok(Settled::Gone),
                Some(Code::VersionChanged | Code::WrongState) => Ok(Settled::Busy),
                _ => Err(error),
            });
        }
        match &report.result {
            Ok(Settled::ResolverFailed) => self.warn(&report.detail),
            Err(error) => self.warn(&format!("could not settle a record: {error}")),
            Ok(_) => {}
        }
        if let Some(observer) = &self.options.observer {
            observer(&report);
        }
        report
    }

    /// A listing leaves out the kept request. As in a real question, it is included if the token may read it.
    async fn dry_question(&self, mut record: v1::Record) -> Unresolved {
        if record.has_kept_request() {
            let request = v1::GetRequest { record: record.record.clone(), with_outcome: Some(true) };
            record = self.client.get(request).await.unwrap_or(record);
        }
        Unresolved::of_record(&record)
    }

    async fn investigate(&self, record: &v1::Record, report: &mut Report) -> Result<Settled, Error> {
        let mut investigation = Investigation::open(&self.client, record, &self.investigator).await?;
        let question = investigation.question();
        if record.has_kept_request() && question.request().is_none() {
            self.warn("the resolver gets no kept request, because the token lacks the read_outcomes permission");
        }
        let (mut settled, finding) = {
            let mut answer = std::pin::pin!(self.ask(&question, report));
            loop {
                match timeout(RESERVATION / 2, &mut answer).await {
                    Ok(answer) => break answer,
                    // An abandoned record can't be reserved, so there is nothing to renew.
                    Err(_) if record.state() == State::InProgress => {}
                    Err(_) => investigation.renew().await?,
                }
            }
        };
        if let Some(finding) = finding {
            let Err(error) = investigation.conclude(finding).await else { return Ok(settled) };
            (settled, report.detail) = match error.code() {
                Some(Code::OwnerMayAct) => (
                    Settled::OwnerMayAct,
                    format!("no effect yet, but the request may be in flight: {}", report.detail),
                ),
                // `wrong_state` refuses a basis here. If the record has changed instead, the next call fails too.
                Some(Code::InvalidArgument | Code::OutcomeTooLarge | Code::RequestTooLarge | Code::WrongState) => {
                    (Settled::ResolverFailed, format!("the resolver's answer was refused: {error}"))
                }
                _ => return Err(error),
            };
        }
        if let Some(wait) = investigation.owner_may_act_for() {
            report.retry_after = report.retry_after.min(wait);
            report.counts_from = (settled == Settled::OwnerMayAct).then(|| Instant::now() + wait);
        }
        investigation.conclude(Finding::unknown(&report.detail, report.retry_after)).await?;
        Ok(settled)
    }

    /// What the resolver says, with the finding if it is one that settles the record.
    async fn ask(&self, question: &Unresolved, report: &mut Report) -> (Settled, Option<Finding>) {
        let (started, limit) = (Instant::now(), self.options.timeout);
        let answer = timeout(limit, self.resolver.ask(question)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {limit:?}")));
        report.asked_for = Some(started.elapsed());
        report.detail = match &answer {
            Ok(finding) => statement(finding.evidence()),
            Err(problem) => statement(&format!("the resolver failed: {problem}")),
        };
        match answer {
            Ok(finding @ Finding::Completed { .. }) => (Settled::Completed, Some(finding)),
            Ok(finding @ Finding::NoEffect { .. }) => (Settled::NoEffect, Some(finding)),
            Ok(Finding::Unknown { .. }) => (Settled::Unknown, None),
            Err(_) => (Settled::ResolverFailed, None),
        }
    }

    pub(super) fn warn(&self, problem: &str) {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!("{}", problem.replace(char::is_control, " "));
        }
    }
}

impl fmt::Debug for Settler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settler").field("operations", &self.options.operations).finish_non_exhaustive()
    }
}

/// Whether a record is indeterminate, or a `retake` record whose owner is gone.
pub(super) fn is_open(record: &v1::Record) -> bool {
    record.state() == State::Indeterminate || (record.state() == State::InProgress && record.reason() == "abandoned")
}

/// The delay before the next question. It depends only on the record's age, so it survives restarts: it doubles up to
/// the plateau, and from two minutes on it is a thirtieth of the age.
pub(super) fn backoff(age: Duration, max: Duration) -> Duration {
    age.min(BACKOFF_PLATEAU).max(age / 30).min(max).max(BACKOFF_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_grows_with_age_up_to_its_limit() {
        let after = |age| backoff(Duration::from_secs(age), Duration::from_secs(300)).as_secs();
        assert_eq!([0, 2, 4, 120, 600, 86_400].map(after), [1, 2, 4, 4, 20, 300]);
    }
}
