//! Hands due calls of durable functions to workers. It only reads the queue in [`semel_records::rules::index::queue`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::{
    id::{KeyedHash, Operation, Position, Tenant, Time},
    limits,
    refusal::Refusal,
    services,
};
use semel_records::{
    data::{Feature, Head, RecordRef, Supports, WAIT_MS_MAX},
    rules::{
        State,
        call::call_schedule,
        index::queue::{self, QUEUE},
        key::read,
    },
};
use semel_runtime::entropy;
use tokio::time::Instant;

use super::{
    offers::{self, OFFER_LIFETIME, Offers, Turn},
    probes::{self, Function, Probes},
    suspects::Suspects,
    workers::Question,
};
use crate::{
    admission::work,
    auth::{Caller, Method},
    service::{
        answer::{Record, RecordRecovery},
        replica::{Replica, log::Log, names::Names},
        request::Labels,
        view,
    },
};

/// The most functions in one request.
pub const OPERATIONS_MAX: usize = 256;
/// The most records in one answer.
pub(crate) const LIMIT_MAX: u32 = 32;
pub(crate) const LIMIT_DEFAULT: u32 = 8;
/// The longest wait, ms. Proxies commonly close a connection that is silent for 60 s.
pub(crate) const DUE_WAIT_MS_MAX: u32 = 30_000;
/// While entries are due that a waiting worker did not get, the queue is read this often, ms. No write announces the end
/// of pacing, of an offer to another worker or of [`UNSUPPORTED_MS`], or the calls that a restore has made due.
const READ_AGAIN_MS: u64 = 500;
const _: () = assert!(OFFER_LIFETIME.as_millis() <= READ_AGAIN_MS as u128, "an offer ends by the next read");
/// An answer is drawn from this many of each function's oldest calls, so that two workers seldom get the same one.
const CANDIDATES_MAX: usize = 64;
/// The entries of the queue that one request may read. Its functions get equal shares.
const READS_MAX: usize = 4 * limits::PAGE_STEP_RECORDS * OPERATIONS_MAX;
/// A reader leaves a bookmark once it has read this many entries in vain.
const BOOKMARK_ENTRIES: u32 = 64;
/// A bookmark passes only entries that have been due for this long, ms, because a new one may be dated a little back.
const SETTLED_MS: u64 = 1000;
/// After this long, the entries before a bookmark are read again, because some may have become due.
const BOOKMARK_LIFETIME: Duration = Duration::from_secs(3);
/// Each paced call that it has passed adds this, so that reading them again costs the same at any length of an outage.
const LIFETIME_PER_PACED: Duration = Duration::from_millis(10);
/// Far less than the time that pacing leaves of a resend window.
const LIFETIME_MAX: Duration = Duration::from_millis(probes::RESEND_MARGIN_MS / 10);
const BOOKMARKS_MAX: usize = 4096;
/// The pages that one request reads for a function's waits from before a restore.
const RESTORED_PAGES_MAX: usize = 16;

/// A worker gets a call that it can't run once no other has taken it for this long, ms. Its claim then lists the call (R80).
const UNSUPPORTED_MS: u64 = 3_000;

/// Asks for work. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRequest {
    pub(crate) tenant: Option<Tenant>,
    pub(crate) operations: Vec<Operation>,
    pub(crate) service: Option<String>,
    pub(crate) limit: u32,
    pub(crate) before: Option<Time>,
    pub(crate) supports: Supports,
    pub(crate) wait_ms: u32,
}

/// The calls that are due. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq)]
pub struct DueAnswer {
    pub(crate) records: Vec<Record>,
    pub(crate) now: Time,
    pub(crate) index: Position,
}

/// Where readers resume, by the start of a function's entries, the worker's service and what it supports.
/// Without them, a long run of paced calls or of other workers' calls would hide what follows it from every bounded read.
#[derive(Default)]
struct Bookmarks(Mutex<BTreeMap<BookmarkKey, Bookmark>>);

/// Which due calls a reader looks for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted {
    All,
    /// Those that need no token, with whether the function is down.
    Unpaced(bool),
    /// Those whose wait the restore at this position has ended, with whether its quarantine lasts.
    Restored(Position, bool),
}

