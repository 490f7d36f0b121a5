//! Detects that a file has changed.

use std::{path::Path, time::SystemTime};

/// What the file looked like when it was last read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    modified: Option<SystemTime>,
    bytes: u64,
    inode: u64,
}

impl Seen {
    pub(crate) fn of(path: &Path) -> std::io::Result<Self> {
        use std::os::unix::fs::MetadataExt;
        let found = std::fs::metadata(path)?;
        Ok(Self { modified: found.modified().ok(), bytes: found.len(), inode: found.ino() })
    }
}
