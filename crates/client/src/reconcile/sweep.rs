//! The reconciliation loop: lists the open records, and asks about those that are due, a bounded number at once.
//!
//! One page is held at a time, and a slow question does not delay the next listing. The loop's user says which records are
//! due ([`Turn`]) and how to ask about one. Nothing here decides a verdict, so a mistake here can only delay one.

use std::{collections::HashMap, convert::Infallible, future::Future, pin::pin, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use semel_core::{limits, refusal::Code};
use semel_proto::v1;
use tokio::time::{Instant, sleep_until};

use super::repeats::Repeats;
use crate::{Client, Error, transport::reading::Watch};

const PAGE_RECORDS: u32 = 256;
/// The pause for each listed record that was not due, so that a stuck backlog is read at a bounded rate.
const PAUSE_PER_SKIPPED: Duration = Duration::from_micros(30);
/// How often the rate limit is asked whether a queued question may start.
const REPEATS_INTERVAL: Duration = Duration::from_millis(500);
/// Shortest time between two messages about the records of other services.
const FOREIGN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What a sweep lists, and how much it asks.
pub(crate) struct Settings {
    pub(crate) lister: Client,
    pub(crate) listings: Vec<v1::ListRequest>,
    /// Most questions at once.
    pub(crate) at_once: usize,
    /// The rate limit on the questions that are [`Turn::Queued`].
    pub(crate) repeats_per_second: u32,
    /// Tells the reader of the log how to select the records of another service.
    pub(crate) foreign_hint: &'static str,
}

/// When to list again. Between its two bounds, the end of a backoff or a message from the watch starts a listing.
pub(crate) struct Pace {
    pub(crate) shortest: Duration,
    pub(crate) longest: Duration,
    pub(crate) watch: Option<Watch>,
}

/// What to do with a listed record.
#[cfg_attr(not(feature = "resolver"), expect(dead_code, reason = "only a `Settler` filters and queues records"))]
pub(crate) enum Turn {
    /// It is not selected.
    Never,
    /// It is not known to be this resolver's.
    Foreign,
    Later,
    /// Ask when the rate limit allows it, with this priority.
    Queued(u128),
    Now,
}

/// What the server does not store about the last question on a record.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Deferred {
    /// The end of a backoff, before which the record is not asked about.
    pub(crate) until: Option<Instant>,
    /// After a `no_effect` that came too early: from when the same answer counts.
    pub(crate) counts_from: Option<Instant>,
}

/// How a question has ended.
pub(crate) struct Asked {
    /// The fence of the record as it was listed.
    pub(crate) fence: u64,
    /// Whether the record is closed now, or the error of a call to Semel.
    pub(crate) is_closed: Result<bool, Error>,
    pub(crate) deferred: Deferred,
}

/// What outlasts a sweep.
#[derive(Clone, Default)]
pub(crate) struct Memory {
    /// By fence, and with whether the current listing has the record.
    deferred: HashMap<u64, (Deferred, bool)>,
    /// The last message about foreign records: how many there were, and when.
    foreign_logged: Option<(u64, Instant)>,
}

/// The counts of one listing.
#[derive(Default)]
struct Listed {
    open: u64,
    skipped: u32,
    foreign: u64,
    /// The service of the last foreign record.
    foreign_service: Option<String>,
}

type Turns<'a> = &'a (dyn Fn(&v1::Record, Deferred) -> Turn + Sync);

pub(crate) struct Sweep<'a, A, F> {
    settings: Settings,
    memory: &'a mut Memory,
    turn: Turns<'a>,
    ask: A,
    questions: FuturesUnordered<F>,
    /// The fences of the records that are being asked about, and whether the rate limit has counted that question.
    running: HashMap<u64, bool>,
    repeats: Repeats,
}

impl<'a, A: Fn(v1::Record) -> F, F: Future<Output = Asked>> Sweep<'a, A, F> {
    pub(crate) fn new(settings: Settings, memory: &'a mut Memory, turn: Turns<'a>, ask: A) -> Self {
        let repeats = Repeats::new(settings.repeats_per_second);
        Self { settings, memory, turn, ask, questions: FuturesUnordered::new(), running: HashMap::new(), repeats }
    }

    /// Lists the records once. The questions that have started are finished even if the listing fails.
    pub(crate) async fn once(mut self) -> Result<(), Error> {
        let listed = self.scan().await;
        let answered = self.wait_until_fewer_than(1).await;
        listed.and(answered)
    }

    /// Runs until an error that retrying can't fix. After each listing, `listed` gets the number of open records or the
    /// listing's error, and ends the loop if it returns an error.
    pub(crate) async fn forever(
        mut self,
        mut pace: Pace,
        listed: impl Fn(Result<u64, Error>) -> Result<(), Error>,
    ) -> Result<Infallible, Error> {
        loop {
            let (started, mut shortest) = (Instant::now(), pace.shortest);
            match self.scan().await {
                Ok(found) => {
                    shortest = shortest.max(PAUSE_PER_SKIPPED * found.skipped);
                    listed(Ok(found.open))?;
                }
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => listed(Err(error))?,
            }
            let now = Instant::now();
            let backoffs = self.memory.deferred.values().filter_map(|(deferred, _)| deferred.until);
            let due = backoffs.filter(|until| *until > started).fold(now + pace.longest, Instant::min);
            self.pause(now + shortest, due, &mut pace.watch).await?;
            self.repeats.clear();
        }
    }

