//! Keeps a node's [`Measured`] time, also across restarts. The log can't do that, because an idle cluster writes no entries.
//!
//! The leader sets it at each comparison of the clocks, and the followers copy the leader's.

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
use semel_records::{
    data::Stored,
    rules::{State, admin::policy::effective_of},
};
use semel_runtime::clock::Clock;
use semel_storage::{
    disk::{Disk, DiskError, Mode},
    store::records::Records,
};
use tokio::{sync::Notify, time::timeout};

use crate::{
    base::{
        blocking::blocking,
        long_stop::{Measured, Unconfirmed},
    },
    pipeline::cluster_time::ReferenceClock,
};

const FILE: &str = "measured-time";
const FILE_BYTES_MAX: usize = 128;
/// A restart counts up to this much more than the stop, and what a power loss drops.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The records with the nearest deadlines that are searched for a window below their policy's.
const RECORDS_EXAMINED_MAX: usize = 4096;
/// An earlier cluster time is that of a new cluster whose leader has not heard a quorum's clocks yet.
const UNSET_TIME_MAX: Time = Time(24 * 3600 * 1000);

/// This node's measured time.
pub(crate) struct MeasuredTime {
    clock: Arc<dyn Clock>,
    records: Arc<Records>,
    /// The time, and how much of it was skipped when it was set.
    last: Mutex<Option<(ReferenceClock, u64)>>,
    jumped: Notify,
    /// The shortest window, and the applied time at which it was found.
    window: Mutex<Option<(Time, u32)>>,
    file: File,
}

impl MeasuredTime {
    /// Goes on from what the node has saved.
    pub(crate) async fn load(file: File, clock: Arc<dyn Clock>, records: Arc<Records>) -> Arc<Self> {
        let (saved, file) = blocking(move || (file.read(), file)).await;
        let (last, window) = Default::default();
        let this = Self { clock, records, last, jumped: Notify::new(), window, file };
        saved.into_iter().for_each(|saved| this.set(saved));
        Arc::new(this)
    }

    /// None until the node has led or heard a leader for the first time.
    pub(crate) fn now(&self) -> Option<Measured> {
        let (reference, skipped_ms) = (*self.last.lock())?;
        let elapsed_ms = reference.now(self.clock.monotonic(), self.clock.uptime()).since_ms(reference.wall);
        Some(Measured { time: reference.wall, skipped_ms }.after(elapsed_ms))
    }

    pub(crate) fn set(&self, measured: Measured) {
        let has_jumped = self.now().is_none_or(|now| measured.time.since_ms(now.time) > limits::TIME_JUMP_MS);
        let reference = ReferenceClock { wall: measured.time, at: self.clock.monotonic(), uptime: self.clock.uptime() };
        *self.last.lock() = Some((reference, measured.skipped_ms));
        if has_jumped {
            self.jumped.notify_one();
        }
    }

    /// What it becomes if cluster time moves from `now` to `shown`, unless that needs a confirmation.
    pub(crate) fn follow(&self, now: Time, shown: Time) -> Result<Measured, Unconfirmed> {
        let measured = self.now().unwrap_or(Measured::at(if now < UNSET_TIME_MAX { shown } else { now }));
        measured.follow(now, shown, || self.shortest_window_s())
    }

    /// Saves it periodically and after each jump. Never returns.
    pub(crate) async fn keep_saved(self: Arc<Self>) {
        loop {
            let _ = timeout(SAVE_INTERVAL, self.jumped.notified()).await;
            let (Some(measured), this) = (self.now(), Arc::clone(&self)) else { continue };
            // An older value only makes the next stop look longer.
            if let Err(error) = blocking(move || this.file.write(measured)).await {
                tracing::debug!(%error, "could not save the measured time");
            }
        }
    }

    /// The shortest time for which a policy keeps keys, or a claim has asked to keep its own.
    fn shortest_window_s(&self) -> u32 {
        let state = self.records.read();
        let (applied, mut known) = (state.globals().time, self.window.lock());
        if let Some((_, window_s)) = known.filter(|(at, _)| *at == applied) {
            return window_s;
        }
        let of_policies = state.tenants().filter(|(_, tenant)| !tenant.closed).flat_map(|(tenant, _)| {
            let levels = state.policies_of(tenant, usize::MAX).into_iter().chain([None]);
            levels.map(|operation| effective_of(&*state, tenant, operation).policy.key_lifetime_s())
        });
        let nearest = state.nearest_deadlines(RECORDS_EXAMINED_MAX);
        let of_records = nearest.iter().filter_map(|(_, record, _)| match &state.load(record)?.stored {
            Stored::Completed(_, done) => u32::try_from(done.evidence_until.since_ms(done.completed.at) / 1000).ok(),
            _ => None,
        });
        let window_s = of_policies.chain(of_records).filter(|window_s| *window_s > 0).min().unwrap_or(u32::MAX);
        *known = Some((applied, window_s));
        window_s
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

    /// None if it is missing, damaged or another cluster's. A stop then counts from the last log entry.
    fn read(&self) -> Option<Measured> {
        let mut bytes = [0; FILE_BYTES_MAX];
        let length = self.disk.open(&self.path, Mode::Read).ok()?.read_at(&mut bytes, 0).ok()?;
        let mut words = str::from_utf8(&bytes[..length]).ok()?.split(' ').skip(1).map(|word| word.parse().ok());
        let measured = Measured { time: Time(words.next()??), skipped_ms: words.next()?? };
        bytes.starts_with(self.line(measured).as_bytes()).then_some(measured)
    }

    fn write(&self, measured: Measured) -> Result<(), DiskError> {
        let file = match self.disk.open(&self.path, Mode::ReadWrite) {
            Err(error) if error.is_not_found() => self.disk.open(&self.path, Mode::CreateNew)?,
            file => file?,
        };
        file.write_at(self.line(measured).as_bytes(), 0)
    }

    /// It has a fixed length, so that it can be overwritten in place.
    fn line(&self, Measured { time, skipped_ms }: Measured) -> String {
        let line = format!("{} {:020} {skipped_ms:020}", self.cluster_id, time.0);
        format!("{line} {:08x}\n", crc32fast::hash(line.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use semel_storage::disk::OsDisk;

    use super::*;

    #[test]
    fn the_file_is_read_only_if_it_is_whole_and_this_clusters() {
        let dir = tempfile::tempdir().unwrap();
        let file = |id| File::new(Arc::new(OsDisk), dir.path(), ClusterId([id; 16]));
        assert_eq!(file(1).read(), None);
        let measured = Measured { time: Time(1_800_000_000_000), skipped_ms: 7 };
        file(1).write(Measured { skipped_ms: u64::MAX, ..measured }).unwrap();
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
