//! The log's single writer, with group commit: it writes and syncs all queued calls as one batch, and acknowledges them
//! in order.
//!
//! [`Writer::step`] does the pending work and returns what to wait for. It needs no thread, and reads the clock only
//! for metrics, so a thread can drive it in production and a task in the simulation.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;
use semel_core::{
    id::{DiskId, NodeId},
    limits::{
        WAL_BATCH_BYTES_MAX, WAL_CALL_SOON, WAL_GATHERED_BYTES_MAX, WAL_POINT_BYTES, WAL_ROOM_AGAIN, WAL_SEAL_AFTER,
    },
    planted,
};
use semel_runtime::blocking_pool;

use super::{
    Measured, Purged, WalEntry,
    error::WalError,
    frame::{Frame, Kind, PeerMark, frame_bytes},
    queue::{Done, Request, Shared, Work},
    segment::{HEADER_BYTES, Header, Identity, Segment, footer_bytes},
    segment_pool::Spare,
};

/// What to wait for before the next [`Writer::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Don't wait: there may be more to do.
    Again,
    /// Wait for a call for up to [`WAL_SEAL_AFTER`](semel_core::limits::WAL_SEAL_AFTER). If none arrives, call
    /// [`Writer::seal`].
    SealDue,
    /// Wait for a call.
    Idle,
    /// Wait until the disk has space for the next segment, or retry after a delay.
    NoRoom,
    /// Stop: the log is closed or poisoned.
    Stopped,
}

/// The state that is repeated at the start of every segment, so that it survives the recycling of older ones (W6).
#[derive(Default)]
pub(super) struct CarriedOver {
    pub(super) vote: Option<Bytes>,
    pub(super) purged: Option<Purged>,
    pub(super) marks: BTreeMap<NodeId, PeerMark>,
}

/// A change of the map, made once its frame is synced.
enum Change {
    Entry { index: u64, term: u64, offset: u64 },
    Truncate(u64),
    Purge { index: u64, term: u64 },
}

/// Writes the log. There is one for each log.
pub struct Writer {
    shared: Arc<Shared>,
    identity: Identity,
    segment: Arc<Segment>,
    /// Where the next write begins: the end of what is written and synced.
    at: u64,
    frames: Vec<u8>,
    changes: Vec<Change>,
    /// Taken from the queue, not yet in `frames`.
    waiting: VecDeque<Request>,
    /// The call whose frames are being encoded.
    current: Option<Done>,
    /// Calls whose frames are all encoded. The next flush acknowledges them.
    finished: Vec<Done>,
    repeated: CarriedOver,
    seal_due: bool,
    /// Upper bounds for the numbers of terms and points in the segment's footer, once `frames` is written.
    terms: usize,
    points: usize,
    last_term: u64,
    measured: Option<Measured>,
}

impl Writer {
    /// Continues `segment` at the offset `at`, up to which it must be synced.
    pub(super) fn new(
        shared: Arc<Shared>,
        identity: Identity,
        segment: Arc<Segment>,
        at: u64,
        repeated: CarriedOver,
        seal_due: bool,
    ) -> Self {
        let mut writer = Self {
            shared,
            identity,
            segment,
            at,
            frames: Vec::new(),
            changes: Vec::new(),
            waiting: VecDeque::new(),
            current: None,
            finished: Vec::new(),
            repeated,
            seal_due,
            terms: 0,
            points: 0,
            last_term: 0,
            measured: None,
        };
        writer.recount();
        writer
    }

    /// Sets the metrics that record its writes.
    pub(super) fn measure(&mut self, measured: Option<Measured>) {
        self.measured = measured;
    }

    /// Writes, syncs and acknowledges the queued calls.
    pub fn step(&mut self) -> Step {
        if self.shared.failed().is_some() {
            return Step::Stopped;
        }
        // Calls that were held back for lack of disk space go before newer ones (W2).
        let closed = match self.waiting.is_empty() {
            true => self.shared.take(WAL_BATCH_BYTES_MAX as u64, &mut self.waiting),
            false => self.shared.is_closed(),
        };
        if !self.waiting.is_empty() {
            return match self.write_waiting() {
                Ok(true) => Step::Again,
                Ok(false) if closed => self.settle(Err(WalError::Closed), Step::Stopped),
                Ok(false) => Step::NoRoom,
                Err(error) => self.settle(Err(error), Step::Stopped),
            };
        }
        match (closed, self.seal_due) {
            (true, _) => {
                self.seal();
                Step::Stopped
            }
            (false, true) => Step::SealDue,
            (false, false) => Step::Idle,
        }
    }

