//! Reports that the server has not taken yet. They are sent until it accepts or finally refuses them.
//!
//! Adding one never waits or fails. The queue is bounded by refusing new claims while it is full. A task runs for as
//! long as the queue is not empty, and keeps the connection alive even if the client is dropped.

use std::{
    collections::BTreeMap,
    fmt, mem,
    ops::Bound::{Excluded, Unbounded},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_proto::v1;
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    link::{Link, ms},
    report::{Report, Summary},
    retry::{Backoff, Kind},
    telemetry::Measurement,
};
use crate::values::error::Error;

pub(crate) const REPORTS_MAX_DEFAULT: usize = 10_000;
pub(crate) const REPORT_BYTES_MAX_DEFAULT: usize = 64 << 20;
pub(crate) const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Keeps a busy client from repeating a report that fails for a reason of its own after every successful call.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Well below the 3 s for which a node waits for late reports after an outage.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a node that answers again gets to apply the claims that were waiting in its sockets.
const SECOND_LOOK: Duration = Duration::from_secs(1);

/// The reports that a client is sending in the background, from [`Client::backlog`](crate::Client::backlog).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// Queued outcomes, releases and suspensions.
    pub reports: usize,
    /// Their size.
    pub bytes: usize,
    /// How many of them are outcomes.
    pub outcomes: usize,
    /// Queued outcomes that were recorded since the client started.
    pub outcomes_recorded: u64,
    /// Queued outcomes that the server refused since then, as after a restore.
    pub outcomes_refused: u64,
}

pub(crate) struct ReportQueue {
    state: Mutex<State>,
    /// Whether the task is running. Changed under the lock, and read without it by every call.
    is_active: AtomicBool,
    /// Handlers that have yet to report.
    handlers: AtomicUsize,
    answered: Notify,
    idle: Notify,
    /// A claim may be dropped outside of the runtime.
    runtime: Handle,
}

/// The idempotency key and a serial number.
type Slot = (String, u64);

#[derive(Default)]
struct State {
    entries: BTreeMap<Slot, Arc<Entry>>,
    serial: u64,
    /// Entries up to this serial number were logged as left over.
    logged: u64,
    backlog: Backlog,
    last_error: Option<Error>,
    /// When the latest wait for a second look began.
    no_grant_at: Option<Instant>,
}

struct Entry {
    slot: Slot,
    summary: Summary,
    /// Set only for an [optional](Report::is_optional) report.
    expires: Option<Instant>,
    /// Locked while it is sent, and `None` once it is answered.
    report: tokio::sync::Mutex<Option<(Report, Measurement)>>,
}

