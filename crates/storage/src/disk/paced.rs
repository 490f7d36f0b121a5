//! Paced writes: large files are synced in small steps, so that they don't delay the log's syncs.

use std::time::{Duration, Instant};

use semel_core::limits;
use semel_runtime::blocking_pool;

use super::{DiskError, File};

/// Syncs a large file as it grows. Responses wait for the log's syncs, and those queue behind all data that the disk
/// hasn't written yet. So this keeps as little unsynced as still lets the file grow at
/// [`limits::DISK_PACED_BYTES_PER_S`].
#[derive(Debug, Default)]
pub struct Pace {
    unsynced: u64,
    /// How long the last sync took.
    took: Duration,
}

impl Pace {
    /// Writes bytes at the end of the file in pieces. Synced data is evicted, to keep the page cache for data that is
    /// read.
    ///
    /// # Errors
    /// Those of [`File::write_at`] and [`File::sync_data`].
    pub fn write_at(&mut self, file: &dyn File, bytes: &[u8], mut offset: u64) -> Result<(), DiskError> {
        for piece in bytes.chunks(limits::DISK_PIECE_BYTES) {
            file.write_at(piece, offset)?;
            offset += piece.len() as u64;
            self.written(file, piece.len())?;
            if self.unsynced == 0 {
                file.uncache(offset);
            }
        }
        Ok(())
    }

    /// Accounts for bytes written to the file, and syncs it if enough have accumulated.
    pub(super) fn written(&mut self, file: &dyn File, bytes: usize) -> Result<(), DiskError> {
        blocking_pool::give_way(bytes);
        self.unsynced += bytes as u64;
        if self.unsynced >= unsynced_max(self.took) {
            let began = Instant::now();
            file.sync_data()?;
            *self = Self { unsynced: 0, took: began.elapsed() };
        }
        Ok(())
    }
}

/// How many bytes to write between syncs, given how long the last sync took.
fn unsynced_max(took: Duration) -> u64 {
    let bytes = (took.as_secs_f64() * limits::DISK_PACED_BYTES_PER_S as f64) as u64;
    bytes.clamp(limits::DISK_UNSYNCED_BYTES_MIN, limits::DISK_UNSYNCED_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::{Call, Disk, Mode, fault::FaultDisk};

    #[test]
    fn a_fast_disk_is_synced_after_fewer_bytes_than_a_slow_one() {
        let (least, most) = (limits::DISK_UNSYNCED_BYTES_MIN, limits::DISK_UNSYNCED_BYTES_MAX);
        let bytes: Vec<u8> = (0..most).map(|n| (n % 251) as u8).collect();
        for (took, length, syncs) in [(0, least - 1, 0), (0, least, 1), (1000, most - 1, 0), (1000, most, 1)] {
            let (disk, bytes) = (FaultDisk::new(), &bytes[..length as usize]);
            disk.create_dir_all(Path::new("/d")).unwrap();
            let file = disk.open(Path::new("/d/f"), Mode::CreateNew).unwrap();
            Pace { unsynced: 0, took: Duration::from_millis(took) }.write_at(&*file, bytes, 3).unwrap();
            assert_eq!(disk.calls(Call::Sync), syncs, "{length} bytes after a sync of {took} ms");
            assert!(disk.contents("/d/f").unwrap()[3..] == *bytes);
        }
    }

    #[test]
    fn one_large_write_is_synced_several_times() {
        let disk = FaultDisk::new();
        disk.create_dir_all(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), Mode::CreateNew).unwrap();
        Pace::default().write_at(&*file, &vec![7; 3 * limits::DISK_UNSYNCED_BYTES_MAX as usize], 0).unwrap();
        assert!(disk.calls(Call::Sync) >= 3);
    }
}
