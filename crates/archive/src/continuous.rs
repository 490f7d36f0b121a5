//! Starts and stops continuous backup on a node, and holds what its two threads share.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use semel_core::{
    id::{ClusterId, Tenant, Time},
    records::{sealing::RingEntry, state::State},
    refusal::{Code, Refusal},
};
use semel_raft::Consensus;
use semel_runtime::{
    metrics::{Metrics, gauge_value},
    work,
};
use semel_storage::{
    backup::ring::Ring,
    disk::{Disk, OsDisk},
};
use tokio::{sync::watch, task::JoinSet};

use super::{
    Location, S3Options, Store, clusters, keyring,
    segment::{ArchivedEntry, EntryId},
    shipper::Shipper,
    snapshot,
    snapshotter::Snapshotter,
};

/// How often the threads look for work.
pub(super) const POLL: Duration = Duration::from_millis(200);
/// How long a stopping node waits for its last upload.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a node backs up to, and how often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where snapshots and the log go.
    pub url: Location,
    /// Where the key ring goes, if the cluster is encrypted.
    pub keyring_url: Option<Location>,
    /// How buckets are reached.
    pub s3: S3Options,
    /// The time between snapshots.
    pub snapshot_interval: Duration,
    /// How far back a restore can go.
    pub retention: Duration,
}

/// The running backup of a node. Dropping it cancels all requests and ends its threads.
pub struct ContinuousBackup {
    stop: mpsc::SyncSender<()>,
    cancel: watch::Sender<()>,
    /// Closed when the log thread, and the snapshot thread, have ended.
    ended: [watch::Receiver<()>; 2],
    _gauges: JoinSet<()>,
}

impl ContinuousBackup {
    /// Starts both threads. They upload only while the node leads.
    pub fn start(config: Settings, consensus: Consensus, metrics: Arc<Metrics>) -> io::Result<Self> {
        metrics.backup_enabled.set(1);
        let (cancel, cancelled) = watch::channel(());
        let (stop, stopped) = mpsc::sync_channel(1);
        let progress = Mutex::new(Progress { session: None, complete_at: Instant::now(), snapshot_taken: None });
        let shared = Arc::new(Shared { config, consensus, metrics, cancelled, progress });
        let (shipper, snapshotter) = (Shipper::new(Arc::clone(&shared)), Snapshotter::new(Arc::clone(&shared)));
        let ended =
            [spawn("backup-log", move || shipper.run(&stopped))?, spawn("backup-snapshot", move || snapshotter.run())?];
        let mut gauges = JoinSet::new();
        gauges.spawn(shared.update_gauges());
        Ok(Self { stop, cancel, ended, _gauges: gauges })
    }

    /// Uploads the rest of the log if the storage responds in time.
    pub async fn stop(self) {
        let [mut log, mut snapshots] = self.ended;
        let _ = self.stop.try_send(());
        if tokio::time::timeout(STOP_TIMEOUT, log.changed()).await.is_err() {
            tracing::warn!("continuous backup: timed out uploading the end of the log");
        }
        drop(self.cancel);
        let _ = tokio::time::timeout(STOP_TIMEOUT, snapshots.changed()).await;
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<watch::Receiver<()>> {
    let (running, ended) = watch::channel(());
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        run();
        drop(running);
    })?;
    Ok(ended)
}

/// One unbroken run of log uploads. A new leader, an error or a gap starts another.
pub(super) struct Session {
    pub root: Store,
    pub keyring: Option<Store>,
    pub cluster_id: ClusterId,
    pub state: Mutex<SessionState>,
    /// The key ring as it was last exported. Locked during an export.
    pub ring: Mutex<BTreeMap<Option<Tenant>, Arc<RingEntry>>>,
}

pub(super) struct SessionState {
    /// Index of the last entry that was uploaded or skipped.
    pub shipped: u64,
    /// Whether a snapshot and the log after it are known to reach `shipped`.
    pub is_restorable: bool,
}

pub(super) struct Progress {
    pub session: Option<Arc<Session>>,
    /// When the backup last held every acknowledged write, or this node was last a follower.
    pub complete_at: Instant,
    pub snapshot_taken: Option<Time>,
}

pub(super) struct Shared {
    pub config: Settings,
    pub consensus: Consensus,
    pub metrics: Arc<Metrics>,
    pub progress: Mutex<Progress>,
    cancelled: watch::Receiver<()>,
}

