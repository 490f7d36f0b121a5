//! Segment pool: preallocates the next segment file, and recycles or deletes retired ones.
//!
//! Filling 64 MiB with zeros takes too long for an append to wait for, so a background thread stays one segment ahead.
//! Recycling a retired segment avoids the zeros: its blocks are already allocated, and the new salt invalidates its old
//! frames.
//!
//! This is the only place where the log meets a full disk, because appends go to blocks that are already allocated. A
//! segment that couldn't be allocated holds no data, so its file is removed and the allocation is retried later.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Condvar, Mutex};
use semel_core::limits::{WAL_RETIRED_MAX, WAL_ROOM_AGAIN};
use tokio::sync::Notify;

use super::{
    Options,
    segment::{HEADER_BYTES, Segment, file_name},
};
use crate::disk::{Call, Disk, DiskError, File, Mode};

/// A file that is ready to become the next segment. It and its name are synced, but it has no current header yet.
pub(super) struct Spare {
    pub(super) file: Arc<dyn File>,
    pub(super) sequence: u64,
    pub(super) bytes: u64,
    pub(super) recycled_from: u64,
}

struct Ready {
    sequence: u64,
    spare: Option<Spare>,
}

pub(super) struct SegmentPool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Size of the next segment to be made.
    segment_bytes: AtomicU64,
    segment_bytes_max: u64,
    /// Segments with a lower sequence are deleted instead of recycled.
    recycles_from: AtomicU64,
    /// Whether the last attempt to allocate a segment failed for lack of space.
    is_out_of_space: AtomicBool,
    /// Whether retired segments are zeroed and deleted instead of recycled.
    erases: AtomicBool,
    ready: Mutex<Ready>,
    retired: Mutex<VecDeque<Arc<Segment>>>,
    /// Whether the background thread has work to do, or should stop.
    due: Mutex<Due>,
    wake: Condvar,
    /// The equivalent of `wake` for an asynchronous task.
    pub(super) wake_task: Notify,
}

#[derive(Default)]
struct Due {
    work: bool,
    closed: bool,
}

