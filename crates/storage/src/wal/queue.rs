//! The bounded write queue, and the other state that the log's handles and its writer share.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use semel_core::{
    id::NodeId,
    limits::{
        WAL_PAYLOAD_BYTES_MAX, WAL_PEER_MARKS_MAX, WAL_QUEUE_BYTES_MAX, WAL_QUEUE_CALLS_MAX, WAL_REPEATED_BYTES_MAX,
        WAL_ROOM_AGAIN, WAL_ROOM_KEPT, WAL_SEAL_AFTER, WAL_SPINS_BEFORE_SLEEP,
    },
};
use tokio::sync::Notify;

use super::{
    Purged, WalEntry,
    error::WalError,
    frame::{PeerMark, frame_bytes},
    map::{Bounds, Map},
    segment_pool::SegmentPool,
};

/// A callback that is called once a call's frames are durable or have failed.
pub(super) type Done = Box<dyn FnOnce(Result<(), WalError>) + Send>;

pub(super) enum Work {
    Append(Vec<WalEntry>),
    Vote(Bytes),
    Truncate(u64),
    Purge(Purged),
    Mark(PeerMark),
    Forget(NodeId),
    /// Starts a new segment, if the disk has space for one.
    Roll,
}

pub(super) struct Request {
    pub(super) work: Work,
    pub(super) bytes: u64,
    pub(super) done: Done,
}

/// The queued calls, and the state against which new calls are validated.
struct Queue {
    requests: VecDeque<Request>,
    bytes: u64,
    /// The log's bounds once all queued calls are written.
    bounds: Bounds,
    marked: BTreeSet<NodeId>,
    closed: bool,
    failed: Option<WalError>,
}

/// Shared by the handles, the writer and the thread that prepares segments.
pub(super) struct Shared {
    queue: Mutex<Queue>,
    arrived: Condvar,
    pub(super) arrived_task: Notify,
    room: Notify,
    /// Whether `queue` has requests. It can be read without taking the lock.
    has_requests: AtomicBool,
    /// The bytes left in the current segment after the synced frames.
    pub(super) left: AtomicU64,
    /// The index. It has only synced entries.
    pub(super) map: RwLock<Map>,
    pub(super) pool: SegmentPool,
}

impl Shared {
    pub(super) fn new(map: Map, pool: SegmentPool, marked: BTreeSet<NodeId>) -> Self {
        let queue =
            Queue { requests: VecDeque::new(), bytes: 0, bounds: map.bounds, marked, closed: false, failed: None };
        Self {
            queue: Mutex::new(queue),
            arrived: Condvar::new(),
            arrived_task: Notify::new(),
            room: Notify::new(),
            has_requests: AtomicBool::new(false),
            left: AtomicU64::new(u64::MAX),
            map: RwLock::new(map),
            pool,
        }
    }

    /// Queues a call, or rejects it by calling `done` at once.
    pub(super) fn submit(&self, work: Work, done: Done) {
        let mut queue = self.queue.lock();
        let bytes = match queue.admit(&work) {
            Ok(bytes) => bytes,
            Err(error) => {
                drop(queue);
                return done(Err(error));
            }
        };
        queue.bytes += bytes;
        queue.requests.push_back(Request { work, bytes, done });
        // Only the first request needs to wake the writer, which takes the later ones with it.
        if queue.requests.len() == 1 {
            self.has_requests.store(true, Ordering::Release);
            drop(queue);
            self.arrived.notify_one();
            self.arrived_task.notify_one();
        }
    }

    /// Moves up to about `bytes_max` of requests into `into`, which must be empty. Returns whether the log is closed.
    pub(super) fn take(&self, bytes_max: u64, into: &mut VecDeque<Request>) -> bool {
        let mut queue = self.queue.lock();
        if queue.bytes <= bytes_max {
            std::mem::swap(&mut queue.requests, into);
            queue.bytes = 0;
        } else {
            let mut taken = 0;
            while taken < bytes_max
                && let Some(request) = queue.requests.pop_front()
            {
                taken += request.bytes;
                into.push_back(request);
            }
            queue.bytes -= taken;
        }
        self.has_requests.store(!queue.requests.is_empty(), Ordering::Release);
        let closed = queue.closed;
        drop(queue);
        if !into.is_empty() {
            self.room.notify_waiters();
        }
        closed
    }

    /// Waits until there is something to do.
    pub(super) fn wait(&self) {
        let mut queue = self.queue.lock();
        while queue.requests.is_empty() && !queue.closed && queue.failed.is_none() {
            self.arrived.wait(&mut queue);
        }
    }

    /// Waits until the disk may have space for the next segment.
    pub(super) fn wait_for_room(&self) {
        let mut queue = self.queue.lock();
        if !queue.closed && queue.failed.is_none() {
            self.arrived.wait_for(&mut queue, WAL_ROOM_AGAIN);
        }
    }

    /// Wakes a writer that is waiting for disk space.
    pub(super) fn has_room_again(&self) {
        self.arrived.notify_all();
        self.arrived_task.notify_one();
    }