type BookmarkKey = (RecordRef, Wanted, Option<String>, Supports);

#[derive(Clone)]
struct Bookmark {
    after: RecordRef,
    /// The entries up to there that may be wanted.
    candidates: Vec<RecordRef>,
    /// How many others there were.
    passed: u32,
    /// When a reader first got to the end of that run. The bookmark doesn't expire before.
    since: Option<Instant>,
}

impl Bookmark {
    fn at(after: RecordRef) -> Self {
        Self { after, candidates: Vec::new(), passed: 0, since: None }
    }
}

impl Bookmarks {
    /// The start of the function's entries, unless there is a bookmark.
    fn get(&self, key: &BookmarkKey) -> Bookmark {
        let is_alive = |mark: &&Bookmark| {
            let paced = if matches!(key.1, Wanted::Unpaced(_)) { mark.passed } else { 0 };
            let lifetime = LIFETIME_MAX.min(BOOKMARK_LIFETIME + LIFETIME_PER_PACED * paced);
            mark.since.is_none_or(|since| Instant::now() < since + lifetime)
        };
        self.0.lock().get(key).filter(is_alive).cloned().unwrap_or_else(|| Bookmark::at(key.0.clone()))
    }

    fn set(&self, key: BookmarkKey, mark: Bookmark) {
        let mut all = self.0.lock();
        if all.len() >= BOOKMARKS_MAX {
            all.clear();
        }
        all.insert(key, mark);
    }
}

/// What a node remembers about the calls that it has handed out.
#[derive(Default)]
pub(crate) struct Dispatcher {
    bookmarks: Bookmarks,
    probes: Probes,
    suspects: Suspects,
    offers: Mutex<Offers>,
}

impl Dispatcher {
    /// Reads the queue once. If a request that may wait finds nothing, this also returns the time at which it may find
    /// more without a new entry.
    pub(super) async fn read(
        &self,
        replica: &Replica<impl Log>,
        caller: &Caller,
        question: &Question,
        request: &DueRequest,
        asked_at: Instant,
    ) -> Result<(DueAnswer, Option<Time>), Refusal> {
        let Self { bookmarks, probes, suspects, offers } = self;
        let Question { tenant, operations, service, supports } = question.clone();
        let now = replica.log.barrier().await?.max(replica.applied_time());
        replica.judge(caller, Some(&tenant))?;
        let mut answer = DueAnswer { records: Vec::new(), now, index: replica.position() };
        let Some(names) = replica.names_of(&tenant)? else { return Ok((answer, None)) };
        let operations: BTreeSet<_> = operations.iter().map(|operation| names.operation(operation)).collect();
        let until = request.before.map_or(now, |before| before.min(now));
        let (reads_max, offers) = (READS_MAX / operations.len().max(1), (request.wait_ms > 0).then_some(offers));
        let scan = Scan { replica, bookmarks, offers, asked_at, tenant, service, supports, now, until, reads_max };
        let mut readers = Vec::new();
        for &operation in &operations {
            if request.before.is_some() {
                // A single pass gets every due call. The next one needs a token, because it begins without `before`
                // and ends at an empty answer.
                probes.reset(&scan.function(operation));
            }
            if scan.has_entries(operation) {
                suspects.review(&*replica.records.read(), &scan.function(operation), now);
                readers.push(Reader::new(&scan, operation, Wanted::All));
            }
            readers.extend(scan.restored(operation).await);
        }
        let read_again_at = (!readers.is_empty()).then(|| now.plus_ms(READ_AGAIN_MS));
        for record in scan.draw(readers, request.before.is_none().then_some(probes), request.limit as usize).await {
            let shown = scan.show(&names, suspects, &record)?;
            answer.records.extend(if caller.permit(Method::Claim).is_ok() { shown } else { shown.map(without_data) });
        }
        if request.wait_ms == 0 || !answer.records.is_empty() {
            return Ok((answer, None));
        }
        let next_entries = operations.iter().filter_map(|operation| scan.next_entry_at(*operation));
        Ok((answer, next_entries.chain(read_again_at).min()))
    }
}

