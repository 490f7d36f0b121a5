//! Gives the files of an offline restore as root to the user who owns the data directory.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, fchown},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{Dir, Mode, OFlags, openat};

/// What a restore creates in a data directory.
const CREATED: [&str; 4] = ["lock", "restoring", "snapshots", "wal"];

/// The data directory or, if it is missing, its nearest ancestor, as found before the restore.
pub(super) struct Owner {
    directory: File,
    /// The entries of `directory` that the restore creates.
    created: Vec<PathBuf>,
    ids: (u32, u32),
}

impl Owner {
    /// None unless this process is root and the directory is somebody else's.
    pub(super) fn of(data_dir: &Path) -> io::Result<Option<Self>> {
        let path = std::path::absolute(data_dir)?;
        let existing = path.ancestors().find(|ancestor| ancestor.exists());
        let Some(existing) = existing.filter(|_| rustix::process::geteuid().is_root()) else { return Ok(None) };
        let directory = File::open(existing)?;
        let metadata = directory.metadata()?;
        let created = match path.iter().nth(existing.iter().count()) {
            Some(missing) => vec![missing.into()],
            None => CREATED.map(PathBuf::from).to_vec(),
        };
        Ok((metadata.uid() != 0).then_some(Self { directory, created, ids: (metadata.uid(), metadata.gid()) }))
    }

    pub(super) fn apply(&self) -> io::Result<()> {
        self.created.iter().try_for_each(|name| self.chown(&self.directory, name.as_os_str()))
    }

    /// Skips symbolic and hard links, which the directory's owner could point at root's files.
    fn chown(&self, parent: &File, name: &OsStr) -> io::Result<()> {
        let file = match openat(parent, name, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::LOOP) => return Ok(()),
            file => File::from(file?),
        };
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            for entry in Dir::read_from(&file)? {
                match entry?.file_name().to_bytes() {
                    b"." | b".." => {}
                    name => self.chown(&file, OsStr::from_bytes(name))?,
                }
            }
        }
        if metadata.uid() == 0 && (metadata.is_dir() || (metadata.is_file() && metadata.nlink() == 1)) {
            fchown(&file, Some(self.ids.0), Some(self.ids.1))?;
            file.sync_all()?;
        }
        Ok(())
    }
}
