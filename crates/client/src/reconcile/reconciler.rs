//! An application's own resolver: a closure that is asked about each indeterminate record.

use std::{
    convert::Infallible,
    fmt,
    future::Future,
    mem::take,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use semel_core::{limits, refusal::Code};
use semel_proto::v1::{self, State};
use tokio::time::Instant;

use super::{
    investigation::{Investigation, Investigator, default_services},
    sweep::{Asked, Deferred, Memory, Pace, Settings, Sweep, Turn},
};
use crate::{
    Client, Unresolved,
    transport::link::ms,
    values::{
        error::Error,
        outcome::{Outcome, system_time},
        recovery::check_service,
    },
};

/// Settles indeterminate records by asking the provider, before anything is tried again.
///
/// Each record is reserved first, so that only one reconciler asks about it. If it changes during the question, it is
/// read and asked about again. The evidence of every finding is kept in the record's history.
///
/// [`Finding::NoEffect`] counts only if the question was asked after the owner could no longer act: `effect_ms_max`
/// after a lapsed lease or an in-flight suspend. An earlier one is discarded, and the question is asked again then.
/// Answer it only from an authoritative look-up by the downstream key: an empty search may lag, and is
/// [`Finding::unknown`].
///
/// ```no_run
/// # mod semel { pub use {semel_client::{self as client, Client}, semel_core::fingerprint, semel_proto as proto}; }
/// # enum Charge { Found(String), Absent, Duplicate }
/// # async fn find_charge(_: &str) -> Result<Charge, std::io::Error> { Ok(Charge::Absent) }
/// # async fn example(semel: semel::Client) -> Result<(), semel::client::Error> {
/// use std::time::Duration;
/// use semel::client::{Finding, Outcome, Reconciler};
///
/// let settled = Reconciler::new(&semel, "reconciler@billing-1")
///     .operation("charge.create")
///     .run(async |unresolved| match find_charge(&unresolved.downstream_key).await {
///         Ok(Charge::Found(json)) => Finding::completed(Outcome::new(201).body(json), "the provider has it"),
///         Ok(Charge::Absent) => Finding::no_effect("GET /charges/by-key/KEY answers 404"),
///         Ok(Charge::Duplicate) => Finding::duplicate("the provider says 409 duplicate, not which charge"),
///         Err(error) => Finding::unknown(error, Duration::from_secs(60)),
///     })
///     .await;
/// # settled.map(|never| match never {}) }
/// ```
#[derive(Clone)]
#[must_use = "nothing happens before run or pass"]
pub struct Reconciler {
    client: Client,
    investigator: Investigator,
    service: Option<String>,
    adopt: bool,
    operation: Option<String>,
    older_than: Option<Duration>,
    every: Duration,
    at_once: usize,
    memory: Memory,
}

/// What was found out about an indeterminate record, and how that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The effect happened.
    Completed {
        /// The outcome that retries receive.
        outcome: Outcome,
        /// How that is known.
        evidence: String,
    },
    /// No effect happened and none can happen any more: the key may be claimed again.
    NoEffect {
        /// How that is known.
        evidence: String,
    },
    /// Still not known.
    Unknown {
        /// What was tried.
        evidence: String,
        /// When to look again; at least a second.
        check_again_after: Duration,
    },
}

impl Finding {
    /// The effect happened, with this outcome; the evidence says how that is known.
    pub fn completed(outcome: Outcome, evidence: impl fmt::Display) -> Self {
        Finding::Completed { outcome, evidence: evidence.to_string() }
    }

    /// No effect happened and none can happen any more; the evidence says how that is known.
    ///
    /// A provider's "duplicate", "conflict" or "already exists" is no such evidence: it says that something *did*
    /// happen. See [`duplicate`](Self::duplicate). Neither is an error while asking: see [`unknown`](Self::unknown).
    pub fn no_effect(evidence: impl fmt::Display) -> Self {
        Finding::NoEffect { evidence: evidence.to_string() }
    }

    /// Still not known; to be looked at again after a while.
    pub fn unknown(evidence: impl fmt::Display, check_again_after: Duration) -> Self {
        Finding::Unknown { evidence: evidence.to_string(), check_again_after }
    }

    /// The provider knows the downstream key but not its outcome. The record stays indeterminate: treating this as a
    /// failure would cause a second payment.
    pub fn duplicate(evidence: impl fmt::Display) -> Self {
        let check_again_after = Duration::from_millis(limits::RETRY_AFTER_MS_INDETERMINATE.into());
        Finding::Unknown { evidence: format!("the provider reports a duplicate: {evidence}"), check_again_after }
    }

    pub(crate) fn evidence(&self) -> &str {
        match self {
            Finding::Completed { evidence, .. }
            | Finding::NoEffect { evidence }
            | Finding::Unknown { evidence, .. } => evidence,
        }
    }
}

