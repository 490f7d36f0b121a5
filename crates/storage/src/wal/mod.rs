//! Write-ahead log: append-only segments with group commit.
//!
//! Raft's entries and votes are acknowledged only after `fdatasync` has returned for them. The log is a sequence of 64
//! MiB segment files, which are filled with zeros in advance so that a sync flushes no metadata. A single writer takes
//! all queued calls as one batch, writes and syncs it once, and acknowledges the calls in order. FORMAT.md in this
//! directory describes the bytes.
//!
//! # Terms
//!
//! - A *frame* is one checksummed record: an entry, a vote, a truncation and so on.
//! - A *seal frame* holds no data. An idle writer appends one to prove that its last batch was synced.
//! - A *sealed segment* is one that the writer has finished and given a footer.
//! - A *recycled* segment reuses the file of a purged one. Every frame carries its segment's *salt*, a number that
//!   differs with each reuse, which tells it from the stale frames in the file.
//! - A *torn tail* is a last write that a crash left incomplete. *Damage* is corruption of bytes that had been synced.
//!   The `recovery` module explains how they are told apart.
//!
//! # Invariants
//!
//! - W1 A call is acknowledged only after a sync that covers all its frames has returned.
//! - W2 Calls take effect and are acknowledged in the order in which they were made.
//! - W3 After a crash the log is a prefix of what was written, and that prefix includes everything acknowledged.
//! - W4 A failed write or sync poisons the log: every later call returns that error, and nothing is retried.
//! - W5 Damage before the last batch is never mistaken for a torn tail. In a last batch without a seal frame the two
//!   look the same. So recovery durably records the [`cut`] before it removes the tail, and the other members decide
//!   whether anything is missing.
//! - W6 The newest vote, purge and peer marks are repeated at the start of each segment, so that older segments can be
//!   deleted.
//! - W7 A stale frame in a recycled file is never accepted, because its salt differs.
//!
//! # Reading order
//!
//! `frame` and `segment` (encoding), `map` (the index of entries), `queue` and `writer` (appending), `segment_pool`
//! (preallocation), `segment_reader` and `recovery` (opening), then `read`, `scrub` and `inspect`. `verify` and `view`
//! read a stopped node's log without changing it.

pub mod cut;
mod error;
mod frame;
mod handle;
mod inspect;
mod map;
mod queue;
mod read;
mod recovery;
mod scrub;
mod segment;
mod segment_pool;
mod segment_reader;
#[cfg(test)]
mod tests;
mod verify;
mod view;
mod writer;

use std::path::PathBuf;

use bytes::Bytes;
pub use error::{Damage, Flaw, WalError};
pub use frame::{Kind, NoFrame, PeerMark};
pub use handle::{Parts, Preparer, Wal};
pub use inspect::inspect;
use prometheus_client::metrics::{counter::Counter, histogram::Histogram};
pub use scrub::{Scrub, Scrubbed};
pub use segment::Identity;
use semel_core::limits::{WAL_SEGMENT_BYTES_DEFAULT, WAL_SEGMENT_BYTES_MIN};
pub use verify::{Verified, verify};
pub use view::WalView;
pub use writer::{Step, Writer};

/// One log entry. The payload is opaque.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalEntry {
    /// Its index. Indexes are consecutive.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The encoded entry.
    pub payload: Bytes,
}

/// The purge point: entries up to it are no longer needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purged {
    /// The index of the last purged entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Opaque data that the caller gets back from recovery.
    pub payload: Bytes,
}

/// The log's segment sizes and metrics.
#[derive(Debug, Clone)]
pub struct Options {
    segment_bytes: u64,
    /// Segments double from this size up to `segment_bytes` as they fill.
    first_segment_bytes: u64,
    measured: Option<Measured>,
}

/// Metrics of the log's writes. Clones share them.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The number of batches synced.
    pub syncs: Counter,
    /// The time to write and sync a batch, in seconds.
    pub seconds: Histogram,
    /// Bytes written in batches.
    pub bytes: Counter,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: WAL_SEGMENT_BYTES_DEFAULT,
            first_segment_bytes: WAL_SEGMENT_BYTES_DEFAULT,
            measured: None,
        }
    }
}

impl Options {
    /// Options for segments of a fixed size.
    ///
    /// # Errors
    /// [`WalError::SegmentBytes`] if the size is below the minimum.
    pub fn new(segment_bytes: u64) -> Result<Self, WalError> {
        if segment_bytes < WAL_SEGMENT_BYTES_MIN {
            return Err(WalError::SegmentBytes { bytes: segment_bytes, bytes_min: WAL_SEGMENT_BYTES_MIN });
        }
        Ok(Self { segment_bytes, first_segment_bytes: segment_bytes, measured: None })
    }

    /// The value of a node's `wal_segment_bytes` that selects [`Options::growing`]. No configuration file can set it.
    pub const GROWING: u64 = 0;

    /// Segments that start at the minimum size and double up to the default as they fill, for `semel dev`.
    pub fn growing() -> Self {
        Self { first_segment_bytes: WAL_SEGMENT_BYTES_MIN, ..Self::default() }
    }

    /// Records metrics in `measured`.
    #[must_use]
    pub fn measured(self, measured: Measured) -> Self {
        Self { measured: Some(measured), ..self }
    }

    /// Segments so small that tests roll through many.
    #[cfg(any(test, feature = "test-util"))]
    pub fn small(segment_bytes: u64) -> Self {
        Self { segment_bytes, first_segment_bytes: segment_bytes, measured: None }
    }
}

/// An incomplete tail that recovery has removed. It may have been acknowledged (see W5).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub file: PathBuf,
    /// The byte offset at which the tail began.
    pub offset: u64,
    /// The number of bytes copied.
    pub bytes: u64,
    /// The number of valid frames after the first invalid one.
    pub frames: u64,
    /// Where it was copied to.
    pub copy: PathBuf,
}

/// What a log held when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The newest vote.
    pub vote: Option<Bytes>,
    /// The newest purge.
    pub purged: Option<Purged>,
    /// The index of the first entry, if `first < next`.
    pub first: u64,
    /// One above the last entry.
    pub next: u64,
    /// The term of the last entry, or of the last purged one; 0 if there was none.
    pub last_term: u64,
    /// What each peer has acknowledged, by node id.
    pub peer_marks: Vec<PeerMark>,
    /// The node, cluster and disk that the log belongs to.
    pub identity: Identity,
    /// The torn tail that recovery removed, if any.
    pub torn: Option<TornTail>,
}

impl Recovered {
    /// The index of the last entry, or `None` if the log is empty.
    pub fn last(&self) -> Option<u64> {
        (self.first < self.next).then(|| self.next - 1)
    }
}
