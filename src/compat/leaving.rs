//! The public name of release 0.1.0's background file deletion. `Disk::remove` does that job now.

use std::path::Path;

#[doc(hidden)]
#[deprecated(note = "`Disk::remove` frees large files gradually")]
#[derive(Debug)]
pub struct Leaving(());

impl Leaving {
    pub fn hold(_path: &Path) -> Option<Self> {
        None
    }

    pub fn are_gone() -> impl Fn() -> bool {
        semel_storage::disk::removed_files_are_closed
    }

    pub fn hand_over(self) {}

    pub fn among<T>(_dir: &Path, remove: impl FnOnce() -> T) -> T {
        remove()
    }
}
