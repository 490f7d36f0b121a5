//! Raft log storage for openraft: the write-ahead log on disk, with the newest entries (the *tail*) cached in memory.
//!
//! # Invariants
//!
//! - L1. An append or a vote is acknowledged only after the write-ahead log has synced it. Both go through its writer's
//!   single queue, so they stay in order.
//! - L2. The tail holds every entry that is not known to be durable, so whatever can't be read from disk yet is in
//!   memory. Entries are evicted from the front, and only after they are applied, unless the tail is over its hard
//!   limit.
//! - L3. The tail's entries are consecutive, and end with the last entry of the log.
//! - L4. An index that the tail covers is never read from disk. A truncation takes effect in the tail immediately, but
//!   on disk only when the writer reaches it.
//! - L5. Before entries are truncated, the log records its last log id in a peer mark for this node itself. Other
//!   members remember that it acknowledged those entries. Without the mark, a node that crashed before their
//!   replacements arrived would fail the rejoin check as if it had lost them.
//! - L6. A snapshot's last entry is committed, so conflicting entries are truncated before the log continues from it.
//!   openraft 0.10.2 misses a shorter tail of a later term, and any tail left by a crash during the installation.

mod commits;

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use semel_core::{id::Time, limits, planted};
use semel_runtime::{blocking_pool, fatal};
use semel_storage::{
    store::records::Durable,
    wal::{Identity, Purged, Recovered, Wal, WalEntry, WalError},
};
use tokio::{sync::oneshot, time::Instant};

use super::history::History;
use crate::base::{
    codec::{
        self,
        message::{Acknowledged, Endpoint},
    },
    types::{LogEntry, LogId, Payload, Proposal, Types, Vote},
};

/// The state machine's progress. The log uses it to evict applied entries, and compaction to decide when a snapshot is
/// due.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// One above the last applied index.
    applied: AtomicU64,
    /// The last applied time, ms.
    time: AtomicU64,
    /// The approximate bytes of entries appended since the last snapshot.
    since_snapshot: AtomicU64,
}

impl Progress {
    pub(crate) fn set_applied(&self, index: u64) {
        self.applied.store(index + 1, Ordering::Release);
    }

    /// Index of the last applied entry.
    pub(crate) fn applied(&self) -> Option<u64> {
        self.applied.load(Ordering::Acquire).checked_sub(1)
    }

    /// Raises the applied time to at least `time`.
    pub(crate) fn set_applied_time(&self, time: Time) {
        self.time.fetch_max(time.0, Ordering::AcqRel);
    }

    /// The last applied time.
    pub(crate) fn applied_time(&self) -> Time {
        Time(self.time.load(Ordering::Acquire))
    }

    /// The approximate bytes of entries appended since the last snapshot.
    pub(crate) fn since_snapshot(&self) -> u64 {
        self.since_snapshot.load(Ordering::Relaxed)
    }

