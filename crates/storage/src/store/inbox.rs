//! Resumable snapshot transfer: keeps a partly received snapshot across broken connections and restarts.
//!
//! There is at most one such file. It is not trusted, and becomes a snapshot only after all of it is verified (S1).

use std::{path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use semel_core::limits::{DISK_PIECE_BYTES, DISK_UNSYNCED_BYTES_MAX};

use super::snapshot::{
    SnapshotError,
    read::SnapshotPieces,
    store::{Condition, Snapshot, SnapshotStore},
};
use crate::{
    disk::{Mode, Pace},
    progress::{self, Step},
};

/// [`Pace`] leaves less than this unsynced, so a power loss can damage only this much of the file's end.
const UNSYNCED_BYTES_MAX: u64 = DISK_UNSYNCED_BYTES_MAX + DISK_PIECE_BYTES as u64;

/// Identifies the contents of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    /// Index of its last log entry.
    pub index: u64,
    /// Its length.
    pub bytes: u64,
    /// The whole-file checksum in its footer.
    pub crc: u32,
}

impl FileId {
    /// Reads the id of a snapshot.
    pub fn of(store: &SnapshotStore, snapshot: &Snapshot) -> Result<Self, SnapshotError> {
        let mut crc = [0; 4];
        store.disk().open(&snapshot.path, Mode::Read)?.read_exact_at(&mut crc, snapshot.bytes.saturating_sub(4))?;
        Ok(Self { index: snapshot.meta.index, bytes: snapshot.bytes, crc: u32::from_le_bytes(crc) })
    }

    /// Ends in `.tmp`, so that earlier releases delete the file.
    fn name(self) -> String {
        format!("incoming-{}-{}-{}.tmp", self.index, self.bytes, self.crc)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let (index, rest) = name.strip_prefix("incoming-")?.strip_suffix(".tmp")?.split_once('-')?;
        let (bytes, crc) = rest.split_once('-')?;
        let id = Self { index: index.parse().ok()?, bytes: bytes.parse().ok()?, crc: crc.parse().ok()? };
        (id.name() == name).then_some(id)
    }
}

/// The pieces of a snapshot that a receiver with `offset` bytes of it lacks.
pub fn missing_pieces(
    store: &SnapshotStore,
    snapshot: &Snapshot,
    offset: u64,
) -> Result<SnapshotPieces, SnapshotError> {
    Ok(store.pieces(snapshot)?.starting_at(offset))
}

struct Partial {
    id: FileId,
    received: u64,
    pace: Pace,
}

/// Receives snapshots into a [`SnapshotStore`]. All methods but [`Inbox::peek`] block on the disk.
pub struct Inbox {
    store: Arc<SnapshotStore>,
    partial: Mutex<Option<Partial>>,
}

impl Inbox {
    /// Picks up the file that an earlier process left.
    pub fn open(store: Arc<SnapshotStore>) -> Result<Self, SnapshotError> {
        let (inbox, mut partial) = (Self { store, partial: Mutex::default() }, None);
        for id in inbox.store.disk().list(inbox.store.dir())?.iter().filter_map(|name| FileId::parse(name)) {
            inbox.remove(&mut partial)?;
            let length = inbox.store.disk().open(&inbox.path(id), Mode::Read).and_then(|file| file.len());
            let received = length.unwrap_or(0).min(id.bytes).saturating_sub(UNSYNCED_BYTES_MAX);
            partial = Some(Partial { id, received, pace: Pace::default() });
        }
        Ok(Self { partial: Mutex::new(partial), ..inbox })
    }

    /// The partial file and its received bytes, unless it is being written or verified.
    pub fn peek(&self) -> Option<(FileId, u64)> {
        self.partial.try_lock()?.as_ref().map(|partial| (partial.id, partial.received))
    }

    /// Returns the offset at which the transfer of a file continues. Deletes the partial file of any other transfer.
    pub fn resume(&self, id: FileId) -> Result<u64, SnapshotError> {
        self.discard_if(|other| other != id)?;
        let received = self.partial.lock().as_ref().map(|partial| partial.received);
        Ok(received.or_else(|| self.finished(id).map(|_| id.bytes)).unwrap_or(0))
    }

    /// Appends a piece. After a disk error the file is deleted, because its contents are unknown.
    pub fn append(&self, id: FileId, offset: u64, piece: &[u8]) -> Result<(), SnapshotError> {
        let mut slot = self.partial.lock();
        let expected = slot.as_ref().filter(|partial| partial.id == id).map_or(0, |partial| partial.received);
        if offset != expected {
            return Err(SnapshotError::OutOfTurn { expected, got: offset });
        }
        let end = offset + piece.len() as u64;
        if end > id.bytes {
            return Err(SnapshotError::WrongLength { announced: id.bytes, got: end });
        }
        if offset == 0 {
            self.remove(&mut slot)?;
        }
        let partial = slot.get_or_insert_with(|| Partial { id, received: 0, pace: Pace::default() });
        if let Err(error) = self.write(partial, piece) {
            self.remove(&mut slot)?;
            return Err(error);
        }
        progress::report(Step::Copying, end, id.bytes);
        Ok(())
    }

    fn write(&self, partial: &mut Partial, piece: &[u8]) -> Result<(), SnapshotError> {
        let (disk, is_new) = (self.store.disk(), partial.received == 0);
        let file = disk.open(&self.path(partial.id), if is_new { Mode::CreateNew } else { Mode::ReadWrite })?;
        if is_new {
            disk.sync_dir(self.store.dir())?;
        }
        partial.pace.write_at(&*file, piece, partial.received)?;
        partial.received += piece.len() as u64;
        Ok(())
    }

    /// Verifies the whole file and makes it a snapshot. An incomplete file is kept, and a damaged one is deleted.
    pub fn finish(&self, id: FileId) -> Result<Snapshot, SnapshotError> {
        let mut slot = self.partial.lock();
        let got = slot.as_ref().filter(|partial| partial.id == id).map_or(0, |partial| partial.received);
        if got == 0 || got < id.bytes {
            return self.finished(id).ok_or(SnapshotError::WrongLength { announced: id.bytes, got });
        }
        let snapshot = self.store.adopt(self.path(id));
        self.remove(&mut slot)?;
        snapshot
    }

    /// Deletes the partial file if `is_obsolete` holds for it.
    pub fn discard_if(&self, is_obsolete: impl FnOnce(FileId) -> bool) -> Result<(), SnapshotError> {
        let mut slot = self.partial.lock();
        if slot.as_ref().is_some_and(|partial| is_obsolete(partial.id)) { self.remove(&mut slot) } else { Ok(()) }
    }

    /// The verified snapshot with this id, from a transfer whose response was lost.
    fn finished(&self, id: FileId) -> Option<Snapshot> {
        self.store.list().into_iter().find_map(|(_, condition)| match condition {
            Condition::Good(snapshot) if FileId::of(&self.store, &snapshot).ok() == Some(id) => Some(snapshot),
            _ => None,
        })
    }

    fn remove(&self, slot: &mut Option<Partial>) -> Result<(), SnapshotError> {
        let Some(partial) = slot else { return Ok(()) };
        // If this fails, the file stays known, so that the next call tries again.
        partial.received = 0;
        match self.store.disk().remove(&self.path(partial.id)) {
            Err(error) if error.is_not_found() => {}
            removed => removed.and_then(|()| self.store.disk().sync_dir(self.store.dir()))?,
        }
        *slot = None;
        Ok(())
    }

    fn path(&self, id: FileId) -> PathBuf {
        self.store.dir().join(id.name())
    }
}
