//! The `committed` file: a ring of commit points, each with its own checksum. See FORMAT.md.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use bytes::{Buf, BufMut};
use semel_core::id::DiskId;
use semel_storage::disk::{Disk, DiskError, File, Mode};

use crate::base::{
    codec::message::{COMMIT_POINTS_MAX, CommitPoint},
    types::log_id,
};

const NAME: &str = "committed";
const VERSION: u8 = 1;
const SLOT_BYTES: usize = 32;
const FILE_BYTES: usize = COMMIT_POINTS_MAX * SLOT_BYTES;

/// The open file, which only the Raft core writes. A failed write is logged but not fatal, because the file only serves
/// to detect rollbacks.
pub(super) struct HistoryFile {
    file: Arc<dyn File>,
    disk_id: DiskId,
    /// The slot of the newest point.
    newest: AtomicUsize,
    is_dirty: AtomicBool,
    has_failed: AtomicBool,
}

pub(super) fn encode(point: &CommitPoint, disk_id: DiskId) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    let (body, checksum) = slot.split_at_mut(SLOT_BYTES - 4);
    let mut fields = &mut *body;
    fields.put_u64_le(point.id.leader_id.term);
    fields.put_u64_le(point.id.leader_id.node_id);
    fields.put_u64_le(point.id.index);
    fields.put_u32_le(point.digest);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&[VERSION]);
    crc.update(&disk_id.0);
    crc.update(body);
    checksum.copy_from_slice(&crc.finalize().to_le_bytes());
    slot
}

fn decode(slot: &[u8], disk_id: DiskId) -> Option<CommitPoint> {
    let mut fields = slot;
    let id = log_id(fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le());
    let point = CommitPoint { id, digest: fields.get_u32_le() };
    (encode(&point, disk_id) == slot).then_some(point)
}

impl HistoryFile {
    /// Opens or creates the file, and returns the valid points of this disk by ascending index.
    pub(super) fn open(disk: &dyn Disk, dir: &Path, disk_id: DiskId) -> Result<(Self, Vec<CommitPoint>), DiskError> {
        let file = match disk.open(&dir.join(NAME), Mode::ReadWrite) {
            Err(error) if error.is_not_found() => disk.open(&dir.join(NAME), Mode::CreateNew)?,
            file => file?,
        };
        let mut bytes = vec![0; FILE_BYTES];
        if file.len()? < FILE_BYTES as u64 {
            // Allocated now, so that later writes need no free space.
            file.write_at(&bytes, 0)?;
            file.sync_data()?;
            disk.sync_dir(dir)?;
        } else {
            file.read_exact_at(&mut bytes, 0)?;
        }
        let slots = bytes.as_chunks::<SLOT_BYTES>().0.iter().enumerate();
        let mut points: Vec<_> = slots.filter_map(|(at, slot)| Some((at, decode(slot, disk_id)?))).collect();
        points.sort_by_key(|(_, point)| point.id.index);
        let newest = AtomicUsize::new(points.last().map_or(COMMIT_POINTS_MAX - 1, |(at, _)| *at));
        // The previous process may have died before its last sync.
        let file = Self { file, disk_id, newest, is_dirty: AtomicBool::new(true), has_failed: AtomicBool::new(false) };
        Ok((file, points.into_iter().map(|(_, point)| point).collect()))
    }

    pub(super) fn write(&self, point: &CommitPoint, replaces_newest: bool) {
        let slot = (self.newest.load(Ordering::Relaxed) + usize::from(!replaces_newest)) % COMMIT_POINTS_MAX;
        self.newest.store(slot, Ordering::Relaxed);
        self.check(self.file.write_at(&encode(point, self.disk_id), (slot * SLOT_BYTES) as u64));
        self.is_dirty.store(true, Ordering::Release);
    }

    pub(super) fn clear(&self) {
        self.check(self.file.write_at(&[0; FILE_BYTES], 0).and_then(|()| self.file.sync_data()));
    }

    pub(super) fn sync(&self) {
        if self.is_dirty.swap(false, Ordering::AcqRel) {
            self.check(self.file.sync_data());
        }
    }

    fn check(&self, result: Result<(), DiskError>) {
        if let Err(error) = result
            && !self.has_failed.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%error, "could not write the commit history; a disk rollback may go unnoticed");
        }
    }
}