    /// Subtracts the `bytes` of entries that a new snapshot covers.
    pub(crate) fn snapshot_taken(&self, bytes: u64) {
        let less = |now: u64| Some(now.saturating_sub(bytes));
        let _ = self.since_snapshot.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Sets the bytes of entries that the log held after the newest snapshot at start-up.
    pub(crate) fn found(&self, bytes: u64) {
        self.since_snapshot.store(bytes, Ordering::Relaxed);
    }
}

/// The newest entries, and the state of the whole log.
struct Tail {
    entries: VecDeque<LogEntry>,
    /// The index of the first entry in the tail, or of the next one to be appended if it is empty.
    first: u64,
    bytes: usize,
    /// One above the last index known to be durable.
    durable: u64,
    /// The last entry known to be durable.
    durable_last: Option<LogId>,
    /// Counts truncations. A write that was submitted before one must not mark the replacement entries as durable.
    epoch: u64,
    last: Option<LogId>,
    /// The highest entry that was ever truncated (L5).
    truncated: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    /// When each unfinished append or vote was submitted. They finish in this order.
    pending: VecDeque<Instant>,
}

impl Tail {
    fn next(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn push(&mut self, entry: LogEntry) {
        if self.entries.is_empty() {
            self.first = entry.log_id.index;
        }
        assert_eq!(entry.log_id.index, self.next(), "L3: the tail's entries are consecutive");
        self.bytes += entry_bytes(&entry);
        self.last = Some(entry.log_id);
        self.entries.push_back(entry);
    }

    /// Evicts durable entries while the tail is too large (L2). A node that is catching up receives entries faster than
    /// it applies them, so unapplied entries have a higher limit of their own. Evicted ones are read back from disk to
    /// be applied.
    fn evict(&mut self, applied: u64) {
        while self.first < self.durable
            && (self.bytes > limits::LOG_TAIL_UNAPPLIED_BYTES_MAX
                || (self.bytes > limits::LOG_TAIL_BYTES_MAX && self.first < applied))
        {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry_bytes(&entry);
            self.first += 1;
        }
    }

    /// Removes the entries after `last_kept`. If there were any, returns the highest log id that was ever truncated.
    fn truncate(&mut self, last_kept: Option<LogId>) -> Option<LogId> {
        if last_kept >= self.last {
            return None;
        }
        self.truncated = self.truncated.max(self.last);
        let next = last_kept.map_or(0, |id| id.index + 1);
        while self.next() > next
            && let Some(entry) = self.entries.pop_back()
        {
            self.bytes -= entry_bytes(&entry);
        }
        if self.entries.is_empty() {
            self.first = next;
        }
        self.durable = self.durable.min(next);
        self.epoch += 1;
        self.last = last_kept.max(self.purged);
        self.durable_last = self.durable_last.min(self.last);
        self.truncated
    }

    fn purge(&mut self, upto: LogId) {
        while self.first <= upto.index && !self.entries.is_empty() {
            self.pop();
        }
        if self.entries.is_empty() {
            self.first = self.first.max(upto.index + 1);
        }
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(self.purged);
    }
}

/// An entry's approximate size in memory.
fn entry_bytes(entry: &LogEntry) -> usize {
    const FIXED: usize = 128;
    match &entry.payload {
        // The commands and their encoding are both held.
        Payload::Normal(proposal) => FIXED + 2 * proposal.bytes.len(),
        Payload::Blank | Payload::Membership(_) => FIXED,
    }
}

/// The Raft log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    wal: Wal,
    identity: Identity,
    tail: Arc<Mutex<Tail>>,
    progress: Arc<Progress>,
    history: Arc<History>,
}

impl LogStore {
    /// Opens the log from the state that recovery found on disk.
    ///
    /// # Errors
    /// If the disk can't be read, or holds a format that this release doesn't support.
    pub(crate) fn open(wal: Wal, recovered: &Recovered, progress: Arc<Progress>) -> io::Result<Self> {
        let purged = recovered.purged.as_ref().map(|purged| codec::decode_log_id(&purged.payload));
        let purged = purged.transpose().map_err(io::Error::other)?;
        let last = match recovered.last() {
            Some(index) => read_wal(&wal, index..index + 1, 0)?.last().map(|entry| entry.log_id),
            None => purged,
        };
        let vote = recovered.vote.as_ref().map(|bytes| codec::decode_vote(bytes)).transpose();
        let identity = recovered.identity;
        let own = recovered.peer_marks.iter().find(|mark| mark.node_id == identity.node_id);
        let own = own.map(|mark| Acknowledged::decode(&mark.vote)).transpose().map_err(io::Error::other)?;
        let tail = Tail {
            entries: VecDeque::new(),
            first: recovered.next,
            bytes: 0,
            durable: recovered.next,
            durable_last: last,
            epoch: 0,
            pending: VecDeque::new(),
            last,
            truncated: own.and_then(|own| own.log),
            purged,
            vote: vote.map_err(io::Error::other)?,
        };
        Ok(Self { wal, identity, tail: Arc::new(Mutex::new(tail)), progress, history: Arc::default() })
    }

    /// Records commits in this history.
    pub(crate) fn with_history(self, history: Arc<History>) -> Self {
        Self { history, ..self }
    }

