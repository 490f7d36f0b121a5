//! Periodic cleanup, which bounds how long deleted data stays in a node's files however little is written.
//!
//! A round starts a new log segment, takes a snapshot and purges the log. Two snapshots are kept, with the log back to the
//! older one, so whatever was deleted before one round is gone after the next. There is only one store, so compacting it
//! in every second round meets the same bound.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use semel_core::{id::Time, limits};
use semel_records::{data::FEATURE_LEVEL, rules::State};
use semel_runtime::clock::Clock;
use semel_storage::{
    disk::{Disk, DiskError, Mode},
    wal::Wal,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    base::{blocking::blocking, codec::message::LeaderRequest},
    pipeline::{forward::Forward, propose::Queue},
    running::{compaction::Compaction, start::Options},
    storage::state_machine::StateMachine,
};

/// Holds the start of the last round in ms since 1970, so that restarts don't postpone the next one.
const FILE: &str = "cleanup-time";
/// The delay after start-up, and between checks for a leader or the end of a migration.
const POLL: Duration = Duration::from_secs(5);
/// The shortest interval, and the delay after a failed round.
const INTERVAL_MIN: Duration = Duration::from_secs(3600);

/// The cleanup work that earlier changes still require.
#[derive(Default)]
struct Owed {
    rounds: usize,
    /// Unknown after a restart, so the first round compacts.
    has_just_compacted: bool,
}

impl Owed {
    /// Whether the next round should compact the store. `None` if the round can be skipped.
    fn next(&self, is_catching_up: bool) -> Option<bool> {
        (self.rounds > 0).then_some(!is_catching_up && !self.has_just_compacted)
    }

    fn done(&mut self, has_compacted: bool) {
        *self = Self { rounds: self.rounds - 1, has_just_compacted: has_compacted };
    }
}

pub(crate) struct Cleanup {
    state: StateMachine,
    wal: Wal,
    compaction: Arc<Compaction>,
    forward: Arc<Forward>,
    queue: Queue,
    clock: Arc<dyn Clock>,
    path: PathBuf,
    interval: Duration,
    /// The node started on data of an earlier feature level.
    is_upgrading: bool,
}

impl Cleanup {
    pub(crate) fn new(
        options: &Options,
        state: &StateMachine,
        wal: &Wal,
        compaction: &Arc<Compaction>,
        forward: &Arc<Forward>,
        queue: &Queue,
    ) -> Self {
        Self {
            state: state.clone(),
            wal: wal.clone(),
            compaction: Arc::clone(compaction),
            forward: Arc::clone(forward),
            queue: queue.clone(),
            clock: Arc::clone(&options.clock),
            path: options.dir.join(FILE),
            interval: options.limits.scrub.max(INTERVAL_MIN),
            is_upgrading: is_old_level(state),
        }
    }

    pub(crate) async fn run(self) {
        let last = self.last_round().await;
        // A time in the future means that the clock was wrong.
        let age = self.clock.wall().0.checked_sub(last.0).map_or(self.interval, Duration::from_millis);
        let mut next = Instant::now() + self.interval.saturating_sub(age);
        // After an upgrade or a long stop, both snapshots are overdue.
        let mut is_catching_up = age >= 2 * self.interval;
        while is_catching_up && self.has_pending_deletions() {
            sleep(POLL).await;
        }
        let mut owed = Owed::default();
        loop {
            sleep_until(next).await;
            let (began, wall) = (Instant::now(), self.clock.wall());
            if self.state.records.take_changed() {
                owed.rounds = limits::SNAPSHOTS_KEPT;
            }
            if let Some(compacts_store) = owed.next(is_catching_up) {
                if let Err(error) = self.round(compacts_store).await {
                    tracing::warn!(%error, "could not remove deleted data from the disk; retrying in an hour");
                    next = Instant::now() + INTERVAL_MIN;
                    continue;
                }
                owed.done(compacts_store);
                if !is_catching_up {
                    tracing::info!("periodic disk cleanup finished");
                }
            }
            if !std::mem::take(&mut is_catching_up) {
                self.save(wall).await;
                next = began + self.interval;
            }
        }
    }

    /// Waits for start-up to pass, and returns when the last round began.
    async fn last_round(&self) -> Time {
        if self.is_upgrading {
            self.save(Time(0)).await;
        }
        sleep(POLL).await;
        // The log forgets this setting at a restart. An error can be ignored, because the log then stops the node.
        let _ = self.exclude_from_recycling().await;
        let (disk, path) = (Arc::clone(&self.state.disk), self.path.clone());
        match blocking(move || read(&*disk, &path)).await {
            Err(error) if error.is_not_found() => {
                let now = self.clock.wall();
                self.save(now).await;
                now
            }
            last => last.unwrap_or(Time(0)),
        }
    }

