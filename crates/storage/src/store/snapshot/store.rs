//! The node's set of snapshot files: which exist, which are verified, and so how far the log may be purged.
//!
//! A file is named `snapshot-INDEX-SEQUENCE.semel`. The sequence number grows with every attempt, so that no two
//! attempts share a name, even at the same index. An unfinished file ends in `.tmp`.
//!
//! A file is *good* once this process has read and verified all of it. Files found at startup are verified when they
//! are first needed or by [`SnapshotStore::verify_all`]. Until then, they don't allow the log to be purged.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use semel_core::limits::{SNAPSHOT_PIECE_BYTES, SNAPSHOTS_KEPT};

use super::{
    SnapshotError, SnapshotMeta, SnapshotOwner,
    format::Damage,
    read::{self, SnapshotPieces, SnapshotRows},
    scrub::{SnapshotScrub, Which, in_full},
    write::{Encoding, write_rows_as},
};
use crate::{
    disk::{Disk, File, Mode, Pace},
    progress::{self, Step},
    store::{
        engine::{Batch, Engine, EngineCause, EngineError, EngineSnapshot, Row},
        inbox::FileId,
    },
};

/// A verified snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Its header.
    pub meta: SnapshotMeta,
    /// Its path.
    pub path: PathBuf,
    /// Its length.
    pub bytes: u64,
}

/// A file's verification status.
#[derive(Clone, Debug)]
pub enum Condition {
    /// Found at start and not read yet.
    Unchecked,
    /// Read in full and intact.
    Good(Snapshot),
    /// Damaged or unreadable.
    Bad(SnapshotError),
}

/// A parsed file name. Names sort from oldest to newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) index: u64,
    sequence: u64,
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "snapshot-{:020}-{:08}.semel", self.index, self.sequence)
    }
}

impl Name {
    fn parse(text: &str) -> Option<Self> {
        let (index, sequence) = text.strip_prefix("snapshot-")?.strip_suffix(".semel")?.split_once('-')?;
        let name = Self { index: index.parse().ok()?, sequence: sequence.parse().ok()? };
        // Accept only the canonical spelling. For example, `+7` also parses as a number.
        (name.to_string() == text).then_some(name)
    }
}

const TEMPORARY: &str = ".tmp";

/// Lists the files in `dir` that are named like snapshots, newest first, each with the index in its name. Reads and
/// changes none of them. A missing directory gives an empty list.
///
/// # Errors
/// A disk error.
pub fn found(disk: &dyn Disk, dir: &Path) -> Result<Vec<(u64, PathBuf)>, SnapshotError> {
    let names = match disk.list(dir) {
        Err(error) if error.is_not_found() => Vec::new(),
        names => names?,
    };
    let mut names: Vec<Name> = names.iter().filter_map(|text| Name::parse(text)).collect();
    names.sort_unstable_by(|a, b| b.cmp(a));
    Ok(names.into_iter().map(|name| (name.index, dir.join(name.to_string()))).collect())
}

/// The snapshot files in one directory. Its methods block on the disk, so don't call them from an async task.
pub struct SnapshotStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: SnapshotOwner,
    local_keys: BTreeSet<Bytes>,
    /// Held while files are being verified.
    checking: Mutex<()>,
    files: Mutex<Files>,
}

struct Files {
    known: BTreeMap<Name, Condition>,
    next_sequence: u64,
    /// Whether a file was found bad and no new one has been written since.
    is_one_lost: bool,
    newest_bytes: u64,
}

impl Files {
    /// The good files, the newest first.
    fn good(&self) -> impl Iterator<Item = (Name, &Snapshot)> {
        self.known.iter().rev().filter_map(|(name, condition)| match condition {
            Condition::Good(snapshot) => Some((*name, snapshot)),
            Condition::Unchecked | Condition::Bad(_) => None,
        })
    }
}

