//! Start-up and crash recovery: opens the log, makes the store consistent with it, and starts openraft.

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

/// The configuration and dependencies of a Raft node.
#[derive(Clone)]
pub struct Options {
    /// The node's id.
    pub node_id: NodeId,
    /// The data directory, which contains `wal/` and `snapshots/`.
    pub dir: PathBuf,
    /// The file system for the log and the snapshots.
    pub disk: Arc<dyn Disk>,
    /// Opens the store's storage engines.
    pub engines: Arc<dyn OpenEngine>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Heartbeats and elections.
    pub times: RaftTimes,
    /// Sizes and time-outs.
    pub limits: NodeLimits,
    /// The network for connecting to other nodes.
    pub net: Arc<dyn Net>,
    /// The addresses that this node advertises.
    pub addresses: Addresses,
    /// The admin address that this node advertises.
    pub admin: String,
    /// Member addresses that override the membership's, because `semel dev` takes its ports from the command line. The
    /// leader updates the membership to match. Otherwise empty.
    pub known: BTreeMap<NodeId, Addresses>,
    /// The metrics for proposals, the log, flushes and snapshots.
    pub metrics: Arc<Metrics>,
    /// The keys for decrypting fields that are encrypted at rest.
    pub keys: Arc<Keychain>,
    /// An optional observer that sees every applied entry.
    pub observer: Option<Arc<dyn Observer>>,
    /// The highest feature level that this node understands.
    pub feature_level: u32,
}

/// The log and the state machine, opened and consistent with each other, before openraft starts.
pub(crate) struct Opened {
    pub wal: Wal,
    pub log: LogStore,
    pub state: StateMachine,
}

impl Options {
    /// The directory of the write-ahead log.
    pub(crate) fn wal_dir(&self) -> PathBuf {
        self.dir.join("wal")
    }

    /// The write-ahead log's segment size and metrics.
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

    /// The identity in the log's header, if there is a log.
    ///
    /// # Errors
    /// [`StartError::Node`] if the log belongs to another node, or a disk error.
    pub(crate) fn identity(&self) -> Result<Option<Identity>, StartError> {
        let identity = match Wal::identity(&*self.disk, &self.wal_dir()) {
            // A missing directory means that there is no log.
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

    /// Opens the empty store of a node that has no log.
    ///
    /// # Errors
    /// [`StartError::LogLost`] if the store has data, because its log must then be missing, or an error from the store.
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

    /// Opens the snapshots and the store, and makes the store consistent with the log. If the log was just created,
    /// `empty` is the store that the node has had so far. Blocks on the disk.
    ///
    /// # Errors
    /// Any error that prevents the node from starting.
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

    /// Loads the store after a restore. A new log that starts after a snapshot can only come from one, and that
    /// snapshot holds the state.
    fn fill(&self, records: &Records, log: &LogStore, snapshots: &SnapshotStore) -> Result<(), StartError> {
        let Some(first) = log.purged().map(|purged| purged.index + 1) else { return Ok(()) };
        let snapshot = snapshots.newest_verified()?.ok_or(StartError::NoSnapshot { first })?;
        let engine = self.engines.fresh()?;
        let rows = SnapshotRows::open(&*self.disk, &snapshot.path)?;
        let mut rows = rows.map(|row| row.map_err(|error| EngineError::Source(EngineCause::new(error))));
        records.install(engine, &mut rows)?;
        Ok(self.engines.adopt()?)
    }

    /// Returns the existing store if the log continues from it. Otherwise rebuilds the store from the newest good
    /// snapshot, or from nothing if the log is complete.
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
                // It was damaged after it was verified a moment ago. Try the next newest.
                Err(SnapshotError::Damaged { .. }) => engine.retire(),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Configures and starts openraft.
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
        // Before an election, openraft waits for the leader's lease, which equals its maximum election timeout, and
        // then for a random timeout. So the sum of both must match the configured range. The timeout alone limits a
        // vote or a transfer, so it must cover the longest round trip that the lease allows, which is half the lease.
        let longest = (ms(self.times.election_max) / 2).max(heartbeat + 2);
        let shortest = ms(self.times.election_min).saturating_sub(longest).max(longest / 2).max(heartbeat + 1);
        let config = Config {
            cluster_name: "semel".to_owned(),
            heartbeat_interval: heartbeat,
            election_timeout_min: shortest.min(longest - 1),
            election_timeout_max: longest,
            // `compaction` decides about snapshots and purging instead.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            heartbeat_min_interval: Some(0),
            enable_pre_vote: Some(true),
            // A leader without a quorum pauses its heartbeats periodically, so that the others can hold an election.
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
