//! Log compaction: decides when to take a snapshot, and how much of the log to purge. openraft's own policies for both
//! are disabled.
//!
//! A snapshot is taken when the log since the last one is about as large as the state, so that its cost stays
//! proportional to the writes. `cleanup` also takes one a day. The log is purged only up to the older of two verified
//! snapshots, and never close to the applied index (C3).
//!
//! A snapshot that doesn't fit on the disk can safely wait. But openraft treats any snapshot error as fatal, so the
//! file is written here, and openraft is told only once it exists.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use semel_core::limits;
use semel_runtime::fatal;
use semel_storage::{ErrorChain, store::inbox::FileId};
use tokio::{sync::Mutex, time::Instant};

use crate::{
    base::{blocking::blocking, types::LogId},
    storage::state_machine::{CoreSnapshot, Raft, StateMachine, Urgency, applied},
    transport::peer_tracker::Holds,
};

/// How long a snapshot waits for the log to sync what is applied, and how often it checks.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(60);
const SYNC_POLL: Duration = Duration::from_millis(20);
/// How long a partly received snapshot is kept while nothing is added to it.
const PARTIAL_IDLE_MAX: Duration = Duration::from_secs(3600);

/// Takes snapshots and purges the log.
pub(crate) struct Compaction {
    raft: Raft,
    state: StateMachine,
    log_bytes_max: u64,
    holds: Arc<Holds>,
    /// Serializes snapshots.
    taking: Mutex<()>,
    /// The last purge fell short: the scrub has yet to verify the older snapshot, or a snapshot is being sent.
    is_purge_owed: AtomicBool,
}

impl Compaction {
    pub(crate) fn new(raft: Raft, state: StateMachine, log_bytes_max: u64, holds: Arc<Holds>) -> Arc<Self> {
        Arc::new(Self {
            raft,
            state,
            log_bytes_max,
            holds,
            taking: Mutex::new(()),
            is_purge_owed: AtomicBool::new(false),
        })
    }