/// Only a caller that can run a call sees what its application has stored in it.
fn without_data(record: Record) -> Record {
    Record {
        fingerprints: Vec::new(),
        reason: None,
        checkpoint: None,
        labels: Labels::default(),
        outcome: None,
        recovery: RecordRecovery { service: record.recovery.service, ..RecordRecovery::default() },
        ..record
    }
}

fn take_any<T>(items: &mut Vec<T>) -> Option<T> {
    let last = items.len().checked_sub(1)?;
    Some(items.swap_remove(usize::try_from(entropy::up_to(last as u64)).ok()?))
}

struct Scan<'a, L> {
    replica: &'a Replica<L>,
    bookmarks: &'a Bookmarks,
    /// Set for a request that may wait. Any other sees every due call.
    offers: Option<&'a Mutex<Offers>>,
    /// When the request arrived.
    asked_at: Instant,
    tenant: Tenant,
    service: Option<String>,
    supports: Supports,
    now: Time,
    /// Calls that become due after this time are left out.
    until: Time,
    /// The entries that one reader may read.
    reads_max: usize,
}

/// Reads a function's oldest entries in random order, and only as many as it takes to find the next call.
struct Reader {
    operation: KeyedHash,
    wanted: Wanted,
    /// Its candidates are those that this request has not read yet.
    mark: Bookmark,
    /// The last entry that a bookmark may pass.
    settled: RecordRef,
    /// The candidates that this request is done with.
    kept: Vec<RecordRef>,
    calls: Vec<RecordRef>,
    reads_left: usize,
    /// Whether the function is down, once that has been asked.
    is_down: Option<bool>,
    has_met_paced: bool,
}

impl Reader {
    fn new(scan: &Scan<'_, impl Log>, operation: KeyedHash, wanted: Wanted) -> Self {
        let mut mark = scan.bookmarks.get(&scan.key(operation, wanted));
        let kept = mark.candidates.extract_if(.., |entry| queue::time_of(entry) > scan.until).collect();
        let (settled, calls, reads_left) = (mark.after.clone(), Vec::new(), scan.reads_max);
        Self { operation, wanted, mark, settled, kept, calls, reads_left, is_down: None, has_met_paced: false }
    }

    async fn next(&mut self, scan: &Scan<'_, impl Log>) -> Option<RecordRef> {
        while self.calls.is_empty() && self.reads_left > 0 {
            let _turn = work::exclusive().await;
            if !self.read_page(scan) {
                break;
            }
        }
        if self.mark.passed >= BOOKMARK_ENTRIES {
            let since = self.mark.since.or((self.reads_left > 0).then(Instant::now));
            let candidates = self.mark.candidates.iter().chain(&self.kept).filter(|entry| **entry <= self.settled);
            let (after, candidates) = (self.settled.clone(), candidates.cloned().collect());
            let mark = Bookmark { after, candidates, passed: self.mark.passed, since };
            scan.bookmarks.set(scan.key(self.operation, self.wanted), mark);
        }
        take_any(&mut self.calls)
    }

    /// Reads candidates until one has a wanted call. Returns whether there were any.
    fn read_page(&mut self, scan: &Scan<'_, impl Log>) -> bool {
        let (state, mark) = (&*scan.replica.records.read(), &mut self.mark);
        let more = state.entries_after(&mark.after).take_while(|entry| scan.may_be_due(entry, self.operation));
        for entry in more.take(CANDIDATES_MAX.saturating_sub(mark.candidates.len())) {
            if scan.now.since_ms(queue::time_of(&entry)) >= SETTLED_MS {
                self.settled = entry.clone();
            }
            mark.after = entry.clone();
            mark.candidates.push(entry);
        }
        let has_any = !mark.candidates.is_empty();
        while self.calls.is_empty()
            && let Some(entry) = take_any(&mut mark.candidates)
        {
            self.reads_left = self.reads_left.saturating_sub(1);
            self.calls = scan.calls_of(state, &entry, self.operation, self.wanted);
            if self.calls.is_empty() {
                mark.passed = mark.passed.saturating_add((entry <= self.settled).into());
            } else {
                self.kept.push(entry);
            }
        }
        has_any
    }
}

