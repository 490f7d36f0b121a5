//! Paced file deletion: large files are truncated in steps. On a file system mounted with `discard`, freeing a GiB at
//! once blocks the log's syncs for about a second, which is long enough to cause an election.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

const STEP_BYTES: u64 = 4 << 20;

/// The files that this process has open through [`OsDisk`](super::OsDisk), by inode number.
static OPEN: Mutex<Vec<(u64, Weak<fs::File>)>> = Mutex::new(Vec::new());

/// Keeps [`remove`] from truncating a file while it is open.
pub(super) fn track(file: fs::File) -> io::Result<Arc<fs::File>> {
    let (inode, file) = (file.metadata()?.ino(), Arc::new(file));
    let mut open = OPEN.lock();
    open.retain(|(_, file)| file.strong_count() > 0);
    open.push((inode, Arc::downgrade(&file)));
    drop(open);
    // It may have been removed between being opened and being tracked.
    if is_removed(&file) { Err(io::ErrorKind::NotFound.into()) } else { Ok(file) }
}

fn is_removed(file: &fs::File) -> bool {
    file.metadata().is_ok_and(|file| file.nlink() == 0)
}

/// Whether this process has closed every file that it removed, so that it can no longer read their contents.
pub fn removed_files_are_closed() -> bool {
    let open = OPEN.lock().clone();
    !open.iter().filter_map(|(_, file)| file.upgrade()).any(|file| is_removed(&file))
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    let is_large = fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.len() > STEP_BYTES);
    let file = is_large.then(|| fs::File::options().write(true).open(path));
    fs::remove_file(path)?;
    if let Some(Ok(file)) = file {
        // If this fails, closing the file frees the rest.
        let _ = truncate(&file, super::os::parent(path));
    }
    Ok(())
}

fn truncate(file: &fs::File, dir: &Path) -> io::Result<()> {
    let found = file.metadata()?;
    if found.nlink() > 0 || OPEN.lock().iter().any(|(inode, file)| *inode == found.ino() && file.strong_count() > 0) {
        return Ok(());
    }
    // Otherwise a power loss could bring the name back with part of the contents.
    fs::File::open(dir)?.sync_all()?;
    (0..found.len().div_ceil(STEP_BYTES)).rev().try_for_each(|step| {
        file.set_len(step * STEP_BYTES)?;
        file.sync_data()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, Mode, OsDisk};

    #[test]
    fn a_large_file_is_truncated_unless_it_is_open_or_has_another_name() {
        const BYTES: u64 = STEP_BYTES + 5;
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("old")).unwrap();
        let files =
            ["old/unused", "old/open", "old/linked", "target"].map(|name| fs::File::create(path(name)).unwrap());
        files.iter().for_each(|file| file.set_len(BYTES).unwrap());
        let _reader = OsDisk.open(&path("old/open"), Mode::Read).unwrap();
        fs::hard_link(path("old/linked"), path("copy")).unwrap();
        std::os::unix::fs::symlink(path("target"), path("old/symlink")).unwrap();
        std::os::unix::fs::symlink(dir.path(), path("link")).unwrap();
        OsDisk.remove_dir_all(&path("link")).unwrap();
        OsDisk.remove_dir_all(&path("old")).unwrap();
        assert!(!path("old").exists() && !removed_files_are_closed());
        assert_eq!(files.map(|file| file.metadata().unwrap().len()), [0, BYTES, BYTES, BYTES]);
    }
}
