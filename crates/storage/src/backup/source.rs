//! Online backup on a node: writes one file from a read view of the store, while the cluster keeps serving.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use semel_core::limits;
use semel_records::codec::{
    KeyRow, KeyTable,
    keys::{KEY_RING, META_ENDED, StoreKey},
};
use semel_runtime::blocking_pool;
use sha2::{Digest, Sha256};

use super::{BackupError, Origin, ring::Ring};
use crate::{
    disk::{Disk, File, Mode},
    progress::{self, Step},
    store::{
        StoreError, dump,
        engine::{EngineError, Row},
        records::View,
        scan_progress,
        snapshot::{
            SnapshotMeta, read,
            write::{Encoding, write_rows_as},
        },
    },
};

/// A verified backup file on a node, ready to be downloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The cluster and position that it was taken from.
    pub origin: Origin,
    /// Its length.
    pub bytes: u64,
    /// Its SHA-256.
    pub sha256: [u8; 32],
}

/// Whether a row belongs in a backup. All do, except node-local rows and the key ring (B2).
pub(super) fn belongs(key: &[u8]) -> bool {
    !dump::is_local(key) && key.first() != Some(&KEY_RING)
}

/// Writes `view` to the new file `path`, syncs it and verifies it. `told` is called with the bytes of rows written so
/// far.
///
/// # Errors
/// An error of the view or the disk. The caller must remove the partial file.
pub fn write(disk: &dyn Disk, path: &Path, view: View, told: &mut dyn FnMut(u64)) -> Result<Written, BackupError> {
    let (origin, _) = write_view(disk.open(path, Mode::CreateNew)?, view, told)?;
    let (_, bytes) = read::verify(disk, path)?;
    Ok(Written { origin, bytes, sha256: digest(disk, path)? })
}

/// Appends `view` to an empty file. Also returns the key ring that it leaves out.
pub fn stream(file: Arc<dyn File>, view: View, told: &mut dyn FnMut(u64)) -> Result<(Origin, Ring), BackupError> {
    let (origin, omitted) = write_view(file, view, told)?;
    let mut keys = KeyTable::default();
    for (key, value) in omitted {
        let row = StoreKey::decode(&key).and_then(|key| KeyRow::read(&key, &value)).map_err(StoreError::from)?;
        row.into_iter().for_each(|row| keys.put(row));
    }
    Ok((origin, Ring::of(origin.lineage_id, origin.position, &keys)))
}

/// Writes `view` as a snapshot file. Also returns the rows that a backup leaves out.
fn write_view(file: Arc<dyn File>, view: View, told: &mut dyn FnMut(u64)) -> Result<(Origin, Vec<Row>), BackupError> {
    let formed = view.globals.formed.clone().ok_or(BackupError::Unformed)?;
    let meta = SnapshotMeta {
        lineage: formed.lineage_id.0,
        cluster: formed.cluster_id.0,
        index: 0,
        term: 0,
        position: view.globals.position.0,
        cluster_time_ms: view.globals.time.0,
        log_id: Bytes::new(),
        membership: Bytes::new(),
    };
    let ended = StoreKey::Meta(META_ENDED.into()).encode();
    let (mut is_final, mut row_bytes) = (false, 0);
    let mut omitted = Vec::new();
    let belonging = |row: &Result<Row, EngineError>| match row {
        Ok(row) if !belongs(&row.0) => {
            omitted.push(row.clone());
            false
        }
        _ => true,
    };
    let mut rows = scan_progress::reported(view.rows.into_scan()?, &view.globals).filter(belonging).inspect(|row| {
        if let Ok((key, value)) = row {
            is_final |= key[..] == ended[..];
            row_bytes += (key.len() + value.len()) as u64;
            told(row_bytes);
        }
    });
    write_rows_as(file, &meta, &mut rows, Encoding::for_state(&view.globals))?;
    drop(rows);
    let origin = Origin {
        lineage_id: formed.lineage_id,
        cluster_id: formed.cluster_id,
        position: view.globals.position,
        cluster_time: view.globals.time,
        is_final,
    };
    Ok((origin, omitted))
}

/// The SHA-256 of a file.
///
/// # Errors
/// A disk error.
pub fn digest(disk: &dyn Disk, path: &Path) -> Result<[u8; 32], BackupError> {
    let file = disk.open(path, Mode::Read)?;
    let (mut hash, mut offset, bytes) = (Sha256::new(), 0, file.len()?);
    let mut piece = vec![0; limits::DISK_PIECE_BYTES];
    loop {
        let read = file.read_at(&mut piece, offset)?;
        if read == 0 {
            return Ok(hash.finalize().into());
        }
        hash.update(&piece[..read]);
        blocking_pool::give_way(read);
        offset += read as u64;
        progress::report(Step::Hashing, offset, bytes);
    }
}
