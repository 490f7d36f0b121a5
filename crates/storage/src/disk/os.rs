//! The [`Disk`] implementation for the operating system's file system.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use semel_core::limits::DISK_PIECE_BYTES;

use super::{Call, Disk, DiskError, File, Lock, Mode, Pace, paced_deletion};

/// The real disk.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk;

struct OsFile {
    path: PathBuf,
    file: Arc<fs::File>,
}

/// The lock is tied to the open file, so the kernel releases it when the process exits.
struct OsLock {
    _file: fs::File,
}

impl Lock for OsLock {}

/// The directory of `path`, which for a bare file name is the working directory.
pub(super) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn names(dir: &Path, is_wanted: fn(&fs::FileType) -> bool) -> Result<Vec<String>, DiskError> {
    let fail = |e| DiskError::new(Call::List, dir, e);
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        if is_wanted(&entry.file_type().map_err(fail)?)
            && let Ok(name) = entry.file_name().into_string()
        {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Calls `show` for everything below `dir` except directories, without following links. Entries that disappear during
/// the walk are skipped, because engines delete files in the background.
pub(crate) fn walk(dir: &Path, show: &mut impl FnMut(PathBuf, fs::Metadata)) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let shown = match entry.metadata() {
            Ok(found) if found.is_dir() => walk(&entry.path(), show),
            found => found.map(|found| show(entry.path(), found)),
        };
        shown.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// The free bytes, without the blocks that are reserved for the superuser.
fn free_bytes(found: &rustix::fs::StatVfs) -> u64 {
    found.f_bavail.saturating_mul(found.f_frsize)
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: Mode) -> Result<Arc<dyn File>, DiskError> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(mode != Mode::Read).create_new(mode == Mode::CreateNew).mode(0o600);
        let call = if mode == Mode::CreateNew { Call::Create } else { Call::Open };
        let file = options.open(path).and_then(paced_deletion::track).map_err(|e| DiskError::new(call, path, e))?;
        Ok(Arc::new(OsFile { path: path.to_owned(), file }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        fs::rename(from, to).map_err(|e| DiskError::new(Call::Rename, from, e))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        paced_deletion::remove(path).map_err(|e| DiskError::new(Call::Remove, path, e))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        names(dir, fs::FileType::is_file)
    }

    fn dirs(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        names(dir, fs::FileType::is_dir)
    }

    fn remove_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        if !dir.is_symlink() {
            // Delete the files one by one, so that large ones are paced. The call below reports any that remain.
            let _ = walk(dir, &mut |path, _| drop(paced_deletion::remove(&path)));
        }
        fs::remove_dir_all(dir).map_err(|e| DiskError::new(Call::RemoveDir, dir, e))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(|e| DiskError::new(Call::SyncDir, dir, e))
    }

    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        let missing: Vec<&Path> = dir.ancestors().take_while(|at| !at.as_os_str().is_empty() && !at.exists()).collect();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(|e| DiskError::new(Call::CreateDir, dir, e))?;
        missing.into_iter().try_for_each(|at| self.sync_dir(parent(at)))
    }

    fn try_lock(&self, path: &Path) -> Result<Box<dyn Lock>, DiskError> {
        let fail = |e| DiskError::new(Call::Lock, path, e);
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path).map_err(fail)?;
        file.try_lock().map_err(|e| fail(io::Error::from(e)))?;
        Ok(Box::new(OsLock { _file: file }))
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        let found = rustix::fs::statvfs(dir).map_err(|e| DiskError::new(Call::Free, dir, e.into()))?;
        Ok(free_bytes(&found))
    }
}

/// What an entry of a directory is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// A plain file.
    File,
    /// A directory, a link, a device: anything else.
    Other,
}