impl SnapshotStore {
    /// Opens or creates the directory `dir`, and deletes the leftovers of unfinished attempts. Files that don't belong
    /// to `owner` are refused. `local_keys` are node-local keys, which are left out of every snapshot.
    ///
    /// # Errors
    /// A disk error.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        owner: SnapshotOwner,
        local_keys: impl IntoIterator<Item = Bytes>,
    ) -> Result<Self, SnapshotError> {
        let dir = dir.into();
        disk.create_dir_all(&dir)?;
        let mut known = BTreeMap::new();
        for text in disk.list(&dir)? {
            if text.ends_with(TEMPORARY) && FileId::parse(&text).is_none() {
                disk.remove(&dir.join(&text))?;
            } else if let Some(name) = Name::parse(&text) {
                known.insert(name, Condition::Unchecked);
            }
        }
        let next_sequence = known.keys().map(|name| name.sequence + 1).max().unwrap_or(1);
        Ok(Self {
            disk,
            dir,
            owner,
            local_keys: local_keys.into_iter().collect(),
            checking: Mutex::new(()),
            files: Mutex::new(Files { known, next_sequence, is_one_lost: false, newest_bytes: 0 }),
        })
    }

    /// The files and what is known of them, the newest first.
    pub fn list(&self) -> Vec<(PathBuf, Condition)> {
        let files = self.files.lock();
        files.known.iter().rev().map(|(name, condition)| (self.path(*name), condition.clone())).collect()
    }

    pub(super) fn path(&self, name: Name) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// The newest good file. Verifies unchecked files, newest first, until it finds one.
    ///
    /// # Errors
    /// [`SnapshotError::UnknownVersion`] or [`SnapshotError::Foreign`]. A damaged or unreadable file is skipped.
    pub fn newest_verified(&self) -> Result<Option<Snapshot>, SnapshotError> {
        let checking = self.checking.lock();
        let names: Vec<Name> = self.files.lock().known.keys().rev().copied().collect();
        for name in names {
            self.check(name, &checking)?;
            let newest = self.files.lock().good().next().map(|(_, snapshot)| snapshot.clone());
            if let Some(newest) = newest {
                self.files.lock().newest_bytes = newest.bytes;
                self.prune();
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }

    /// Like [`SnapshotStore::newest_verified`], but reads only the header if the state is already `applied` up to the
    /// file's index.
    ///
    /// Such a file isn't needed to rebuild the state, and verifying it would make startup as slow as reading all
    /// records. The scrub verifies it later. Until then it doesn't allow the log to be purged, and a peer that receives
    /// it verifies it.
    ///
    /// # Errors
    /// Those of [`SnapshotStore::newest_verified`].
    pub fn newest_presumed(&self, applied: Option<u64>) -> Result<Option<Snapshot>, SnapshotError> {
        let newest = self.files.lock().known.last_key_value().map(|(name, condition)| (*name, condition.clone()));
        if let Some((name, Condition::Unchecked)) = newest
            && Some(name.index) <= applied
        {
            let path = self.path(name);
            let header = SnapshotRows::open(&*self.disk, &path);
            match header
                .and_then(|rows| admitted(self.owner, &path, Some(name.index), rows.meta().clone(), rows.bytes()))
            {
                Ok(presumed) => {
                    self.files.lock().newest_bytes = presumed.bytes;
                    return Ok(Some(presumed));
                }
                bad => self.judge(name, bad)?,
            }
        }
        self.newest_verified()
    }

    /// The length of the file that was last written or returned as the newest, or 0 if there was none. Does no I/O.
    pub fn newest_bytes(&self) -> u64 {
        self.files.lock().newest_bytes
    }

    /// Verifies every unchecked file, so that [`SnapshotStore::older_verified_index`] takes all good files into
    /// account.
    ///
    /// # Errors
    /// [`SnapshotError::UnknownVersion`] or [`SnapshotError::Foreign`]. [`SnapshotStore::list`] has the errors of
    /// damaged and unreadable files.
    pub fn verify_all(&self) -> Result<(), SnapshotError> {
        let checking = self.checking.lock();
        let names: Vec<Name> = self.files.lock().known.keys().rev().copied().collect();
        names.into_iter().try_for_each(|name| self.check(name, &checking))?;
        self.prune();
        Ok(())
    }

    /// The index of the older of the two newest good files: the log may be purged up to and including that entry, and
    /// not beyond (S2). `None` while there are not two.
    pub fn older_verified_index(&self) -> Option<u64> {
        self.files.lock().good().nth(SNAPSHOTS_KEPT - 1).map(|(name, _)| name.index)
    }

    /// Verifies a file if it is unchecked, and records the result.
    fn check(&self, name: Name, _checking: &MutexGuard<'_, ()>) -> Result<(), SnapshotError> {
        if !matches!(self.files.lock().known.get(&name), Some(Condition::Unchecked)) {
            return Ok(());
        }
        let found = self.verified(&self.path(name), Some(name.index));
        self.judge(name, found)
    }

    /// Records the result of verifying a file, unless the file has been deleted meanwhile.
    ///
    /// # Errors
    /// [`SnapshotError::UnknownVersion`] or [`SnapshotError::Foreign`], which are returned instead of recorded.
    pub(super) fn judge(&self, name: Name, found: Result<Snapshot, SnapshotError>) -> Result<(), SnapshotError> {
        let mut files = self.files.lock();
        if !files.known.contains_key(&name) {
            return Ok(());
        }
        let condition = match found {
            Ok(snapshot) => Condition::Good(snapshot),
            Err(error @ (SnapshotError::UnknownVersion { .. } | SnapshotError::Foreign { .. })) => return Err(error),
            Err(error) => {
                tracing::error!(path = %self.path(name).display(), error = %in_full(&error), "a snapshot file is damaged");
                files.is_one_lost = true;
                Condition::Bad(error)
            }
        };
        files.known.insert(name, condition);
        Ok(())
    }

    /// Verifies a file again after a reader failed to use it, and records the result.
    ///
    /// # Errors
    /// Those of [`SnapshotStore::verify_all`]. A damaged or unreadable file is not an error, but is skipped from then
    /// on.
    pub fn verify_again(&self, snapshot: &Snapshot) -> Result<(), SnapshotError> {
        // Don't hold `checking`: the state machine takes that lock, and would stall until the whole file is read.
        let name = self.files.lock().known.keys().copied().find(|name| self.path(*name) == snapshot.path);
        let Some(name) = name else { return Ok(()) };
        let found = self.verified(&self.path(name), Some(name.index));
        self.judge(name, found)
    }

    /// Whether a file was found bad and no new one has been written since. The caller should then build a replacement.
    pub fn is_one_lost(&self) -> bool {
        self.files.lock().is_one_lost
    }

    /// Starts a scrub of the selected files, newest first.
    pub fn scrub(self: &Arc<Self>, which: Which) -> SnapshotScrub {
        let is_wanted = |condition: &Condition| match which {
            Which::All => true,
            Which::Unread => matches!(condition, Condition::Unchecked),
        };
        let files = self.files.lock();
        let wanted = files.known.iter().rev().filter(|(_, condition)| is_wanted(condition));
        let names = wanted.map(|(name, _)| *name).collect();
        drop(files);
        SnapshotScrub::new(Arc::clone(self), names)
    }

    /// Verifies the file at `path`. The index in its name determines how far the log is purged, so it must match the
    /// header.
    fn verified(&self, path: &Path, index: Option<u64>) -> Result<Snapshot, SnapshotError> {
        let (meta, bytes) = read::verify(&*self.disk, path)?;
        admitted(self.owner, path, index, meta, bytes)
    }

    pub(super) fn owner(&self) -> SnapshotOwner {
        self.owner
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// Deletes files that are older than the two newest good ones, and damaged files if there is a good one (S3). A
    /// read error may be transient, so an unreadable file stays until it is old. A failed deletion is retried next
    /// time.
    pub(super) fn prune(&self) {
        let mut files = self.files.lock();
        let Some((newest, _)) = files.good().next() else { return };
        let oldest_kept = files.good().nth(SNAPSHOTS_KEPT - 1).map(|(name, _)| name);
        let doomed: Vec<Name> = files
            .known
            .iter()
            .filter(|(name, condition)| {
                let damaged = matches!(condition, Condition::Bad(SnapshotError::Damaged { .. }));
                **name != newest && (damaged || oldest_kept.is_some_and(|oldest| **name < oldest))
            })
            .map(|(name, _)| *name)
            .collect();
        let doomed: Vec<_> = doomed.iter().filter_map(|name| files.known.remove_entry(name)).collect();
        // Deleting a large file takes seconds.
        drop(files);
        for (name, condition) in doomed {
            let path = self.path(name);
            if let Err(error) = self.disk.remove(&path) {
                tracing::warn!(path = %path.display(), %error, "a snapshot file could not be deleted");
                self.files.lock().known.insert(name, condition);
            }
        }
    }

    /// Writes a snapshot of `view`, without the local keys. `meta` must describe the same moment as the view, so read
    /// it from the view's own keys.
    ///
    /// # Errors
    /// A disk or engine error, which is fatal, or [`SnapshotError::TooLarge`]. Existing files are unaffected.
    pub fn build(&self, meta: &SnapshotMeta, view: Box<dyn EngineSnapshot>) -> Result<Snapshot, SnapshotError> {
        self.build_of(meta, &mut view.into_scan()?)
    }

    /// Writes a snapshot of these rows, without the local keys. The rows must come in key order.
    ///
    /// # Errors
    /// Those of [`SnapshotStore::build`], or an error from `rows`.
    pub fn build_of(
        &self,
        meta: &SnapshotMeta,
        rows: &mut dyn Iterator<Item = Result<Row, EngineError>>,
    ) -> Result<Snapshot, SnapshotError> {
        self.build_as(meta, rows, Encoding::Plain)
    }

    /// [`SnapshotStore::build_of`] in the given format version.
    pub fn build_as(
        &self,
        meta: &SnapshotMeta,
        rows: &mut dyn Iterator<Item = Result<Row, EngineError>>,
        encoding: Encoding,
    ) -> Result<Snapshot, SnapshotError> {
        let unfinished = self.begin()?;
        let is_local =
            |row: &Result<Row, EngineError>| row.as_ref().is_ok_and(|(key, _)| self.local_keys.contains(key));
        write_rows_as(Arc::clone(&unfinished.file), meta, &mut rows.filter(|row| !is_local(row)), encoding)?;
        self.finish(unfinished)
    }

    /// Begins to receive a snapshot of `bytes` bytes from a peer.
    ///
    /// # Errors
    /// A disk error.
    pub fn receive(self: &Arc<Self>, bytes: u64) -> Result<SnapshotReceiver, SnapshotError> {
        let (store, pace) = (Arc::clone(self), Pace::default());
        Ok(SnapshotReceiver { unfinished: self.begin()?, store, pace, bytes, received: 0 })
    }

    fn next_sequence(&self) -> u64 {
        let mut files = self.files.lock();
        files.next_sequence += 1;
        files.next_sequence - 1
    }

    /// Syncs and verifies a file that was received into this directory, and gives it a snapshot's name.
    pub(crate) fn adopt(&self, path: PathBuf) -> Result<Snapshot, SnapshotError> {
        let (disk, file) = (Arc::clone(&self.disk), self.disk.open(&path, Mode::ReadWrite)?);
        file.sync_data()?;
        self.finish(Unfinished { disk, file, path, sequence: self.next_sequence(), named: false })
    }

    /// A new file under a temporary name.
    fn begin(&self) -> Result<Unfinished, SnapshotError> {
        let sequence = self.next_sequence();
        let path = self.dir.join(format!("snapshot-{sequence:08}{TEMPORARY}"));
        let file = self.disk.open(&path, Mode::CreateNew)?;
        Ok(Unfinished { disk: Arc::clone(&self.disk), file, path, sequence, named: false })
    }

    /// Verifies a synced file, and only then gives it its final name (S1).
    fn finish(&self, mut unfinished: Unfinished) -> Result<Snapshot, SnapshotError> {
        let found = self.verified(&unfinished.path, None)?;
        let name = Name { index: found.meta.index, sequence: unfinished.sequence };
        let snapshot = Snapshot { path: self.path(name), ..found };
        self.disk.rename(&unfinished.path, &snapshot.path)?;
        unfinished.named = true;
        self.disk.sync_dir(&self.dir)?;
        let mut files = self.files.lock();
        files.known.insert(name, Condition::Good(snapshot.clone()));
        (files.is_one_lost, files.newest_bytes) = (false, snapshot.bytes);
        drop(files);
        self.prune();
        Ok(snapshot)
    }

    /// Opens a snapshot to send it to a peer, in pieces of the size that [`SnapshotReceiver`] takes.
    ///
    /// # Errors
    /// A disk error.
    pub fn pieces(&self, snapshot: &Snapshot) -> Result<SnapshotPieces, SnapshotError> {
        SnapshotPieces::open(&*self.disk, &snapshot.path)
    }

    /// Loads a snapshot into an empty engine, and returns the number of rows.
    ///
    /// The row `whole_key` is written last, in one batch with the rows of `local`, so that its absence reveals an
    /// interrupted load. A file that turns out to be damaged is recorded as bad. The caller should then ask for the
    /// newest good file again, and start over with another empty engine.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`], [`SnapshotError::NotWhole`], a disk error, or an engine error, which is fatal.
    pub fn load(
        &self,
        snapshot: &Snapshot,
        engine: &dyn Engine,
        whole_key: &[u8],
        local: impl IntoIterator<Item = Row>,
    ) -> Result<u64, SnapshotError> {
        let loaded = self.load_checked(snapshot, engine, whole_key, local);
        if let Err(error @ (SnapshotError::Damaged { .. } | SnapshotError::Disk(_))) = &loaded {
            let name = self.files.lock().good().find(|(_, good)| *good == snapshot).map(|(name, _)| name);
            if let Some(name) = name {
                self.judge(name, Err(error.clone()))?;
            }
        }
        loaded
    }

    fn load_checked(
        &self,
        snapshot: &Snapshot,
        engine: &dyn Engine,
        whole_key: &[u8],
        local: impl IntoIterator<Item = Row>,
    ) -> Result<u64, SnapshotError> {
        let mut last: BTreeMap<Bytes, Bytes> = local.into_iter().collect();
        let mut whole = None;
        let mut failed = None;
        let mut file = SnapshotRows::open(&*self.disk, &snapshot.path)?;
        if *file.meta() != snapshot.meta {
            return Err(SnapshotError::damaged(&snapshot.path, 0, Damage::Fields));
        }
        let mut rows = std::iter::from_fn(|| {
            loop {
                return match file.next()? {
                    Ok((key, value)) if key == whole_key => {
                        whole = Some((key, value));
                        continue;
                    }
                    Ok(row) => Some(Ok(row)),
                    Err(error) => {
                        failed = Some(error.clone());
                        Some(Err(EngineError::Source(EngineCause::new(error))))
                    }
                };
            }
        });
        let loaded = engine.load_sorted(&mut rows, Batch::new());
        if let Some(error) = failed {
            return Err(error);
        }
        let loaded = loaded?;
        last.extend(whole);
        if !last.contains_key(whole_key) {
            return Err(SnapshotError::NotWhole);
        }
        let rows = loaded + last.len() as u64;
        let mut finish = Batch::with_capacity(last.len());
        for (key, value) in last {
            finish.put(key, value);
        }
        engine.write(finish)?;
        Ok(rows)
    }
}

/// Checks that a file's header matches the index in its name, if given, and belongs to `owner`.
pub(super) fn admitted(
    owner: SnapshotOwner,
    path: &Path,
    index: Option<u64>,
    meta: SnapshotMeta,
    bytes: u64,
) -> Result<Snapshot, SnapshotError> {
    if index.is_some_and(|index| index != meta.index) {
        return Err(SnapshotError::damaged(path, 0, Damage::Fields));
    }
    if (SnapshotOwner { lineage: meta.lineage, cluster: meta.cluster }) != owner {
        return Err(SnapshotError::Foreign { path: path.to_owned() });
    }
    Ok(Snapshot { meta, path: path.to_owned(), bytes })
}

/// A file under its temporary name. It is deleted if it is dropped before being renamed, or else at the next start.
struct Unfinished {
    disk: Arc<dyn Disk>,
    file: Arc<dyn File>,
    path: PathBuf,
    sequence: u64,
    named: bool,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.named
            && let Err(error) = self.disk.remove(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "an unfinished snapshot could not be deleted");
        }
    }
}

