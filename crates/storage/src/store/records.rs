//! The node's shared handle to the replicated state. Entries are applied in memory, a background thread flushes the
//! changes to the engine, and snapshots are taken between flushes.
//!
//! # Invariants
//!
//! - S1. Every flush is one atomic batch as of one log id. It holds the latest values of all changed keys, the [`Mark`]
//!   (last applied entry and membership) and the globals. So after a crash, the engine holds exactly the state at its
//!   mark, and replaying the log from there restores the rest.
//! - S2. A snapshot's mark and content come from the same view of the engine, never from the live state.
//! - S3. A full overlay applies backpressure to proposals ([`Records::room`]). It never drops anything.
//! - S4. If the disk has no space, the flush is deferred and the overlay keeps its changes. The log has them too.
//! - S5. Nothing reaches the engine before the local log holds it durably. A node may apply a committed entry before
//!   its own disk has it, and an engine that is ahead of its log would look as if the log had been lost.

mod deferred_flush;
mod rewrite;

use std::{
    io,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use bincode::{Decode, Encode};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock, RwLockReadGuard};
use prometheus_client::metrics::{counter::Counter, histogram::Histogram};
use semel_core::{
    id::{Position, Tenant, Time},
    limits, planted,
};
use semel_records::{
    codec::{
        self, Entry,
        keys::{self, META_GLOBALS, StoreKey},
    },
    data::{Applied, Blob, Event, Globals, RecordRef, SinceList},
    rules::{State, admin::audit},
};
use semel_runtime::{blocking_pool, fatal};
use tokio::sync::Notify;

use super::{
    StoreError,
    dump::{self, DumpError},
    engine::{Batch, Engine, EngineError, EngineSnapshot, Row},
    layer::{Changes, Layer},
    overlay::Overlay,
};

/// The name of the meta key that holds the [`Mark`].
pub const META_MARK: &str = "mark";

/// The last applied log entry, and the membership at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Index of the last applied entry; 0 with term 0 before the first.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The leader that proposed it.
    pub node: u64,
    /// The last membership and its log id, as the consensus module encodes them.
    pub membership: Bytes,
}

/// The stored form of [`Mark`].
#[derive(Encode, Decode)]
struct StoredMark {
    index: u64,
    term: u64,
    node: u64,
    membership: Blob,
}

impl Mark {
    /// Encodes the mark as it is stored under [`META_MARK`].
    pub fn encode(&self) -> Bytes {
        let Self { index, term, node, membership } = self.clone();
        codec::encode(&StoredMark { index, term, node, membership: Blob(membership) })
    }

    fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        let StoredMark { index, term, node, membership } = codec::decode(bytes)?;
        Ok(Self { index, term, node, membership: membership.0 })
    }
}

/// A state as of one log id, to be written into a snapshot.
pub struct View {
    /// The last log entry that it includes.
    pub mark: Mark,
    /// Its globals: position, cluster time, cluster id and lineage id.
    pub globals: Globals,
    /// Its keys and values.
    pub rows: Box<dyn EngineSnapshot>,
}

/// A factory of engines: opens the current one, and creates empty ones to load snapshots into.
pub trait OpenEngine: Send + Sync + 'static {
    /// The engine that is in use.
    ///
    /// # Errors
    /// When it is damaged, in use or can't be opened.
    fn open(&self) -> Result<Arc<dyn Engine>, EngineError>;

    /// Creates an empty engine, which replaces the current one once it is loaded ([`OpenEngine::adopt`]).
    ///
    /// # Errors
    /// If it can't be created.
    fn fresh(&self) -> Result<Arc<dyn Engine>, EngineError>;

    /// Makes the engine that [`OpenEngine::fresh`] last created the current one.
    ///
    /// # Errors
    /// If the switch can't be made durable.
    fn adopt(&self) -> Result<(), EngineError>;

    /// Whether files of a replaced engine may still exist. They are deleted when its last reader ends.
    fn keeps_others(&self) -> bool {
        false
    }
}

/// Is notified of the changes that each entry makes. It is called with the state locked, so it must return quickly.
pub trait Listener: Send + Sync {
    /// Called after an entry with the records whose heads were written, the events with their positions, and the new
    /// state.
    fn applied(&self, touched: Vec<RecordRef>, events: Vec<(Position, Event)>, state: &Overlay);

    /// Called with the entry itself, before [`Listener::applied`].
    fn logged(&self, entry: &Entry);