    /// The age of the oldest write that is still waiting for the disk.
    pub(crate) fn stall(&self) -> Duration {
        self.tail.lock().pending.front().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// The last entry, whether or not it is durable.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.tail.lock().last
    }

    /// The highest entry that this log has ever held, even if it has since been truncated (L5).
    pub(crate) fn highest_held(&self) -> Option<LogId> {
        let tail = self.tail.lock();
        tail.last.max(tail.truncated)
    }

    /// The last entry known to be durable, which survives any crash.
    pub(crate) fn durable_last(&self) -> Option<LogId> {
        self.tail.lock().durable_last
    }

    /// Returns a function that gives the first index not known to be durable.
    pub(crate) fn durable(&self) -> Durable {
        let tail = Arc::clone(&self.tail);
        Arc::new(move || tail.lock().durable)
    }

    /// The last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.tail.lock().purged
    }

    /// Waits until the latest purge is durable.
    ///
    /// # Errors
    /// If the log can't be written, or is closed.
    pub(crate) async fn keep_purged(&self) -> io::Result<()> {
        let Some(purged) = self.purged() else { return Ok(()) };
        let (told, kept) = oneshot::channel();
        self.wal.room().await.map_err(stop)?;
        // The receiver may have stopped waiting.
        self.wal.purge(purged_frame(&purged), move |written| drop(told.send(written)));
        kept.await.map_err(io::Error::other)?.map_err(stop)
    }

    /// Truncates the entries that conflict with this committed one (L6). The remaining entries end before it, so
    /// openraft purges them when it starts. Call it before anything else writes to the log. Blocks on the disk.
    ///
    /// # Errors
    /// If the log can't be read.
    pub(crate) fn discard_conflicts(&self, committed: LogId) -> io::Result<()> {
        let (mut kept, Some(last)) = (self.purged(), self.last()) else { return Ok(()) };
        let id_at = |index: u64| io::Result::Ok(read_wal(&self.wal, index..index + 1, 0)?.pop().map(|it| it.log_id));
        let mut start = kept.map_or(0, |id| id.index + 1);
        // Two entries of the same leader never conflict.
        let agrees = last.leader_id == committed.leader_id
            || committed.index < start
            || if last.index < committed.index { last < committed } else { id_at(committed.index)? == Some(committed) };
        if agrees {
            return Ok(());
        }
        // Binary search for the last entry that is before `committed` in both index and term.
        let mut end = committed.index.min(last.index + 1);
        while start < end {
            let middle = start.midpoint(end);
            match id_at(middle)?.filter(|id| *id < committed) {
                Some(id) => (kept, start) = (Some(id), middle + 1),
                None => end = middle,
            }
        }
        tracing::warn!(%last, %committed, "truncating uncommitted entries that an installed snapshot has replaced");
        self.truncate_tail(kept);
        self.wal.truncate_after(kept.map(|id| id.index), stop_if_failed);
        Ok(())
    }

    /// Truncates the tail, and queues a mark with the log's previous end (L5). Returns whether anything was truncated.
    fn truncate_tail(&self, last_kept: Option<LogId>) -> bool {
        let truncated = self.tail.lock().truncate(last_kept);
        if truncated.is_some() {
            let own = Endpoint { node_id: self.identity.node_id, disk_id: self.identity.disk_id };
            self.wal.note_peer(codec::mark(own, Acknowledged { vote: None, log: truncated }), stop_if_failed);
        }
        truncated.is_some()
    }