/// The counts of one pass over the indeterminate records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pass {
    /// Settled as completed.
    pub completed: usize,
    /// Settled as never having happened.
    pub no_effect: usize,
    /// Still not known; to be looked at again.
    pub unknown: usize,
    /// Postponed until the owner can no longer act.
    pub owner_may_act: usize,
    /// Settled or reserved by another process.
    pub others: usize,
    /// Not settled because of an error. They are retried.
    pub failed: usize,
}

/// What became of one record.
enum Settled {
    Completed,
    NoEffect,
    Unknown,
    OwnerMayAct(Duration),
    Others,
}

impl Reconciler {
    /// A reconciler that appears as `actor` in the history. With a token, the token is the actor and this is a note.
    pub fn new(client: &Client, actor: impl Into<String>) -> Self {
        Self {
            client: client.clone(),
            investigator: Investigator::new(actor.into(), Duration::from_millis(limits::RECONCILER_LEASE_MS.into())),
            service: client.service().map(str::to_owned),
            adopt: false,
            operation: None,
            older_than: None,
            every: Duration::from_millis(limits::RECONCILER_EVERY_MS),
            at_once: limits::RECONCILER_AT_ONCE,
            memory: Memory::default(),
        }
    }

    /// Only records of this operation. Default: all that the credential may see.
    pub fn operation(mut self, operation: impl Into<String>) -> Self {
        self.operation = Some(operation.into());
        self
    }

    /// Only records of this service; a trailing `*` matches any suffix. Default: the client's. Without one: records
    /// that have no service, and those of proxies if an [`operation`](Self::operation) is named.
    pub fn service(mut self, name: impl Into<String>) -> Self {
        self.service = Some(name.into());
        self
    }

    /// Also settles records without a service. Use it only if no other application makes such records.
    pub fn adopt(mut self, adopt: bool) -> Self {
        self.adopt = adopt;
        self
    }

    /// Lets the resolver send a request again while [`Unresolved::resend_left`] is not zero. Default: false.
    pub fn resend(mut self, resend: bool) -> Self {
        self.investigator.may_resend = resend;
        self
    }

    /// Only records that have been indeterminate for longer than this, for providers that show a charge late.
    pub fn older_than(mut self, age: Duration) -> Self {
        self.older_than = Some(age);
        self
    }

    /// How often to list all records, in addition to watching for changes. Default: 10 s.
    pub fn every(mut self, every: Duration) -> Self {
        self.every = every;
        self
    }