    /// Background task that takes snapshots as the log grows, and replaces damaged ones.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut was_put_off, mut partial) = (false, None);
        loop {
            tokio::time::sleep(Duration::from_millis(limits::SNAPSHOT_LOOK_MS)).await;
            self.expire_partial(&mut partial).await;
            if self.state.snapshots.is_one_lost()
                && let Err(error) = self.replace_lost().await
            {
                tracing::error!(%error, "could not take a snapshot to replace a lost one");
            }
            if self.is_purge_owed.load(Ordering::Relaxed)
                && let Err(error) = self.purge().await
            {
                tracing::error!(%error, "the log could not be purged");
            }
            if !self.is_due().await {
                continue;
            }
            if !self.has_space().await {
                was_put_off = self.put_off(was_put_off);
                continue;
            }
            match self.take().await {
                Ok(_) => was_put_off = false,
                Err(error) if self.state.records.is_disk_full_error(&error) => {
                    was_put_off = self.put_off(was_put_off);
                    tokio::time::sleep(Duration::from_millis(limits::SPACE_AGAIN_MS)).await;
                }
                Err(error) => tracing::error!(%error, "a snapshot could not be taken"),
            }
        }
    }

    /// Deletes a partly received snapshot that was abandoned. `seen` is its last change.
    async fn expire_partial(&self, seen: &mut Option<((FileId, u64), Instant)>) {
        let now = self.state.inbox.peek();
        seen.take_if(|(before, _)| Some(*before) != now);
        let Some(now @ (id, _)) = now else { return };
        let (_, since) = seen.get_or_insert((now, Instant::now()));
        if since.elapsed() >= PARTIAL_IDLE_MAX
            && let Err(error) = self.discard_partial(id.index).await
        {
            tracing::warn!(%error, "could not delete a partly received snapshot");
        }
    }

    async fn discard_partial(&self, index_max: u64) -> io::Result<()> {
        let inbox = Arc::clone(&self.state.inbox);
        blocking(move || inbox.discard_if(|id| id.index <= index_max)).await.map_err(io::Error::other)
    }

    fn put_off(&self, was_put_off: bool) -> bool {
        if !was_put_off {
            tracing::warn!("snapshot postponed: not enough free disk space");
        }
        true
    }

    /// Whether the next snapshot fits, judged by the last one and by what has been written since.
    pub(crate) async fn has_space(&self) -> bool {
        let state = self.state.clone();
        blocking(move || state.space.fits(state.progress.since_snapshot().max(state.snapshots.newest_bytes()))).await
    }

    /// The store's size counts too: the last snapshot understates the work if it compressed well or the state has grown.
    async fn is_due(&self) -> bool {
        let (logged, records) = (self.state.progress.since_snapshot(), Arc::clone(&self.state.records));
        let last = self.state.snapshots.newest_bytes();
        logged > self.log_bytes_max.max(last)
            && (last == 0 || logged > blocking(move || records.disk_bytes().unwrap_or(0)).await / 4 * 3)
    }

    /// Takes a snapshot that includes everything applied so far, and purges the log as far as C3 allows. Returns the
    /// snapshot's last log id.
    pub(crate) async fn take(&self) -> io::Result<LogId> {
        let _alone = self.taking.lock().await;
        let bytes = self.state.progress.since_snapshot();
        if applied(&self.state.records.mark()).is_none() {
            return Err(io::Error::other("nothing was applied yet"));
        }
        // Cleanup and shredding rely on this. A partly received snapshot of a later state can stay, because it holds
        // nothing that has been deleted by now.
        self.discard_partial(self.state.records.mark().index).await?;
        let written = self.write().await?;
        let Some(wanted) = written.meta.last_log_id else {
            return Err(io::Error::other("nothing was applied yet"));
        };
        *self.state.prepared.lock() = Some(written);
        let told = self.tell(wanted).await;
        *self.state.prepared.lock() = None;
        let taken = told?;
        self.state.progress.snapshot_taken(bytes);
        self.purge().await?;
        Ok(taken)
    }

    /// Writes a snapshot of all that is applied. An entry can be applied before the local log has synced it, and only
    /// reaches the store after that.
    async fn write(&self) -> io::Result<CoreSnapshot> {
        let (index, deadline) = (self.state.records.mark().index, Instant::now() + SYNC_WAIT_MAX);
        while Instant::now() < deadline {
            if let Some(written) = self.try_write(index).await? {
                return Ok(written);
            }
            tokio::time::sleep(SYNC_POLL).await;
        }
        Err(io::Error::other(format!("the log has not synced entry {index}; check the disk")))
    }

    /// Any error but a full disk stops the node.
    async fn try_write(&self, index: u64) -> io::Result<Option<CoreSnapshot>> {
        let state = self.state.clone();
        let written = blocking(move || state.write_snapshot_with(index, Urgency::Throttled)).await;
        if let Err(error) = &written
            && !self.state.records.is_disk_full_error(error)
        {
            fatal::end(format!("a snapshot can't be written: {}", ErrorChain(error)));
        }
        written
    }

    /// Hands the prepared snapshot to openraft, and waits until it has registered it.
    async fn tell(&self, wanted: LogId) -> io::Result<LogId> {
        let mut metrics = self.raft.metrics();
        // Skip the trigger if openraft's snapshot is already that recent, because it would queue ahead of commands.
        if metrics.borrow_watched().snapshot < Some(wanted) {
            self.raft.trigger().snapshot().await.map_err(io::Error::other)?;
        }
        loop {
            let seen = {
                let metrics = metrics.borrow_watched();
                metrics.running_state.clone().map_err(io::Error::other)?;
                metrics.snapshot
            };
            match seen {
                Some(taken) if taken >= wanted => return Ok(taken),
                _ => {}
            }
            let looked = Duration::from_millis(limits::SNAPSHOT_LOOK_MS);
            match tokio::time::timeout(looked, metrics.changed()).await {
                Ok(changed) => changed.map_err(|_| io::Error::other("consensus has stopped"))?,
                // A snapshot that was already in progress may not reach far enough, so trigger again.
                Err(_) => self.raft.trigger().snapshot().await.map_err(io::Error::other)?,
            }
        }
    }

    /// Replaces a damaged snapshot with a new one of the applied state. If the newest good snapshot is already that
    /// recent, a duplicate would be useless, so it waits for more entries.
    async fn replace_lost(&self) -> io::Result<()> {
        let _alone = self.taking.lock().await;
        let state = self.state.clone();
        let written = blocking(move || {
            let newest = state.snapshots.newest_verified().map_err(io::Error::other)?;
            let applied = applied(&state.records.mark()).map(|id| id.index);
            if applied.is_none() || newest.is_some_and(|newest| Some(newest.meta.index) >= applied) {
                return Ok(None);
            }
            state.write_snapshot(Urgency::Immediate).map(Some)
        });
        if let Some(written) = written.await? {
            tracing::warn!(last = ?written.meta.last_log_id, "took a snapshot to replace a lost one");
        }
        Ok(())
    }

    /// Purges the log up to the older of two verified snapshots, but keeps a margin below the applied index (see
    /// [`limits::PURGE_MARGIN_ENTRIES`]).
    pub(crate) async fn purge(&self) -> io::Result<()> {
        let older = self.state.snapshots.older_verified_index();
        self.is_purge_owed.store(older.is_none(), Ordering::Relaxed);
        let applied = self.state.progress.applied();
        let (Some(older), Some(applied)) = (older, applied) else { return Ok(()) };
        let Some(far) = applied.checked_sub(limits::PURGE_MARGIN_ENTRIES) else { return Ok(()) };
        // A member that is receiving a snapshot needs the log after it. Ignore that hold only if it is far behind and
        // the disk is filling up.
        let mut held = self.holds.lowest();
        if held.is_some_and(|held| held + limits::PURGE_HELD_ENTRIES_MAX <= far) && !self.has_space().await {
            held = None;
        }
        let upto = older.min(far).min(held.unwrap_or(u64::MAX));
        self.is_purge_owed.store(upto < older.min(far), Ordering::Relaxed);
        self.raft.trigger().purge_log(upto).await.map_err(io::Error::other)
    }
}
