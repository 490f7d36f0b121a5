//! `semel backup --from-data-dir`: a backup from the log and snapshots of a stopped node.

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

use anyhow::{Context, Result, bail, ensure};
use semel_archive::{Location, S3Options, Scratch, keyring};
use semel_raft::replay::salvage;
use semel_records::rules::State;
use semel_storage::{disk::OsDisk, store::records::Records};

/// Rebuilds the node's state in `scratch`. Only reads `dir`, so it may be a read-only mount.
pub(super) fn state(dir: &Path, scratch: &Scratch) -> Result<Records> {
    let _lock = lock(dir)?;
    salvage(&OsDisk, dir, &|_| scratch.engine()).with_context(|| dir.display().to_string())
}

/// Keeps a node from starting. A copied directory may have no lock file.
fn lock(dir: &Path) -> Result<Option<File>> {
    let path = dir.join("lock");
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.with_context(|| path.display().to_string())?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => bail!("{} is in use by a running node; stop it first", dir.display()),
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("can't lock {}", path.display())),
    }
}

/// An old disk's key ring must not replace a newer one: it lacks new tenants and has the keys of shredded ones.
pub(super) fn check_replaceable(path: &Path, records: &Records) -> Result<()> {
    let globals = records.read().globals().clone();
    let Some(formed) = globals.formed.filter(|_| path.exists()) else { return Ok(()) };
    let existing = keyring::load(&Location::Local(path.to_owned()), &S3Options::default(), formed.cluster_id)?;
    ensure!(
        existing.lineage_id == formed.lineage_id && existing.position <= globals.position,
        "{} is newer than this disk or belongs to another cluster; pass --no-keyring, or name a new file",
        path.display()
    );
    Ok(())
}