    /// Waits until the next listing is `due`, but at least until `earliest`, and asks the queued questions meanwhile. A
    /// quarter of the pool stays free for fresh records.
    async fn pause(&mut self, earliest: Instant, mut due: Instant, watch: &mut Option<Watch>) -> Result<(), Error> {
        let (pool, mut told) = (self.settings.at_once, pin!(told(watch)));
        while Instant::now() < due.max(earliest) {
            while self.questions.len() < pool - pool / 4
                && let Some(record) = self.repeats.pop(Instant::now())
            {
                self.start(record, true);
            }
            tokio::select! {
                biased;
                Some(asked) = self.questions.next() => {
                    due = due.min(asked.deferred.until.unwrap_or(due));
                    self.finish(asked)?;
                }
                () = &mut told, if due > earliest => due = earliest,
                () = sleep_until(due.max(earliest).min(Instant::now() + REPEATS_INTERVAL)) => {}
            }
        }
        Ok(())
    }

    async fn scan(&mut self) -> Result<Listed, Error> {
        let mut listed = Listed::default();
        for request in self.settings.listings.clone() {
            let mut listing = self.settings.lister.list(v1::ListRequest { page_size: Some(PAGE_RECORDS), ..request });
            loop {
                let (page, ended) = self.beside_questions(listing.next_page()).await;
                let is_last = page.as_ref().map(Option::is_none).map_err(Error::clone);
                for record in page.into_iter().flatten().flat_map(|page| page.records) {
                    self.take(record, &mut listed).await?;
                }
                // Only now, because the page may show these records as they were before their answers.
                ended.into_iter().try_for_each(|asked| self.finish(asked))?;
                if is_last? {
                    break;
                }
            }
        }
        self.memory.deferred.retain(|_, (_, is_listed)| std::mem::take(is_listed));
        self.log_foreign(&listed);
        Ok(listed)
    }

    /// Counts a listed record, and starts or queues its question if that is due.
    async fn take(&mut self, record: v1::Record, listed: &mut Listed) -> Result<(), Error> {
        let deferred =
            self.memory.deferred.get_mut(&record.fence).map_or_else(Deferred::default, |(known, is_listed)| {
                *is_listed = true;
                *known
            });
        let must_wait =
            self.running.contains_key(&record.fence) || deferred.until.is_some_and(|until| until > Instant::now());
        match (self.turn)(&record, deferred) {
            Turn::Never => {}
            Turn::Foreign => (listed.foreign, listed.foreign_service) = (listed.foreign + 1, record.service),
            Turn::Now if !must_wait => {
                listed.open += 1;
                self.wait_until_fewer_than(self.settings.at_once).await?;
                self.start(record, false);
                return Ok(());
            }
            Turn::Queued(priority) if !must_wait => {
                listed.open += 1;
                self.repeats.push(priority, record);
            }
            Turn::Later | Turn::Queued(_) | Turn::Now => listed.open += 1,
        }
        listed.skipped = listed.skipped.saturating_add(1);
        Ok(())
    }

    fn start(&mut self, record: v1::Record, is_repeat: bool) {
        self.running.insert(record.fence, is_repeat);
        self.questions.push((self.ask)(record));
    }

    /// Awaits `work` while the running questions go on, and also returns those that have ended meanwhile.
    async fn beside_questions<T>(&mut self, work: impl Future<Output = T>) -> (T, Vec<Asked>) {
        let (mut work, mut ended) = (pin!(work), Vec::new());
        loop {
            tokio::select! {
                biased;
                Some(asked) = self.questions.next() => ended.push(asked),
                done = &mut work => return (done, ended),
            }
        }
    }

    async fn wait_until_fewer_than(&mut self, questions: usize) -> Result<(), Error> {
        while self.questions.len() >= questions
            && let Some(asked) = self.questions.next().await
        {
            self.finish(asked)?;
        }
        Ok(())
    }

    fn finish(&mut self, Asked { fence, is_closed, deferred }: Asked) -> Result<(), Error> {
        let is_repeat = self.running.remove(&fence) == Some(true);
        match is_closed {
            Err(error) if is_fatal(&error) => return Err(error),
            Ok(true) if is_repeat => self.repeats.refund(),
            _ => {}
        }
        let known = &mut self.memory.deferred;
        known.remove(&fence);
        if deferred != Deferred::default() && known.len() < limits::RECONCILER_DEFERRED_MAX {
            known.insert(fence, (deferred, true));
        }
        Ok(())
    }

    fn log_foreign(&mut self, Listed { foreign, foreign_service, .. }: &Listed) {
        let is_news = |(count, at): (u64, Instant)| count != *foreign && at.elapsed() >= FOREIGN_LOG_INTERVAL;
        if *foreign > 0 && self.memory.foreign_logged.is_none_or(is_news) {
            self.memory.foreign_logged = Some((*foreign, Instant::now()));
            let example =
                foreign_service.as_ref().map_or("no service".to_owned(), |name| format!("the service {name}"));
            let hint = self.settings.foreign_hint;
            tracing::info!(
                "skipped {foreign} open record(s) that may belong to another service (one has {example}); {hint}"
            );
        }
    }
}

fn is_fatal(error: &Error) -> bool {
    matches!(error, Error::Closed | Error::ClusterChanged { .. })
        || matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden))
}

/// Returns when the watch reports an indeterminate record. Without a watch, or if it isn't allowed, it never returns.
async fn told(watch: &mut Option<Watch>) {
    loop {
        let Some(open) = watch else { return std::future::pending().await };
        match open.changed().await {
            Ok(change) if change.indeterminate.is_empty() => {}
            Ok(_) => return,
            Err(error) => {
                tracing::debug!(%error, "changes are not watched");
                *watch = None;
            }
        }
    }
}
