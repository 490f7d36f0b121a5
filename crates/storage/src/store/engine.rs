//! The storage engine interface: an ordered key-value store with atomic batches, range scans, and consistent read views
//! that don't stop writers.
//!
//! The engine is a rebuildable index. The log and the snapshot files are the source of truth, and a damaged engine is
//! deleted and loaded again from them. So an engine is never asked to fsync, and never determines how far the log may
//! be purged.
//!
//! # Invariants
//!
//! - E1. A batch is visible entirely or not at all, both to readers and after a crash.
//! - E2. If the process is killed, a prefix of the written batches survives. The state shows which batch was the last,
//!   because every batch sets `last_applied`.
//! - E3. A read view shows the state between two batches, whatever is written while it is read.
//! - E4. An error is fatal: nothing more is written, and the node stops.

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use semel_core::limits;

/// One row: a key and its value.
pub type Row = (Bytes, Bytes);

/// Rows in ascending key order. They are read lazily, so memory use doesn't grow with the range.
pub type Scan<'a, Value = Bytes> = Box<dyn Iterator<Item = Result<(Bytes, Value), EngineError>> + Send + 'a>;

/// An ordered key-value store under the state machine. See this module's invariants E1 to E4.
pub trait Engine: Send + Sync + 'static {
    /// The value stored under `key`.
    ///
    /// # Errors
    /// A read error, which is fatal (E4).
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// The rows in `range`, in key order.
    ///
    /// This is weaker than a read view. A key that no batch changes during the scan is returned exactly once. A key
    /// that a batch does change may be returned with its old or its new value. To merge a scan with newer values in
    /// memory, capture those first and start the scan second, so that they shadow anything the scan misses.
    ///
    /// # Errors
    /// A read error, which is fatal (E4). An error during the scan is its last item.
    fn scan(&self, range: &KeyRange) -> Result<Scan<'_>, EngineError>;

    /// Like [`Engine::scan`], but also yields tombstones, as keys without a value. Millions of them can precede the
    /// next live row, and this lets the reader pause among them. Which tombstones exist differs between replicas.
    ///
    /// # Errors
    /// As [`Engine::scan`].
    fn scan_with_removed(&self, range: &KeyRange) -> Result<Scan<'_, Option<Bytes>>, EngineError> {
        Ok(Box::new(self.scan(range)?.map(|row| row.map(|(key, value)| (key, Some(value))))))
    }

    /// Applies all of `batch` or nothing (E1).
    ///
    /// # Errors
    /// A write error, which is fatal (E4). After a restart, the batch is either wholly present or absent.
    fn write(&self, batch: Batch) -> Result<(), EngineError>;

    /// A consistent view of the current state (E3). Writes continue meanwhile. But an engine that must keep overwritten
    /// values in memory for the view blocks writers when that memory runs out. So read a view to its end or drop it,
    /// and never read it on the thread that writes.
    ///
    /// # Errors
    /// A read error, which is fatal (E4).
    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError>;

    /// Bulk-loads an empty engine with `rows`, which must ascend strictly, and then writes `finish` as one batch. Put
    /// the key that marks the state as complete (`last_applied`) into `finish`, so that its absence reveals an
    /// interrupted load. Returns the number of rows loaded, not counting `finish`.
    ///
    /// # Errors
    /// [`EngineError::NotEmpty`], [`EngineError::OutOfOrder`], the first error among `rows`, or a failed write.
    fn load_sorted(&self, rows: LoadRows<'_>, finish: Batch) -> Result<u64, EngineError>;

    /// Bytes this engine takes on the disk (in memory, for an engine without one).
    ///
    /// # Errors
    /// If the size can't be determined.
    fn disk_bytes(&self) -> Result<u64, EngineError>;

    /// The free disk space required before a batch of `bytes` is written. An engine that becomes unreadable after a
    /// failed write asks for a safety margin.
    fn room_for(&self, bytes: u64) -> u64 {
        bytes
    }

    /// The size and age at which the overlay should flush to this engine.
    fn flush_at(&self) -> FlushAt {
        FlushAt { bytes: limits::OVERLAY_FLUSH_BYTES, age: Duration::from_millis(limits::OVERLAY_FLUSH_MS) }
    }

    /// Called at a clean shutdown, to hand buffered writes to the operating system without waiting for the engine's
    /// last user. This only affects how much of the log the next start has to replay.
    fn settle(&self) {}

    /// Starts a full compaction in the background, which removes the values deleted or overwritten so far. The receiver
    /// fires when it is done, and is closed if it fails or lacks disk space. Returns `None` if the engine can't
    /// compact.
    fn compact(&self) -> Option<tokio::sync::oneshot::Receiver<()>> {
        None
    }

    /// Marks the engine as replaced. Its files are deleted once its last user, including views, is dropped.
    fn retire(&self);

    /// Like [`Engine::retire`], but moves the files into the directory `to`. Does nothing for an engine without files.
    fn put_aside(&self, to: &Path);
}