    /// The last vote that was saved.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.tail.lock().vote
    }

    /// Reads the existing entries of `range`, up to about `bytes_max`.
    pub(crate) async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        self.entries(range, bytes_max).await
    }

    /// Reads the existing entries of `range`, from the tail if it has the first of them, and otherwise from disk.
    async fn entries(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let range = {
            let tail = self.tail.lock();
            let durable = self.wal.bounds();
            let begin = if durable.is_empty() { tail.first } else { durable.start.min(tail.first) };
            let first = tail.purged.map_or(begin, |id| id.index + 1);
            let range = range.start.max(first)..range.end.min(tail.next());
            if range.start >= range.end {
                return Ok(Vec::new());
            }
            if range.start >= tail.first {
                return Ok(bounded(tail.entries.range(offsets(&range, tail.first)), bytes_max));
            }
            // Stop where the tail begins, because the disk may still hold entries that the tail has replaced (L4).
            if planted!(TailCrossed) { range } else { range.start..range.end.min(tail.first) }
        };
        // Entries before the tail are durable (L2). They may be purged meanwhile, but then they aren't needed.
        let wal = self.wal.clone();
        blocking_pool::run(move || read_wal(&wal, range, bytes_max)).await.map_err(io::Error::other)?
    }

    /// The entries of `range`, read one bounded piece at a time.
    fn stream(&self, range: Range<u64>) -> impl Stream<Item = io::Result<LogEntry>> + Send + use<> {
        let log = self.clone();
        let state = (log, range, VecDeque::<LogEntry>::new());
        stream::try_unfold(state, |(log, mut range, mut piece)| async move {
            if piece.is_empty() {
                piece = log.entries(range.clone(), limits::LOG_READ_BYTES_MAX).await?.into();
            }
            Ok(piece.pop_front().map(|entry| {
                range.start = entry.log_id.index + 1;
                (entry, (log, range, piece))
            }))
        })
    }

    /// Reads an entry whose proposal was deferred. `ahead` keeps the entries that were read with it for the next calls.
    pub(crate) async fn load(&self, id: LogId, ahead: &mut VecDeque<LogEntry>) -> io::Result<LogEntry> {
        while let Some(entry) = ahead.pop_front() {
            if entry.log_id == id {
                return Ok(entry);
            }
        }
        let range = id.index..id.index + limits::LOG_READ_ENTRIES_MAX;
        *ahead = self.entries(range, limits::LOG_READ_BYTES_MAX).await?.into();
        let entry = ahead.pop_front().filter(|entry| entry.log_id == id);
        entry.ok_or_else(|| io::Error::other(format!("the committed entry {id} is missing from the log")))
    }

    /// All entries of `range`, however many.
    async fn all_entries(&self, range: Range<u64>) -> io::Result<Vec<LogEntry>> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut range = range;
        loop {
            let more = self.entries(range.clone(), limits::LOG_READ_BYTES_MAX).await?;
            let Some(last) = more.last() else { return Ok(entries) };
            range.start = last.log_id.index + 1;
            entries.extend(more);
        }
    }
}

fn offsets(range: &Range<u64>, first: u64) -> Range<usize> {
    let offset = |index: u64| usize::try_from(index - first).expect("the tail is held in memory");
    offset(range.start)..offset(range.end)
}