impl SegmentPool {
    /// `sequence` is the next segment's number. `spare` is a file that is already prepared for it, if there is one.
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, options: &Options, sequence: u64, spare: Option<Spare>) -> Self {
        debug_assert!(spare.as_ref().is_none_or(|spare| spare.sequence == sequence));
        Self {
            disk,
            dir: dir.to_owned(),
            segment_bytes: AtomicU64::new(options.first_segment_bytes),
            segment_bytes_max: options.segment_bytes,
            recycles_from: AtomicU64::new(0),
            is_out_of_space: AtomicBool::new(false),
            erases: AtomicBool::new(false),
            ready: Mutex::new(Ready { sequence, spare }),
            retired: Mutex::new(VecDeque::new()),
            due: Mutex::new(Due { work: true, closed: false }),
            wake: Condvar::new(),
            wake_task: Notify::new(),
        }
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        self.segment_bytes.load(Ordering::Relaxed)
    }

    /// A segment of this size has filled: later ones are twice as large, up to the maximum.
    pub(super) fn grow_beyond(&self, bytes: u64) {
        self.segment_bytes.fetch_max((2 * bytes).min(self.segment_bytes_max), Ordering::Relaxed);
    }

    /// Whether the last attempt to allocate a segment failed for lack of space.
    pub(super) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Ordering::Acquire)
    }

    /// Takes the next segment's file, with at least `bytes_min` bytes. Waits for an allocation in progress, or
    /// allocates the file itself. Returns `None` if the disk has no space for it.
    pub(super) fn take(&self, bytes_min: u64) -> Result<Option<Spare>, DiskError> {
        let mut ready = self.ready.lock();
        let spare = match ready.spare.take() {
            Some(spare) => Some(spare),
            None => self.try_make(ready.sequence)?,
        };
        let spare = match spare {
            // A frame larger than a segment: this one segment grows.
            Some(spare) if spare.bytes < bytes_min => {
                self.or_lacking(ready.sequence, grown(spare, bytes_min.next_multiple_of(HEADER_BYTES as u64)))?
            }
            spare => spare,
        };
        if spare.is_some() {
            ready.sequence += 1;
        }
        drop(ready);
        self.wake();
        Ok(spare)
    }

    /// Like [`Self::take`], but a full disk is an error.
    pub(super) fn take_now(&self, bytes_min: u64) -> Result<Spare, DiskError> {
        let full = || DiskError::new(Call::ZeroFill, &self.dir, std::io::ErrorKind::StorageFull.into());
        self.take(bytes_min)?.ok_or_else(full)
    }

    /// Hands over fully purged segments, oldest first, to be recycled or deleted.
    pub(super) fn retire(&self, segments: Vec<Arc<Segment>>) {
        if !segments.is_empty() {
            self.retired.lock().extend(segments);
            self.wake();
        }
    }

    /// Preallocates the next segment, and deletes surplus retired segments.
    pub(super) fn fill(&self) -> Result<(), DiskError> {
        let mut has_removed = false;
        // Removing many segments takes seconds, during which the writer may need another spare.
        loop {
            let mut ready = self.ready.lock();
            if ready.spare.is_none() {
                ready.spare = self.try_make(ready.sequence)?;
            }
            drop(ready);
            match self.pop_retired_if(|oldest, count| count > WAL_RETIRED_MAX || !self.may_recycle(oldest)) {
                Some(excess) => self.discard(excess)?,
                None if has_removed => return self.disk.sync_dir(&self.dir),
                None => return Ok(()),
            }
            has_removed = true;
        }
    }

    fn may_recycle(&self, segment: &Segment) -> bool {
        !self.erases.load(Ordering::Acquire) && segment.header.sequence >= self.recycles_from.load(Ordering::Acquire)
    }

    /// Takes the oldest retired segment if `test` accepts it. `test` also gets the number of retired segments.
    fn pop_retired_if(&self, test: impl FnOnce(&Segment, usize) -> bool) -> Option<Arc<Segment>> {
        let mut retired = self.retired.lock();
        if test(retired.front()?, retired.len()) { retired.pop_front() } else { None }
    }

    /// Ensures that no later segment contains bytes of those written so far.
    pub(super) fn exclude_from_recycling(&self) -> Result<(), DiskError> {
        let ready = &mut *self.ready.lock();
        self.recycles_from.store(ready.sequence, Ordering::Release);
        if let Some(spare) = ready.spare.take_if(|spare| spare.recycled_from != 0) {
            self.disk.remove(spare.file.path())?;
        }
        if ready.spare.is_none() {
            ready.spare = self.try_make(ready.sequence)?;
        }
        self.wake();
        Ok(())
    }

    /// Zeroes and deletes all retired segments, including one that was recycled as the spare. Segments that are retired
    /// later are erased too.
    pub(super) fn erase(&self) -> Result<(), DiskError> {
        self.erases.store(true, Ordering::Release);
        let mut ready = self.ready.lock();
        if let Some(spare) = ready.spare.take_if(|spare| spare.recycled_from != 0) {
            overwrite(&*spare.file, spare.bytes)?;
            self.disk.remove(spare.file.path())?;
        }
        drop(ready);
        self.fill()
    }

    /// Ends [`Self::erase`]: retired segments are recycled again.
    pub(super) fn reuse(&self) {
        self.erases.store(false, Ordering::Release);
    }

    /// Deletes a segment, and zeroes it first in erase mode. If a reader still holds the file, it is only unlinked.
    fn discard(&self, segment: Arc<Segment>) -> Result<(), DiskError> {
        let path = segment.file.path().to_owned();
        if let Ok(segment) = Arc::try_unwrap(segment)
            && self.erases.load(Ordering::Acquire)
        {
            overwrite(&*segment.file, segment.bytes())?;
        }
        self.disk.remove(&path)
    }

    fn try_make(&self, sequence: u64) -> Result<Option<Spare>, DiskError> {
        self.or_lacking(sequence, self.make(sequence))
    }

    /// Turns a full-disk error into `None`, so that the allocation is retried later. A failed directory sync stays an
    /// error, because it may have lost other directory entries too.
    fn or_lacking(&self, sequence: u64, made: Result<Spare, DiskError>) -> Result<Option<Spare>, DiskError> {
        match made {
            Ok(spare) => {
                self.is_out_of_space.store(false, Ordering::Release);
                Ok(Some(spare))
            }
            Err(error) if error.is_full() && matches!(error.call, Call::Create | Call::ZeroFill | Call::Sync) => {
                if !self.is_out_of_space.swap(true, Ordering::AcqRel) {
                    tracing::error!(%error, "not enough disk space for the next log segment");
                }
                match self.disk.remove(&self.dir.join(file_name(sequence))) {
                    Err(error) if !error.is_not_found() => Err(error),
                    _ => Ok(None),
                }
            }
            Err(error) => Err(error),
        }
    }

    fn make(&self, sequence: u64) -> Result<Spare, DiskError> {
        let (path, bytes) = (self.dir.join(file_name(sequence)), self.segment_bytes());
        // A file that a reader still holds must keep its contents, so it is unlinked instead of recycled.
        let retired = self.pop_retired_if(|oldest, _| self.may_recycle(oldest));
        match retired.map(Arc::try_unwrap) {
            Some(Ok(segment)) if segment.bytes() == bytes => {
                return self.recycle(&segment, &path, sequence);
            }
            Some(Ok(segment)) => self.disk.remove(segment.file.path())?,
            Some(Err(shared)) => self.disk.remove(shared.file.path())?,
            None => {}
        }
        // Check first, so that an attempt that must fail doesn't take the last free space from other writers.
        if self.disk.free_bytes(&self.dir).is_ok_and(|free| free < bytes) {
            return Err(DiskError::new(Call::ZeroFill, &path, std::io::ErrorKind::StorageFull.into()));
        }
        let file = self.disk.open(&path, Mode::CreateNew)?;
        file.zero_fill(0, bytes)?;
        file.sync_data()?;
        self.disk.sync_dir(&self.dir)?;
        Ok(Spare { file, sequence, bytes, recycled_from: 0 })
    }

    fn recycle(&self, segment: &Segment, path: &Path, sequence: u64) -> Result<Spare, DiskError> {
        self.disk.rename(segment.file.path(), path)?;
        self.disk.sync_dir(&self.dir)?;
        let file = self.disk.open(path, Mode::ReadWrite)?;
        Ok(Spare { file, sequence, bytes: segment.bytes(), recycled_from: segment.header.sequence })
    }

    fn wake(&self) {
        self.due.lock().work = true;
        self.wake.notify_one();
        self.wake_task.notify_one();
    }

    pub(super) fn close(&self) {
        self.due.lock().closed = true;
        self.wake.notify_one();
        self.wake_task.notify_one();
    }

    /// Schedules another allocation attempt, since space may have been freed.
    pub(super) fn retry(&self) {
        self.due.lock().work = true;
    }

    /// Returns and clears the flag for pending work. Returns `None` once the pool is closed.
    pub(super) fn take_due(&self) -> Option<bool> {
        let mut due = self.due.lock();
        (!due.closed).then(|| std::mem::take(&mut due.work))
    }

    /// Waits until there is work to do. Returns false once the pool is closed.
    pub(super) fn wait(&self) -> bool {
        let mut due = self.due.lock();
        while !due.work && !due.closed {
            if !self.is_out_of_space() {
                self.wake.wait(&mut due);
            } else if self.wake.wait_for(&mut due, WAL_ROOM_AGAIN).timed_out() {
                break;
            }
        }
        due.work = false;
        !due.closed
    }
}

/// Overwrites a file with zeros. On a copy-on-write file system that needs free space. If there is none, this only logs
/// a warning, and the file is deleted as it is.
fn overwrite(file: &dyn File, bytes: u64) -> Result<(), DiskError> {
    match file.zero_fill(0, bytes).and_then(|()| file.sync_data()) {
        Err(error) if error.is_full() => {
            tracing::warn!(%error, "a segment of the log was not overwritten before it was removed");
            Ok(())
        }
        overwritten => overwritten,
    }
}

/// Extends a spare file with zeros.
fn grown(spare: Spare, bytes: u64) -> Result<Spare, DiskError> {
    spare.file.zero_fill(spare.bytes, bytes)?;
    spare.file.sync_data()?;
    Ok(Spare { bytes, ..spare })
}