/// The thresholds at which the overlay is flushed, whichever is reached first.
#[derive(Clone, Copy, Debug)]
pub struct FlushAt {
    /// The memory that the unflushed changes take, in bytes.
    pub bytes: usize,
    /// The time since the last flush.
    pub age: Duration,
}

/// The input of [`Engine::load_sorted`]. An error, usually from a damaged source, ends it.
pub type LoadRows<'a> = &'a mut (dyn Iterator<Item = Result<Row, EngineError>> + Send);

/// A read view on an engine: the state between two batches (E3).
pub trait EngineSnapshot: Send {
    /// The value of `key` in this view. Call it before the scan, which consumes the view.
    ///
    /// # Errors
    /// A read error, which is fatal (E4).
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// All rows of this view, in key order. Dropping the scan ends the view.
    ///
    /// # Errors
    /// A read error, which is fatal (E4).
    fn into_scan(self: Box<Self>) -> Result<Scan<'static>, EngineError>;
}

/// The half-open key range `start..end`, or `start..` if there is no `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    start: Bytes,
    end: Option<Bytes>,
}

impl KeyRange {
    /// Every key.
    pub const fn all() -> Self {
        Self { start: Bytes::new(), end: None }
    }

    /// The keys in `start..end`. The range is empty unless `end` is above `start`.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { start: start.into(), end: Some(end.into()) }
    }

    /// The keys from `start` on.
    pub fn starting_at(start: impl Into<Bytes>) -> Self {
        Self { start: start.into(), end: None }
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start = prefix.into();
        // The end is the prefix with its last byte incremented, after dropping trailing 0xff bytes. A prefix of only
        // 0xff bytes has no end.
        let end = start.iter().rposition(|byte| *byte != u8::MAX).map(|last| {
            let mut end = start[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        });
        Self { start, end }
    }

    /// The rest of this range after `key`, for resuming a scan.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> Self {
        let start = successor(key);
        Self { start: start.max(self.start.clone()), end: self.end.clone() }
    }

    /// The first key that may be in this range.
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// The exclusive end of the range, if it has one.
    pub fn end(&self) -> Option<&Bytes> {
        self.end.as_ref()
    }

    /// Whether `key` lies in this range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_ref() && self.end.as_ref().is_none_or(|end| key < end.as_ref())
    }

    /// Whether the range contains no key. Check this before passing it to a `BTreeMap`, which panics on a reversed
    /// range.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// The smallest key above `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    Bytes::from(next)
}

/// Puts and deletes that are applied atomically. The keys must ascend strictly: engines write sorted input fastest, and
/// with a duplicate key the result would depend on the engine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    changes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with capacity for this many changes.
    pub fn with_capacity(changes: usize) -> Self {
        Self { changes: Vec::with_capacity(changes), bytes: 0 }
    }

    /// Sets `key` to `value`.
    ///
    /// # Panics
    /// When `key` is not above the last key of this batch.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.push(key.into(), Some(value.into()));
    }

    /// Removes `key`, whether it is there or not.
    ///
    /// # Panics
    /// When `key` is not above the last key of this batch.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.push(key.into(), None);
    }

    fn push(&mut self, key: Bytes, value: Option<Bytes>) {
        if let Some((last, _)) = self.changes.last() {
            assert!(*last < key, "the keys of a batch ascend strictly");
        }
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        self.changes.push((key, value));
    }

    /// The number of puts and deletes.
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The bytes of all keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The changes in key order: `Some` value for a put, `None` for a delete.
    pub fn changes(&self) -> impl ExactSizeIterator<Item = (&Bytes, Option<&Bytes>)> {
        self.changes.iter().map(|(key, value)| (key, value.as_ref()))
    }
}

impl From<Vec<(Bytes, Option<Bytes>)>> for Batch {
    /// Sorts the changes, which is faster if they are mostly in order.
    ///
    /// # Panics
    /// When a key comes twice.
    fn from(mut changes: Vec<(Bytes, Option<Bytes>)>) -> Self {
        changes.sort_by(|(one, _), (other, _)| one.cmp(other));
        assert!(changes.is_sorted_by(|(one, _), (next, _)| one < next), "the keys of a batch ascend strictly");
        let bytes = changes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum();
        Self { changes, bytes }
    }
}