    /// Called when a snapshot has replaced the whole state.
    fn replaced(&self, _state: &Overlay) {}
}

/// Receives every entry with its answers, so that it can apply the entry elsewhere and compare. It is called with the
/// state locked, so it must return quickly.
pub trait Observer: Send + Sync {
    /// Called with the entry, the answers to its commands, and the position after it.
    fn applied(&self, entry: &Entry, answers: &[Applied], position: Position);
}

struct Inner {
    overlay: Overlay,
    mark: Mark,
}

/// The replicated state of this node.
pub struct Records {
    inner: RwLock<Inner>,
    /// Serializes flushes, the start of snapshots, and snapshot installs.
    boundary: Mutex<()>,
    wanted: Mutex<Wanted>,
    wake: Condvar,
    /// The equivalent of `wake` for a flusher that runs as a task.
    wake_task: Notify,
    room: Notify,
    listener: OnceLock<Arc<dyn Listener>>,
    observer: OnceLock<Arc<dyn Observer>>,
    measured: OnceLock<Measured>,
    /// A flush that was begun and has not reached the engine.
    unfinished: Mutex<Option<Unfinished>>,
    /// How far the log is durable.
    durable: RwLock<Option<Durable>>,
    space_guard: OnceLock<deferred_flush::SpaceGuard>,
    is_flush_deferred: AtomicBool,
    /// Whether the engine has failed on a full disk. It takes no more writes, and is replaced once there is space.
    is_spent: AtomicBool,
    has_changed: AtomicBool,
}

/// Returns the first index that the log is not known to hold durably.
pub type Durable = Arc<dyn Fn() -> u64 + Send + Sync>;

/// What a flush writes: a frozen layer, and the globals, tenants and mark as of the same moment.
struct Unfinished {
    layer: Arc<Layer>,
    small: Changes,
    /// One above the last log index that it includes, or 0 if nothing was applied.
    end: u64,
}

/// Metrics of flushes. Clones share them.
#[derive(Clone, Debug)]
pub struct Measured {
    /// Batches given to the engine.
    pub flushes: Counter,
    /// The duration of a flush, in seconds.
    pub seconds: Histogram,
    /// The total number of rows in the batches that were given to the engine.
    pub rows: Counter,
}

#[derive(Default)]
struct Wanted {
    is_wanted: bool,
    is_over: bool,
    is_abandoned: bool,
}

/// Statistics of the overlay, for metrics.
#[derive(Clone, Copy, Debug)]
pub struct OverlayFigures {
    /// The approximate memory that unflushed changes take, in bytes.
    pub bytes: usize,
    /// The position of the last applied command.
    pub position: Position,
    /// The last applied time.
    pub time: Time,
}

impl Records {
    /// Opens the state that an engine holds.
    ///
    /// # Errors
    /// If the engine can't be read, or holds data that can't be decoded.
    pub fn open(engine: Arc<dyn Engine>) -> Result<Self, StoreError> {
        let mark = match engine.get(&StoreKey::Meta(META_MARK.into()).encode())? {
            Some(bytes) => Mark::decode(&bytes)?,
            None => Mark::default(),
        };
        Ok(Self {
            inner: RwLock::new(Inner { overlay: Overlay::open(engine)?, mark }),
            boundary: Mutex::new(()),
            wanted: Mutex::new(Wanted::default()),
            wake: Condvar::new(),
            wake_task: Notify::new(),
            room: Notify::new(),
            listener: OnceLock::new(),
            observer: OnceLock::new(),
            measured: OnceLock::new(),
            unfinished: Mutex::default(),
            durable: RwLock::default(),
            space_guard: OnceLock::new(),
            is_flush_deferred: AtomicBool::new(false),
            is_spent: AtomicBool::new(false),
            has_changed: AtomicBool::new(true),
        })
    }

    /// Registers the listener. Later calls are ignored.
    pub fn listen(&self, listener: Arc<dyn Listener>) {
        if self.listener.set(listener).is_ok() {
            self.inner.write().overlay.is_heard = true;
        }
    }

