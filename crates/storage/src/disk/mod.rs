//! File system abstraction. The log and the snapshot files use only [`Disk`] and [`File`], so that tests and the
//! simulation can inject lost and torn writes, flipped bits, full disks and hangs.
//!
//! Callers may rely on these guarantees and no others:
//!
//! - A write is in the page cache when it returns, and on the disk once a later [`File::sync_data`] has returned. A
//!   crash between the two may persist any parts of it, in any order.
//! - A file's name is durable once [`Disk::sync_dir`] of its directory has returned. A synced file whose directory was
//!   not synced may be gone after a crash.
//! - After a failed [`File::sync_data`], nothing is known about what reached the disk. A later success proves nothing
//!   about the earlier writes, because the kernel drops the dirty pages and reports the error only once. So callers
//!   never retry a failed sync: they stop.
//!
//! [`OsDisk`] is the real file system. [`fault::FaultDisk`] is an in-memory one with fault injection.

pub mod fault;
mod os;
mod paced;
mod paced_deletion;
mod space;
#[cfg(test)]
mod tests;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(crate) use os::walk;
pub use os::{EntryKind, OsDisk};
pub use paced::Pace;
pub use paced_deletion::removed_files_are_closed;
pub use space::{Space, is_full};

/// A kind of disk operation. Errors name it, and [`fault::FaultDisk`] counts and fails operations by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// [`Disk::open`] of a file that exists.
    Open,
    /// [`Disk::open`] with [`Mode::CreateNew`].
    Create,
    /// [`File::read_at`].
    Read,
    /// [`File::write_at`].
    Write,
    /// [`File::sync_data`].
    Sync,
    /// [`File::set_len`].
    SetLen,
    /// [`File::zero_fill`].
    ZeroFill,
    /// [`File::len`].
    Len,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::remove`].
    Remove,
    /// [`Disk::remove_dir_all`].
    RemoveDir,
    /// [`Disk::list`], [`Disk::dirs`].
    List,
    /// [`Disk::sync_dir`].
    SyncDir,
    /// [`Disk::create_dir_all`].
    CreateDir,
    /// [`Disk::try_lock`].
    Lock,
    /// [`Disk::free_bytes`].
    Free,
}

impl Call {
    /// Every call, for tests that fail each of them in turn.
    pub const ALL: [Self; 16] = [
        Self::Open,
        Self::Create,
        Self::Read,
        Self::Write,
        Self::Sync,
        Self::SetLen,
        Self::ZeroFill,
        Self::Len,
        Self::Rename,
        Self::Remove,
        Self::RemoveDir,
        Self::List,
        Self::SyncDir,
        Self::CreateDir,
        Self::Lock,
        Self::Free,
    ];
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Create => "create",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::SetLen => "set the length of",
            Self::ZeroFill => "zero-fill",
            Self::Len => "measure",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::RemoveDir => "remove the directory",
            Self::List => "list",
            Self::SyncDir => "sync the directory",
            Self::CreateDir => "create the directory",
            Self::Lock => "lock",
            Self::Free => "measure the free space of",
        })
    }
}

/// A failed disk operation. It is cheap to clone, because a poisoned log returns its first error to every caller.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot {call} {}: {source}", path.display())]
pub struct DiskError {
    /// The operation.
    pub call: Call,
    /// Its file or directory.
    pub path: PathBuf,
    /// The operating system's error.
    #[source]
    pub source: Arc<io::Error>,
}

impl DiskError {
    /// An error of `call` on `path`.
    pub fn new(call: Call, path: &Path, source: io::Error) -> Self {
        Self { call, path: path.to_owned(), source: Arc::new(source) }
    }

    /// The operating system's kind of error.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// Whether the disk or a quota was full.
    pub fn is_full(&self) -> bool {
        space::is_of_full_disk(self.kind())
    }

    /// Whether the file is not there.
    pub fn is_not_found(&self) -> bool {
        self.kind() == io::ErrorKind::NotFound
    }
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// It must exist; reading only.
    Read,
    /// It must exist; reading and writing.
    ReadWrite,
    /// It must not exist; reading and writing. Durable only after [`Disk::sync_dir`].
    CreateNew,
}

/// A file system, or something that behaves like one.
pub trait Disk: Send + Sync + 'static {
    /// Opens one file.
    ///
    /// # Errors
    /// `NotFound` or `AlreadyExists`, depending on `mode`, or another I/O error.
    fn open(&self, path: &Path, mode: Mode) -> Result<Arc<dyn File>, DiskError>;

    /// Renames a file or directory atomically, replacing any file at `to`. Durable after [`Disk::sync_dir`] of the
    /// directory of `to`.
    ///
    /// # Errors
    /// An I/O error.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError>;

    /// Unlinks a file. Open handles stay usable. Durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// An I/O error.
    fn remove(&self, path: &Path) -> Result<(), DiskError>;

    /// The sorted names of the files, but not the directories, directly in `dir`. Names that aren't UTF-8 are left out,
    /// since Semel creates none.
    ///
    /// # Errors
    /// An I/O error.
    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError>;

    /// Like [`Disk::list`], but for the directories.
    ///
    /// # Errors
    /// An I/O error.
    fn dirs(&self, dir: &Path) -> Result<Vec<String>, DiskError>;

    /// Removes a directory with everything in it. Not atomic: a crash in between leaves a part of it, and the call can be
    /// repeated.
    ///
    /// # Errors
    /// An I/O error.
    fn remove_dir_all(&self, dir: &Path) -> Result<(), DiskError>;

    /// Makes the names in `dir` durable.
    ///
    /// # Errors
    /// An I/O error. It must not be retried, as with [`File::sync_data`].
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError>;

    /// Creates `dir` and any missing parents, accessible only to the owner. Unlike the other operations, this is
    /// durable on return: it syncs each directory that got a new entry.
    ///
    /// # Errors
    /// An I/O error.
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError>;

    /// Takes an exclusive lock on the file `path`, which is created if it is missing. The lock is held until the guard
    /// is dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if the lock is already held, or another I/O error.
    fn try_lock(&self, path: &Path) -> Result<Box<dyn Lock>, DiskError>;

    /// The free bytes on the file system of `dir`. A quota may allow fewer.
    ///
    /// # Errors
    /// An I/O error.
    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError>;
}

/// Holds a lock of [`Disk::try_lock`] until it's dropped.
pub trait Lock: Send + Sync {}

/// An open file with positional reads and writes. Offsets are in bytes from its start.
pub trait File: Send + Sync {
    /// The file's path, for messages.
    fn path(&self) -> &Path;

    /// Reads at most `buf.len()` bytes; 0 at the end of the file. May read less than it could.
    ///
    /// # Errors
    /// An I/O error.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError>;

    /// Writes all of `buf`, extending the file if necessary. After an error, any part of it may have been written.
    ///
    /// # Errors
    /// An I/O error.
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError>;

    /// Makes all writes so far durable, with the metadata needed to read them (`fdatasync`).
    ///
    /// # Errors
    /// An I/O error. It must not be retried: see the module's documentation.
    fn sync_data(&self) -> Result<(), DiskError>;

    /// Truncates the file, or extends it with a hole that reads as zeros.
    ///
    /// # Errors
    /// An I/O error.
    fn set_len(&self, bytes: u64) -> Result<(), DiskError>;

    /// Writes zeros over `from..to`, extending the file if necessary. It makes no hole, but writes real blocks. Once
    /// those are synced, overwriting them changes no file system metadata, so later syncs flush only data.
    ///
    /// # Errors
    /// An I/O error, for example a full disk.
    fn zero_fill(&self, from: u64, to: u64) -> Result<(), DiskError>;

    /// The length in bytes.
    ///
    /// # Errors
    /// An I/O error.
    fn len(&self) -> Result<u64, DiskError>;

    /// Evicts the bytes before this offset from the page cache. They must have been synced. The next read then comes
    /// from the disk, and data that won't be read again doesn't displace other pages. This is only advice: a page that
    /// extends past the offset stays cached, and others may too.
    fn uncache(&self, _upto: u64) {}

    /// Whether the length is 0.
    ///
    /// # Errors
    /// Those of [`File::len`].
    fn is_empty(&self) -> Result<bool, DiskError> {
        Ok(self.len()? == 0)
    }

    /// Fills `buf`, or fails with `UnexpectedEof` if the file ends first.
    ///
    /// # Errors
    /// An I/O error.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<(), DiskError> {
        let mut done = 0;
        while done < buf.len() {
            let read = self.read_at(&mut buf[done..], offset + done as u64)?;
            if read == 0 {
                return Err(DiskError::new(Call::Read, self.path(), io::ErrorKind::UnexpectedEof.into()));
            }
            done += read;
        }
        Ok(())
    }
}

/// The length of `bytes` without its trailing zeros. The input is usually mostly zeros, so it compares whole sectors.
pub(crate) fn set_bytes(bytes: &[u8]) -> usize {
    static ZEROS: [u8; 512] = [0; 512];
    let zeros: usize = bytes.rchunks(ZEROS.len()).take_while(|sector| ZEROS.starts_with(sector)).map(<[u8]>::len).sum();
    bytes[..bytes.len() - zeros].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
