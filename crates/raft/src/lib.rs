//! Raft consensus: replicates commands in one order, and stamps them with cluster time.
//!
//! [`Consensus`] is the only interface that the rest of the node uses. It is built on openraft, which the comments also
//! call *the core*, and exposes none of its types. For the algorithm, see Ongaro and Ousterhout, "In Search of an
//! Understandable Consensus Algorithm".
//!
//! A command is batched into a log entry (`pipeline::propose`), written to the write-ahead log (`storage::log_store`)
//! and sent to the other members. Once a quorum has synced it, it is committed. Every node then applies it to its
//! records (`storage::state_machine`), and the caller gets the result.
//!
//! # Why a key can't run twice after a leader's crash
//!
//! A client runs a key's handler only if its claim is granted. The grant is decided when the claim is *applied*, by
//! deterministic rules (`semel_records`), so every node reaches the same decision. Say that the leader crashes while it
//! is handling a claim:
//!
//! - If the client got the grant, the entry is durable on a quorum (C1). Raft elects only a leader that has every
//!   committed entry, so any other attempt finds the key's record, and is not granted.
//! - If the client got no answer, it has not run the handler. The entry either survives or is discarded. A retry comes
//!   later in the same log, so at most one attempt owns the key. An error says whether the command may still take
//!   effect (P1 in `pipeline::propose`).
//! - A deposed leader that is still running can't grant anything, because it can't commit. Nor can it serve a stale
//!   read (C5).
//! - A wrong clock on the new leader can't expire the owner's lease early, because leases use the cluster time in the
//!   log (`pipeline::cluster_time`). When a lease does expire after the effect may have begun, the outcome is unknown,
//!   so by default the key is held instead of being granted again. If the claim was only staged and its effect never
//!   began, the next claim takes it over.
//!
//! Raft assumes that a disk never forgets a synced write. `cluster::rejoin` checks that after every restart, and
//! `cluster::rollback` quarantines the cluster if a whole quorum has forgotten one.
//!
//! # Terms
//!
//! - A *position* numbers each applied command, and a claim's fence is its position. A log *index* numbers entries,
//!   each of which can hold many commands.
//! - A *disk id* is a random id for one copy of a node's data. A member is a node id together with a disk id.
//! - A *lineage* is a cluster together with all the clusters that were restored from it.
//! - A *tick* is an entry without commands, which advances cluster time so that deadlines take effect.
//! - A *feature level* says which kinds of command every voter supports. It rises after a rolling upgrade.
//!
//! # Layers
//!
//! Each layer imports only those before it:
//!
//! 1. `base`: types, their encoding, and errors.
//! 2. `storage`: openraft's log store and state machine, and the files of a restore.
//! 3. `transport`: connections to other members, and what is known about them.
//! 4. `pipeline`: proposals, read barriers, leadership and cluster time.
//! 5. `running`: the running Raft core, with its members, proposals, membership changes, handover and tasks.
//! 6. `cluster`: bootstrap, operator calls, the rejoin check, recovery from damage and status.
//! 7. `server`: the peer port: checks and answers the messages of other members.
//!
//! # Invariants
//!
//! - C1. A command's result is returned only after its entry is durable on a quorum, and the leader has applied it. A
//!   follower also waits to apply the entry itself, but returns the result anyway if that times out (F3 in
//!   `pipeline::forward`).
//! - C2. A caller that disconnects stops waiting, but its command is not cancelled.
//! - C3. The log is purged only up to the older of two verified snapshots, and never within
//!   [`PURGE_MARGIN_ENTRIES`](semel_core::limits::PURGE_MARGIN_ENTRIES) of the applied index.
//! - C4. A fatal error in openraft, the log or the store ends the process.
//! - C5. A read is answered only after a quorum has accepted the leader in a message that was sent after the read
//!   arrived (ReadIndex).
#![warn(unreachable_pub)]

mod base;
mod cluster;
mod pipeline;
mod running;
mod server;
mod storage;
mod transport;

/// Restores a backup into an empty data directory.
pub mod restore {
    pub use crate::{
        base::error::{RestoreError, failed},
        base::types::POSITION_BITS,
        cluster::restore::Incoming,
        storage::restore::{
            FirstCommand, Gap, RECEIPTS_TRUSTED, Restoring, UNSTARTED_ADDRESSES, begin, clear, incoming, lay_out,
            receipts_statement, receipts_trusted,
        },
    };
}

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use futures_util::FutureExt;
use semel_core::{
    id::Time,
    limits,
    refusal::{Obstacle, Refusal},
};
use semel_records::{codec::Logged, data::Applied, rules::State};
pub use semel_runtime::settings::Addresses;
use semel_runtime::{net::Listener, task::spawn};
use semel_storage::{encryption::Keychain, store::records::Records};
use tokio::{
    sync::{Mutex, watch},
    task::JoinHandle,
};

