//! Large files that are written beside the log.

use super::{DiskError, File};
use crate::{limits, work};

/// Has a large file synced as it grows. Else all of it would wait in the page cache for one sync at its end, and the log's
/// syncs, on which answers wait, would wait behind it for seconds.
#[derive(Debug, Default)]
pub struct Pace {
    unsynced: u64,
}

impl Pace {
    /// So many bytes more were written to the file.
    ///
    /// # Errors
    /// [`File::sync_data`]'s.
    pub fn written(&mut self, file: &dyn File, bytes: usize) -> Result<(), DiskError> {
        work::give_way(bytes);
        self.unsynced += bytes as u64;
        if self.unsynced >= limits::DISK_UNSYNCED_BYTES_MAX {
            self.unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    }
}
