//! Consensus: which commands are decided, in which order, and at what time.
//!
//! [`Consensus`] is all that the rest of the node sees. A command goes `propose` → `log_store` → the log on disk and the
//! other members → a quorum → `state_machine` → the records, and its answer goes back to whoever waits. Underneath works
//! openraft, none of whose types leaves this crate.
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
//! - C1. An answer is given only after its entry was durable on a quorum and applied here.
//! - C2. A caller that goes away cancels its waiting, never the work.
//! - C3. The log is purged only up to the older of two verified snapshots, and never within
//!   [`PURGE_MARGIN_ENTRIES`](semel_core::limits::PURGE_MARGIN_ENTRIES) of what is applied.
//! - C4. A fatal error of the core, of the log or of the store ends the process.
//! - C5. A read is answered only after a quorum has followed its leader in something that was sent after the read came.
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
            FirstCommand, Gap, RECEIPTS_TRUSTED, Restoring, begin, clear, incoming, lay_out, receipts_statement,
            receipts_trusted,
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
use semel_runtime::net::Listener;
pub use semel_runtime::settings::Addresses;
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

/// Which of the core's logs are worth writing, as tracing's directives. `raft_inner` has an error for each message that meets a core
/// which has stopped, also in order; where one has failed, the node says so itself (C4).
pub const CORE_LOG: &str = "openraft=error,openraft::raft::raft_inner=off";

impl Consensus {
    /// Opens what the data directory holds and takes part. Where it holds no log, the node is unformed until
    /// [`Consensus::init_single`].
    ///
    /// # Errors
    /// What keeps the node from taking part; nothing was served then.
    pub async fn start(options: Options) -> Result<Self, StartError> {
        Self::start_with(Rejoin::Quorum, options).await
    }

    /// As [`Consensus::start`], with a choice of whom a restarted node waits for.
    pub async fn start_with(rejoin: Rejoin, options: Options) -> Result<Self, StartError> {
        // A restore that was broken off leaves nothing that a node in no cluster may hold.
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
        let rounds = tokio::spawn(status_poll::rounds(Arc::downgrade(&shared)));
        let marks = tokio::spawn(status_poll::marks(Arc::downgrade(&shared)));
        let damages = tokio::spawn(damage::damages(Arc::downgrade(&shared)));
        let healing = tokio::spawn(damage::healing(Arc::downgrade(&shared)));
        let moves = tokio::spawn(address_updates::follow_addresses(Arc::downgrade(&shared)));
        let room = tokio::spawn(handover::watch(Arc::downgrade(&shared)));
        let erasing = tokio::spawn(key_erasure::erase(Arc::downgrade(&shared)));
        let pace = tokio::spawn(key_erasure::pace(Arc::downgrade(&shared)));
        shared.tasks.lock().extend([rounds, marks, damages, healing, moves, room, erasing, pace]);
        shared.tasks.lock().extend([
            tokio::spawn(cluster::rollback::watch(Arc::downgrade(&shared))),
            tokio::spawn(cluster::rollback::sync_history(Arc::downgrade(&shared.peers.history))),
            tokio::spawn(cluster::preference::watch(Arc::downgrade(&shared))),
            tokio::spawn(cluster::stall::watch(Arc::downgrade(&shared))),
        ]);
        if let Some(opened) = waiting {
            // It ends with the verdict, or with the node; then it closes what is open.
            let vouching = tokio::spawn(Arc::clone(&shared).run_rejoin_check(opened));
            *shared.vouching.lock() = Some(vouching);
        }
        Ok(Self { shared })
    }