impl OsDisk {
    /// Opens a regular file for reading, and refuses a symbolic link, directory, pipe or device. Use it for directories
    /// whose contents are not trusted.
    ///
    /// # Errors
    /// `InvalidInput` for anything but a regular file, or another I/O error.
    pub fn open_plain(&self, path: &Path) -> Result<Arc<dyn File>, DiskError> {
        use rustix::fs::OFlags;
        let fail = |e| DiskError::new(Call::Open, path, e);
        // NONBLOCK: opening a pipe would wait for its writer.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let file =
            fs::OpenOptions::new().read(true).custom_flags(flags).open(path).and_then(paced_deletion::track).map_err(
                |e| {
                    let is_link = e.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error());
                    fail(if is_link { io::ErrorKind::InvalidInput.into() } else { e })
                },
            )?;
        if !file.metadata().map_err(fail)?.is_file() {
            return Err(fail(io::ErrorKind::InvalidInput.into()));
        }
        Ok(Arc::new(OsFile { path: path.to_owned(), file }))
    }

    /// The total size of the files below `dir`. Files that are deleted meanwhile are skipped.
    ///
    /// # Errors
    /// An I/O error.
    pub fn bytes_below(&self, dir: &Path) -> io::Result<u64> {
        let mut bytes = 0;
        walk(dir, &mut |_, found| bytes += found.len()).map(|()| bytes)
    }

    /// All entries directly in `dir`, sorted by name, without following links. Names that aren't UTF-8 are converted
    /// lossily; Semel creates none.
    ///
    /// # Errors
    /// An I/O error.
    pub fn entries(&self, dir: &Path) -> Result<Vec<(String, EntryKind)>, DiskError> {
        let fail = |e| DiskError::new(Call::List, dir, e);
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let kind = if entry.file_type().map_err(fail)?.is_file() { EntryKind::File } else { EntryKind::Other };
            entries.push((entry.file_name().to_string_lossy().into_owned(), kind));
        }
        entries.sort_unstable();
        Ok(entries)
    }
}

impl OsFile {
    fn fail(&self, call: Call) -> impl FnOnce(io::Error) -> DiskError + '_ {
        move |e| DiskError::new(call, &self.path, e)
    }
}

impl File for OsFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        loop {
            match self.file.read_at(buf, offset) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                other => return other.map_err(self.fail(Call::Read)),
            }
        }
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.file.write_all_at(buf, offset).map_err(self.fail(Call::Write))
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(self.fail(Call::Sync))
    }

    fn set_len(&self, bytes: u64) -> Result<(), DiskError> {
        self.file.set_len(bytes).map_err(self.fail(Call::SetLen))
    }

    fn zero_fill(&self, from: u64, to: u64) -> Result<(), DiskError> {
        if to <= from {
            return Ok(());
        }
        // Allocate the space at once, so that it is contiguous and a full disk shows before anything is written. If the
        // file system lacks `fallocate` (tmpfs on old kernels, some network ones), writing the zeros is enough.
        #[cfg(target_os = "linux")]
        match rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), from, to - from) {
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS | rustix::io::Errno::INTR) => {}
            Err(e) => return Err(DiskError::new(Call::ZeroFill, &self.path, e.into())),
        }
        // fallocate leaves extents marked unwritten, and the first write into each would be a metadata change that
        // fdatasync waits for: so the zeros are written out.
        let zeros = vec![0_u8; DISK_PIECE_BYTES];
        let mut pace = Pace::default();
        let mut at = from;
        while at < to {
            let bytes = (to - at).min(DISK_PIECE_BYTES as u64) as usize;
            self.file.write_all_at(&zeros[..bytes], at).map_err(self.fail(Call::ZeroFill))?;
            at += bytes as u64;
            pace.written(self, bytes)?;
        }
        Ok(())
    }

    fn len(&self) -> Result<u64, DiskError> {
        self.file.metadata().map(|metadata| metadata.len()).map_err(self.fail(Call::Len))
    }

    #[cfg(target_os = "linux")]
    fn uncache(&self, upto: u64) {
        // A length of zero would mean the whole file.
        if let Some(length) = std::num::NonZeroU64::new(upto) {
            let _ = rustix::fs::fadvise(&self.file, 0, Some(length), rustix::fs::Advice::DontNeed);
        }
    }
}
