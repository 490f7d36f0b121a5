//! The background loop: lists the open records and hands those that are due to a bounded pool of tasks.
//!
//! It polls, because the watch carries neither abandoned records nor the end of a backoff. One page is held at a time,
//! and a slow question does not delay the next listing.

use std::{
    collections::{HashMap, HashSet},
    convert::Infallible,
    time::Duration,
};

use semel_core::refusal::Code;
use semel_proto::v1::{self, State};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until},
};

use super::{
    repeats::Repeats,
    settler::{Report, Settler, backoff, is_open},
};
use crate::{Client, Error, values::outcome::system_time};

const PAGE_RECORDS: u32 = 256;
/// Shortest pause between two listings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause for each listed record that was not due, so that a stuck backlog is read at a bounded rate.
const PAUSE_PER_SKIPPED: Duration = Duration::from_micros(30);
/// Most records whose backoff is kept in memory. Others are merely asked about sooner.
const DEFERRED_MAX: usize = 100_000;
/// The rate limit does not apply to a record that has been open for less than this.
const FRESH: Duration = Duration::from_secs(5);
/// Shortest time between two messages about the records of other services.
const FOREIGN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A finished task.
struct Attempt {
    fence: u64,
    abandoned: bool,
    is_repeat: bool,
    report: Report,
}

pub(super) struct Sweep<'a> {
    settler: &'a Settler,
    /// A listing that waits for a slow resolver uses up its connection's HTTP/2 flow-control window. On a shared
    /// connection, a few of them would block every other call.
    lister: Client,
    tasks: JoinSet<Attempt>,
    /// Fences of the records that have a task.
    running: HashSet<u64>,
    deferred: HashMap<u64, Deferred>,
    repeats: Repeats,
}

/// What the server does not store about the last question.
struct Deferred {
    /// The end of the backoff of an abandoned record, or after a failed call.
    until: Option<Instant>,
    /// See [`Report::counts_from`].
    counts_from: Option<Instant>,
    /// Whether the current listing has the record.
    is_listed: bool,
}

#[derive(Default)]
struct Listed {
    open: u64,
    skipped: u32,
    /// Open records that are not known to be this resolver's, and the service of the last one.
    foreign: u64,
    foreign_service: Option<String>,
}

impl Listed {
    fn log_foreign(&self) {
        let example = match &self.foreign_service {
            Some(service) => format!("one has the service {service}"),
            None => "one has no service".to_owned(),
        };
        tracing::info!(
            "skipped {} open record(s) that may belong to another service ({example}); \
             `semel reconcile` selects records with --service and --adopt",
            self.foreign
        );
    }
}

/// When to ask about a record.
enum Turn {
    Now,
    /// When the rate limit allows it, with this priority.
    Queued(u128),
    Later,
}

impl<'a> Sweep<'a> {
    pub(super) fn new(settler: &'a Settler) -> Self {
        let (lister, repeats) = (settler.client.with_new_connections(), Repeats::new(settler.rate));
        Self { settler, lister, tasks: JoinSet::new(), running: HashSet::new(), deferred: HashMap::new(), repeats }
    }

    pub(super) async fn once(mut self) -> Result<(), Error> {
        let found = self.scan(true).await?;
        if found.foreign > 0 {
            found.log_foreign();
        }
        self.wait_until_fewer_than(1).await
    }

    pub(super) async fn forever(mut self, listed: impl Fn(u64)) -> Result<Infallible, Error> {
        let (mut foreign, mut log_at) = (0, Instant::now());
        loop {
            let mut pause = POLL_INTERVAL;
            match self.scan(false).await {
                Ok(found) => {
                    listed(found.open);
                    pause = pause.max(PAUSE_PER_SKIPPED * found.skipped);
                    self.deferred.retain(|_, deferred| std::mem::take(&mut deferred.is_listed));
                    if found.foreign > 0 && found.foreign != foreign && Instant::now() >= log_at {
                        found.log_foreign();
                        (foreign, log_at) = (found.foreign, Instant::now() + FOREIGN_LOG_INTERVAL);
                    }
                }
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => self.settler.warn(&format!("could not list the open records, retrying: {error}")),
            }
            self.repeat_until(Instant::now() + pause).await?;
            self.repeats.clear();
        }
    }

    /// Asks the queued questions. A quarter of the pool stays free for fresh records.
    async fn repeat_until(&mut self, end: Instant) -> Result<(), Error> {
        let pool = self.settler.options.concurrency;
        while Instant::now() < end {
            while self.tasks.len() < pool - pool / 4
                && let Some(record) = self.repeats.pop(Instant::now())
            {
                self.start(record, true);
            }
            tokio::select! {
                biased;
                Some(finished) = self.tasks.join_next() => self.finish(finished)?,
                () = sleep_until(end.min(Instant::now() + POLL_INTERVAL)) => {}
            }
        }
        Ok(())
    }

