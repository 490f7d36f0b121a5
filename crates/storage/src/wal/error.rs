//! Errors of the write-ahead log.

use std::{fmt, path::PathBuf, sync::Arc};

use super::{frame::NoFrame, segment::Identity};
use crate::disk::DiskError;

/// Why a call on the log failed. It is cheap to clone, because a failed log returns the same error to every caller.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WalError {
    /// A disk error. A failed write or sync poisons the log: nothing is retried, and the process exits.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Bytes that were acknowledged are damaged or gone. The log must not be served.
    #[error("the log is damaged: {}", Lines(.0))]
    Damaged(Arc<Vec<Damage>>),
    /// The log belongs to another node, cluster or disk.
    #[error("the log in {} belongs to another node or cluster: found {found:?}, expected {expected:?}", dir.display())]
    Identity {
        /// The log's directory.
        dir: PathBuf,
        /// The identity that the caller passed.
        expected: Box<Identity>,
        /// The identity in the segment's header.
        found: Box<Identity>,
    },
    /// No log has been created in this directory.
    #[error("no log in {}", .0.display())]
    NotCreated(PathBuf),
    /// There is a log here already.
    #[error("there is a log in {} already", .0.display())]
    AlreadyCreated(PathBuf),
    /// The write queue is full. Nothing was appended.
    #[error("the log's write queue is full")]
    Full,
    /// An entry that doesn't follow the last one. Nothing was appended.
    #[error("entry {found} can't be appended: the next is {expected}")]
    Gap {
        /// The log's next index.
        expected: u64,
        /// The index of the rejected entry.
        found: u64,
    },
    /// A payload exceeds its size limit. Nothing was appended.
    #[error("a payload of {bytes} bytes is larger than {bytes_max}")]
    TooLarge {
        /// Its length.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The entry isn't in the log: it was purged, truncated or not yet written.
    #[error("entry {index} is not in the log, which holds {first}..{next}")]
    NotThere {
        /// The entry asked for.
        index: u64,
        /// The index of the log's first entry.
        first: u64,
        /// One above the last entry.
        next: u64,
    },
    /// The segment size is below the minimum.
    #[error("segments of {bytes} bytes are smaller than {bytes_min}")]
    SegmentBytes {
        /// The size asked for.
        bytes: u64,
        /// The minimum size.
        bytes_min: u64,
    },
    /// The log was closed, or its writer is gone.
    #[error("the log is closed")]
    Closed,
}

/// The location and kind of corruption in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// What is wrong there.
    pub what: Flaw,
}

/// A kind of corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Flaw {
    /// The header doesn't match its checksum.
    Header,
    /// The header or a frame was written by a newer version.
    Version(u32),
    /// A sealed segment's footer is missing or doesn't match its checksum or its frames.
    Footer,
    /// There is no valid frame at an offset that had been synced.
    Frame(NoFrame),
    /// A frame whose content contradicts what precedes it.
    Order,
    /// A segment that is needed is missing, or doesn't follow the one before.
    Chain,
}

impl Flaw {
    /// What is wrong, in a few words.
    pub fn text(&self) -> String {
        match self {
            Self::Header => "the header doesn't match its checksum".into(),
            Self::Version(version) => format!("written by a newer version of the format ({version})"),
            Self::Footer => "the footer is missing or damaged".into(),
            Self::Frame(NoFrame::Kind(kind)) => format!("a frame of kind {kind}, unknown to this version"),
            Self::Frame(no) => format!("no valid frame ({no:?}) although it was synced"),
            Self::Order => "a frame that contradicts the one before".into(),
            Self::Chain => "a segment is missing or doesn't follow the one before".into(),
        }
    }

    /// What the operator can do about it.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Version(_) | Self::Frame(NoFrame::Kind(_)) => "start the version that wrote it, or a newer one",
            _ => {
                "keep a copy of the directory; a cluster member recovers from its peers, and a single \
                 node needs a backup"
            }
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}: {}; {}", self.file.display(), self.offset, self.what.text(), self.what.advice())
    }
}

struct Lines<'a>(&'a [Damage]);

impl fmt::Display for Lines<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, damage) in self.0.iter().enumerate() {
            write!(f, "{}{damage}", if at == 0 { "" } else { " | " })?;
        }
        Ok(())
    }
}

impl From<Damage> for WalError {
    fn from(damage: Damage) -> Self {
        Self::damaged(damage)
    }
}

impl WalError {
    /// Whether the log is not corrupt, but in the format of a newer version.
    pub fn is_of_newer_version(&self) -> bool {
        let is_newer = |damage: &Damage| matches!(damage.what, Flaw::Version(_) | Flaw::Frame(NoFrame::Kind(_)));
        matches!(self, Self::Damaged(damages) if damages.iter().any(is_newer))
    }

    pub(super) fn damaged(damage: Damage) -> Self {
        Self::Damaged(Arc::new(vec![damage]))
    }
}
