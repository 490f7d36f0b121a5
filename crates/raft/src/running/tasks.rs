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

    /// Stops abruptly, without notifying anyone, like a killed process.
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

    /// Stops all background disk activity, without waiting for it.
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
        // Let the proposer finish the queued commands first, because their callers are still waiting.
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
    /// Marks the node as stopping, so that the end of its tasks isn't reported as a failure.
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
    }
}

/// Spawns a background task. A panic in it ends the process, because its callers would otherwise wait forever.
pub(super) fn spawn(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    semel_runtime::task::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            fatal::end(format!("a consensus task failed: {name}"));
        }
    })
}

/// Watches openraft: publishes leader changes, and handles an unexpected stop (C4).
pub(super) async fn watch_core(
    raft: Raft,
    wal: Wal,
    peers: Arc<Peers>,
    leadership: Arc<Leadership>,
    stopping: Arc<AtomicBool>,
) {
    // The server metrics change only with roles and members, while the full metrics change with every message.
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
        // If the cause is a damaged log, a cluster member can be rebuilt instead of exiting.
        Err(error) => match damaged(&wal).await {
            Some(damage) => peers.report(damage),
            None => fatal::end(format!("consensus has stopped: {error}")),
        },
        // openraft reported no error. Either its task panicked, or the runtime is shutting down and will drop this task
        // next.
        Ok(()) => match raft.with_raft_state(|_| ()).await {
            Err(Fatal::Stopped) => tracing::warn!("the runtime stopped before the node was shut down"),
            Err(error) => fatal::end(format!("consensus has stopped: {error}")),
            Ok(()) => fatal::end("consensus has stopped: its status channel closed"),
        },
    }
}

/// Scans the whole log, and describes the first damage, if any.
pub(crate) async fn damaged(wal: &Wal) -> Option<String> {
    let scrub = wal.scrub();
    let found = move || scrub.filter_map(Result::ok).find_map(|read| read.damage);
    blocking(found).await.map(|damage| format!("the log is damaged: {damage}"))
}

/// Proposes ticks, so that deadlines take effect even when there are no commands. An idle leader checks about once a
/// second, and ticks continuously while more is due than one entry's sweep handles.
///
/// A new leader ticks immediately. Until it has logged an entry its time stands still, and reads use the applied time.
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
