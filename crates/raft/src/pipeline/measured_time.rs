//! Measures the downtime of a whole cluster. A node's *measured time* is cluster time as far as it is known without a
//! wall clock: the last cluster time that the node knew, plus its uptime since. Whatever the wall clocks show beyond
//! that is a *stop*.
//!
//! The leader sets it at each comparison of the clocks, and the followers copy the leader's. A file keeps it across
//! restarts. The log can't do that, because an idle cluster writes no entries.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::{
    id::{ClusterId, Time},
    limits,
};
use semel_runtime::clock::Clock;
use semel_storage::disk::{Disk, DiskError, Mode};
use tokio::{sync::Notify, time::timeout};

use crate::{
    base::{
        blocking::blocking,
        long_stop::{self, Unconfirmed},
    },
    pipeline::cluster_time::ReferenceClock,
};

const FILE: &str = "measured-time";
const FILE_BYTES_MAX: usize = 128;
/// How often the file is written. A restart can overestimate the stop by this much, plus any writes that a power loss
/// drops.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Cluster time below this is unset: the cluster is new, and its leader has no quorum of clock readings yet.
const UNSET_TIME_MAX: Time = Time(24 * 3600 * 1000);

/// This node's measured time.
pub(crate) struct MeasuredTime {
    clock: Arc<dyn Clock>,
    last: Mutex<Option<ReferenceClock>>,
    jumped: Notify,
    file: File,
}

impl MeasuredTime {
    /// Loads the saved measured time, if there is one.
    pub(crate) async fn load(file: File, clock: Arc<dyn Clock>) -> Arc<Self> {
        let (saved, file) = blocking(move || (file.read(), file)).await;
        let this = Self { clock, last: Mutex::default(), jumped: Notify::new(), file };
        saved.into_iter().for_each(|saved| this.set(saved));
        Arc::new(this)
    }

    /// None until the node has led or heard a leader for the first time.
    pub(crate) fn now(&self) -> Option<Time> {
        Some((*self.last.lock())?.now(self.clock.monotonic(), self.clock.uptime()))
    }

    pub(crate) fn set(&self, measured: Time) {
        let has_jumped = self.now().is_none_or(|now| measured.since_ms(now) > limits::TIME_JUMP_MS);
        let reference = ReferenceClock { wall: measured, at: self.clock.monotonic(), uptime: self.clock.uptime() };
        *self.last.lock() = Some(reference);
        if has_jumped {
            self.jumped.notify_one();
        }
    }

    /// The length of the stop in ms if cluster time moves from `now` to `shown`, or an error if that needs a
    /// confirmation. Time that the log has already reached isn't counted, even if this node never heard from the leader
    /// that logged it.
    pub(crate) fn stop_ms(&self, now: Time, shown: Time) -> Result<u64, Unconfirmed> {
        let measured = self.now().unwrap_or(if now < UNSET_TIME_MAX { shown } else { now });
        long_stop::check(measured.max(now), shown)
    }

    /// Saves the measured time periodically and after each jump. Never returns.
    pub(crate) async fn keep_saved(self: Arc<Self>) {
        loop {
            let _ = timeout(SAVE_INTERVAL, self.jumped.notified()).await;
            let (Some(measured), this) = (self.now(), Arc::clone(&self)) else { continue };
            // A failed write is harmless: the older value in the file only makes the next stop look longer.
            if let Err(error) = blocking(move || this.file.write(measured)).await {
                tracing::debug!(%error, "could not save the measured time");
            }
        }
    }
}

/// The file `measured-time` in a data directory.
pub(crate) struct File {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cluster_id: ClusterId,
}

impl File {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, cluster_id: ClusterId) -> Self {
        Self { disk, path: dir.join(FILE), cluster_id }
    }

    /// The saved measured time. None if the file is missing, damaged or another cluster's. A stop then counts from the
    /// last log entry.
    fn read(&self) -> Option<Time> {
        let mut bytes = [0; FILE_BYTES_MAX];
        let length = self.disk.open(&self.path, Mode::Read).ok()?.read_at(&mut bytes, 0).ok()?;
        let mut words = str::from_utf8(&bytes[..length]).ok()?.split(' ').skip(1).map(|word| word.parse().ok());
        let (measured, unused) = (Time(words.next()??), words.next()??);
        bytes.starts_with(self.line(measured, unused).as_bytes()).then_some(measured)
    }

    fn write(&self, measured: Time) -> Result<(), DiskError> {
        let file = match self.disk.open(&self.path, Mode::ReadWrite) {
            Err(error) if error.is_not_found() => self.disk.open(&self.path, Mode::CreateNew)?,
            file => file?,
        };
        file.write_at(self.line(measured, 0).as_bytes(), 0)
    }

    /// The file's only line. It has a fixed length, so that it can be overwritten in place. Only release 0.7.0 used the
    /// second number.
    fn line(&self, time: Time, unused: u64) -> String {
        let line = format!("{} {:020} {unused:020}", self.cluster_id, time.0);
        format!("{line} {:08x}\n", crc32fast::hash(line.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use semel_storage::disk::OsDisk;

    use super::*;

    #[test]
    fn the_file_is_ignored_if_it_is_damaged_or_from_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let file = |id| File::new(Arc::new(OsDisk), dir.path(), ClusterId([id; 16]));
        assert_eq!(file(1).read(), None);
        let measured = Time(1_800_000_000_000);
        std::fs::write(&file(1).path, file(1).line(Time(5), u64::MAX)).unwrap();
        assert_eq!(file(1).read(), Some(Time(5)));
        file(1).write(measured).unwrap();
        assert_eq!((file(1).read(), file(2).read()), (Some(measured), None));
        let bytes = std::fs::read(&file(1).path).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped, &bytes[..at]] {
                std::fs::write(&file(1).path, damaged).unwrap();
                assert_eq!(file(1).read(), None, "byte {at}");
            }
        }
    }
}
