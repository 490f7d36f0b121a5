//! Disk scrubbing: reads and verifies the whole log and all snapshots at a limited rate, at start-up and then
//! periodically.
//!
//! That finds damage to the log while another member or a backup can still repair it, instead of when the data is
//! needed. A damaged snapshot is deleted if a good one exists, and `compaction` writes a replacement. The store isn't
//! scrubbed, because it can be rebuilt from these files.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use semel_core::limits::SCRUB_BYTES_PER_S;
use semel_storage::{
    store::snapshot::{scrub::Which, store::SnapshotStore},
    wal::{Scrubbed, Wal},
};
use tokio::time::{Instant, sleep_until};

use crate::{base::blocking::blocking, transport::peer_tracker::Peers};

const LOOK_AFTER_THE_DISK: &str = "check the disk for hardware or file system errors";

/// The scrubber's counters since start-up.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    bytes: AtomicU64,
    passes: AtomicU64,
}

/// A reading of the scrubber's counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubFigures {
    /// Bytes read.
    pub bytes: u64,
    /// Completed passes.
    pub passes: u64,
}

impl Figures {
    pub(crate) fn read(&self) -> ScrubFigures {
        ScrubFigures { bytes: self.bytes.load(Ordering::Relaxed), passes: self.passes.load(Ordering::Relaxed) }
    }
}

/// The scrubbing task.
pub(crate) struct Scrubber {
    pub wal: Wal,
    pub snapshots: Arc<SnapshotStore>,
    /// Receives reports of damage. A single node then exits, and a cluster member is rebuilt.
    pub peers: Arc<Peers>,
    /// The interval between the starts of two passes, unless a pass takes longer.
    pub every: Duration,
    pub figures: Arc<Figures>,
}

impl Scrubber {
    pub(crate) async fn run(self) {
        // The first pass skips snapshots that have already been verified since start-up.
        let mut which = Which::Unread;
        loop {
            let began = Instant::now();
            if !self.pass(which).await {
                return;
            }
            self.figures.passes.fetch_add(1, Ordering::Relaxed);
            which = Which::All;
            sleep_until(began + self.every).await;
        }
    }

    /// Runs one pass. Returns false if the log is damaged, after which scrubbing stops.
    async fn pass(&self, which: Which) -> bool {
        // Snapshots first, because the log can't be purged until they are verified.
        let mut snapshots = self.snapshots.scrub(which);
        let mut pace = Pace::new(&self.figures);
        while let (Some(step), left) = blocking(move || (snapshots.next(), snapshots)).await {
            snapshots = left;
            match step {
                Ok(bytes) => pace.rest(bytes).await,
                Err(error) => tracing::error!(%error, "could not verify a snapshot file"),
            }
        }
        let mut log = self.wal.scrub();
        while let (Some(step), left) = blocking(move || (log.next(), log)).await {
            log = left;
            match step {
                Ok(Scrubbed { bytes, damage: None }) => pace.rest(bytes).await,
                Ok(Scrubbed { damage: Some(damage), .. }) => {
                    self.peers.report(format!("the log is damaged: {damage}"));
                    return false;
                }
                Err(error) => {
                    self.peers.report(format!("the log can't be read: {error}; {LOOK_AFTER_THE_DISK}"));
                    return false;
                }
            }
        }
        true
    }
}

/// Limits the read rate of a pass.
struct Pace<'a> {
    figures: &'a Figures,
    next: Instant,
}

impl<'a> Pace<'a> {
    fn new(figures: &'a Figures) -> Self {
        Self { figures, next: Instant::now() }
    }

    /// Counts `bytes` as read, and sleeps long enough to stay within the rate.
    async fn rest(&mut self, bytes: u64) {
        self.figures.bytes.fetch_add(bytes, Ordering::Relaxed);
        let span = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / SCRUB_BYTES_PER_S);
        // Count from now at the earliest, so that a delay doesn't allow a burst afterwards.
        self.next = self.next.max(Instant::now()) + span;
        sleep_until(self.next).await;
    }
}