use crate::{
    base::{blocking::blocking, codec::message::NodeState},
    cluster::{
        address_updates, damage, data_dir::DataDir, handover, key_erasure, promise::JoinState, shared::Shared,
        status_poll,
    },
    pipeline::{
        leadership::Lead,
        propose::{Ticket, unavailable},
    },
    running::Running,
    server::service::PeerService,
    transport::{
        peer::member::PeerConnections,
        peer_tracker::{PeerTracker, Peers},
    },
};
pub use crate::{
    base::{
        codec::LogCodecError,
        error::{FormError, StartError},
        gate::{Gate, Wait},
        inactive::Inactive,
        placement::Placement,
        types::{Member, StaticTokens},
    },
    cluster::{
        bootstrap::Bootstrapped,
        committed::CommittedEntry,
        jobs::{job_progress, jobs},
        key_status::KeyStatus,
        rejoin::Rejoin,
        secrets::members_with_other_secrets,
        shared::Consensus,
        status::{MemberReport, MemberStatus, MembershipState, NodeRole, Status},
        topology::Topology,
    },
    pipeline::disk_guard::DiskSpace,
    running::{scrub::ScrubFigures, start::Options},
    storage::replay,
};

/// The `tracing` directives for openraft's logs. `raft_inner` is off because it logs an error for every message to a
/// stopped core, even in a clean shutdown. The node reports real failures itself (C4).
pub const CORE_LOG: &str = "openraft=error,openraft::raft::raft_inner=off";

impl Consensus {
    /// Opens the data directory, and starts or rejoins Raft. Without a log, the node is in no cluster until it is
    /// initialized or added to one.
    ///
    /// # Errors
    /// If the node can't start. It has then served nothing.
    pub async fn start(options: Options) -> Result<Self, StartError> {
        Self::start_with(Rejoin::Quorum, options).await
    }

    /// As [`Consensus::start`], with a choice of whom a restarted node waits for.
    pub async fn start_with(rejoin: Rejoin, options: Options) -> Result<Self, StartError> {
        // Remove the leftovers of an interrupted restore, so that they aren't taken for this node's data.
        let (disk, dir) = (Arc::clone(&options.disk), options.dir.clone());
        blocking(move || restore::clear(&*disk, &dir)).await?;
        let book = PeerConnections::new(Arc::clone(&options.net), options.known.clone());
        let tracker = PeerTracker::new(Arc::clone(&options.clock));
        let peers = Arc::new(Peers::new(book, tracker, options.feature_level));
        let found = options.found(&peers).await?;
        let DataDir { records, promise, running, rejoining } = found;
        let (waiting, rejoining) = rejoining.unzip();
        let shared = Arc::new(Shared {
            options,
            records,
            running: ArcSwapOption::new(running),
            peers,
            standing: parking_lot::Mutex::new(JoinState { promise, rejoining, ..JoinState::default() }),
            forming: Mutex::new(()),
            promising: Mutex::new(()),
            tasks: parking_lot::Mutex::default(),
            verdict: parking_lot::Mutex::default(),
            vouching: parking_lot::Mutex::default(),
            rejoin,
            moves: parking_lot::Mutex::default(),
            stopped: watch::Sender::new(false),
            removed: watch::Sender::new(false),
        });
        let rounds = spawn(status_poll::rounds(Arc::downgrade(&shared)));
        let marks = spawn(status_poll::marks(Arc::downgrade(&shared)));
        let damages = spawn(damage::damages(Arc::downgrade(&shared)));
        let healing = spawn(damage::healing(Arc::downgrade(&shared)));
        let moves = spawn(address_updates::follow_addresses(Arc::downgrade(&shared)));
        let room = spawn(handover::watch(Arc::downgrade(&shared)));
        let erasing = spawn(key_erasure::erase(Arc::downgrade(&shared)));
        let pace = spawn(key_erasure::pace(Arc::downgrade(&shared)));
        shared.tasks.lock().extend([rounds, marks, damages, healing, moves, room, erasing, pace]);
        shared.tasks.lock().extend([
            spawn(cluster::rollback::watch(Arc::downgrade(&shared))),
            spawn(cluster::rollback::sync_history(Arc::downgrade(&shared.peers.history))),
            spawn(cluster::preference::watch(Arc::downgrade(&shared))),
            spawn(cluster::stall::watch(Arc::downgrade(&shared))),
        ]);
        if let Some(opened) = waiting {
            // This task ends with a verdict or when the node stops, and closes the log unless Raft starts.
            let vouching = spawn(Arc::clone(&shared).run_rejoin_check(opened));
            *shared.vouching.lock() = Some(vouching);
        }
        Ok(Self { shared })
    }