    /// Whether an upgrade, its migration or a backlog of expired records is unfinished.
    fn has_pending_deletions(&self) -> bool {
        is_old_level(&self.state) || {
            let state = self.state.records.read();
            state.due_by(state.globals().time).is_some()
        }
    }

    async fn round(&self, compacts_store: bool) -> io::Result<()> {
        if !self.compaction.has_space().await {
            return Err(io::Error::other("not enough free disk space for a snapshot"));
        }
        let first = self.roll().await?;
        self.advance_to(first + limits::PURGE_MARGIN_ENTRIES).await;
        self.compaction.take().await?;
        if compacts_store {
            let state = self.state.clone();
            let started = blocking(move || state.records.compact(&*state.engines)).await.map_err(io::Error::other)?;
            if let Some(done) = started {
                done.await.map_err(|_| io::Error::other("the store's compaction did not finish"))?;
            }
        }
        Ok(())
    }

    async fn exclude_from_recycling(&self) -> io::Result<()> {
        let wal = self.wal.clone();
        blocking(move || wal.exclude_from_recycling()).await.map_err(io::Error::other)
    }

    /// Starts a log segment that holds no older bytes, and returns its first index.
    async fn roll(&self) -> io::Result<u64> {
        self.exclude_from_recycling().await?;
        let end = self.wal.bounds().end;
        let (done, rolled) = oneshot::channel();
        self.wal.roll(move |result| drop(done.send(result)));
        rolled.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
        match self.wal.newest_first() {
            first if first >= end => Ok(first),
            _ => Err(io::Error::other("could not start a new log segment")),
        }
    }

    /// Requests ticks until `index` is applied. The last applied entries are never purged, and an idle cluster
    /// writes no others.
    async fn advance_to(&self, index: u64) {
        while self.state.progress.applied() < Some(index) {
            let ticked = match self.forward.ask(&LeaderRequest::Tick { to: Time(u64::MAX) }, POLL, true).await {
                Ok(Some((index, _))) => self.forward.applied_here(index, POLL).await,
                Ok(None) => self.queue.tick(POLL).await,
                Err(refusal) => Err(refusal),
            };
            if ticked.is_err() {
                sleep(POLL).await;
            }
        }
    }

    async fn save(&self, time: Time) {
        let (disk, path) = (Arc::clone(&self.state.disk), self.path.clone());
        if let Err(error) = blocking(move || write(&*disk, &path, time)).await {
            tracing::warn!(%error, "could not record the time of the last disk cleanup");
        }
    }
}

fn is_old_level(state: &StateMachine) -> bool {
    state.records.read().globals().formed.as_ref().is_some_and(|formed| formed.feature_level < FEATURE_LEVEL)
}

/// Reads the time of the last round. Invalid contents count as time 0, which makes a round due.
fn read(disk: &dyn Disk, path: &Path) -> Result<Time, DiskError> {
    let mut bytes = [0; 32];
    let length = disk.open(path, Mode::Read)?.read_at(&mut bytes, 0)?;
    Ok(Time(String::from_utf8_lossy(&bytes[..length]).trim().parse().unwrap_or(0)))
}

/// Not atomic: a torn write causes an early round.
fn write(disk: &dyn Disk, path: &Path, time: Time) -> Result<(), DiskError> {
    let file = match disk.open(path, Mode::ReadWrite) {
        Err(error) if error.is_not_found() => disk.open(path, Mode::CreateNew)?,
        file => file?,
    };
    file.set_len(0)?;
    file.write_at(format!("{}\n", time.0).as_bytes(), 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_is_followed_by_two_snapshots_and_one_compaction_within_two_days() {
        for days in 0..=u8::MAX {
            let (mut owed, has_changes) = (Owed::default(), |day: usize| usize::from(days) & (1 << day) != 0);
            let rounds: [_; 9] = std::array::from_fn(|day| {
                if has_changes(day) {
                    owed.rounds = limits::SNAPSHOTS_KEPT;
                }
                owed.next(false).inspect(|compacts| owed.done(*compacts))
            });
            for (day, pair) in rounds.windows(2).enumerate().filter(|(day, _)| has_changes(*day)) {
                assert!(pair.contains(&Some(true)) && pair.contains(&Some(false)), "day {day} of {days:08b}");
            }
        }
    }
}
