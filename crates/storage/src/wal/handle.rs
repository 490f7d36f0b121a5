//! The public handle of the write-ahead log: creating, opening, appending and reading.

use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use semel_core::{id::NodeId, limits::WAL_ROOM_AGAIN};
use semel_runtime::blocking_pool::Worker;
use tokio::sync::oneshot;

use super::{
    Options, Purged, Recovered, WalEntry,
    error::WalError,
    frame::PeerMark,
    map::Map,
    queue::{Shared, Work},
    recovery::{self, Candidate, Newest, RecoveryMode, Replay},
    scrub::Scrub,
    segment::Identity,
    segment_pool::{SegmentPool, Spare},
    writer::{CarriedOver, Writer, begin_segment},
};
use crate::disk::{Call, Disk, DiskError, Mode};

/// A handle to the log. When the last clone is dropped, the writer finishes the queued calls and stops.
#[derive(Clone)]
pub struct Wal {
    owner: Arc<Owner>,
}

struct Owner {
    shared: Arc<Shared>,
    dir: PathBuf,
    workers: Mutex<Vec<Worker>>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Preallocates segments in the background, as a thread or a task.
pub struct Preparer {
    shared: Arc<Shared>,
}

/// A log whose background threads haven't been started. The caller drives the writer and the preparer.
pub struct Parts {
    /// The handle.
    pub wal: Wal,
    /// Call [`Writer::step`] whenever a call has been queued.
    pub writer: Writer,
    /// Call [`Preparer::step`] periodically. If no segment is ready, the writer allocates one itself.
    pub preparer: Preparer,
}

impl Preparer {
    /// Preallocates the next segment if necessary, and deletes surplus retired segments.
    pub fn step(&self) {
        // A poisoned log writes nothing, not even a spare segment.
        if self.shared.failed().is_some() {
            return;
        }
        let was_lacking = self.shared.pool.is_out_of_space();
        match self.shared.pool.fill() {
            Err(error) => self.shared.fail(error.into()),
            Ok(()) if was_lacking && !self.shared.pool.is_out_of_space() => {
                tracing::info!("disk space is available again; log writes resume");
                self.shared.has_room_again();
            }
            Ok(()) => {}
        }
    }

    /// Waits asynchronously until there is work to do.
    pub async fn due(&self) {
        let pool = &self.shared.pool;
        let due = pool.wake_task.notified();
        if !pool.is_out_of_space() {
            due.await;
        } else if tokio::time::timeout(WAL_ROOM_AGAIN, due).await.is_err() {
            pool.retry();
        }
    }

    fn run(&self) {
        while self.shared.pool.wait() {
            self.step();
        }
    }

    async fn run_as_task(self) {
        while let Some(is_due) = self.shared.pool.take_due() {
            match is_due {
                true => self.step(),
                false => self.due().await,
            }
        }
    }
}

impl Wal {
    /// Creates a log in `dir`, and the directory if it is missing. The log is durable when this returns.
    ///
    /// # Errors
    /// [`WalError::AlreadyCreated`] if a log exists, or a disk error.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path, identity: Identity, options: &Options) -> Result<Self, WalError> {
        Self::create_parts(disk, dir, identity, options)?.start()
    }

    /// [`Wal::create`] without threads.
    ///
    /// # Errors
    /// Those of [`Wal::create`].
    pub fn create_parts(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: &Options,
    ) -> Result<Parts, WalError> {
        disk.create_dir_all(dir)?;
        let survey = recovery::survey(&*disk, dir, &identity, Mode::ReadWrite)?;
        if !survey.used.is_empty() {
            return Err(WalError::AlreadyCreated(dir.to_owned()));
        }
        recovery::remove_all(&*disk, dir, &survey.unused)?;
        let pool = SegmentPool::new(disk, dir, options, 1, None);
        let repeated = CarriedOver::default();
        let segment = Arc::new(begin_segment(pool.take_now(options.first_segment_bytes)?, identity, 0, 0, &repeated)?);
        let end = super::segment::HEADER_BYTES as u64;
        let mut map = Map::default();
        map.begin(segment.clone(), end);
        let shared = Arc::new(Shared::new(map, pool, Default::default()));
        let mut writer = Writer::new(shared.clone(), identity, segment, end, repeated, true);
        writer.measure(options.measured.clone());
        // Write a seal frame at once, so that a lost header counts as damage and not as a log that was never created.
        writer.seal();
        if let Some(error) = shared.failed() {
            return Err(error);
        }
        Ok(Parts::new(shared, dir, writer))
    }

