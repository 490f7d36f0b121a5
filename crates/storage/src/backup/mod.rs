//! Full backups: the state of a cluster at one position, as a directory of regular files.
//!
//! - `FORMAT.md` describes the directory: `manifest.json`, and parts that concatenate to one snapshot file.
//! - [`source`] writes that file on a node from a read view of its store, and verifies it.
//! - [`parts`] splits it into parts as it arrives, and reads the parts as one file again.
//! - [`manifest`] describes the directory's contents. [`verify`](mod@verify) checks that against every byte.
//! - [`ring`] is the file of wrapped root keys, which is stored apart from the backup.
//! - [`ring_merge`] merges an encrypted backup with its key ring for a restore.
//!
//! # Invariants
//!
//! - B1. A directory gets its final name only after every byte has been read back and verified.
//! - B2. A backup is a complete state: every row at one position, except node-local rows and the key ring.
//! - B3. A backup's files are opened without following links, and their sizes are checked before they are read.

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

/// The cluster and position that a backup was taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The lineage id, which a restore preserves.
    pub lineage_id: LineageId,
    /// The id of the source cluster. A restore generates a new one.
    pub cluster_id: ClusterId,
    /// The position of the state.
    pub position: Position,
    /// Cluster time of the state.
    pub cluster_time: Time,
    /// Whether the cluster had permanently stopped taking writes, so that the backup lacks none.
    pub is_final: bool,
}

/// A kind of corruption in a backup.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    /// A file that doesn't belong in a backup.
    #[error("unexpected file: a backup contains only manifest.json and part-000000, part-000001 and so on")]
    Name,
    /// A link, a directory or a device in place of a regular file.
    #[error("not a regular file")]
    NotPlain,
    /// A file is missing.
    #[error("the file is missing")]
    Missing,
    /// A file's size exceeds the limit, or differs from the manifest.
    #[error("the file has {found} bytes, expected {expected}")]
    Size {
        /// The actual size.
        found: u64,
        /// The size in the manifest, or the limit.
        expected: u64,
    },
    /// The manifest can't be parsed.
    #[error("the manifest can't be read: {0}")]
    Manifest(String),
    /// This member of the manifest, or of the snapshot's header, contradicts the rows.
    #[error("the manifest's {0} does not match the parts")]
    Differs(&'static str),
    /// A file's SHA-256 differs from the manifest.
    #[error("the SHA-256 does not match the manifest")]
    Checksum,
    /// The concatenated parts are not a valid snapshot file.
    #[error("{0}")]
    Snapshot(crate::store::snapshot::format::Damage),
    /// A row that doesn't belong in a backup.
    #[error("it contains a node-local or key ring row, which a backup must not have")]
    Row,
    /// A row that this release can't read.
    #[error("a row can't be read: {0}")]
    Unreadable(CodecError),
    /// The globals are missing, or are those of a cluster that was never initialized.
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
    /// The snapshot file can't be written.
    #[error("the state can't be written")]
    Snapshot(#[from] SnapshotError),
    /// The node is in no cluster.
    #[error("there is no cluster to back up")]
    Unformed,
    /// The backup is corrupt.
    #[error("{} at byte {offset}: {flaw}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// What is wrong there.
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