    /// See [`Wal::last_room`](super::Wal::last_room).
    pub(super) fn last_room(&self) -> Option<u64> {
        self.pool.is_out_of_space().then(|| {
            let kept = self.pool.segment_bytes() / WAL_ROOM_KEPT;
            let waiting = self.queue.lock().bytes;
            self.left.load(Ordering::Acquire).saturating_sub(kept + waiting)
        })
    }

    /// Whether the log has been closed.
    pub(super) fn is_closed(&self) -> bool {
        self.queue.lock().closed
    }

    /// Spins briefly, and returns whether a call has arrived. That is cheaper than sleeping and being woken, which
    /// takes a good part of a sync's time. Each iteration yields the CPU to other threads.
    pub(super) fn spin_for_work(&self) -> bool {
        for _ in 0..WAL_SPINS_BEFORE_SLEEP {
            if self.has_requests.load(Ordering::Acquire) {
                return true;
            }
            std::thread::yield_now();
        }
        false
    }

    /// Waits for a call until a seal frame is due. Returns true if none has arrived.
    pub(super) fn wait_before_seal(&self) -> bool {
        let mut queue = self.queue.lock();
        if !queue.requests.is_empty() || queue.closed {
            return queue.requests.is_empty();
        }
        self.arrived.wait_for(&mut queue, WAL_SEAL_AFTER);
        queue.requests.is_empty()
    }

    /// Waits until the queue has space for another call.
    pub(super) async fn room(&self) -> Result<(), WalError> {
        loop {
            let notified = self.room.notified();
            {
                let queue = self.queue.lock();
                if let Some(error) = queue.stopped() {
                    return Err(error);
                }
                if !queue.is_full() {
                    return Ok(());
                }
            }
            notified.await;
        }
    }

    /// Poisons the log. Queued calls and all later ones fail with the first error.
    pub(super) fn fail(&self, error: WalError) {
        let (error, waiting) = {
            let mut queue = self.queue.lock();
            let error = queue.failed.get_or_insert(error).clone();
            queue.bytes = 0;
            (error, std::mem::take(&mut queue.requests))
        };
        self.arrived.notify_all();
        self.arrived_task.notify_one();
        self.room.notify_waiters();
        self.pool.close();
        for request in waiting {
            (request.done)(Err(error.clone()));
        }
    }

    /// Stops accepting calls. The writer finishes the queued ones.
    pub(super) fn close(&self) {
        self.queue.lock().closed = true;
        self.arrived.notify_all();
        self.arrived_task.notify_one();
        self.room.notify_waiters();
        self.pool.close();
    }

    /// Why the log has stopped accepting calls, if it has.
    pub(super) fn stopped(&self) -> Option<WalError> {
        self.queue.lock().stopped()
    }

    /// The error that poisoned the log.
    pub(super) fn failed(&self) -> Option<WalError> {
        self.queue.lock().failed.clone()
    }
}

impl Queue {
    fn stopped(&self) -> Option<WalError> {
        self.failed.clone().or_else(|| self.closed.then_some(WalError::Closed))
    }

    fn is_full(&self) -> bool {
        self.requests.len() >= WAL_QUEUE_CALLS_MAX || self.bytes >= WAL_QUEUE_BYTES_MAX
    }

    /// Validates a call, and applies it to `bounds` and `marked`. Returns its size in bytes.
    fn admit(&mut self, work: &Work) -> Result<u64, WalError> {
        if let Some(error) = self.stopped() {
            return Err(error);
        }
        if self.is_full() {
            return Err(WalError::Full);
        }
        match work {
            Work::Append(entries) => {
                let mut bounds = self.bounds;
                let mut bytes = 0;
                for entry in entries {
                    if !bounds.accepts(entry.index) {
                        return Err(WalError::Gap { expected: bounds.next, found: entry.index });
                    }
                    bounds.entry(entry.index);
                    bytes += sized(&entry.payload, WAL_PAYLOAD_BYTES_MAX)?;
                }
                self.bounds = bounds;
                Ok(bytes)
            }
            Work::Vote(payload) => sized(payload, WAL_REPEATED_BYTES_MAX),
            Work::Truncate(from) => {
                self.bounds.truncate(*from);
                Ok(frame_bytes(0))
            }
            Work::Purge(purged) => {
                let bytes = sized(&purged.payload, WAL_REPEATED_BYTES_MAX)?;
                self.bounds.purge(purged.index);
                Ok(bytes)
            }
            Work::Mark(mark) => {
                let bytes = sized(&mark.vote, WAL_REPEATED_BYTES_MAX)?;
                if self.marked.len() >= WAL_PEER_MARKS_MAX && !self.marked.contains(&mark.node_id) {
                    return Err(WalError::Full);
                }
                self.marked.insert(mark.node_id);
                Ok(bytes)
            }
            Work::Forget(node_id) => {
                self.marked.remove(node_id);
                Ok(frame_bytes(0))
            }
            Work::Roll => Ok(frame_bytes(0)),
        }
    }
}

fn sized(payload: &Bytes, bytes_max: usize) -> Result<u64, WalError> {
    if payload.len() > bytes_max {
        return Err(WalError::TooLarge { bytes: payload.len(), bytes_max });
    }
    Ok(frame_bytes(payload.len()))
}
