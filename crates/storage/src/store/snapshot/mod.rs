//! Snapshot files: the whole state as of one log entry, sorted and checksummed. Together with the log after that entry
//! they are the source of truth, from which the storage engine is rebuilt.
//!
//! - [`mod@format`] encodes and decodes the header, rows and footer, without I/O. `FORMAT.md` has the layout.
//! - [`read`] reads a file sequentially and verifies every byte.
//! - [`mod@write`] writes rows into a file.
//! - [`store`] tracks which files exist and are valid, and so how far the log may be purged. It builds files from an
//!   engine, receives them from a peer and loads them into an engine.
//! - [`scrub`] rereads files to find latent corruption, and [`inspect`] prints one.
//!
//! # Invariants
//!
//! - S1. A file gets its final name only after it has been synced, read back in full and verified. The name is synced
//!   too before the file is used. An unfinished file has a temporary name, and is deleted after a crash unless its
//!   transfer can be resumed.
//! - S2. The log is purged only up to the older of two verified files ([`store::SnapshotStore::older_verified_index`]),
//!   so that undetected corruption of one of them loses nothing.
//! - S3. The last good file is never deleted, and neither is a damaged one while there is no good one.
//! - S4. Neither writing nor reading holds more of the state in memory than one chunk and one row.

mod compression;
pub mod format;
pub mod inspect;
pub mod read;
pub mod scrub;
pub mod store;
pub mod write;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use format::Damage;

use super::engine::EngineError;
use crate::disk::DiskError;

/// A snapshot's header: its cluster, and the last log entry that it includes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The lineage id, which is generated at initialization and preserved by restores.
    pub lineage: [u8; 16],
    /// The cluster id, which is generated at initialization and again by every restore.
    pub cluster: [u8; 16],
    /// The index of the last log entry that is in the state.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The position of the state.
    pub position: u64,
    /// Cluster time as of the state, ms.
    pub cluster_time_ms: u64,
    /// That entry's log id in the Raft library's encoding. It is opaque here.
    pub log_id: Bytes,
    /// The membership at that entry in the Raft library's encoding. It is opaque here.
    pub membership: Bytes,
}

/// The cluster that a node's snapshots must belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotOwner {
    /// The lineage of the cluster.
    pub lineage: [u8; 16],
    /// The cluster id, which changes with every restore.
    pub cluster: [u8; 16],
}

/// Why a snapshot could not be written, read or received.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A disk error. A failed write or sync stops the node.
    #[error("a snapshot file could not be used")]
    Disk(#[from] DiskError),
    /// The engine whose state was to be written or loaded failed.
    #[error("the store failed during a snapshot")]
    Engine(#[from] EngineError),
    /// The file is corrupt.
    #[error("{} is damaged at byte {offset}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the part that failed its check.
        offset: u64,
        /// What is wrong with it.
        #[source]
        damage: Damage,
    },
    /// A newer release wrote this file. It may be the only copy of the state, so the node deletes nothing and doesn't
    /// start.
    #[error("{} has format version {version}, which this release does not know", path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u16,
    },
    /// The file belongs to another cluster, or to this one before a restore. It is not damaged, so nothing is deleted.
    #[error("{} belongs to another cluster", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// A row or a header field exceeds the format's size limit.
    #[error("a snapshot's {what} has {bytes} bytes; the limit is {bytes_max}")]
    TooLarge {
        /// What is too large.
        what: &'static str,
        /// Its size.
        bytes: u64,
        /// The bound.
        bytes_max: u64,
    },
    /// The engine returned rows out of order.
    #[error("the rows of a snapshot must ascend strictly")]
    OutOfOrder,
    /// A piece from a peer is not the next one.
    #[error("received a chunk at byte {got}, expected byte {expected}")]
    OutOfTurn {
        /// Where the piece should begin.
        expected: u64,
        /// Where it begins.
        got: u64,
    },
    /// A peer sent more or fewer bytes than it had announced.
    #[error("received {got} bytes of a {announced}-byte snapshot")]
    WrongLength {
        /// The announced length.
        announced: u64,
        /// The number of bytes received.
        got: u64,
    },
    /// The snapshot lacks the key that marks a loaded engine as complete.
    #[error("the snapshot lacks the key that marks a store as complete")]
    NotWhole,
    /// The report of an inspection could not be written.
    #[error("the report could not be written: {0}")]
    Report(std::io::ErrorKind),
}

impl SnapshotError {
    fn damaged(path: &Path, offset: u64, damage: Damage) -> Self {
        Self::Damaged { path: path.to_owned(), offset, damage }
    }
}