impl ReportQueue {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::default(),
            is_active: AtomicBool::new(false),
            handlers: AtomicUsize::new(0),
            answered: Notify::new(),
            idle: Notify::new(),
            runtime: Handle::current(),
        }
    }

    pub(crate) fn push(&self, link: &Arc<Link>, mut report: Report) {
        let (summary, expires) = (report.summary(link), report.is_optional().then(|| link.deadline()));
        summary.measure(link).end("queued");
        let mut waiting = summary.measure(link);
        waiting.set_result("dropped");
        let mut state = self.lock();
        state.serial += 1;
        let slot = (summary.record.key.clone(), state.serial);
        state.insert(Entry { slot, summary, expires, report: Some((report, waiting)).into() });
        let was_active = self.is_active.swap(true, Ordering::AcqRel);
        drop(state);
        if !was_active {
            let link = Arc::clone(link);
            self.runtime.spawn(async move { link.reports.run(&link).await });
        }
    }

    pub(crate) fn backlog(&self) -> Backlog {
        self.lock().backlog
    }

    /// The server has answered a call, so the next report need not wait for its backoff.
    pub(crate) fn wake(&self) {
        if self.is_active.load(Ordering::Acquire) {
            self.answered.notify_one();
        }
    }

    /// When a withdrawal that found no grant looks again. All that are queued when a wait starts share it.
    pub(crate) fn second_look_at(&self, created: Instant) -> Instant {
        let mut state = self.lock();
        let since = state.no_grant_at.filter(|at| *at >= created).unwrap_or_else(Instant::now);
        state.no_grant_at = Some(since);
        since + SECOND_LOOK
    }

    /// Sends the queued reports about a claim's record, and refuses the claim if that fails or the queue is full.
    pub(crate) async fn admit(&self, link: &Link, claim: &v1::ClaimRequest) -> Result<(), Error> {
        if !self.is_active.load(Ordering::Acquire) {
            return Ok(());
        }
        let (entries, give_up) = (self.entries_for(link, claim), link.deadline());
        for entry in entries {
            let sent = Box::pin(self.deliver(link, &entry, Kind::BeforeClaim, give_up)).await;
            sent.map_err(|error| unavailable("an earlier attempt with this key is not recorded yet", Some(error)))?;
        }
        let state = self.lock();
        let Backlog { reports, bytes, .. } = state.backlog;
        if reports >= link.options.reports_max || bytes >= link.options.report_bytes_max {
            let detail = format!("no new claims while {reports} reports ({bytes} bytes) wait to be recorded");
            return Err(unavailable(&detail, state.last_error.clone()));
        }
        Ok(())
    }

    fn entries_for(&self, link: &Link, claim: &v1::ClaimRequest) -> Vec<Arc<Entry>> {
        let mut claim = claim.clone();
        link.options.name_claim(&mut claim);
        let own = claim.record.unwrap_or_default();
        let formerly = claim.formerly.iter().map(|former| (former.principal(), &former.operation, &former.key));
        let (state, mut found) = (self.lock(), Vec::new());
        for (principal, operation, key) in formerly.chain([(own.principal(), &own.operation, &own.key)]) {
            for (_, entry) in state.entries.range((key.clone(), 0)..=(key.clone(), u64::MAX)) {
                let id = &entry.summary.record;
                let is_same_tenant = id.tenant == own.tenant || id.tenant.is_none() || own.tenant.is_none();
                if is_same_tenant && id.principal() == principal && id.operation == *operation {
                    found.push(Arc::clone(entry));
                }
            }
        }
        found
    }

    pub(crate) fn handler_started(&self) {
        self.handlers.fetch_add(1, Ordering::AcqRel);
    }

    /// Counts as a running handler until it is dropped.
    #[cfg(feature = "serde")]
    pub(crate) fn handler(&self) -> impl Drop {
        struct Running<'a>(&'a ReportQueue);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.handler_ended();
            }
        }
        self.handler_started();
        Running(self)
    }

    /// Call it after queueing the handler's report.
    pub(crate) fn handler_ended(&self) {
        if self.handlers.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.idle.notify_waiters();
        }
    }

    /// Waits for the handlers and the queue, and logs what is left. Returns whether nothing is.
    pub(crate) async fn drain(&self, at_most: Duration) -> bool {
        if let reports @ 1.. = self.backlog().reports {
            tracing::info!(reports, timeout_s = at_most.as_secs(), "waiting for queued reports before stopping");
        }
        let drained = async {
            loop {
                let idle = self.idle.notified();
                if self.handlers.load(Ordering::Acquire) == 0 && !self.is_active.load(Ordering::Acquire) {
                    break;
                }
                idle.await;
            }
        };
        let is_drained = timeout(at_most, drained).await.is_ok();
        if !is_drained {
            self.lock().log_left("the drain time-out passed");
            if let handlers @ 1.. = self.handlers.load(Ordering::Acquire) {
                tracing::warn!(handlers, "handlers are still running after the drain time-out");
            }
        }
        is_drained
    }

    /// Probes with one report at a time, in turn so that none blocks the others, and sends batches once that succeeds.
    async fn run(&self, link: &Link) {
        let (mut cursor, mut width, mut backoff) = (Slot::default(), 1, Backoff::default());
        let mut has_warned = false;
        while let Some(batch) = self.next_batch(&mut cursor, width) {
            let give_up = Instant::now() + link.options.attempt;
            let results = join_all(batch.iter().map(|entry| self.deliver(link, entry, Kind::Probe, give_up))).await;
            let Some(Err(error)) = results.into_iter().reduce(Result::or) else {
                width = limits::CLIENT_ABANDONED_AT_ONCE_MAX;
                backoff.reset();
                continue;
            };
            if !mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "could not report to Semel; retrying in the background, so keep this process running");
            }
            let pause = backoff.pause(error.retry_after_ms()).clamp(PAUSE_MIN, PAUSE_MAX);
            // Dropping them calls the event hook, which must not run under the lock.
            let expired = self.lock().failed(error);
            drop(expired);
            width = 1;
            sleep(PAUSE_MIN).await;
            // Woken or not, the next probe is due.
            let _ = timeout(pause - PAUSE_MIN, self.answered.notified()).await;
        }
        if has_warned {
            tracing::info!("no reports to Semel are queued any more");
        }
    }

    /// The entries after the cursor, wrapping around. `None` ends the task.
    fn next_batch(&self, cursor: &mut Slot, width: usize) -> Option<Vec<Arc<Entry>>> {
        let mut state = self.lock();
        let turn = state.entries.range((Excluded(&*cursor), Unbounded)).chain(state.entries.range(..=&*cursor));
        let batch: Vec<_> = turn.take(width).map(|(_, entry)| Arc::clone(entry)).collect();
        let Some(last) = batch.last() else {
            state.last_error = None;
            self.is_active.store(false, Ordering::Release);
            self.idle.notify_waiters();
            return None;
        };
        cursor.clone_from(&last.slot);
        Some(batch)
    }

    /// After an error the entry is still queued.
    async fn deliver(&self, link: &Link, entry: &Entry, kind: Kind, give_up: Instant) -> Result<(), Error> {
        let started = Instant::now();
        let Ok(mut unanswered) = timeout_at(give_up, entry.report.lock()).await else {
            return Err(Error::TimedOut { waited_ms: ms(started.elapsed()).into() });
        };
        let Some((report, waiting)) = unanswered.as_mut() else { return Ok(()) };
        let outcomes = u64::from(entry.summary.is_outcome());
        match report.send(link, kind, give_up).await {
            Ok(_) => {
                waiting.end("recorded");
                self.lock().backlog.outcomes_recorded += outcomes;
            }
            Err(error) if error.is_final() => {
                waiting.end("refused");
                entry.summary.log_lost(&error.to_string());
                self.lock().backlog.outcomes_refused += outcomes;
            }
            Err(error) => return Err(error),
        }
        *unanswered = None;
        self.lock().remove(&entry.slot);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ReportQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backlog().fmt(f)
    }
}