/// As many entries as fit, but at least one.
fn bounded<'a>(entries: impl Iterator<Item = &'a LogEntry>, bytes_max: usize) -> Vec<LogEntry> {
    let mut bytes = 0;
    let mut taken = Vec::new();
    for entry in entries {
        bytes += entry_bytes(entry);
        if bytes > bytes_max && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

fn read_wal(wal: &Wal, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
    let entries = match wal.read(range, bytes_max) {
        Err(WalError::NotThere { .. }) => return Ok(Vec::new()),
        entries => entries.map_err(io::Error::other)?,
    };
    let decode = |entry: WalEntry| codec::decode_entry(entry.index, entry.term, &entry.payload);
    entries.into_iter().map(|entry| decode(entry).map_err(io::Error::other)).collect()
}

fn to_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        self.all_entries(to_range(&range)).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let end = end.min(start.saturating_add(limits::LOG_READ_ENTRIES_MAX));
        self.entries(start..end, limits::LOG_READ_BYTES_MAX).await
    }

    /// openraft collects this stream before it applies any of it, and after a store is rebuilt the range is as long as the
    /// log. So proposals are included only while all unapplied entries are in the tail, which bounds their size.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<LogEntry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let is_behind = self.progress.applied.load(Ordering::Acquire) < self.tail.lock().first;
        let deferred = is_behind.then(Proposal::deferred);
        self.stream(to_range(&range)).map_ok(move |mut entry| {
            if let (Payload::Normal(proposal), Some(deferred)) = (&mut entry.payload, &deferred) {
                *proposal = deferred.clone();
            }
            entry
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.tail.lock().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let tail = self.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.wal.room().await.map_err(stop)?;
        if planted!(VoteNotSynced) {
            self.wal.save_vote_then(codec::encode_vote(vote), stop_if_failed);
            self.tail.lock().vote = Some(*vote);
            return Ok(());
        }
        self.tail.lock().pending.push_back(Instant::now());
        self.wal.save_vote(codec::encode_vote(vote)).await.map_err(stop)?;
        let mut tail = self.tail.lock();
        tail.pending.pop_front();
        tail.vote = Some(*vote);
        Ok(())
    }

    /// Called before the entries are applied, and so before any client is answered. The core never reads this back: a
    /// leader's commit may be ahead of its own disk.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            commits::record(self, committed).await;
        }
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        let entries = entries.into_iter().collect::<Vec<_>>();
        self.wal.room().await.map_err(stop)?;
        let frames: Vec<WalEntry> = entries.iter().map(frame).collect();
        let bytes: usize = frames.iter().map(|frame| frame.payload.len()).sum();
        let (epoch, next, last) = {
            let mut tail = self.tail.lock();
            entries.into_iter().for_each(|entry| tail.push(entry));
            tail.evict(self.progress.applied.load(Ordering::Acquire));
            (tail.epoch, tail.next(), tail.last)
        };
        self.progress.since_snapshot.fetch_add(bytes as u64, Ordering::Relaxed);
        if planted!(AckBeforeFsync) {
            callback.io_completed(Ok(()));
            self.wal.append(frames, stop_if_failed);
            return Ok(());
        }
        let tail = Arc::clone(&self.tail);
        tail.lock().pending.push_back(Instant::now());
        self.wal.append(frames, move |written| {
            if written.is_ok() {
                let mut tail = tail.lock();
                tail.pending.pop_front();
                if tail.epoch == epoch {
                    tail.durable = tail.durable.max(next);
                    tail.durable_last = tail.durable_last.max(last);
                }
            }
            callback.io_completed(written.map_err(stop));
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        self.wal.room().await.map_err(stop)?;
        if self.truncate_tail(last_log_id) {
            self.wal.room().await.map_err(stop)?;
        }
        self.wal.truncate_after(last_log_id.map(|id| id.index), stop_if_failed);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        // L6. The snapshot is installed by now, and covers every index of the log.
        if self.last().is_some_and(|last| last.index < log_id.index && last > log_id) {
            self.truncate_after(self.purged()).await?;
        }
        self.wal.room().await.map_err(stop)?;
        // An installed snapshot is committed too.
        self.history.record(log_id.into());
        let far = if planted!(PurgePastSnapshot) { self.progress.applied() } else { None };
        let log_id = LogId { index: far.unwrap_or(log_id.index), ..log_id };
        self.tail.lock().purge(log_id);
        // Don't wait for the write: openraft must not block on it, and can repeat the purge after a crash. The
        // exception is the purge for a received snapshot, which is synced before that is acknowledged
        // ([`LogStore::keep_purged`]).
        self.wal.purge(purged_frame(&log_id), stop_if_failed);
        Ok(())
    }
}

fn purged_frame(upto: &LogId) -> Purged {
    Purged { index: upto.index, term: upto.leader_id.term, payload: codec::encode_log_id(upto) }
}

pub(crate) fn frame(entry: &LogEntry) -> WalEntry {
    WalEntry { index: entry.log_id.index, term: entry.log_id.leader_id.term, payload: codec::encode_entry(entry) }
}

/// Ends the process after a failed log write, unless the log was closed on purpose.
fn stop(error: WalError) -> io::Error {
    if !matches!(error, WalError::Closed) {
        fatal::end(format!("the log can't be written: {error}"));
    }
    io::Error::other(error)
}

pub(crate) fn stop_if_failed(written: Result<(), WalError>) {
    if let Err(error) = written {
        let _ = stop(error);
    }
}

#[cfg(test)]
mod tests;
