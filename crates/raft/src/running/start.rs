//! What a node does before it takes part: opens the log, makes the store agree with it, and starts the consensus core.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use openraft::Config;
use semel_core::id::NodeId;
use semel_records::{codec::keys::StoreKey, rules::State};
use semel_runtime::{
    clock::Clock,
    metrics::Metrics,
    net::Net,
    settings::{Addresses, NodeLimits, RaftTimes},
};
use semel_storage::{
    disk::{Disk, Space},
    encryption::Keychain,
    progress::Jobs,
    store::{
        engine::{EngineCause, EngineError},
        inbox::Inbox,
        records::{META_MARK, Observer, OpenEngine, Records},
        snapshot::{
            SnapshotError, SnapshotOwner,
            read::SnapshotRows,
            store::{Snapshot, SnapshotStore},
        },
    },
    wal::{self, Identity, Recovered, Wal, WalError},
};

use crate::{
    base::error::StartError,
    storage::{
        log_store::{LogStore, Progress},
        state_machine::{self, Raft, StateMachine},
    },
    transport::{network::Network, peer_tracker::Peers},
};

/// What a node needs to take part in consensus.
#[derive(Clone)]
pub struct Options {
    /// The node's id.
    pub node_id: NodeId,
    /// The data directory: `wal/` and `snapshots/` lie in it.
    pub dir: PathBuf,
    /// The way to log and snapshot files.
    pub disk: Arc<dyn Disk>,
    /// Where engines come from.
    pub engines: Arc<dyn OpenEngine>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Heartbeats and elections.
    pub times: RaftTimes,
    /// Sizes and time-outs.
    pub limits: NodeLimits,
    /// The way to other nodes.
    pub net: Arc<dyn Net>,
    /// Where this node is reached, as it tells others.
    pub addresses: Addresses,
    /// Where its operators' port is, as it tells others.
    pub admin: String,
    /// Where members are reached, whatever the membership says: their ports came from a command line. Whoever leads has the
    /// membership say so too. Empty elsewhere.
    pub known: BTreeMap<NodeId, Addresses>,
    /// Where proposals, the log, flushes and snapshots are counted.
    pub metrics: Arc<Metrics>,
    /// The keys that sealed fields are opened with.
    pub keys: Arc<Keychain>,
    /// Who is shown every entry that is applied, where somebody wants to see.
    pub observer: Option<Arc<dyn Observer>>,
    /// The highest feature level that this node understands.
    pub feature_level: u32,
}

/// Everything below the consensus core, opened and in agreement.
pub(crate) struct Opened {
    pub wal: Wal,
    pub log: LogStore,
    pub state: StateMachine,
}

impl Options {
    /// Where the log lies.
    pub(crate) fn wal_dir(&self) -> PathBuf {
        self.dir.join("wal")
    }

    /// How the log is laid out.
    pub(crate) fn wal_options(&self) -> Result<wal::Options, WalError> {
        let metrics = &self.metrics;
        let measured = wal::Measured {
            syncs: metrics.wal_fsyncs.clone(),
            seconds: metrics.wal_fsync_seconds.clone(),
            bytes: metrics.wal_bytes.clone(),
        };
        match self.limits.wal_segment_bytes {
            wal::Options::GROWING => Ok(wal::Options::growing().measured(measured)),
            bytes => Ok(wal::Options::new(bytes)?.measured(measured)),
        }
    }

    /// Whose log lies here, if there is one. A log of another node is refused.
    ///
    /// # Errors
    /// [`StartError::Node`]; the disk's.
    pub(crate) fn identity(&self) -> Result<Option<Identity>, StartError> {
        let identity = match Wal::identity(&*self.disk, &self.wal_dir()) {
            // No directory is no log.
            Err(WalError::Disk(error)) if error.is_not_found() => None,
            identity => identity?,
        };
        match identity {
            Some(Identity { node_id: found, .. }) if found != self.node_id => {
                Err(StartError::Node { found, expected: self.node_id })
            }
            identity => Ok(identity),
        }
    }

    /// The empty records of a node that is in no cluster yet. Where the store holds some, the log is missing.
    ///
    /// # Errors
    /// [`StartError::LogLost`]; the store's.
    pub(crate) fn unformed_records(&self) -> Result<Arc<Records>, StartError> {
        let records = Records::open(self.engines.open()?)?;
        match state_machine::applied(&records.mark()) {
            Some(applied) => Err(StartError::LogLost { applied: applied.index, last: 0 }),
            None => Ok(Arc::new(records)),
        }
    }