    /// Appends a seal frame, which proves that the last batch was synced. Damage to that batch then can't be mistaken
    /// for a torn tail.
    pub fn seal(&mut self) -> Step {
        if !self.seal_due || self.shared.failed().is_some() {
            return Step::Idle;
        }
        self.encode(Kind::Seal, 0, 0, &[]);
        let written = self.flush();
        self.seal_due = false;
        self.settle(written, Step::Idle)
    }

    /// Waits asynchronously for a call.
    pub async fn arrived(&self) {
        self.shared.arrived_task.notified().await;
    }

    /// Runs until the log is closed or poisoned: the thread's body.
    pub(super) fn run(mut self) {
        let mut come_soon = true;
        loop {
            match self.step() {
                Step::Again => {}
                Step::Idle => self.shared.wait(),
                Step::NoRoom => self.shared.wait_for_room(),
                Step::SealDue => {
                    let began = Instant::now();
                    let has_come = come_soon && self.shared.spin_for_work();
                    if !has_come && self.shared.wait_before_seal() {
                        self.seal();
                    }
                    come_soon = began.elapsed() < WAL_CALL_SOON;
                }
                Step::Stopped => return,
            }
        }
    }

    /// The asynchronous form of [`Writer::run`], for the log in `dir`.
    pub(super) async fn run_as_task(mut self, dir: &Path) {
        let shared = Arc::clone(&self.shared);
        loop {
            match self.step() {
                Step::Again => {}
                Step::Idle => shared.arrived_task.notified().await,
                Step::NoRoom => drop(tokio::time::timeout(WAL_ROOM_AGAIN, shared.arrived_task.notified()).await),
                Step::SealDue => {
                    if tokio::time::timeout(WAL_SEAL_AFTER, shared.arrived_task.notified()).await.is_err() {
                        self.seal();
                    }
                }
                Step::Stopped => return,
            }
            blocking_pool::pause(dir).await;
        }
    }

    fn settle(&mut self, written: Result<(), WalError>, then: Step) -> Step {
        match written {
            Ok(()) => then,
            Err(error) => {
                self.fail(error);
                Step::Stopped
            }
        }
    }

    /// Poisons the log: nothing more is written, and every pending call fails (W4).
    fn fail(&mut self, error: WalError) {
        self.shared.fail(error);
        let error = self.shared.failed().unwrap_or(WalError::Closed);
        let waiting = self.waiting.drain(..).map(|request| request.done);
        for done in self.finished.drain(..).chain(self.current.take()).chain(waiting) {
            done(Err(error.clone()));
        }
    }

    /// Returns whether all waiting calls were written. Those that found no disk space stay at the front of `waiting`.
    fn write_waiting(&mut self) -> Result<bool, WalError> {
        while let Some(Request { work, bytes, done }) = self.waiting.pop_front() {
            self.current = Some(done);
            if let Some(work) = self.write_work(work)? {
                if let Some(done) = self.current.take() {
                    self.waiting.push_front(Request { work, bytes, done });
                }
                self.flush()?;
                return Ok(false);
            }
            self.finished.extend(self.current.take());
            // Calls that have arrived in the meantime share this sync.
            if self.waiting.is_empty() && self.frames.len() < WAL_GATHERED_BYTES_MAX {
                self.shared.take(WAL_GATHERED_BYTES_MAX as u64, &mut self.waiting);
            }
        }
        self.flush()?;
        Ok(true)
    }

