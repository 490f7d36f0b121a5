//! The background tasks around the Raft core, and the order in which everything stops.

use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use openraft::{ServerState, async_runtime::WatchReceiver, error::Fatal};
use parking_lot::Mutex;
use semel_core::limits;
use semel_records::rules::admin::clocks;
use semel_runtime::{blocking_pool::Worker, fatal};
use semel_storage::{store::records::Records, wal::Wal};
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    base::blocking::blocking,
    pipeline::{
        leadership::{Leadership, Role},
        propose::Queue,
    },
    running::handover::Handover,
    storage::state_machine::Raft,
    transport::peer_tracker::Peers,
};

pub(crate) struct Tasks {
    pub(super) stopping: Arc<AtomicBool>,
    pub(super) stop: watch::Sender<bool>,
    pub(super) proposer: Mutex<Option<JoinHandle<()>>>,
    pub(super) tasks: Vec<JoinHandle<()>>,
    pub(super) flusher: Mutex<Option<Worker>>,
    pub(super) raft: Raft,
    pub(super) records: Arc<Records>,
    pub(super) wal: Wal,
}

impl Tasks {
    /// Whether the node is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Ends without a word to anybody, as a process does that is killed.
    #[cfg(test)]
    pub(crate) async fn crash(&self) {
        self.stopping.store(true, Ordering::Release);
        self.tasks.iter().for_each(JoinHandle::abort);
        if let Some(proposer) = self.proposer.lock().take() {
            proposer.abort();
        }
        let _ = self.raft.shutdown().await;
        self.records.end_flusher();
        let flusher = self.flusher.lock().take();
        if let Some(flusher) = flusher {
            flusher.ended().await;
        }
        self.wal.closed().await;
    }

    /// Ends what looks at the disk or writes to it by itself, without waiting for anything.
    pub(crate) fn abandon(&self) {
        self.stopping.store(true, Ordering::Release);
        self.tasks.iter().for_each(JoinHandle::abort);
        self.wal.abandon();
    }

    /// Stops everything, once.
    pub(super) async fn shutdown(&self, handover: &Handover) {
        if self.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        handover.resign().await;
        // What was queued is proposed and applied first: its callers still wait.
        self.stop.send_replace(true);
        let proposer = self.proposer.lock().take();
        if let Some(mut proposer) = proposer
            && tokio::time::timeout(Duration::from_millis(limits::CONSENSUS_STOP_MS), &mut proposer).await.is_err()
        {
            proposer.abort();
        }
        self.tasks.iter().for_each(JoinHandle::abort);
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "consensus did not shut down cleanly");
        }
        self.records.end_flusher();
        let flusher = self.flusher.lock().take();
        if let Some(flusher) = flusher
            && !flusher.ended().await
        {
            tracing::error!("the store's last flush panicked");
        }
        self.wal.closed().await;
    }
}

impl Drop for Tasks {
    /// What nobody holds any more has no end to report.
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
    }
}

/// A task of the node's. A panic in one would leave its callers waiting for good, so it ends the process.
pub(super) fn spawn(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            fatal::end(format!("a consensus task failed: {name}"));
        }
    })
}

/// Follows the core: who leads, and whether it still runs (C4).
pub(super) async fn watch_core(
    raft: Raft,
    wal: Wal,
    peers: Arc<Peers>,
    leadership: Arc<Leadership>,
    stopping: Arc<AtomicBool>,
) {
    // These change with roles and members; the core's other metrics with every message.
    let mut roles = raft.server_metrics();
    loop {
        leadership.set_role({
            let seen = roles.borrow_watched();
            let vote = &seen.vote;
            let leads = seen.state == ServerState::Leader && vote.committed && vote.leader_id.node_id == seen.id;
            Role { leading: leads.then_some(vote.leader_id), leader: seen.current_leader }
        });
        if roles.changed().await.is_err() {
            break;
        }
    }
    leadership.set_role(Role::default());
    if stopping.load(Ordering::Acquire) {
        return;
    }
    let last_word = raft.metrics().borrow_watched().running_state.clone();
    match last_word {
        // Where the log is damaged, a node of a cluster need not end: it heals.
        Err(error) => match damaged(&wal).await {
            Some(damage) => peers.report(damage),
            None => fatal::end(format!("consensus has stopped: {error}")),
        },
        // Only a panic ends the core's task without a word; or it was dropped, because the runtime around it ends: then this task
        // is the next.
        Ok(()) => match raft.with_raft_state(|_| ()).await {
            Err(Fatal::Stopped) => tracing::warn!("the runtime stopped before the node was shut down"),
            Err(error) => fatal::end(format!("consensus has stopped: {error}")),
            Ok(()) => fatal::end("consensus has stopped: its status channel closed"),
        },
    }
}

/// The first damage in the log, read to its end.
pub(crate) async fn damaged(wal: &Wal) -> Option<String> {
    let scrub = wal.scrub();
    let found = move || scrub.filter_map(Result::ok).find_map(|read| read.damage);
    blocking(found).await.map(|damage| format!("the log is damaged: {damage}"))
}

/// Has what is due written down while nobody proposes anything: an idle leader ticks, about once a second, and without
/// a pause while more is due than one sweep writes down. A new leader ticks at once: until it has logged something its
/// time stands still, and reads are decided at applied time.
pub(super) async fn tick(records: Arc<Records>, leadership: Arc<Leadership>, queue: Queue) {
    let at_most = Duration::from_millis(limits::PROPOSE_TIMEOUT_MS_DEFAULT);
    let mut roles = leadership.roles();
    loop {
        let pause = Duration::from_millis(limits::TICK_MS);
        if let Ok(Err(_)) = tokio::time::timeout(pause, roles.changed()).await {
            return;
        }
        let is_due = || records.due_by(leadership.now()).is_some();
        let has_reading = || leadership.leads().and_then(|leads| clocks::command(&*records.read(), leads)).is_some();
        let is_wanted = || leadership.wants_entry() || is_due() || has_reading() || records.has_rows_to_delete();
        while leadership.role().leading.is_some() && is_wanted() {
            if queue.tick(at_most).await.is_err() {
                break;
            }
        }
    }
}