impl State {
    fn insert(&mut self, entry: Entry) {
        self.backlog.reports += 1;
        self.backlog.bytes += entry.summary.bytes;
        self.backlog.outcomes += usize::from(entry.summary.is_outcome());
        self.entries.insert(entry.slot.clone(), Arc::new(entry));
    }

    fn remove(&mut self, slot: &Slot) {
        if let Some(entry) = self.entries.remove(slot) {
            self.backlog.reports -= 1;
            self.backlog.bytes -= entry.summary.bytes;
            self.backlog.outcomes -= usize::from(entry.summary.is_outcome());
        }
    }

    /// Notes a failed probe, and removes the optional reports whose time is up.
    fn failed(&mut self, error: Error) -> Vec<Arc<Entry>> {
        self.last_error = Some(error);
        let now = Instant::now();
        let expired = self.entries.values().filter(|entry| entry.expires.is_some_and(|at| at <= now));
        let expired: Vec<_> = expired.cloned().collect();
        expired.iter().for_each(|entry| self.remove(&entry.slot));
        expired
    }

    fn log_left(&mut self, reason: &str) {
        let logged = mem::replace(&mut self.logged, self.serial);
        for entry in self.entries.values().filter(|entry| entry.slot.1 > logged && entry.expires.is_none()) {
            entry.summary.log_lost(reason);
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.log_left("the runtime stopped; await Client::close before exiting");
    }
}

/// The error of a claim that was not sent. A cause that the application must fix is passed on as it is.
fn unavailable(detail: &str, cause: Option<Error>) -> Error {
    match cause {
        Some(cause @ Error::ClusterChanged { .. }) => cause,
        Some(cause) if cause.code() == Some(Code::Unauthenticated) => cause,
        Some(cause) => Refusal::new(Code::Unavailable, format!("{detail}: {cause}")).into(),
        None => Refusal::new(Code::Unavailable, detail.to_owned()).into(),
    }
}