    /// Encodes one call. Returns the part of it for which the disk had no space.
    fn write_work(&mut self, work: Work) -> Result<Option<Work>, WalError> {
        match work {
            Work::Append(entries) => return self.write_entries(entries),
            Work::Vote(payload) => {
                if !self.make_room(payload.len())? {
                    return Ok(Some(Work::Vote(payload)));
                }
                self.encode(Kind::Vote, 0, 0, &payload);
                self.repeated.vote = Some(payload);
            }
            Work::Truncate(from) => {
                if !self.make_room(0)? {
                    return Ok(Some(Work::Truncate(from)));
                }
                self.encode(Kind::Truncate, from, 0, &[]);
                self.changes.push(Change::Truncate(from));
                self.points += 1;
                self.terms += 1;
            }
            Work::Purge(purged) => {
                if !self.make_room(purged.payload.len())? {
                    return Ok(Some(Work::Purge(purged)));
                }
                self.encode(Kind::Purge, purged.index, purged.term, &purged.payload);
                self.changes.push(Change::Purge { index: purged.index, term: purged.term });
                self.points += 1;
                self.terms += 1;
                if self.repeated.purged.as_ref().is_none_or(|last| last.index < purged.index) {
                    self.repeated.purged = Some(purged);
                }
            }
            Work::Mark(mark) => {
                let payload = mark.payload(false);
                if !self.make_room(payload.len())? {
                    return Ok(Some(Work::Mark(mark)));
                }
                let (index, term) = mark.position();
                self.encode(Kind::PeerMark, index, term, &payload);
                self.repeated.marks.insert(mark.node_id, mark);
            }
            Work::Roll => {
                self.flush()?;
                // A full disk is not an error here. The caller checks whether a new segment was started.
                self.roll(0)?;
            }
            Work::Forget(node_id) => {
                let gone = PeerMark { node_id, disk_id: DiskId::default(), vote: Bytes::new(), log: None };
                let payload = gone.payload(true);
                if !self.make_room(payload.len())? {
                    return Ok(Some(Work::Forget(node_id)));
                }
                self.encode(Kind::PeerMark, 0, 0, &payload);
                self.repeated.marks.remove(&node_id);
            }
        }
        Ok(None)
    }

    fn write_entries(&mut self, entries: Vec<WalEntry>) -> Result<Option<Work>, WalError> {
        let mut entries = entries.into_iter();
        while let Some(entry) = entries.next() {
            if !self.make_room(entry.payload.len())? {
                return Ok(Some(Work::Append(std::iter::once(entry).chain(entries).collect())));
            }
            let offset = self.encode(Kind::Entry, entry.index, entry.term, &entry.payload);
            self.changes.push(Change::Entry { index: entry.index, term: entry.term, offset });
            self.terms += usize::from(entry.term != self.last_term);
            self.last_term = entry.term;
        }
        Ok(None)
    }

    /// Makes room for a frame with this payload in the buffer and in the segment, leaving space for a seal frame and
    /// the footer. Returns false if that needs a new segment and the disk has no space for one.
    fn make_room(&mut self, payload: usize) -> Result<bool, WalError> {
        let bytes = frame_bytes(payload);
        let end = self.at + self.frames.len() as u64 + bytes + frame_bytes(0);
        let points = self.points + (self.frames.len() as u64 / WAL_POINT_BYTES) as usize + 2;
        let fits = end + footer_bytes(self.terms + 1, points) <= self.segment.bytes();
        if fits && self.frames.len() + bytes as usize <= WAL_BATCH_BYTES_MAX.max(bytes as usize) {
            return Ok(true);
        }
        self.flush()?;
        if fits {
            return Ok(true);
        }
        self.shared.pool.grow_beyond(self.segment.bytes());
        self.roll(bytes)
    }

    fn encode(&mut self, kind: Kind, index: u64, term: u64, payload: &[u8]) -> u64 {
        let offset = self.at + self.frames.len() as u64;
        let frame = Frame { kind, index, term, durable_upto: self.at, payload };
        frame.encode(self.segment.header.salt, &mut self.frames);
        offset
    }

    /// Writes and syncs the frames, publishes them to readers, and acknowledges the finished calls.
    fn flush(&mut self) -> Result<(), WalError> {
        if !self.frames.is_empty() {
            let began = self.measured.is_some().then(Instant::now);
            self.segment.file.write_at(&self.frames, self.at)?;
            if !planted!(SyncLeftToSeal) || self.finished.is_empty() {
                self.segment.file.sync_data()?;
            }
            self.at += self.frames.len() as u64;
            blocking_pool::taken_in(self.frames.len());
            if let (Some(measured), Some(began)) = (&self.measured, began) {
                measured.syncs.inc();
                measured.bytes.inc_by(self.frames.len() as u64);
                measured.seconds.observe(began.elapsed().as_secs_f64());
            }
            self.frames.clear();
            self.frames.shrink_to(WAL_BATCH_BYTES_MAX);
            self.seal_due = true;
            self.publish();
        }
        for done in self.finished.drain(..) {
            done(Ok(()));
        }
        Ok(())
    }