    /// Serves the peer protocol on `listener` until `stopping` becomes true.
    pub fn serve_peers(
        &self,
        listener: Box<dyn Listener>,
        stopping: watch::Receiver<bool>,
    ) -> impl Future<Output = ()> + Send + 'static {
        server::serve::serve(listener, PeerService(Arc::clone(&self.shared)), stopping)
    }

    /// The keys for decrypting fields that are encrypted at rest.
    pub fn keys(&self) -> &Arc<Keychain> {
        &self.shared.options.keys
    }

    /// Refuses if this node lacks one of the cluster's encryption keys. Such a node keeps replicating, but doesn't lead
    /// or serve requests.
    ///
    /// # Errors
    /// `unavailable`.
    pub fn unlocked(&self) -> Result<(), Refusal> {
        let state = self.shared.records.read();
        match &state.key_table().sealing {
            Some(sealing) => Ok(self.keys().unlock(state.globals(), sealing)?),
            None => Ok(()),
        }
    }

    /// Refuses, with the reason, unless Raft is running on this node.
    ///
    /// # Errors
    /// `unavailable`.
    pub fn takes_part(&self) -> Result<(), Refusal> {
        self.running().map(|_| ())
    }

    /// Whether this node has a cluster's log, even if the bootstrap is unfinished.
    pub fn has_log(&self) -> bool {
        self.shared.running.load().is_some() || self.shared.standing.lock().rejoining.is_some()
    }

    /// Returns once this node has been removed from the cluster, so that it can exit.
    pub async fn removed(&self) {
        let mut removed = self.shared.removed.subscribe();
        if removed.wait_for(|removed| *removed).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Replicates a command, and returns the result of applying it. Dropping the future doesn't cancel a command that
    /// is already queued (C2).
    ///
    /// # Errors
    /// `unavailable` or `rate_limited` if the command was not proposed. `result_unknown` if it may have been applied,
    /// or may still be. If the state machine itself refuses the command, that is in the `Ok` value.
    pub async fn propose(&self, command: Arc<Logged>) -> Result<Applied, Refusal> {
        let running = self.led_for(std::slice::from_ref(&command)).await?;
        let (ticket, at_most) = (running.proposals.queue.push_one(command)?, running.proposals.timeout);
        drop(running);
        ticket.answer(at_most).await
    }

    /// Replicates commands in the given order, possibly with other callers' commands between them. They are queued
    /// together, and each has its own result, as for [`Consensus::propose`].
    pub async fn propose_many(&self, commands: Vec<Arc<Logged>>) -> Vec<Result<Applied, Refusal>> {
        let count = commands.len();
        match self.queue(commands).await {
            Ok((tickets, at_most)) => {
                let until = tokio::time::Instant::now() + at_most;
                let mut answers = Vec::with_capacity(count);
                for ticket in tickets {
                    let left = until.saturating_duration_since(tokio::time::Instant::now());
                    answers.push(ticket.answer(left).await);
                }
                answers
            }
            Err(refusal) => vec![Err(refusal); count],
        }
    }

    async fn queue(&self, commands: Vec<Arc<Logged>>) -> Result<(Vec<Ticket>, Duration), Refusal> {
        let running = self.led_for(&commands).await?;
        Ok((running.proposals.queue.push(commands)?, running.proposals.timeout))
    }

    /// Waits for a leader, and checks that these commands may be proposed.
    async fn led_for(&self, commands: &[Arc<Logged>]) -> Result<Arc<Running>, Refusal> {
        let running = self.running()?;
        running.proposals.check_feature_level(commands)?;
        has_leader(&running).await?;
        if commands.iter().any(|command| command.concerns_effect()) {
            self.gate().check_active(running.identity.cluster_id)?;
            // Keep them out of the log, because the restored cluster would take them as a sign that this one still
            // serves.
            if self.gate().has_backup() && running.records.read().ended().is_some() {
                return Err(unavailable(
                    "this cluster is read-only since its final backup; use the cluster restored from that backup",
                ));
            }
            if self.gate().is_checking() && running.leadership.role().leading.is_some() {
                self.gate().wait_for_check().await;
            }
        }
        Ok(running)
    }

    /// Makes the next read linearizable: returns once this node has applied every command that any node had answered
    /// before this call.
    ///
    /// # Errors
    /// `unavailable` if that can't be confirmed with a quorum.
    pub async fn read_barrier(&self) -> Result<(), Refusal> {
        let running = self.running()?;
        has_leader(&running).await?;
        running.barrier.pass().await.map(|_| ())
    }

    /// Cluster time. On the leader it is current. On a follower it is the later of the last applied time and the time
    /// that the leader sent with the last [`Consensus::read_barrier`].
    pub fn now(&self) -> Time {
        self.shared.running.load().as_ref().map_or(Time::default(), |running| running.leadership.now())
    }

    /// Like [`Consensus::now`], but it keeps running on an idle follower. Never decide about a record by it.
    pub fn estimated_now(&self) -> Time {
        self.shared.running.load().as_ref().map_or(Time::default(), |running| running.leadership.estimated_now())
    }

    /// Advances applied time to `to`, or to the current time if that is earlier, with a tick. Returns the applied time.
    ///
    /// # Errors
    /// `unavailable` if no entry could be applied.
    pub async fn tick_to(&self, to: Time) -> Result<Time, Refusal> {
        let running = self.running()?;
        if running.applied_time() < to {
            match running.lead().await? {
                Lead::Here => running.proposals.queue.tick(running.proposals.timeout).await?,
                Lead::There(_) => running.proposals.tick_there(to).await?,
            }
        }
        Ok(running.applied_time())
    }

    /// Takes and verifies a snapshot of the applied state, and purges the log as far as C3 allows. Returns the
    /// snapshot's last index.
    ///
    /// # Errors
    /// `unavailable` if nothing has been applied yet, or the node is stopping.
    pub async fn snapshot_now(&self) -> Result<u64, Refusal> {
        let taken = self.running()?.compaction.take().await;
        taken.map(|id| id.index).map_err(|error| {
            tracing::error!(%error, "a snapshot could not be taken");
            unavailable("could not take a snapshot; see the node's log output")
        })
    }

    /// This node's applied state. It is empty until the node is in a cluster.
    pub fn records(&self) -> Arc<Records> {
        Arc::clone(&self.shared.records)
    }

    /// The scrubber's totals since start-up.
    pub fn scrubbed(&self) -> ScrubFigures {
        let running = self.shared.running.load();
        running.as_ref().map_or(ScrubFigures { bytes: 0, passes: 0 }, |running| running.scrubbed.read())
    }

    /// The number of commands in the proposal queue, and their size in bytes.
    pub fn queued(&self) -> (usize, usize) {
        self.shared.running.load().as_ref().map_or((0, 0), |running| running.proposals.queue.waiting())
    }

    /// This node's disk space. `None` while Raft is not running.
    pub fn disk_room(&self) -> Option<DiskSpace> {
        self.shared.running.load().as_ref().map(|running| running.room.figures())
    }

    /// The error for writes, if this node's disk is full.
    pub fn lacks_room(&self) -> Option<Refusal> {
        self.shared.running.load().as_ref().and_then(|running| running.room.own_refusal())
    }

    /// The number of segments in the write-ahead log.
    pub fn log_segments(&self) -> usize {
        self.shared.running.load().as_ref().map_or(0, |running| running.wal.segments())
    }

    /// This node's Raft status.
    pub fn status(&self) -> Status {
        match &*self.shared.running.load() {
            Some(running) => cluster::status::status(running),
            None => {
                let role = match self.shared.state() {
                    NodeState::Rejoining => return self.shared.rejoining_status(),
                    NodeState::WaitingForReplace => NodeRole::WaitingForReplace,
                    NodeState::Damaged => NodeRole::Damaged,
                    _ => NodeRole::Unformed,
                };
                Status::outside(self.shared.options.node_id, role)
            }
        }
    }

    /// Returns once Raft's event loop has handled a message and the records can be read. Needs no quorum.
    pub async fn ping(&self) {
        if let Some(raft) = self.shared.running.load_full().map(|running| running.raft.clone()) {
            // A stopped loop counts as responsive: the node is being rebuilt or is exiting.
            let _ = raft.with_raft_state(|_| ()).await;
        }
        drop(self.shared.records.read());
    }

    /// Whether this node believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.shared.running.load().as_ref().is_some_and(|running| running.leadership.role().leading.is_some())
    }

    /// Whether this node is a leader with a quorum, or has recently heard from the leader.
    pub fn is_in_touch(&self) -> bool {
        let Some(running) = &*self.shared.running.load() else { return false };
        let role = running.leadership.role();
        match (role.leading, role.leader) {
            (Some(_), _) => running.forward.has_quorum(),
            (None, Some(leader)) => {
                let lately = Duration::from_millis(limits::HELLO_FRESH_MS);
                self.shared.peers.tracker.is_reachable(leader, lately) || running.leadership.was_confirmed(lately)
            }
            (None, None) => false,
        }
    }

    /// Whether this node has recently heard from a majority of the voters, counting itself. Also true just after
    /// start-up, when it is too early to tell.
    pub fn hears_quorum(&self) -> bool {
        self.shared.running.load().as_ref().is_none_or(|running| running.members.hears_quorum())
    }

    /// On the leader, the rate of cluster time in thousandths of the monotonic clock's. It is below 1000 while the
    /// quorum's wall clocks are behind.
    pub fn time_rate(&self) -> Option<u64> {
        self.shared.running.load().as_ref().and_then(|running| running.leadership.time_rate())
    }

    /// The number of leader changes that this node has seen.
    pub fn leader_changes(&self) -> u64 {
        self.shared.running.load().as_ref().map_or(0, |running| running.leadership.changes())
    }

    /// If this node is the leader, tries for a limited time to transfer leadership to another member.
    pub async fn resign(&self) {
        if let Some(running) = self.shared.running.load_full() {
            running.handover.resign().await;
        }
    }

    /// Shuts down gracefully: refuses new commands, waits briefly for those in flight, flushes the store and closes the
    /// log.
    pub async fn shutdown(&self) {
        self.end_tasks();
        let vouching = self.shared.vouching.lock().take();
        if let Some(vouching) = vouching {
            // The task closes the log.
            let _ = vouching.await;
        }
        if let Some(running) = self.shared.running.load_full() {
            running.shutdown().await;
        }
    }

    /// Stops the node without waiting, for an owner that has dropped it. It accepts no more writes, and later failures
    /// don't end the process.
    pub fn abandon(&self) {
        self.end_tasks();
        self.shared.records.abandon();
        if let Some(running) = &*self.shared.running.load() {
            running.tasks.abandon();
        }
    }

    fn end_tasks(&self) {
        self.shared.tasks.lock().iter().for_each(JoinHandle::abort);
        self.shared.stopped.send_replace(true);
    }

    fn running(&self) -> Result<Arc<Running>, Refusal> {
        self.shared.running.load_full().ok_or_else(|| match self.shared.state() {
            NodeState::Rejoining if !self.diverged_members().is_empty() => running::proposals::diverged(),
            NodeState::Rejoining if !self.shared.standing.lock().awaited.is_empty() => {
                let detail = cluster::truncated_tail::waiting_for(&self.shared.standing.lock().awaited);
                Refusal { detail: detail.into(), ..unavailable("") }.because(Obstacle::LogCut)
            }
            NodeState::Rejoining if self.shared.rejoin == Rejoin::AllVoters => unavailable(
                "this node has restarted and is waiting for all voters to confirm its log (raft.wait_for_all_members)",
            )
            .because(Obstacle::WaitsForVoters),
            NodeState::Rejoining => {
                unavailable("this node has restarted and is waiting for other members to confirm its log")
            }
            NodeState::WaitingForReplace => {
                unavailable("this node is a cluster member with a different disk; run `semel cluster replace`")
            }
            NodeState::Damaged => {
                unavailable("this node has set its damaged files aside and is waiting to be rebuilt from the leader")
            }
            _ => unavailable("the cluster is not initialized; run `semel cluster init`"),
        })
    }
}

/// Waits for a leader to be known.
async fn has_leader(running: &Running) -> Result<(), Refusal> {
    // The leader is almost always known. Box the rare wait, so that it doesn't enlarge every caller's future.
    match running.lead().now_or_never() {
        Some(lead) => lead?,
        None => Box::pin(running.lead()).await?,
    };
    Ok(())
}