    /// Opens and recovers the log in `dir`. Reads the headers, the footers and the newest segment, makes what it found
    /// durable, and removes a torn tail.
    ///
    /// # Errors
    /// [`WalError::NotCreated`] if there is no log, [`WalError::Identity`] if it belongs to another node,
    /// [`WalError::Damaged`] if it is corrupt, or a disk error.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: &Options,
    ) -> Result<(Self, Recovered), WalError> {
        let (parts, recovered) = Self::open_parts(disk, dir, identity, options)?;
        Ok((parts.start()?, recovered))
    }

    /// [`Wal::open`] without threads.
    ///
    /// # Errors
    /// Those of [`Wal::open`].
    pub fn open_parts(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: &Options,
    ) -> Result<(Parts, Recovered), WalError> {
        let survey = recovery::survey(&*disk, dir, &identity, Mode::ReadWrite)?;
        if survey.used.is_empty() {
            return Err(WalError::NotCreated(dir.to_owned()));
        }
        // A crashed process may have left directory entries that are only in the page cache.
        disk.sync_dir(dir)?;
        let (mut replay, mut newest) = recovery::replay(&*disk, dir, survey.used, RecoveryMode::Repair)?;
        if newest.sealed {
            newest.torn = recovery::torn_beginning(&*disk, dir, &survey.unused)?;
        }
        recovery::remove_all(&*disk, dir, &survey.before)?;
        let recovered = recovered(&replay, &newest, identity);
        let sequence = newest.segment.header.sequence + 1;
        let spare = keep_spare(&*disk, dir, survey.unused, sequence, options.segment_bytes)?;
        let pool = SegmentPool::new(disk, dir, options, sequence, spare);
        pool.retire(replay.map.retire());
        let marked = replay.repeated.marks.keys().copied().collect();
        let shared = Arc::new(Shared::new(replay.map, pool, marked));
        let Newest { segment, end, sealed, ends_in_seal, .. } = newest;
        let mut writer = Writer::new(shared.clone(), identity, segment, end, replay.repeated, !ends_in_seal && !sealed);
        writer.measure(options.measured.clone());
        if sealed {
            // The previous process died after writing the footer and before starting the next segment.
            let spare = shared.pool.take_now(0)?;
            writer.begin(spare)?;
        }
        Ok((Parts::new(shared, dir, writer), recovered))
    }

    /// The identity in the newest segment in `dir`, or `None` if there is no log.
    ///
    /// # Errors
    /// A disk error.
    pub fn identity(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, WalError> {
        recovery::identity(disk, dir)
    }

    /// Queues entries for appending, and returns without waiting. Their indexes must continue the log without gaps.
    ///
    /// The writer's thread calls `done` once they are durable or have failed, so `done` must not block. If the call is
    /// rejected, `done` is called before this returns.
    pub fn append(&self, entries: Vec<WalEntry>, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        self.owner.shared.submit(Work::Append(entries), Box::new(done));
    }

    /// Waits until the write queue has space. This is backpressure for callers that can't handle [`WalError::Full`].
    ///
    /// # Errors
    /// The error that poisoned the log, or [`WalError::Closed`].
    pub async fn room(&self) -> Result<(), WalError> {
        self.owner.shared.room().await
    }

    /// If the disk has no space for the next segment, the bytes of entries that still fit in the current one, less a
    /// reserve for votes and membership changes. Otherwise `None`. An append that doesn't fit waits for free space.
    pub fn last_room(&self) -> Option<u64> {
        self.owner.shared.last_room()
    }

    /// Saves the vote, and returns once it's durable.
    ///
    /// # Errors
    /// The error that kept the vote from becoming durable.
    pub async fn save_vote(&self, vote: Bytes) -> Result<(), WalError> {
        let (done, told) = oneshot::channel();
        self.save_vote_then(vote, |saved| {
            // The caller may have stopped waiting.
            let _ = done.send(saved);
        });
        told.await.unwrap_or(Err(WalError::Closed))
    }

    /// Saves the vote, and calls `done` as [`Wal::append`] does.
    pub fn save_vote_then(&self, vote: Bytes, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        self.owner.shared.submit(Work::Vote(vote), Box::new(done));
    }

    /// Discards every entry after `last_kept`, or all entries for `None`. The purge point doesn't move. Calls `done` as
    /// [`Wal::append`] does.
    pub fn truncate_after(&self, last_kept: Option<u64>, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        let from = last_kept.map_or(0, |index| index + 1);
        self.owner.shared.submit(Work::Truncate(from), Box::new(done));
    }

    /// Drops the entries up to `purged`, and recycles segments that hold nothing else. If that is past the end of the
    /// log, the log continues after it. Calls `done` as [`Wal::append`] does, but the caller need not wait for that.
    pub fn purge(&self, purged: Purged, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        self.owner.shared.submit(Work::Purge(purged), Box::new(done));
    }

    /// Records what a peer has acknowledged, replacing its previous mark. Calls `done` as [`Wal::append`] does.
    pub fn note_peer(&self, mark: PeerMark, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        self.owner.shared.submit(Work::Mark(mark), Box::new(done));
    }

    /// Deletes the mark of a peer that has been removed from the cluster.
    pub fn forget_peer(&self, node_id: NodeId, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        self.owner.shared.submit(Work::Forget(node_id), Box::new(done));
    }

    /// Starts a new segment, so that a purge can free everything written so far. Does nothing if the disk has no space
    /// for one. Calls `done` as [`Wal::append`] does.
    pub fn roll(&self, done: impl FnOnce(Result<(), WalError>) + Send + 'static) {
        self.owner.shared.submit(Work::Roll, Box::new(done));
    }

    /// The first index of the newest segment.
    pub fn newest_first(&self) -> u64 {
        self.owner.shared.map.read().newest_first()
    }

    /// Overwrites retired segments with zeros and deletes them. Segments that are retired later are erased too, until
    /// [`Wal::reuse_freed`] is called. Blocks on the disk.
    ///
    /// # Errors
    /// A disk error, which stops the log.
    pub fn erase_freed(&self) -> Result<(), WalError> {
        self.owner.shared.pool.erase().map_err(|error| {
            self.owner.shared.fail(error.into());
            self.owner.shared.failed().unwrap_or(WalError::Closed)
        })
    }

    /// Keeps the segments written so far from being recycled, so that purging them removes their contents from the
    /// directory. Blocks on the disk.
    ///
    /// # Errors
    /// A disk error, which stops the log.
    pub fn exclude_from_recycling(&self) -> Result<(), WalError> {
        self.owner.shared.pool.exclude_from_recycling().map_err(|error| {
            self.owner.shared.fail(error.into());
            self.owner.shared.failed().unwrap_or(WalError::Closed)
        })
    }

    /// Approximate size of the entries from this index on.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.owner.shared.map.read().bytes_from(index)
    }

    /// Ends [`Wal::erase_freed`]: retired segments are recycled again.
    pub fn reuse_freed(&self) {
        self.owner.shared.pool.reuse();
    }

    /// Reads the durable entries of `range`. Stops early at the end of the log or at `bytes_max` of payload, but
    /// returns at least one entry. Blocks on the disk.
    ///
    /// # Errors
    /// [`WalError::NotThere`] if the log lacks the first entry, [`WalError::Damaged`] if an entry is corrupt, or a disk
    /// error.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<WalEntry>, WalError> {
        super::read::read(&self.owner.shared.map, range, bytes_max)
    }

    /// The indexes of the durable entries.
    pub fn bounds(&self) -> Range<u64> {
        let bounds = self.owner.shared.map.read().bounds;
        bounds.first..bounds.next
    }

    /// The number of segments in use.
    pub fn segments(&self) -> usize {
        self.owner.shared.map.read().segments()
    }

    /// The term of a durable entry, or `None` if the log doesn't have it.
    pub fn term(&self, index: u64) -> Option<u64> {
        self.owner.shared.map.read().term(index)
    }

    /// Reads every durable byte, segment by segment, and reports what is damaged.
    pub fn scrub(&self) -> Scrub {
        Scrub::new(self.owner.shared.map.read().extracts())
    }

    /// Why the log has stopped accepting calls, if it has.
    pub fn stopped(&self) -> Option<WalError> {
        self.owner.shared.stopped()
    }

    /// The log's directory.
    pub fn dir(&self) -> &Path {
        &self.owner.dir
    }

    /// Where the synced frames of the newest segment end.
    #[cfg(test)]
    pub(super) fn end(&self) -> u64 {
        self.owner.shared.map.read().extracts().last().map_or(0, |newest| newest.end)
    }

    /// Stops accepting calls, finishes the queued ones, and blocks until the threads have exited. Must not be called
    /// from a `done` callback.
    pub fn close(&self) {
        for worker in self.begin_end() {
            // A writer that panicked has already failed all its calls, when it was dropped.
            worker.join();
        }
    }

    /// The asynchronous form of [`Wal::close`].
    pub async fn closed(&self) {
        for worker in self.begin_end() {
            worker.ended().await;
        }
    }

    /// Stops the log at once, without writing the queued calls. They and all later ones fail with [`WalError::Closed`],
    /// even if a disk error follows.
    pub fn abandon(&self) {
        self.owner.shared.fail(WalError::Closed);
    }

    fn begin_end(&self) -> Vec<Worker> {
        self.owner.shared.close();
        std::mem::take(&mut *self.owner.workers.lock())
    }
}