    /// How long a record is reserved while the provider is asked. Default: 60 s.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.investigator.lease = lease;
        self
    }

    /// How many records are asked about at once. Default 8.
    pub fn at_once(mut self, records: usize) -> Self {
        self.at_once = records.max(1);
        self
    }

    /// Keeps settling records until the future is dropped. A record that was reserved at that moment becomes available
    /// again after the lease.
    ///
    /// # Errors
    /// Only those that retrying can't fix: the token is refused, the cluster changed, or the client is closed.
    pub async fn run<F>(mut self, ask: impl Fn(Unresolved) -> F) -> Result<Infallible, Error>
    where
        F: Future<Output = Finding>,
    {
        if self.service.is_none() && self.operation.is_none() {
            tracing::warn!(
                "no service is set, so this reconciler could free the keys of any application that has no name; \
                 give each its own SEMEL_SERVICE"
            );
        }
        let (settings, mut memory, pass) = (self.prepare()?, take(&mut self.memory), Mutex::default());
        let request = v1::WatchRequest { operation: self.operation.clone(), ..v1::WatchRequest::default() };
        let pace = Pace {
            // A change of many records comes as many messages of the watch.
            shortest: Duration::from_millis(limits::LEASE_MS_MIN.into()),
            longest: self.every,
            watch: Some(self.client.watch(request)),
        };
        let listed = |open: Result<u64, Error>| {
            match (open, take(&mut *lock(&pass))) {
                (Err(error), _) if !error.retryable() => return Err(error),
                (Err(error), _) => tracing::warn!(%error, "the requests with an unknown outcome could not be listed"),
                (Ok(_), pass) if pass == Pass::default() => {}
                (Ok(_), pass) => tracing::info!(?pass, "finished a pass over the requests with an unknown outcome"),
            }
            Ok(())
        };
        let turn = |record: &v1::Record, _| self.turn(record);
        Sweep::new(settings, &mut memory, &turn, |record| self.ask(record, &ask, &pass)).forever(pace, listed).await
    }

    /// Makes one pass over the records that are due.
    ///
    /// # Errors
    /// If the records can't be listed, or the token is refused. Other errors for single records are counted and logged.
    pub async fn pass<F>(&mut self, ask: &impl Fn(Unresolved) -> F) -> Result<Pass, Error>
    where
        F: Future<Output = Finding>,
    {
        let (settings, mut memory, pass) = (self.prepare()?, take(&mut self.memory), Mutex::default());
        let turn = |record: &v1::Record, _| self.turn(record);
        let swept = Sweep::new(settings, &mut memory, &turn, |record| self.ask(record, ask, &pass)).once().await;
        self.memory = memory;
        swept.map(|()| *lock(&pass))
    }

    /// Checks the options, and works out which services they select.
    fn prepare(&mut self) -> Result<Settings, Error> {
        let stem =
            self.service.as_deref().filter(|name| *name != "*").map(|name| name.strip_suffix('*').unwrap_or(name));
        stem.map_or(Ok(()), check_service)?;
        self.investigator.services = default_services(self.service.as_deref(), self.operation.is_some());
        self.investigator.services.extend(self.adopt.then(String::new));
        Ok(Settings {
            lister: self.client.clone(),
            listings: vec![v1::ListRequest {
                state: Some(State::Indeterminate.into()),
                operation: self.operation.clone(),
                older_than_ms: self.older_than.map(ms),
                ..v1::ListRequest::default()
            }],
            at_once: self.at_once,
            // Each finding says when to ask again, so no question is queued.
            repeats_per_second: 0,
            foreign_hint: "see Reconciler::service and adopt",
        })
    }

    fn turn(&self, record: &v1::Record) -> Turn {
        match self.investigator.covers(record) {
            false => Turn::Foreign,
            true if self.is_due(record) => Turn::Now,
            true => Turn::Later,
        }
    }

    fn is_due(&self, record: &v1::Record) -> bool {
        record.check_again_at.and_then(system_time).is_none_or(|at| at <= self.client.link.options.wall.now())
    }

    /// Settles a record, and counts the result.
    async fn ask<F>(&self, record: v1::Record, ask: &impl Fn(Unresolved) -> F, pass: &Mutex<Pass>) -> Asked
    where
        F: Future<Output = Finding>,
    {
        let fence = record.fence;
        let settled = self.settle(record, ask).await;
        let pass = &mut *lock(pass);
        let (count, wait) = match &settled {
            Ok(Settled::Completed) => (&mut pass.completed, None),
            Ok(Settled::NoEffect) => (&mut pass.no_effect, None),
            Ok(Settled::Unknown) => (&mut pass.unknown, None),
            Ok(Settled::Others) => (&mut pass.others, Some(self.every)),
            Ok(Settled::OwnerMayAct(wait)) => (&mut pass.owner_may_act, Some(*wait)),
            Err(error) => {
                tracing::warn!(%error, "an unknown outcome could not be settled");
                (&mut pass.failed, Some(self.every))
            }
        };
        *count += 1;
        Asked {
            fence,
            is_closed: settled.map(|settled| matches!(settled, Settled::Completed | Settled::NoEffect)),
            deferred: Deferred { until: wait.map(|wait| Instant::now() + wait), counts_from: None },
        }
    }

    /// Takes the record up, asks, and settles it as it was when it was asked about. A record that changes meanwhile is
    /// read again, a bounded number of times: each time somebody else has made progress.
    async fn settle<F>(&self, mut record: v1::Record, ask: &impl Fn(Unresolved) -> F) -> Result<Settled, Error>
    where
        F: Future<Output = Finding>,
    {
        for _ in 0..ROUNDS {
            let error = match self.investigate(&record, ask).await {
                Ok(settled) => return Ok(settled),
                Err(error) => error,
            };
            match error.code() {
                Some(Code::VersionChanged) => {}
                Some(Code::NotFound | Code::WrongState) => return Ok(Settled::Others),
                Some(Code::OwnerMayAct) => {
                    let wait = error.retry_after_ms().unwrap_or(limits::RETRY_AFTER_MS_INDETERMINATE.into());
                    return Ok(Settled::OwnerMayAct(Duration::from_millis(wait)));
                }
                _ => return Err(error),
            }
            let request = v1::GetRequest { record: record.record.clone(), with_outcome: None };
            record = match self.client.get(request).await {
                Ok(read) if read.state() == State::Indeterminate && self.is_due(&read) => read,
                Ok(_) => return Ok(Settled::Others),
                Err(error) if error.code() == Some(Code::NotFound) => return Ok(Settled::Others),
                Err(error) => return Err(error),
            };
        }
        Ok(Settled::Others)
    }

    async fn investigate<F>(&self, record: &v1::Record, ask: &impl Fn(Unresolved) -> F) -> Result<Settled, Error>
    where
        F: Future<Output = Finding>,
    {
        let investigation = Investigation::open(&self.client, record, &self.investigator).await?;
        let finding = ask(investigation.question()).await;
        let settled = match finding {
            Finding::Completed { .. } => Settled::Completed,
            Finding::NoEffect { .. } => Settled::NoEffect,
            Finding::Unknown { .. } => Settled::Unknown,
        };
        investigation.conclude(finding).await.map(|()| settled)
    }
}

/// How often a record that keeps changing is read again before it is left to whoever changes it.
const ROUNDS: usize = 3;

fn lock(pass: &Mutex<Pass>) -> MutexGuard<'_, Pass> {
    pass.lock().unwrap_or_else(PoisonError::into_inner)
}