impl<L: Log> Scan<'_, L> {
    /// Up to `limit` calls. The readers take turns in random order, and each gives one before any gives a second.
    async fn draw(&self, mut round: Vec<Reader>, probes: Option<&Probes>, limit: usize) -> Vec<RecordRef> {
        let (mut drawn, mut next_round) = (Vec::new(), Vec::new());
        while drawn.len() < limit {
            if round.is_empty() {
                round.append(&mut next_round);
            }
            let Some(mut reader) = take_any(&mut round) else { break };
            let Some(call) = reader.next(self).await else { continue };
            let (state, function) = (&*self.replica.records.read(), self.function(reader.operation));
            let (mut offers, now) = (self.offers.map(Mutex::lock), Instant::now());
            let turn_at = |head: &Head| match &offers {
                Some(offers) => offers.turn(&offers::key(&call, head), self.asked_at, now),
                None => Some(Turn::Opens),
            };
            let head = read::head(state, &call, self.now).filter(|_| !drawn.contains(&call));
            let Some((turn, head)) = head.and_then(|head| Some((turn_at(&head)?, head))) else {
                round.push(reader);
                continue;
            };
            // One token pays for an offer, because only one of its workers can get the grant.
            if let Some(probes) = probes.filter(|_| turn == Turn::Opens) {
                let is_down = *reader.is_down.get_or_insert_with(|| probes.review(state, &function));
                let is_paced = reader.wanted == Wanted::All && probes::is_paced(state, &call, &head, is_down, self.now);
                if is_paced && !reader.has_met_paced {
                    // From here on, the calls behind the paced ones have an equal chance.
                    let others = Reader::new(self, reader.operation, Wanted::Unpaced(is_down));
                    reader.calls.push(call);
                    round.push(Reader { is_down: Some(is_down), ..others });
                    round.push(Reader { has_met_paced: true, ..reader });
                    continue;
                }
                if !probes.admit(function, &call, &head, is_paced) {
                    continue;
                }
            }
            offers.iter_mut().for_each(|offers| offers.add(offers::key(&call, &head), now));
            drawn.push(call);
            next_round.push(reader);
        }
        drawn
    }

    fn function(&self, operation: KeyedHash) -> Function {
        (self.tenant.clone(), operation, self.service.clone())
    }

    fn key(&self, operation: KeyedHash, wanted: Wanted) -> BookmarkKey {
        (queue::start(&self.tenant, operation), wanted, self.service.clone(), self.supports)
    }

    fn may_be_due(&self, entry: &RecordRef, operation: KeyedHash) -> bool {
        queue::is_for(entry, operation) && queue::time_of(entry) <= self.until
    }

    /// Whether any entry of a function may be due.
    fn has_entries(&self, operation: KeyedHash) -> bool {
        let first = self.replica.records.read().entries_after(&queue::start(&self.tenant, operation)).next();
        first.is_some_and(|entry| self.may_be_due(&entry, operation))
    }

    /// The time of a function's first entry that is not due yet.
    fn next_entry_at(&self, operation: KeyedHash) -> Option<Time> {
        let last_due = queue::end_at(&self.tenant, operation, self.until);
        let next = self.replica.records.read().entries_after(&last_due).next();
        next.filter(|entry| queue::is_for(entry, operation)).map(|entry| queue::time_of(&entry))
    }

    /// The wanted calls of one entry.
    fn calls_of(&self, state: &impl State, entry: &RecordRef, operation: KeyedHash, wanted: Wanted) -> Vec<RecordRef> {
        let holders = state.load(entry).map(|entry| read::holders(state, &self.tenant, &entry, self.now));
        let is_wanted = |(call, head): &(RecordRef, Arc<Head>)| {
            let is_paced = |is_down| probes::is_paced(state, call, head, is_down, self.now);
            // An entry has only a part of the operation's hash.
            call.operation == operation
                && !matches!(wanted, Wanted::Unpaced(is_down) if is_paced(is_down))
                && self.is_due(state, call, head)
        };
        holders.into_iter().flatten().filter(is_wanted).map(|(call, _)| call).collect()
    }

    /// R62: the calls of one function that a restore has made due. Their entries still stand at the ends of their waits,
    /// so the rest of the queue is read once. The bookmark stays before a call until a worker has taken it.
    async fn restored(&self, operation: KeyedHash) -> Option<Reader> {
        let wanted = self.recent_restore()?;
        let key = self.key(operation, wanted);
        let (mut after, mut found, mut has_passed_one) = (self.bookmarks.get(&key).after, Vec::new(), false);
        for _ in 0..RESTORED_PAGES_MAX.min(self.reads_max / limits::PAGE_STEP_RECORDS) {
            let _turn = work::exclusive().await;
            let state = &*self.replica.records.read();
            let page = state.scan_heads(&self.tenant, Some(QUEUE), Some(&after), limits::PAGE_STEP_RECORDS);
            let entries = page.found.iter().take_while(|(entry, _)| queue::is_for(entry, operation));
            for (entry, head) in entries.clone().filter(|(entry, _)| queue::time_of(entry) > self.until) {
                for (call, head) in read::holders(state, &self.tenant, head, self.now) {
                    let due_at = self.due_at(state, &call, &head).filter(|_| call.operation == operation);
                    has_passed_one |= due_at.is_some_and(|at| at < queue::time_of(entry));
                    found.extend(due_at.filter(|at| *at <= self.until).map(|_| call));
                }
            }
            let reached = page.reached.filter(|reached| queue::is_for(reached, operation));
            let has_more = reached.is_some() && found.len() < CANDIDATES_MAX;
            after = reached.or_else(|| entries.last().map(|(entry, _)| entry.clone())).unwrap_or(after);
            if !has_passed_one {
                self.bookmarks.set(key.clone(), Bookmark::at(after.clone()));
            }
            if !has_more {
                break;
            }
        }
        Some(Reader { calls: found, reads_left: 0, ..Reader::new(self, operation, wanted) })
    }

    /// The last restore, unless every wait from before it is over.
    fn recent_restore(&self) -> Option<Wanted> {
        let state = self.replica.records.read();
        let (loss, quarantine) = (state.last_loss()?, state.globals().quarantine);
        let is_recent = self.now.since_ms(quarantine.or(loss.quarantine)?.since) < WAIT_MS_MAX.into();
        is_recent.then_some(Wanted::Restored(loss.floor, quarantine.is_some()))
    }

    /// When a call is due, if it is for this worker.
    fn due_at(&self, state: &impl State, record: &RecordRef, head: &Head) -> Option<Time> {
        let is_supported = head.terms.is_supported_by(self.supports);
        let is_its = !services::differ(self.service.as_deref(), head.terms.service.as_deref())
            && (is_supported || (!head.terms.needs_person && Feature::NeedsPerson.is_on(state.globals())));
        let at = is_its.then(|| call_schedule::due_at(state, record, head, self.now))??;
        Some(if is_supported { at } else { at.plus_ms(UNSUPPORTED_MS) })
    }

    fn is_due(&self, state: &impl State, record: &RecordRef, head: &Head) -> bool {
        self.due_at(state, record, head).is_some_and(|at| at <= self.until)
    }

    /// A call with its arguments and without its outcome, if it is still due.
    fn show(&self, names: &Names, suspects: &Suspects, record: &RecordRef) -> Result<Option<Record>, Refusal> {
        let state = self.replica.records.read();
        let head = read::head(&*state, record, self.now).filter(|head| self.is_due(&*state, record, head));
        let Some(head) = head else { return Ok(None) };
        let (globals, loaded) = (state.globals().clone(), view::Loaded::new(&*state, record, head.clone(), self.now));
        drop(state);
        let mut shown = view::record(&globals, (names, record), &loaded, self.now, globals.position, false, None)?;
        if let (Some(shown), Some(arguments)) = (&mut shown, &loaded.terms().request) {
            let lapses = shown.recovery.lapses.get_or_insert(0);
            if *lapses == 1 && suspects.offer(self.function(record.operation), record, &head) {
                *lapses = 0;
            }
            shown.recovery.kept_request = Some(view::kept_request(names, record, arguments)?);
        }
        Ok(shown)
    }
}