/// Receives a snapshot from a peer. If it is dropped before [`SnapshotReceiver::finish`], the partial file is deleted.
pub struct SnapshotReceiver {
    store: Arc<SnapshotStore>,
    unfinished: Unfinished,
    pace: Pace,
    bytes: u64,
    received: u64,
}

impl SnapshotReceiver {
    /// Where the next piece begins.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Writes the next piece, which begins at `offset`. A repeated piece is rejected; [`SnapshotReceiver::received`]
    /// tells where to continue.
    ///
    /// # Errors
    /// [`SnapshotError::OutOfTurn`] for a wrong offset, [`SnapshotError::WrongLength`] for more bytes than announced,
    /// [`SnapshotError::TooLarge`] for an oversized piece, or a disk error.
    pub fn piece(&mut self, offset: u64, piece: &[u8]) -> Result<(), SnapshotError> {
        if offset != self.received {
            return Err(SnapshotError::OutOfTurn { expected: self.received, got: offset });
        }
        if piece.len() > SNAPSHOT_PIECE_BYTES {
            let (bytes, bytes_max) = (piece.len() as u64, SNAPSHOT_PIECE_BYTES as u64);
            return Err(SnapshotError::TooLarge { what: "piece", bytes, bytes_max });
        }
        let received = self.received + piece.len() as u64;
        if received > self.bytes {
            return Err(SnapshotError::WrongLength { announced: self.bytes, got: received });
        }
        self.pace.write_at(&*self.unfinished.file, piece, offset)?;
        self.received = received;
        progress::report(Step::Copying, received, self.bytes);
        Ok(())
    }

    /// Syncs and verifies the received file, and adds it to the good files.
    ///
    /// # Errors
    /// [`SnapshotError::WrongLength`] if pieces are missing, [`SnapshotError::Damaged`], [`SnapshotError::Foreign`],
    /// [`SnapshotError::UnknownVersion`], or a disk error. A rejected file is deleted.
    pub fn finish(self) -> Result<Snapshot, SnapshotError> {
        if self.received != self.bytes {
            return Err(SnapshotError::WrongLength { announced: self.bytes, got: self.received });
        }
        self.unfinished.file.sync_data()?;
        self.store.finish(self.unfinished)
    }
}
