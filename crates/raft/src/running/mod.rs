//! The running Raft node: openraft and its background tasks, from start-up to shutdown.

mod cleanup;
pub(crate) mod compaction;
mod handover;
pub(crate) mod members;
mod membership;
pub(crate) mod proposals;
pub(crate) mod scrub;
pub(crate) mod start;
pub(crate) mod tasks;

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use semel_core::{id::Time, limits, refusal::Refusal};
use semel_runtime::blocking_pool::Worker;
use semel_storage::{
    store::records::{Measured, Records},
    wal::{Identity, Wal},
};
use tokio::{sync::watch, time::Instant};

use crate::{
    base::{blocking::blocking, error::StartError},
    pipeline::{
        barrier::Barrier,
        disk_guard::DiskGuard,
        forward::Forward,
        leadership::{Lead, Leadership},
        measured_time::{self, MeasuredTime},
        propose::{Proposer, unavailable},
    },
    running::{
        compaction::Compaction,
        handover::Handover,
        members::Members,
        membership::Changes,
        proposals::Proposals,
        scrub::{Figures, Scrubber},
        start::{Opened, Options},
        tasks::{Tasks, spawn, tick, watch_core},
    },
    storage::{
        log_store::LogStore,
        state_machine::{Raft, StateMachine},
    },
    transport::peer_tracker::{PeerTracker, Peers},
};

/// The components of a node whose Raft core is running.
pub(crate) struct Running {
    // Declared first, so that a drop marks the node as stopping before the other fields are dropped.
    pub tasks: Tasks,
    pub members: Arc<Members>,
    pub proposals: Arc<Proposals>,
    pub changes: Changes,
    pub handover: Handover,
    pub identity: Identity,
    pub records: Arc<Records>,
    pub barrier: Barrier,
    pub leadership: Arc<Leadership>,
    pub compaction: Arc<Compaction>,
    pub scrubbed: Arc<Figures>,
    pub raft: Raft,
    pub state: StateMachine,
    pub log: LogStore,
    pub forward: Arc<Forward>,
    /// Ensures that only one snapshot is received at a time.
    pub receiving: Arc<tokio::sync::Mutex<()>>,
    pub wal: Wal,
    pub room: Arc<DiskGuard>,
}

impl Running {
    pub(crate) async fn start(
        options: &Options,
        identity: Identity,
        empty: Option<Arc<Records>>,
        peers: &Arc<Peers>,
    ) -> Result<Self, StartError> {
        let (opener, of) = (options.clone(), Arc::clone(peers));
        let opened = blocking(move || opener.open(opener.open_log(identity)?, empty, &of)).await?;
        Self::begin(options, identity, opened, peers).await
    }