    /// Registers the observer. Later calls are ignored.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        let _ = self.observer.set(observer);
    }

    /// Makes flushes wait until the log holds their entries durably, according to `durable` (S5).
    pub fn follow(&self, durable: Durable) {
        *self.durable.write() = Some(durable);
    }

    /// How far the log is applied.
    pub fn mark(&self) -> Mark {
        self.inner.read().mark.clone()
    }

    /// Read-locks the state as of the last applied entry. Hold the lock briefly, because it blocks the state machine.
    pub fn read(&self) -> impl std::ops::Deref<Target = Overlay> + '_ {
        RwLockReadGuard::map(self.inner.read(), |inner| &inner.overlay)
    }

    /// Applies an entry. For a blank or membership entry, pass `None`, which only advances the mark.
    pub fn apply(&self, mark: Mark, entry: Option<&Entry>) -> Vec<Applied> {
        let mut inner = self.inner.write();
        let before = inner.overlay.active.bytes;
        let answers = entry.map_or_else(Vec::new, |entry| inner.overlay.apply(entry));
        blocking_pool::taken_in(inner.overlay.active.bytes.saturating_sub(before));
        inner.mark = mark;
        if let (Some(observer), Some(entry)) = (self.observer.get(), entry) {
            observer.applied(entry, &answers, inner.overlay.globals().position);
        }
        if inner.overlay.is_heard {
            let touched = std::mem::take(&mut inner.overlay.touched);
            let events = std::mem::take(&mut inner.overlay.events);
            if let Some(listener) = self.listener.get() {
                entry.into_iter().for_each(|entry| listener.logged(entry));
                listener.applied(touched, events, &inner.overlay);
            }
            inner.overlay.written.clear();
        }
        let is_due = inner.overlay.is_flush_due();
        drop(inner);
        if is_due {
            self.want_flush();
        }
        answers
    }

    /// Changes the state without a log entry. Only for a copy that is being restored.
    pub fn edit(&self, change: impl FnOnce(&mut Overlay)) {
        change(&mut self.inner.write().overlay);
    }

    /// Sets the metrics that record flushes. Later calls are ignored.
    pub fn measure(&self, measured: Measured) {
        let _ = self.measured.set(measured);
    }

    /// The earliest deadline, if it is due by `now`.
    pub fn due_by(&self, now: Time) -> Option<Time> {
        let inner = self.inner.read();
        let of_cluster = audit::cluster_due(inner.overlay.globals()).filter(|due| *due <= now);
        inner.overlay.due_by(now).into_iter().chain(of_cluster).min()
    }

    /// The time at which the tenant's oldest indeterminate record became so. The lock is released between the scan's
    /// chunks.
    pub fn oldest_indeterminate(&self, tenant: &Tenant) -> Option<Time> {
        let mut after = None;
        while self.read().counters(tenant, None).indeterminate > 0 {
            let stretch = self.read().since(tenant, SinceList::Indeterminate, after.as_ref(), 1);
            if let Some(((since, _), _)) = stretch.found.first() {
                return Some(*since);
            }
            after = Some(stretch.reached?);
        }
        None
    }

    /// Statistics of the overlay.
    pub fn figures(&self) -> OverlayFigures {
        let inner = self.inner.read();
        let globals = inner.overlay.globals();
        OverlayFigures { bytes: unflushed(&inner.overlay), position: globals.position, time: globals.time }
    }

    /// Whether the overlay is below its memory limit.
    pub fn has_room(&self) -> bool {
        unflushed(&self.inner.read().overlay) < limits::OVERLAY_BYTES_MAX
    }

    /// Waits until the overlay is below its memory limit.
    pub async fn room(&self) {
        while !self.has_room() {
            let notified = self.room.notified();
            self.want_flush();
            if self.has_room() {
                return;
            }
            notified.await;
        }
    }

    /// Bytes that the engine takes on the disk.
    ///
    /// # Errors
    /// If the size can't be determined.
    pub fn disk_bytes(&self) -> Result<u64, StoreError> {
        let engine = Arc::clone(&self.inner.read().overlay.engine);
        Ok(engine.disk_bytes()?)
    }

    /// Writes the changes since the last flush to the engine as one batch (S1). If the log doesn't hold them durably
    /// yet, the batch is left for a later flush (S5).
    ///
    /// # Errors
    /// If the engine can't be written, which is fatal.
    pub fn flush(&self) -> Result<(), StoreError> {
        let boundary = self.boundary.lock();
        let result = self.flush_at(&boundary);
        drop(boundary);
        result
    }

    fn flush_at(&self, _boundary: &parking_lot::MutexGuard<'_, ()>) -> Result<(), StoreError> {
        // Changes made after a pending flush began get their own batch, so that each batch is as of one log id (S1).
        while self.flush_once()? {}
        Ok(())
    }

    /// Completes the pending flush, or does a new one. Returns true if it completed a pending one, so that another is
    /// needed.
    fn flush_once(&self) -> Result<bool, StoreError> {
        let begun = self.unfinished.lock().take();
        let was_begun = begun.is_some();
        let flush = begun.unwrap_or_else(|| self.begin_flush());
        let is_durable = self.durable.read().as_ref().is_none_or(|durable| flush.end <= durable());
        if !is_durable {
            *self.unfinished.lock() = Some(flush);
            return Ok(false);
        }
        if let Err(error) = self.write(&flush) {
            *self.unfinished.lock() = Some(flush);
            return Err(error.into());
        }
        let flushed = self.inner.write().overlay.end_flush();
        self.room.notify_waiters();
        drop((flush, flushed));
        Ok(was_begun)
    }

    fn begin_flush(&self) -> Unfinished {
        let mut inner = self.inner.write();
        let is_any = !inner.mark.membership.is_empty();
        let (mark, end) = (inner.mark.encode(), if is_any { inner.mark.index + 1 } else { 0 });
        let (layer, mut small) = inner.overlay.start_flush();
        self.has_changed.fetch_or(!layer.is_empty(), Ordering::Relaxed);
        small.push((StoreKey::Meta(META_MARK.into()).encode(), Some(mark)));
        Unfinished { layer, small, end }
    }

    fn write(&self, Unfinished { layer, small, .. }: &Unfinished) -> Result<(), EngineError> {
        let engine = Arc::clone(&self.inner.read().overlay.engine);
        let began = Instant::now();
        let batch = layer.batch(small);
        let rows = batch.len() as u64;
        engine.write(batch)?;
        if let Some(measured) = self.measured.get() {
            measured.flushes.inc();
            measured.rows.inc_by(rows);
            measured.seconds.observe(began.elapsed().as_secs_f64());
        }
        Ok(())
    }

    /// Flushes, and returns a consistent view of the engine. Entries can be applied while it is read (S2).
    ///
    /// # Errors
    /// If the engine can't be read or written, or the disk has no space for the flush.
    pub fn snapshot(&self) -> Result<View, StoreError> {
        let boundary = self.boundary.lock();
        self.check_space()?;
        self.flush_at(&boundary)?;
        let engine = Arc::clone(&self.inner.read().overlay.engine);
        let rows = engine.snapshot()?;
        drop(boundary);
        let meta = |name: &str| rows.get(&StoreKey::Meta(name.into()).encode());
        let mark = meta(META_MARK)?.map_or_else(|| Ok(Mark::default()), |bytes| Mark::decode(&bytes))?;
        let globals = meta(META_GLOBALS)?.map_or_else(|| Ok(Globals::default()), |bytes| codec::decode(&bytes))?;
        Ok(View { mark, globals, rows })
    }

    /// Flushes, and writes the state as text, which is identical on every replica at that position. Returns the
    /// position.
    ///
    /// # Errors
    /// If the engine can't be read or written, or writing to `out` fails.
    pub fn dump(&self, out: &mut dyn io::Write) -> Result<Position, DumpError> {
        let View { globals, rows, .. } = self.snapshot()?;
        dump::write(globals.position, rows.into_scan()?, out)?;
        Ok(globals.position)
    }

    /// Keeps the current engine's files when it is replaced: they are moved into the directory `to` instead of deleted.
    pub fn keep_in(&self, to: &Path) {
        self.inner.read().overlay.engine.put_aside(to);
    }

    /// Replaces the state by a snapshot's rows, loaded into `engine`, which is empty.
    ///
    /// # Errors
    /// If the rows can't be read or the engine can't be written. The state is then unchanged.
    pub fn install(
        &self,
        engine: Arc<dyn Engine>,
        rows: &mut (dyn Iterator<Item = Result<Row, EngineError>> + Send),
    ) -> Result<(), StoreError> {
        let _boundary = self.boundary.lock();
        load(&*engine, rows)?;
        let loaded = Self::open(engine)?.inner.into_inner();
        let mut inner = self.inner.write();
        let is_heard = inner.overlay.is_heard;
        let old = std::mem::replace(&mut *inner, loaded);
        inner.overlay.is_heard = is_heard;
        if let Some(listener) = self.listener.get() {
            listener.replaced(&inner.overlay);
        }
        drop(inner);
        self.clear_deferred_flush();
        self.has_changed.store(true, Ordering::Relaxed);
        old.overlay.engine.retire();
        self.room.notify_waiters();
        Ok(())
    }

    fn want_flush(&self) {
        self.wanted.lock().is_wanted = true;
        self.wake.notify_one();
        self.wake_task.notify_one();
    }

    /// The body of the flusher's thread. Flushes by size and by age until [`Records::end_flusher`]. An engine error
    /// exits the process.
    pub fn run_flusher(&self) {
        loop {
            let pause = self.inner.read().overlay.engine.flush_at().age;
            let mut wanted = self.wanted.lock();
            if !wanted.is_wanted && !wanted.is_over {
                self.wake.wait_for(&mut wanted, pause);
            }
            drop(wanted);
            if self.flush_as_wanted() {
                return;
            }
        }
    }

    /// The asynchronous form of [`Records::run_flusher`].
    pub async fn run_flusher_as_task(&self) {
        loop {
            let pause = self.inner.read().overlay.engine.flush_at().age;
            // A timeout triggers a flush just as a notification does.
            let _ = tokio::time::timeout(pause, self.wake_task.notified()).await;
            if self.flush_as_wanted() {
                return;
            }
        }
    }

    /// One iteration of the flusher. Returns true if it was the last.
    fn flush_as_wanted(&self) -> bool {
        let mut wanted = self.wanted.lock();
        wanted.is_wanted = false;
        let is_over = wanted.is_over;
        drop(wanted);
        // Entries that change nothing still advance the mark. The last flush writes it, so that the next start replays
        // less.
        let is_moved = is_over && !self.inner.read().mark.membership.is_empty();
        if (is_moved || !self.is_flushed())
            && let Err(error) = self.flush_or_defer()
        {
            if !self.wanted.lock().is_abandoned {
                fatal::end(format!("the store can't be written: {}", crate::ErrorChain(&error)));
            }
            return true;
        }
        if is_over {
            let engine = Arc::clone(&self.inner.read().overlay.engine);
            engine.settle();
        }
        is_over
    }

    /// Resets the stop request before a flusher is started, since an earlier one may have ended.
    pub fn begin_flusher(&self) {
        self.wanted.lock().is_over = false;
    }

    /// Call this when the node is gone and its directory may be deleted. A failed flush then ends only the flusher, not
    /// the process.
    pub fn abandon(&self) {
        self.wanted.lock().is_abandoned = true;
    }

    /// Ends the flusher after a last flush.
    pub fn end_flusher(&self) {
        self.wanted.lock().is_over = true;
        self.wake.notify_one();
        self.wake_task.notify_one();
    }
}

