//! Free-space tracking for the data directory, against a reserve.
//!
//! A write that fails on a full disk ruins its file like any other failed write. So writers check for space first, and
//! defer what they can while space is short. The reserve is kept for writes that can't be deferred: votes, membership
//! changes, and entries from a leader that still has space.

use std::{
    error::Error,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use super::Disk;

pub(super) fn is_of_full_disk(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Whether an error or one of its causes is a full disk.
pub fn is_full(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        // `Arc<io::Error>` is a different type, and needs its own downcast.
        let io = error.downcast_ref::<io::Error>();
        let io = io.or_else(|| error.downcast_ref::<Arc<io::Error>>().map(|shared| &**shared));
        if io.is_some_and(|io| is_of_full_disk(io.kind())) {
            return true;
        }
        // `io::Error::source` skips the wrapped error, so get that with `get_ref`.
        cause = match io.and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    false
}

/// The free space of one directory, shared by everything that writes below it.
pub struct Space {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    reserve: u64,
    free: AtomicU64,
    is_short: AtomicBool,
    was_short: AtomicBool,
}

impl Space {
    /// Tracks `dir`, with `reserve` bytes held back. Nothing is measured until [`Space::look`] is called.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, reserve: u64) -> Self {
        let free = AtomicU64::new(u64::MAX);
        Self {
            disk,
            dir: dir.to_owned(),
            reserve,
            free,
            is_short: AtomicBool::new(false),
            was_short: AtomicBool::new(false),
        }
    }

    /// Measures the free space, and returns whether it is below the reserve. Blocks on the disk. To avoid flapping,
    /// space that was short stays short until it is a quarter above the reserve.
    pub fn look(&self) -> bool {
        let free = match self.disk.free_bytes(&self.dir) {
            Ok(free) => free,
            Err(error) => {
                // Keep the previous measurement.
                tracing::warn!(%error, "could not measure free disk space");
                return self.is_short();
            }
        };
        self.free.store(free, Ordering::Relaxed);
        let enough = if self.is_short() { self.reserve.saturating_add(self.reserve / 4) } else { self.reserve };
        self.is_short.store(free < enough, Ordering::Relaxed);
        self.was_short.fetch_or(free < enough, Ordering::Relaxed);
        free < enough
    }

    /// Measures the free space, and returns whether `bytes` fit while leaving half of the reserve.
    pub fn fits(&self, bytes: u64) -> bool {
        self.look();
        self.free() >= bytes.saturating_add(self.reserve / 2)
    }

    /// Whether space was short at the last measurement.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Whether space was short at any measurement since the last [`Space::forget`].
    pub fn was_short(&self) -> bool {
        self.was_short.load(Ordering::Relaxed)
    }

    /// Resets [`Space::was_short`] to the current state.
    pub fn forget(&self) {
        self.was_short.store(self.is_short(), Ordering::Relaxed);
    }

    /// The free bytes at the last measurement.
    pub fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// Bytes that are held back.
    pub fn reserve(&self) -> u64 {
        self.reserve
    }
}