impl Shared {
    pub(super) fn is_cancelled(&self) -> bool {
        self.cancelled.has_changed().is_err()
    }

    pub(super) fn open(&self, location: &Location) -> Result<Store> {
        if let Some(directory) = creatable(location) {
            OsDisk.create_dir_all(directory)?;
        }
        Ok(Store::open(location, &self.config.s3)?.cancelled_by(self.cancelled.clone()))
    }

    /// The id of a committed entry; none if it was purged.
    pub(super) fn entry_id(&self, index: u64) -> Result<Option<EntryId>> {
        let Some(entries) = self.consensus.read_committed(index..index + 1, 0)? else { return Ok(None) };
        let entry = entries.into_iter().next().context("this node's log is not durable yet")?;
        Ok(Some(ArchivedEntry::redacted(entry).id()))
    }

    /// Exports the key ring if it has changed. Call it between choosing what to upload and uploading it (A3).
    pub(super) fn export_ring(&self, session: &Session) -> Result<()> {
        let mut last = session.ring.lock();
        let records = self.consensus.records();
        let state = records.read();
        let (globals, table) = (state.globals(), state.key_table());
        if table.sealing.is_none() || *last == table.ring {
            return Ok(());
        }
        let lineage_id = globals.formed.as_ref().context("the cluster is not initialized")?.lineage_id;
        let (ring, exported) = (Ring::of(lineage_id, globals.position, table), table.ring.clone());
        drop(state);
        let store = session.keyring.as_ref().context("the cluster is encrypted; set `backup.keyring_url`")?;
        keyring::export(&store.child(session.cluster_id), &ring)?;
        *last = exported;
        Ok(())
    }

    /// A task of its own, so that the age keeps growing while a thread hangs.
    async fn update_gauges(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL).await;
            let (leads, now) = (self.consensus.leads(), self.consensus.now());
            let mut progress = self.progress.lock();
            if !leads {
                (progress.complete_at, progress.snapshot_taken) = (Instant::now(), None);
            }
            self.metrics.backup_age_seconds.set(gauge_value(progress.complete_at.elapsed().as_secs()));
            // At least 1, because 0 means that there is no snapshot.
            let snapshot_age_s = progress.snapshot_taken.map_or(0, |taken| (now.since_ms(taken) / 1000).max(1));
            self.metrics.backup_snapshot_age_seconds.set(gauge_value(snapshot_age_s));
        }
    }
}

/// A missing directory whose parent exists. A missing parent is more likely a typo or a missing mount.
fn creatable(location: &Location) -> Option<&std::path::Path> {
    let Location::Local(path) = location else { return None };
    (!path.exists() && std::path::absolute(path).ok()?.parent()?.is_dir()).then_some(path)
}

/// Refuses a URL that holds a full backup, which further files would make invalid.
pub(super) fn check_not_full_backup(root: &Store) -> Result<()> {
    ensure!(!snapshot::exists(root)?, "{root} holds the output of `semel backup`; give `backup.url` its own prefix");
    Ok(())
}

/// Refuses to form an empty cluster where a backup shows that there was one: it would answer `new` for every old key.
pub async fn check_unused(config: Settings) -> Result<(), Refusal> {
    let url = config.url.clone();
    let found = work::run(move || {
        if let Some(keyring) = config.keyring_url.as_ref().filter(|url| creatable(url).is_none()) {
            Store::open(keyring, &config.s3)?.children()?;
        }
        if creatable(&config.url).is_some() {
            return Ok(None);
        }
        let root = Store::open(&config.url, &config.s3)?;
        if snapshot::exists(&root)? {
            return Ok(Some(snapshot::manifest(&root)?.origin.cluster_id));
        }
        anyhow::Ok(clusters(&root)?.pop())
    });
    match found.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(None) => Ok(()),
        Ok(Some(id)) => Err(Refusal::new(
            Code::WrongState,
            format!(
                "{url} holds a backup of cluster {id}; run `semel restore {url}` instead, or pass --ignore-backup \
                 to create an empty cluster in which every old key is new"
            ),
        )),
        Err(error) => Err(Refusal::new(
            Code::Unavailable,
            format!("could not check for an existing backup: {error:#}; fix [backup], or pass --ignore-backup"),
        )),
    }
}