/// Loads a snapshot's rows into an empty engine and opens the state in it.
///
/// # Errors
/// When rows can't be read or the engine can't be written.
pub fn loaded(
    engine: Arc<dyn Engine>,
    rows: &mut (dyn Iterator<Item = Result<Row, EngineError>> + Send),
) -> Result<Records, StoreError> {
    load(&*engine, rows)?;
    Records::open(engine)
}

/// Loads a snapshot's rows into an empty engine. The mark and the globals are written last, as one batch, so that their
/// absence reveals an interrupted load.
fn load(
    engine: &dyn Engine,
    rows: &mut (dyn Iterator<Item = Result<Row, EngineError>> + Send),
) -> Result<(), EngineError> {
    let names = [META_GLOBALS, META_MARK].map(|name| StoreKey::Meta(name.into()).encode());
    let mut finish = Vec::new();
    let mut others = std::iter::from_fn(|| {
        loop {
            match rows.next()? {
                Ok((key, value)) if names.iter().any(|name| *name == key[..]) => finish.push((key, value)),
                Ok((key, _)) if planted!(SnapshotWithoutRecount) && key.first() == Some(&keys::COUNTERS) => {}
                Ok((key, _)) if planted!(SnapshotWithoutDeadlines) && key.first() == Some(&keys::DEADLINES) => {}
                row => return Some(row),
            }
        }
    });
    // Only those two keys are held back. The few rows that sort after them, such as tokens, are loaded like any other.
    engine.load_sorted(&mut others, Batch::new())?;
    let mut batch = Batch::with_capacity(finish.len());
    for (key, value) in finish {
        batch.put(key, value);
    }
    engine.write(batch)
}

fn unflushed(overlay: &Overlay) -> usize {
    overlay.active.bytes + overlay.flushing.as_ref().map_or(0, |layer| layer.bytes)
}

#[cfg(test)]
mod tests;