impl Parts {
    fn new(shared: Arc<Shared>, dir: &Path, writer: Writer) -> Self {
        let owner = Owner { shared: shared.clone(), dir: dir.to_owned(), workers: Mutex::new(Vec::new()) };
        Self { wal: Wal { owner: Arc::new(owner) }, writer, preparer: Preparer { shared } }
    }

    /// Gives the writer and the preparer a thread each; in a simulation, a task.
    ///
    /// # Errors
    /// If the operating system can't start a thread.
    pub fn start(self) -> Result<Wal, WalError> {
        let Self { wal, writer, preparer } = self;
        let fail = |e| WalError::from(DiskError::new(Call::Open, wal.dir(), e));
        // `Worker::begin` runs either the thread's closure or the task, so both need access to the value.
        let (writer, preparer) = (Arc::new(Mutex::new(Some(writer))), Arc::new(Mutex::new(Some(preparer))));
        let (by_task, dir) = (Arc::clone(&writer), wal.dir().to_owned());
        let writing =
            Worker::begin("wal-writer", move || writer.lock().take().into_iter().for_each(Writer::run), async move {
                let writer = by_task.lock().take();
                if let Some(writer) = writer {
                    writer.run_as_task(&dir).await;
                }
            });
        let by_task = Arc::clone(&preparer);
        let preparing =
            Worker::begin("wal-preparer", move || preparer.lock().take().iter().for_each(Preparer::run), async move {
                let preparer = by_task.lock().take();
                if let Some(preparer) = preparer {
                    preparer.run_as_task().await;
                }
            });
        wal.owner.workers.lock().extend([writing.map_err(fail)?, preparing.map_err(fail)?]);
        Ok(wal)
    }
}