    /// Opens the log. Blocks on the disk.
    pub(crate) fn open_log(&self, identity: Identity) -> Result<(Wal, Recovered), WalError> {
        Wal::open(Arc::clone(&self.disk), &self.wal_dir(), identity, &self.wal_options()?)
    }

    /// Opens snapshots and store, and makes the store agree with the log. Where the log was just created, `empty` is
    /// what the node has held so far. Blocks on the disk.
    ///
    /// # Errors
    /// What keeps this node from taking part.
    pub(crate) fn open(
        &self,
        (wal, recovered): (Wal, Recovered),
        empty: Option<Arc<Records>>,
        peers: &Peers,
    ) -> Result<Opened, StartError> {
        let identity = recovered.identity;
        if let Some(torn) = &recovered.torn {
            tracing::warn!(?torn, "truncated an incomplete write at the end of the log");
        }
        let owner = SnapshotOwner { lineage: identity.lineage_id.0, cluster: identity.cluster_id.0 };
        let snapshots = SnapshotStore::open(Arc::clone(&self.disk), self.dir.join("snapshots"), owner, [])?;
        let progress = Arc::new(Progress::default());
        peers.tracker.recovered(recovered.peer_marks.iter().filter(|mark| mark.node_id != identity.node_id));
        let log = LogStore::open(wal.clone(), &recovered, Arc::clone(&progress)).map_err(StartError::of_log_read)?;
        peers.history.open(&*self.disk, &self.dir, identity.disk_id);
        let log = log.with_history(Arc::clone(&peers.history));
        let records = match empty {
            Some(records) => {
                peers.jobs.start(Jobs::RESTORE).run(|| self.fill(&records, &log, &snapshots))?;
                records
            }
            None => Arc::new(self.agreeing_records(&log, &snapshots, identity)?),
        };
        if let Some(applied) = state_machine::applied(&records.mark()) {
            progress.set_applied(applied.index);
        }
        progress.set_applied_time(records.read().globals().time);
        records.follow(log.durable());
        let newest = snapshots.newest_presumed(progress.applied())?;
        // The core installs a snapshot that is newer than the store.
        let saved = newest.as_ref().map(|file| state_machine::core_meta(&file.meta)).transpose();
        let saved = saved.map_err(StartError::of_log_read)?.and_then(|meta| meta.last_log_id);
        if let Some(committed) = saved.max(state_machine::applied(&records.mark())) {
            log.discard_conflicts(committed).map_err(StartError::of_log_read)?;
        }
        progress.found(wal.bytes_from(newest.map_or(0, |Snapshot { meta, .. }| meta.index + 1)));
        let space = Space::new(Arc::clone(&self.disk), &self.dir, self.limits.disk_reserve_bytes());
        space.look();
        let snapshots = Arc::new(snapshots);
        let state = StateMachine {
            log: log.clone(),
            records,
            engines: Arc::clone(&self.engines),
            inbox: Arc::new(Inbox::open(Arc::clone(&snapshots))?),
            jobs: Arc::clone(&peers.jobs),
            snapshots,
            owner,
            disk: Arc::clone(&self.disk),
            progress,
            metrics: Arc::clone(&self.metrics),
            space: Arc::new(space),
            prepared: Arc::default(),
        };
        state.records.defer_flushes_when_full(Arc::clone(&state.space), Arc::clone(&self.engines));
        Ok(Opened { wal, log, state })
    }

    /// A log that was just created and begins behind a snapshot is that of a restore: its state is what the snapshot holds.
    fn fill(&self, records: &Records, log: &LogStore, snapshots: &SnapshotStore) -> Result<(), StartError> {
        let Some(first) = log.purged().map(|purged| purged.index + 1) else { return Ok(()) };
        let snapshot = snapshots.newest_verified()?.ok_or(StartError::NoSnapshot { first })?;
        let engine = self.engines.fresh()?;
        let rows = SnapshotRows::open(&*self.disk, &snapshot.path)?;
        let mut rows = rows.map(|row| row.map_err(|error| EngineError::Source(EngineCause::new(error))));
        records.install(engine, &mut rows)?;
        Ok(self.engines.adopt()?)
    }

