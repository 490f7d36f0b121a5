//! A backup: the state of a cluster at one position, in a directory of plain files that outlives it.
//!
//! - `FORMAT.md` draws the directory: `manifest.json` and the parts, which joined are one snapshot file.
//! - [`source`] writes that file on a node, from a read view of its store, and reads it back.
//! - [`parts`] puts it into parts as it arrives, and reads the parts as one file again.
//! - [`manifest`] says what the directory holds; [`verify`](mod@verify) believes none of it before it has read every byte.
//! - [`ring_merge`] joins a sealed backup and its key ring again.
//! - [`ring`] is the file of root keys that goes beside a backup, never into it.
//!
//! # Invariants
//!
//! - B1. A directory bears its final name only after every byte of it was read back and found whole.
//! - B2. A backup is a whole state: every row of one position, but for what is a node's own and the key ring.
//! - B3. What is read from a directory is opened without following a link, and its size is known to be in bounds before a
//!   byte of it is read.

pub mod manifest;
pub mod parts;
pub mod ring;
pub mod ring_merge;
pub mod source;
pub mod verify;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use semel_core::id::{ClusterId, LineageId, Position, Time};
use semel_records::codec::CodecError;
pub use verify::{Verified, verify};

use crate::{
    disk::DiskError,
    store::{StoreError, engine::EngineError, snapshot::SnapshotError},
};

/// What a backup is a backup of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The lineage: kept by a restore.
    pub lineage_id: LineageId,
    /// The cluster that it was made of: a restore draws another.
    pub cluster_id: ClusterId,
    /// Where the state stands.
    pub position: Position,
    /// Cluster time of the state.
    pub cluster_time: Time,
    /// Whether the cluster's writes had ended for good: then nothing is missing in it.
    pub is_final: bool,
}

/// What is wrong with a place in a backup.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    /// A name that no backup holds.
    #[error("unexpected file: a backup contains only manifest.json and part-000000, part-000001 and so on")]
    Name,
    /// A link, a directory or a device, where a file must be.
    #[error("not a regular file")]
    NotPlain,
    /// It is missing.
    #[error("the file is missing")]
    Missing,
    /// It has another size than it may, or than the manifest says.
    #[error("the file has {found} bytes, expected {expected}")]
    Size {
        /// What it has.
        found: u64,
        /// What the manifest says, or the most there may be.
        expected: u64,
    },
    /// The manifest is not what a manifest is.
    #[error("the manifest can't be read: {0}")]
    Manifest(String),
    /// The manifest says something that is not so.
    #[error("the manifest's {0} does not match the parts")]
    Differs(&'static str),
    /// The SHA-256 of a file is another one.
    #[error("the SHA-256 does not match the manifest")]
    Checksum,
    /// The parts, joined, are no whole snapshot.
    #[error("{0}")]
    Snapshot(crate::store::snapshot::format::Damage),
    /// A row that no backup holds.
    #[error("it contains a node-local or key ring row, which a backup must not have")]
    Row,
    /// A row that this release can't read.
    #[error("a row can't be read: {0}")]
    Unreadable(CodecError),
    /// The small state is missing, or of a cluster that was never formed.
    #[error("it contains no initialized cluster")]
    Unformed,
    /// A newer release made it.
    #[error("it has format {0}; use a newer release of Semel to read it")]
    Version(u64),
}

/// Why a backup can't be made, read or kept.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The state can't be read.
    #[error("the state can't be read")]
    Store(#[from] StoreError),
    /// The state can't be written down.
    #[error("the state can't be written")]
    Snapshot(#[from] SnapshotError),
    /// The node is in no cluster.
    #[error("there is no cluster to back up")]
    Unformed,
    /// It is not what was written.
    #[error("{} at byte {offset}: {flaw}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where.
        offset: u64,
        /// What.
        flaw: Flaw,
    },
}

impl From<EngineError> for BackupError {
    fn from(error: EngineError) -> Self {
        Self::Store(error.into())
    }
}

impl BackupError {
    fn damaged(path: &Path, offset: u64, flaw: Flaw) -> Self {
        Self::Damaged { path: path.to_owned(), offset, flaw }
    }
}