    async fn scan(&mut self, ignore_backoff: bool) -> Result<Listed, Error> {
        let options = &self.settler.options;
        let mut listed = Listed::default();
        for state in [State::Indeterminate, State::InProgress] {
            let mut listing = self.lister.list(v1::ListRequest {
                tenant: options.tenant.clone(),
                state: Some(state.into()),
                operation: if let [only] = options.operations.as_slice() { Some(only.clone()) } else { None },
                page_size: Some(PAGE_RECORDS),
                ..v1::ListRequest::default()
            });
            while let Some(page) = listing.next_page().await? {
                for record in page.records {
                    match self
                        .select(&record, &mut listed)
                        .then(|| if ignore_backoff { Turn::Now } else { self.turn(&record) })
                    {
                        Some(Turn::Now) => {
                            self.wait_until_fewer_than(options.concurrency).await?;
                            self.start(record, false);
                            continue;
                        }
                        Some(Turn::Queued(priority)) => self.repeats.push(priority, record),
                        Some(Turn::Later) | None => {}
                    }
                    listed.skipped = listed.skipped.saturating_add(1);
                }
            }
        }
        Ok(listed)
    }

    /// Counts a listed record, and returns whether it is one to settle.
    fn select(&self, record: &v1::Record, listed: &mut Listed) -> bool {
        if !self.passes_filters(record) {
            return false;
        }
        let is_own = self.settler.owns(record);
        if is_own {
            listed.open += 1;
        } else {
            listed.foreign += 1;
            listed.foreign_service.clone_from(&record.service);
        }
        is_own
    }

    fn passes_filters(&self, record: &v1::Record) -> bool {
        let options = &self.settler.options;
        let is_named = record.record.as_ref().is_some_and(|id| options.operations.contains(&id.operation));
        is_open(record)
            && (is_named || options.operations.is_empty())
            && options.filter.as_ref().is_none_or(|filter| filter(record))
            && self.settler.age(record) >= options.older_than
    }

    fn turn(&mut self, record: &v1::Record) -> Turn {
        let (settler, now) = (self.settler, Instant::now());
        let (until, counts_from) = self.deferred.get_mut(&record.fence).map_or((None, None), |deferred| {
            deferred.is_listed = true;
            (deferred.until, deferred.counts_from)
        });
        if self.running.contains(&record.fence)
            || until.is_some_and(|until| until > now)
            || settler.reserved_for(record).is_some()
            || settler.time_until(record.check_again_at).is_some()
        {
            return Turn::Later;
        }
        let since = |at| settler.client.link.options.wall.now().duration_since(at).unwrap_or_default();
        let overdue = until.map(|until| now - until).or(record.check_again_at.and_then(system_time).map(since));
        let age = settler.age(record);
        match overdue {
            // Relative to the backoff, so that an old backlog does not hold up younger records.
            Some(overdue) if age >= FRESH && counts_from.is_none_or(|from| from > now) => {
                Turn::Queued(overdue.as_micros() / backoff(age, settler.options.backoff_max).as_millis())
            }
            _ => Turn::Now,
        }
    }

    fn start(&mut self, record: v1::Record, is_repeat: bool) {
        let (settler, fence) = (self.settler.clone(), record.fence);
        let abandoned = record.state() == State::InProgress;
        self.running.insert(fence);
        self.tasks.spawn(async move {
            Attempt { fence, abandoned, is_repeat, report: settler.attempt_when_free(record).await }
        });
    }

    async fn wait_until_fewer_than(&mut self, tasks: usize) -> Result<(), Error> {
        while self.tasks.len() >= tasks
            && let Some(finished) = self.tasks.join_next().await
        {
            self.finish(finished)?;
        }
        Ok(())
    }

    fn finish(&mut self, finished: Result<Attempt, JoinError>) -> Result<(), Error> {
        let Attempt { fence, abandoned, is_repeat, report } = match finished.map_err(JoinError::try_into_panic) {
            Ok(attempt) => attempt,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => return Err(Error::Closed),
        };
        self.running.remove(&fence);
        self.deferred.remove(&fence);
        if is_repeat && report.result.as_ref().is_ok_and(|settled| settled.claim_again()) {
            self.repeats.refund();
        }
        let defer = match report.result {
            Err(error) if is_fatal(&error) => return Err(error),
            Err(_) => true,
            Ok(settled) => self.settler.options.dry_run || (abandoned && !settled.claim_again()),
        };
        if (defer || report.counts_from.is_some()) && self.deferred.len() < DEFERRED_MAX {
            let until = defer.then(|| Instant::now() + report.retry_after);
            self.deferred.insert(fence, Deferred { until, counts_from: report.counts_from, is_listed: true });
        }
        Ok(())
    }
}

fn is_fatal(error: &Error) -> bool {
    matches!(error, Error::Closed | Error::ClusterChanged { .. })
        || matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden))
}