    /// The store as found, where the log goes on from it; else one rebuilt from the newest good snapshot, or empty where
    /// the log goes back to the beginning.
    fn agreeing_records(
        &self,
        log: &LogStore,
        snapshots: &SnapshotStore,
        identity: Identity,
    ) -> Result<Records, StartError> {
        let first = log.purged().map_or(0, |purged| purged.index + 1);
        let (engine, found) = match self.engines.open() {
            Ok(engine) => (Some(Arc::clone(&engine)), Records::open(engine)),
            Err(error @ (EngineError::Locked { .. } | EngineError::Directory(_))) => return Err(error.into()),
            Err(error) => (None, Err(error.into())),
        };
        match found {
            Ok(records) => {
                let applied = state_machine::applied(&records.mark());
                let formed = records.read().globals().formed.clone();
                if formed.is_some_and(|formed| formed.lineage_id != identity.lineage_id) {
                    return Err(StartError::ForeignStore);
                }
                let saved = || snapshots.newest_verified().map(|newest| newest.map(|file| file.meta.index));
                if applied > log.last() && applied.map(|id| id.index) > saved()? {
                    let (applied, last) = (applied.map_or(0, |id| id.index), log.last().map_or(0, |id| id.index));
                    return Err(StartError::LogLost { applied, last });
                }
                if applied.map_or(0, |id| id.index + 1) >= first {
                    return Ok(records);
                }
                tracing::warn!(first, "the store is older than the log's first entry; rebuilding it");
            }
            Err(error) => tracing::warn!(%error, "the store is damaged; rebuilding it"),
        }
        let rebuilt = self.rebuilt(first, snapshots)?;
        if let Some(engine) = engine {
            engine.retire();
        }
        Ok(rebuilt)
    }

    fn rebuilt(&self, first: u64, snapshots: &SnapshotStore) -> Result<Records, StartError> {
        let whole_key = StoreKey::Meta(META_MARK.into()).encode();
        loop {
            let engine = self.engines.fresh()?;
            let Some(snapshot) = snapshots.newest_verified()? else {
                if first > 0 {
                    return Err(StartError::NoSnapshot { first });
                }
                self.engines.adopt()?;
                return Ok(Records::open(engine)?);
            };
            if snapshot.meta.index + 1 < first {
                return Err(StartError::NoSnapshot { first });
            }
            match snapshots.load(&snapshot, &*engine, &whole_key, []) {
                Ok(rows) => {
                    tracing::info!(rows, index = snapshot.meta.index, "the store was rebuilt from a snapshot");
                    self.engines.adopt()?;
                    return Ok(Records::open(engine)?);
                }
                // It was good when it was read a moment ago. The next newest is tried.
                Err(SnapshotError::Damaged { .. }) => engine.retire(),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Starts the consensus core.
    ///
    /// # Errors
    /// [`StartError::Core`].
    pub(crate) async fn core(
        &self,
        opened: &Opened,
        identity: Identity,
        peers: &Arc<Peers>,
    ) -> Result<Raft, StartError> {
        let ms = |span: std::time::Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let heartbeat = ms(self.times.heartbeat);
        // The core waits for the leader's lease, which is as long as its longest time-out, and then for a time-out: both
        // together are what is configured. The time-out alone limits a vote or a transfer, so it must cover the longest round
        // trip that the lease allows: half of it.
        let longest = (ms(self.times.election_max) / 2).max(heartbeat + 2);
        let shortest = ms(self.times.election_min).saturating_sub(longest).max(longest / 2).max(heartbeat + 1);
        let config = Config {
            cluster_name: "semel".to_owned(),
            heartbeat_interval: heartbeat,
            election_timeout_min: shortest.min(longest - 1),
            election_timeout_max: longest,
            // Both are ours: see `compaction`.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            heartbeat_min_interval: Some(0),
            enable_pre_vote: Some(true),
            // An old leader that reaches nobody falls silent now and then, so that the others can elect.
            quorum_loss_probe_interval: Some(2 * ms(self.times.election_max)),
            allow_log_reversion: Some(false),
            enable_leader_restore: Some(false),
            ..Config::default()
        };
        let core = |error: &dyn std::fmt::Display| StartError::Core { reason: error.to_string() };
        let config = Arc::new(config.validate().map_err(|error| core(&error))?);
        let (peers, log, election_max) = (Arc::clone(peers), opened.log.clone(), self.times.election_max);
        let network = Network { peers, identity, election_max, log };
        Raft::new(self.node_id, config, network, opened.log.clone(), opened.state.clone())
            .await
            .map_err(|error| core(&error))
    }
}