pub(super) fn recovered(replay: &Replay, newest: &Newest, identity: Identity) -> Recovered {
    let bounds = replay.map.bounds;
    Recovered {
        vote: replay.repeated.vote.clone(),
        purged: replay.repeated.purged.clone(),
        first: bounds.first,
        next: bounds.next,
        last_term: replay.map.last_term(),
        peer_marks: replay.repeated.marks.values().cloned().collect(),
        identity,
        torn: newest.torn.clone(),
    }
}

/// Keeps the file that was prepared as the next segment if it is a recycled one, and removes the other unused files. A
/// zero-filled file is not trusted: the previous process may have died because its sync failed, and the page cache
/// would still show the zeros.
fn keep_spare(
    disk: &dyn Disk,
    dir: &Path,
    mut unused: Vec<Candidate>,
    sequence: u64,
    segment_bytes: u64,
) -> Result<Option<Spare>, WalError> {
    let fits = |candidate: &Candidate| {
        candidate.sequence == sequence && candidate.bytes == segment_bytes && candidate.recycled_from().is_some()
    };
    let kept = unused.iter().position(fits).map(|at| unused.remove(at));
    recovery::remove_all(disk, dir, &unused)?;
    Ok(kept.map(|candidate| Spare {
        recycled_from: candidate.recycled_from().unwrap_or_default(),
        file: candidate.file,
        sequence,
        bytes: segment_bytes,
    }))
}