    fn publish(&mut self) {
        let retired = {
            let mut map = self.shared.map.write();
            for change in self.changes.drain(..) {
                match change {
                    Change::Entry { index, term, offset } => map.entry(index, term, offset),
                    Change::Truncate(from) => map.truncate(from),
                    Change::Purge { index, term } => map.purge(index, term),
                }
            }
            map.synced(self.at);
            map.retire()
        };
        self.shared.pool.retire(retired);
        self.recount();
    }

    fn recount(&mut self) {
        self.shared.left.store(self.segment.bytes().saturating_sub(self.at), Ordering::Release);
        let map = self.shared.map.read();
        (self.terms, self.points) = map.footer_counts();
        self.last_term = map.last_term();
    }

    /// Seals the segment and starts the next, which will fit a frame of `bytes`. Returns false if the disk has no space
    /// for it.
    fn roll(&mut self, bytes: u64) -> Result<bool, WalError> {
        let least = HEADER_BYTES as u64 + self.repeated.bytes() + bytes + frame_bytes(0) + footer_bytes(4, 4);
        // Get the next file first. With a sealed segment and no successor, the log couldn't even save a vote.
        let Some(spare) = self.shared.pool.take(least)? else { return Ok(false) };
        let footer = self.shared.map.read().footer().encode();
        let old = &self.segment;
        old.file.write_at(&footer, old.bytes() - footer.len() as u64)?;
        old.file.sync_data()?;
        self.begin(spare)?;
        Ok(true)
    }

    /// Starts the next segment. Its header and carried-over frames get their own sync, so any later frame proves them
    /// durable.
    pub(super) fn begin(&mut self, spare: Spare) -> Result<(), WalError> {
        let (first_index, previous_term) = {
            let map = self.shared.map.read();
            (map.bounds.next, map.last_term())
        };
        let head = self.repeated.bytes();
        let segment = begin_segment(spare, self.identity, first_index, previous_term, &self.repeated)?;
        (self.segment, self.at) = (Arc::new(segment), HEADER_BYTES as u64 + head);
        let retired = {
            let mut map = self.shared.map.write();
            map.begin(self.segment.clone(), self.at);
            map.retire()
        };
        self.shared.pool.retire(retired);
        self.seal_due = true;
        self.recount();
        Ok(())
    }
}

impl Drop for Writer {
    /// Fails all pending calls, also if the writer has panicked.
    fn drop(&mut self) {
        self.fail(WalError::Closed);
    }
}

/// Writes and syncs a segment's header and carried-over frames.
pub(super) fn begin_segment(
    spare: Spare,
    identity: Identity,
    first_index: u64,
    previous_term: u64,
    repeated: &CarriedOver,
) -> Result<Segment, WalError> {
    let header = Header {
        identity,
        sequence: spare.sequence,
        first_index,
        previous_term,
        salt: identity.salt(spare.sequence),
        recycled_from: spare.recycled_from,
        bytes: spare.bytes,
    };
    let mut bytes = header.encode();
    repeated.encode(header.salt, &mut bytes);
    spare.file.write_at(&bytes, 0)?;
    spare.file.sync_data()?;
    Ok(Segment { file: spare.file, header })
}

impl CarriedOver {
    /// The encoded size of the carried-over frames.
    pub(super) fn bytes(&self) -> u64 {
        let vote = self.vote.as_ref().map_or(0, |vote| frame_bytes(vote.len()));
        let purged = self.purged.as_ref().map_or(0, |purged| frame_bytes(purged.payload.len()));
        let marks: u64 = self.marks.values().map(|mark| frame_bytes(mark.payload(false).len())).sum();
        vote + purged + marks
    }

    fn encode(&self, salt: u32, out: &mut Vec<u8>) {
        let mut frame = |kind, index, term, payload: &[u8]| {
            Frame { kind, index, term, durable_upto: 0, payload }.encode(salt, out);
        };
        if let Some(vote) = &self.vote {
            frame(Kind::Vote, 0, 0, vote);
        }
        if let Some(purged) = &self.purged {
            frame(Kind::Purge, purged.index, purged.term, &purged.payload);
        }
        for mark in self.marks.values() {
            let (index, term) = mark.position();
            frame(Kind::PeerMark, index, term, &mark.payload(false));
        }
    }
}
