//! The `cut` file, which records that recovery has removed a tail that may have been acknowledged.
//!
//! The file is empty, so it has no content that could be damaged. It is durable before the tail is zeroed, and stays
//! until the consensus layer has made sure that nothing is missing.

use std::path::Path;

use crate::disk::{Disk, DiskError, Mode};

const NAME: &str = "cut";

/// Creates the file. The caller syncs the directory.
pub(super) fn record(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    if !is_recorded(disk, dir)? {
        disk.open(&dir.join(NAME), Mode::CreateNew)?;
    }
    Ok(())
}

/// Whether the log in `dir` may lack frames that it has acknowledged.
///
/// # Errors
/// If the directory can't be read.
pub fn is_recorded(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(disk.list(dir)?.iter().any(|name| name == NAME))
}

/// Removes the record durably.
///
/// # Errors
/// If the directory can't be written.
pub fn clear(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    match disk.remove(&dir.join(NAME)) {
        Err(error) if error.is_not_found() => Ok(()),
        removed => removed.and_then(|()| disk.sync_dir(dir)),
    }
}