    /// Answers other nodes on this listener until `stopping` is true.
    pub fn serve_peers(
        &self,
        listener: Box<dyn Listener>,
        stopping: watch::Receiver<bool>,
    ) -> impl Future<Output = ()> + Send + 'static {
        server::serve::serve(listener, PeerService(Arc::clone(&self.shared)), stopping)
    }

    /// The keys that sealed fields are opened with.
    pub fn keys(&self) -> &Arc<Keychain> {
        &self.shared.options.keys
    }

    /// Refuses where this node lacks a key that the cluster's fields are sealed with: it goes on replicating, but does not
    /// lead and takes nothing on.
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

    /// Refuses with the reason why this node takes no part in a cluster, where it takes none.
    ///
    /// # Errors
    /// `unavailable`.
    pub fn takes_part(&self) -> Result<(), Refusal> {
        self.running().map(|_| ())
    }

    /// Whether the data directory held the log of a cluster, formed or half formed.
    pub fn has_log(&self) -> bool {
        self.shared.running.load().is_some() || self.shared.standing.lock().rejoining.is_some()
    }

    /// Returns once the cluster has removed this node: there is nothing left for it to do.
    pub async fn removed(&self) {
        let mut removed = self.shared.removed.subscribe();
        if removed.wait_for(|removed| *removed).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Has a command decided, and returns its answer as applied here. Dropping the future cancels the waiting, never a
    /// command that was queued.
    ///
    /// # Errors
    /// `unavailable` and `rate_limited`: it was not proposed; `result_unknown`: it may have been, or may yet be, applied. What
    /// the records refuse is in the answer.
    pub async fn propose(&self, command: Arc<Logged>) -> Result<Applied, Refusal> {
        let running = self.led_for(std::slice::from_ref(&command)).await?;
        let (ticket, at_most) = (running.proposals.queue.push_one(command)?, running.proposals.timeout);
        drop(running);
        ticket.answer(at_most).await
    }

    /// Has commands decided in this order, others perhaps between them. All or none are queued; each has its own answer,
    /// as for [`Consensus::propose`].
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

    /// What runs, once somebody leads to whom these commands can be proposed.
    async fn led_for(&self, commands: &[Arc<Logged>]) -> Result<Arc<Running>, Refusal> {
        let running = self.running()?;
        running.proposals.judge_level(commands)?;
        has_leader(&running).await?;
        if commands.iter().any(|command| command.concerns_effect()) {
            self.gate().check_active(running.identity.cluster_id)?;
            // Kept out of the log: a successor would take them for a sign that this cluster still serves.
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

    /// Returns once the state applied here holds everything that was answered, anywhere, before this call.
    ///
    /// # Errors
    /// `unavailable` where this node can't make sure of it.
    pub async fn read_barrier(&self) -> Result<(), Refusal> {
        let running = self.running()?;
        has_leader(&running).await?;
        running.barrier.pass().await.map(|_| ())
    }

    /// The records' time: the leader's while this node leads; elsewhere the last applied, or what the leader told the last
    /// [`Consensus::read_barrier`].
    pub fn now(&self) -> Time {
        self.shared.running.load().as_ref().map_or(Time::default(), |running| running.leadership.now())
    }

    /// Like [`Consensus::now`], but it keeps running on an idle follower. Never decide about a record by it.
    pub fn estimated_now(&self) -> Time {
        self.shared.running.load().as_ref().map_or(Time::default(), |running| running.leadership.estimated_now())
    }

    /// Has applied time reach `to`, or now where that is earlier, and answers the applied time.
    ///
    /// # Errors
    /// `unavailable` where no entry could be applied.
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

    /// Takes a snapshot of what is applied, verifies it, and purges as the rule allows. Answers the index of its last entry.
    ///
    /// # Errors
    /// `unavailable` where nothing was applied yet or the node is stopping.
    pub async fn snapshot_now(&self) -> Result<u64, Refusal> {
        let taken = self.running()?.compaction.take().await;
        taken.map(|id| id.index).map_err(|error| {
            tracing::error!(%error, "a snapshot could not be taken");
            unavailable("could not take a snapshot; see the node's log output")
        })
    }

    /// The state as applied here; empty while the node is unformed.
    pub fn records(&self) -> Arc<Records> {
        Arc::clone(&self.shared.records)
    }

    /// What the scrub has read since the start.
    pub fn scrubbed(&self) -> ScrubFigures {
        let running = self.shared.running.load();
        running.as_ref().map_or(ScrubFigures { bytes: 0, passes: 0 }, |running| running.scrubbed.read())
    }

    /// Commands that wait to be proposed, and their bytes.
    pub fn queued(&self) -> (usize, usize) {
        self.shared.running.load().as_ref().map_or((0, 0), |running| running.proposals.queue.waiting())
    }

    /// How much room the disk has; none while the node takes no part.
    pub fn disk_room(&self) -> Option<DiskSpace> {
        self.shared.running.load().as_ref().map(|running| running.room.figures())
    }

    /// Why this node takes nothing on for want of room, if that is so.
    pub fn lacks_room(&self) -> Option<Refusal> {
        self.shared.running.load().as_ref().and_then(|running| running.room.own_refusal())
    }

    /// Segments of the log.
    pub fn log_segments(&self) -> usize {
        self.shared.running.load().as_ref().map_or(0, |running| running.wal.segments())
    }

    /// How this node stands.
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
            // A loop that has stopped doesn't hang: the node is healing itself or exiting.
            let _ = raft.with_raft_state(|_| ()).await;
        }
        drop(self.shared.records.read());
    }

    /// Whether this node leads, as it knows.
    pub fn leads(&self) -> bool {
        self.shared.running.load().as_ref().is_some_and(|running| running.leadership.role().leading.is_some())
    }

    /// Whether this node leads a quorum, or has lately heard of whoever leads.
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

    /// Whether so many voters were heard lately, this node counted, that they could have a leader; or it is too early to tell.
    pub fn hears_quorum(&self) -> bool {
        self.shared.running.load().as_ref().is_none_or(|running| running.members.hears_quorum())
    }

    /// How fast cluster time runs, in thousandths of this node's monotonic clock, while this node leads: slower beside a
    /// quorum whose clocks are behind.
    pub fn time_rate(&self) -> Option<u64> {
        self.shared.running.load().as_ref().and_then(|running| running.leadership.time_rate())
    }

    /// How often another node than before was seen to lead.
    pub fn leader_changes(&self) -> u64 {
        self.shared.running.load().as_ref().map_or(0, |running| running.leadership.changes())
    }

    /// Lets another member lead, if this node leads. Takes a while at most.
    pub async fn resign(&self) {
        if let Some(running) = self.shared.running.load_full() {
            running.handover.resign().await;
        }
    }

    /// Takes no more commands, waits a while for those in flight, and stops. The store is flushed and the log closed.
    pub async fn shutdown(&self) {
        self.end_tasks();
        let vouching = self.shared.vouching.lock().take();
        if let Some(vouching) = vouching {
            // It closes the log.
            let _ = vouching.await;
        }
        if let Some(running) = self.shared.running.load_full() {
            running.shutdown().await;
        }
    }

    /// Nobody looks after this node any more: it takes nothing on, and what fails from now on ends no process. Does not wait.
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

/// Waits until somebody leads.
async fn has_leader(running: &Running) -> Result<(), Refusal> {
    // Boxed: who leads is known but for moments, and every call's future would be as large as that wait.
    match running.lead().now_or_never() {
        Some(lead) => lead?,
        None => Box::pin(running.lead()).await?,
    };
    Ok(())
}