impl IntoIterator for Batch {
    type Item = (Bytes, Option<Bytes>);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.changes.into_iter()
    }
}

/// Checks that rows being bulk-loaded ascend strictly. Some engines would otherwise write corrupt files.
pub(super) struct Ascending {
    last: Option<Bytes>,
}

impl Ascending {
    pub(super) const fn new() -> Self {
        Self { last: None }
    }

    pub(super) fn admit(&mut self, key: &Bytes) -> Result<(), EngineError> {
        if self.last.as_ref().is_some_and(|last| last >= key) {
            return Err(EngineError::OutOfOrder);
        }
        self.last = Some(key.clone());
        Ok(())
    }
}

/// Why an engine operation failed. Every error is fatal for its engine (E4).
#[derive(Clone, Debug, thiserror::Error)]
pub enum EngineError {
    /// The files could not be opened or are inconsistent. Delete them and build the engine again.
    #[error("the {engine} store is damaged: {reason}")]
    Damaged {
        /// The engine's name.
        engine: &'static str,
        /// The engine's error or panic message.
        reason: String,
    },
    /// Another process or handle has the files open. This is not damage, so nothing may be deleted.
    #[error("the {engine} store is in use by another process")]
    Locked {
        /// The engine's name.
        engine: &'static str,
    },
    /// A read failed.
    #[error("the {engine} store could not be read")]
    Read {
        /// The engine's name.
        engine: &'static str,
        /// The engine's error.
        #[source]
        source: EngineCause,
    },
    /// A write failed.
    #[error("the {engine} store could not be written")]
    Write {
        /// The engine's name.
        engine: &'static str,
        /// The engine's error.
        #[source]
        source: EngineCause,
    },
    /// An earlier write failed, so the engine accepts no more.
    #[error("the {engine} store stopped after a failed write")]
    Stopped {
        /// The engine's name.
        engine: &'static str,
    },
    /// A bulk load was attempted on an engine that isn't empty.
    #[error("rows can only be loaded into an empty store")]
    NotEmpty,
    /// Rows to be loaded did not come in strictly ascending order.
    #[error("the rows to load are not in strictly ascending order")]
    OutOfOrder,
    /// The source of rows to be loaded failed.
    #[error("the rows to load could not be read")]
    Source(#[source] EngineCause),
    /// The directory of the store could not be made, listed or emptied.
    #[error("the directory of the store could not be used")]
    Directory(#[source] EngineCause),
}

/// The engine-specific cause of an [`EngineError`]. It is reference-counted, so that every waiter can get a clone.
#[derive(Clone, Debug, thiserror::Error)]
#[error(transparent)]
pub struct EngineCause(Arc<dyn std::error::Error + Send + Sync>);

impl EngineCause {
    /// Wraps an engine-specific error.
    pub fn new(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self(Arc::new(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_holds_the_keys_with_that_prefix_and_no_others() {
        for (prefix, inside, outside) in [
            (&b"ab"[..], vec![&b"ab"[..], b"ab\0", b"ab\xff\xff"], vec![&b"aa\xff"[..], b"ac", b"b", b"a"]),
            (b"a\xff", vec![b"a\xff", b"a\xff\xff"], vec![b"a\xfe", b"b", b"b\0"]),
            (b"\xff\xff", vec![b"\xff\xff", b"\xff\xff\x01"], vec![b"\xff\xfe"]),
            (b"", vec![b"", b"\0", b"\xff"], vec![]),
        ] {
            let range = KeyRange::prefix(prefix);
            for key in inside {
                assert!(range.contains(key), "{key:?} under {prefix:?}");
            }
            for key in outside {
                assert!(!range.contains(key), "{key:?} not under {prefix:?}");
            }
        }
    }

    #[test]
    fn a_range_after_a_key_excludes_it_and_never_grows() {
        let range = KeyRange::new(&b"c"[..], &b"f"[..]);
        assert!(!range.after(b"d").contains(b"d"));
        assert!(range.after(b"d").contains(b"d\0"));
        assert_eq!(range.after(b"a"), range);
        assert!(range.after(b"f").is_empty());
    }

    #[test]
    #[should_panic(expected = "ascend strictly")]
    fn a_batch_refuses_one_key_twice() {
        let mut batch = Batch::new();
        batch.put(&b"a"[..], &b"1"[..]);
        batch.delete(&b"a"[..]);
    }
}