    /// Starts openraft and the background tasks on the opened log and store.
    pub(crate) async fn begin(
        options: &Options,
        identity: Identity,
        opened: Opened,
        peers: &Arc<Peers>,
    ) -> Result<Self, StartError> {
        let file = measured_time::File::new(Arc::clone(&options.disk), &options.dir, identity.cluster_id);
        let measured = MeasuredTime::load(file, Arc::clone(&options.clock)).await;
        let raft = options.core(&opened, identity, peers).await?;
        let Opened { wal, state, log } = opened;
        let records = Arc::clone(&state.records);
        let (clock, progress) = (Arc::clone(&options.clock), Arc::clone(&state.progress));
        let leadership = Arc::new(Leadership::new(
            options.node_id,
            clock,
            Arc::clone(&measured),
            progress,
            Arc::clone(peers),
            Arc::clone(&options.metrics),
        ));
        let forward = Arc::new(Forward {
            raft: raft.clone(),
            leadership: Arc::clone(&leadership),
            peers: Arc::clone(peers),
            identity,
            election_max: options.times.election_max,
        });
        let stopping = Arc::new(AtomicBool::new(false));
        let (stop, stopped) = watch::channel(false);
        let propose_timeout = options.limits.propose_timeout;
        let (node_id, space) = (options.node_id, Arc::clone(&state.space));
        let room = DiskGuard::new(node_id, raft.clone(), wal.clone(), Arc::clone(&records), space, Arc::clone(peers));
        let (proposer, queue) =
            Proposer::new(Arc::clone(&forward), &options.metrics, propose_timeout, stopped, Arc::clone(&room));
        let (barrier, barrier_task) = Barrier::new(Arc::clone(&forward));
        let (log_bytes, holds) = (options.limits.snapshot_log_bytes, Arc::clone(&peers.holds));
        let compaction = Compaction::new(raft.clone(), state.clone(), log_bytes, holds);
        let scrubbed = Arc::new(Figures::default());
        let scrubber = Scrubber {
            wal: wal.clone(),
            snapshots: Arc::clone(&state.snapshots),
            peers: Arc::clone(peers),
            every: options.limits.scrub,
            figures: Arc::clone(&scrubbed),
        };
        let metrics = &options.metrics;
        records.measure(Measured {
            flushes: metrics.store_flushes.clone(),
            seconds: metrics.store_flush_seconds.clone(),
            rows: metrics.store_flush_rows.clone(),
        });
        let flushed = Arc::clone(&records);
        flushed.begin_flusher();
        let by_task = Arc::clone(&records);
        let by_task = async move { by_task.run_flusher_as_task().await };
        let flusher = Worker::begin("store-flush", move || flushed.run_flusher(), by_task);
        let flusher = flusher.map_err(StartError::Kept)?;
        let tasks = vec![
            spawn(
                "the watcher",
                watch_core(
                    raft.clone(),
                    wal.clone(),
                    Arc::clone(peers),
                    Arc::clone(&leadership),
                    Arc::clone(&stopping),
                ),
            ),
            spawn("the read barrier", barrier_task),
            spawn("compaction", Arc::clone(&compaction).run()),
            spawn("cleanup", cleanup::Cleanup::new(options, &state, &wal, &compaction, &forward, &queue).run()),
            spawn("the measured time", measured.keep_saved()),
            spawn("the scrub", scrubber.run()),
            spawn("the ticker", tick(Arc::clone(&records), Arc::clone(&leadership), queue.clone())),
        ];
        let tasks = Tasks {
            stopping,
            stop,
            proposer: Mutex::new(Some(spawn("the proposer", proposer.run()))),
            tasks,
            flusher: Mutex::new(Some(flusher)),
            raft: raft.clone(),
            records: Arc::clone(&records),
            wal: wal.clone(),
        };
        let members = Arc::new(Members { forward: Arc::clone(&forward), log: log.clone(), began: Instant::now() });
        let proposals = Arc::new(Proposals {
            queue,
            timeout: propose_timeout,
            keys: Arc::clone(&options.keys),
            records: Arc::clone(&records),
            forward: Arc::clone(&forward),
            members: Arc::clone(&members),
        });
        let handover = Handover { forward: Arc::clone(&forward), members: Arc::clone(&members) };
        let changes = Changes::new(Arc::clone(&proposals), handover.clone());
        let running = Self {
            tasks,
            members,
            proposals,
            changes,
            handover,
            identity,
            records,
            barrier,
            leadership,
            compaction,
            scrubbed,
            raft,
            state,
            log,
            forward,
            receiving: Arc::default(),
            wal,
            room,
        };
        running.elect_alone().await;
        Ok(running)
    }

    /// Starts an election immediately if this node is the only voter, instead of waiting for the timeout.
    async fn elect_alone(&self) {
        let only = self.raft.voter_ids().eq([self.identity.node_id]);
        if only && let Err(error) = self.raft.trigger().elect(false).await {
            tracing::error!(%error, "could not start an election");
        }
    }

    /// Waits a while for a leader.
    pub(crate) async fn lead(&self) -> Result<Lead, Refusal> {
        if self.tasks.is_stopping() {
            return Err(unavailable("the node is stopping"));
        }
        self.forward.lead(Duration::from_millis(limits::LEADER_WAIT_MS)).await
    }

    /// The index of the last applied entry.
    pub(crate) fn applied(&self) -> Option<u64> {
        self.state.progress.applied()
    }

    /// Writes the members' acknowledgements to the log as peer marks, for their rejoin checks.
    pub(crate) fn write_marks(&self, tracker: &PeerTracker) {
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        // A new log has no membership yet.
        if membership.log_id().is_some() {
            tracker.write_marks(&self.wal, |node| membership.membership().get_node(&node).is_some());
        }
    }

    /// The last applied time.
    pub(crate) fn applied_time(&self) -> Time {
        self.state.progress.applied_time()
    }

    /// Hands leadership over and stops everything, once.
    pub(crate) async fn shutdown(&self) {
        self.tasks.shutdown(&self.handover).await;
    }
}
