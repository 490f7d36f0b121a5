//! Starts and stops continuous backup on a node, and holds what its threads share.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use semel_core::{
    id::{ClusterId, NodeId, Position, Tenant, Time},
    refusal::{Code, Refusal},
};
use semel_raft::{Addresses, Consensus, Inactive};
use semel_records::{data::RingEntry, rules::State};
use semel_runtime::{
    blocking_pool,
    metrics::{Metrics, gauge_value},
};
use semel_storage::{
    backup::ring::Ring,
    disk::{Disk, OsDisk},
};
use tokio::{sync::watch, task::JoinSet};

use super::{
    Control, Location, S3Options, Store, clusters, keyring, monitor,
    rollback::Rollback,
    segment::{ArchivedEntry, EntryId},
    shipper::Shipper,
    snapshot,
    snapshotter::Snapshotter,
    succession::Succession,
};

/// How often the threads look for work.
pub(super) const POLL: Duration = Duration::from_millis(200);
/// Shortest time between log messages about a lasting failure.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Time allowed for a read barrier or a proposal.
pub(super) const CONSENSUS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a look at the backup may take before the gate reports it. On a hung mount it never ends.
const LOOK_PATIENCE: Duration = Duration::from_secs(5);
/// How long a stopping node waits for its last upload.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The file by which an operator marks a directory as the backup's. An empty mount point lacks it.
pub const DIRECTORY_MARKER: &str = "semel-backup";

/// Where a node backs up to, and how often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where snapshots and the log go.
    pub url: Location,
    /// Where the key ring goes, if the cluster is encrypted.
    pub keyring_url: Option<Location>,
    /// How buckets are reached.
    pub s3: S3Options,
    /// The longest time between snapshots while the state changes.
    pub snapshot_interval: Duration,
    /// How far back a restore can go.
    pub retention: Duration,
}

/// The running backup of a node. Dropping it cancels all requests and ends its threads.
pub struct ContinuousBackup {
    stop: mpsc::SyncSender<()>,
    cancel: watch::Sender<()>,
    /// Closed when the log, snapshot and monitor threads have ended.
    ended: [watch::Receiver<()>; 3],
    control: Control,
    _tasks: JoinSet<()>,
}

impl ContinuousBackup {
    /// Starts the threads, which end the claim gate's wait once they have checked the backup. Only a leader uploads.
    /// `inactive` is what `data_dir` holds.
    pub fn start(
        config: Settings,
        consensus: Consensus,
        metrics: Arc<Metrics>,
        data_dir: PathBuf,
        inactive: Option<Inactive>,
    ) -> io::Result<Self> {
        metrics.backup_enabled.set(1);
        consensus.gate().set_backup(config.url.digest());
        let (cancel, cancelled) = watch::channel(());
        let (stop, stopped) = mpsc::sync_channel(1);
        let progress = Mutex::new(Progress {
            session: None,
            complete_at: Instant::now(),
            snapshot_taken: None,
            checked: None,
            looked_at: Instant::now(),
            looks_since: None,
            is_reachable: false,
            owes_upload: false,
        });
        let shared = Arc::new(Shared {
            config,
            consensus,
            metrics,
            cancelled,
            progress,
            succession: Mutex::new(Succession::new(data_dir.clone(), inactive)),
            rollback: Mutex::default(),
            requested_snapshot: Mutex::default(),
        });
        let (shipper, snapshotter) = (Shipper::new(Arc::clone(&shared)), Snapshotter::new(Arc::clone(&shared)));
        let monitored = Arc::clone(&shared);
        let ended = [
            spawn("backup-log", move || shipper.run(&stopped))?,
            spawn("backup-snapshot", move || snapshotter.run())?,
            spawn("backup-monitor", move || monitor::run(&monitored, &data_dir))?,
        ];
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&shared).update_gauges());
        Ok(Self { stop, cancel, ended, control: Control(shared), _tasks: tasks })
    }

    /// The handle for operators' requests.
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Uploads the rest of the log if the storage responds in time.
    pub async fn stop(self) {
        let [mut log, mut snapshots, mut monitor] = self.ended;
        let _ = self.stop.try_send(());
        if tokio::time::timeout(STOP_TIMEOUT, log.changed()).await.is_err() {
            tracing::warn!("continuous backup: timed out uploading the end of the log");
        }
        drop(self.cancel);
        let _ =
            tokio::time::timeout(STOP_TIMEOUT, async { tokio::join!(snapshots.changed(), monitor.changed()) }).await;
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

impl Session {
    pub(super) fn new(shared: &Shared, root: Store, cluster_id: ClusterId, shipped: u64) -> Result<Self> {
        let keyring = shared.config.keyring_url.as_ref().map(|url| shared.open(url)).transpose()?;
        let state = Mutex::new(SessionState { shipped, is_restorable: false, has_old_rings: false });
        Ok(Self { root, keyring, cluster_id, state, ring: Mutex::default() })
    }
}

pub(super) struct SessionState {
    /// Index of the last entry that was uploaded or skipped.
    pub shipped: u64,
    /// Whether a snapshot and the log after it are known to reach `shipped`.
    pub is_restorable: bool,
    /// Whether an export could not delete the older key rings.
    pub has_old_rings: bool,
}

pub(super) struct Progress {
    pub session: Option<Arc<Session>>,
    /// When the backup last held every acknowledged write, or this node was last a follower.
    pub complete_at: Instant,
    pub snapshot_taken: Option<Time>,
    /// The cluster that was found to be active, and compared with its backup.
    pub checked: Option<ClusterId>,
    /// When the monitor last completed a look.
    pub looked_at: Instant,
    /// When it began the one that is running.
    pub looks_since: Option<Instant>,
    /// Whether the storage has responded since the monitor's last error.
    pub is_reachable: bool,
    /// Whether it was just superseded. Its successor learns from the rest of its log how long it served.
    pub owes_upload: bool,
}

pub(super) struct Shared {
    pub config: Settings,
    pub consensus: Consensus,
    pub metrics: Arc<Metrics>,
    pub progress: Mutex<Progress>,
    pub succession: Mutex<Succession>,
    pub rollback: Mutex<Rollback>,
    /// Locked during a snapshot that an operator asked for.
    pub requested_snapshot: Mutex<()>,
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

    /// Returns once every acknowledged write is applied here.
    pub(super) fn barrier(&self, store: &Store) -> Result<()> {
        Ok(store.wait(CONSENSUS_TIMEOUT, self.consensus.read_barrier())??)
    }

    /// Starts the quarantine with fences above `lost`, unless another node just did.
    pub(super) fn quarantine(&self, store: &Store, lost: Position, kept_until: Option<Time>) -> Result<()> {
        let proposed = store.wait(CONSENSUS_TIMEOUT, self.consensus.quarantine(lost, kept_until))?;
        self.barrier(store)?;
        let has_begun = self.consensus.records().read().globals().fence_floor > lost;
        if has_begun { Ok(()) } else { Ok(proposed?) }
    }

    pub(super) fn position(&self) -> Position {
        self.consensus.records().read().globals().position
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
        let store = store.child(session.cluster_id);
        keyring::export(&store, &ring)?;
        // Uploads don't depend on it. The snapshot thread tries again and reports the error.
        if keyring::delete_older(&store).is_err() {
            session.state.lock().has_old_rings = true;
        }
        *last = exported;
        Ok(())
    }

    /// A task of its own, so that the age keeps growing while a thread hangs.
    async fn update_gauges(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL).await;
            let (leads, now) = (self.consensus.leads(), self.consensus.now());
            let mut progress = self.progress.lock();
            if progress.looks_since.take_if(|since| since.elapsed() > LOOK_PATIENCE).is_some() {
                self.consensus.gate().set_failure(Some(format!("reading {} is slow, or hangs", self.config.url)));
            }
            if !leads {
                (progress.complete_at, progress.snapshot_taken) = (Instant::now(), None);
                self.metrics.backup_damaged.set(0);
                self.metrics.backup_maintenance_failing.set(0);
            }
            self.metrics.backup_age_seconds.set(gauge_value(progress.complete_at.elapsed().as_secs()));
            self.metrics.backup_check_age_seconds.set(gauge_value(progress.looked_at.elapsed().as_secs()));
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

fn shell_word(text: &str) -> String {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:=,".contains(c)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// The command that restores this backup into these nodes.
fn restore_command(config: &Settings, members: &BTreeMap<NodeId, Addresses>) -> String {
    let options = [
        ("--keyring", config.keyring_url.as_ref().map(ToString::to_string)),
        ("--s3-endpoint", config.s3.s3_endpoint.clone()),
        ("--s3-region", config.s3.s3_region.clone()),
    ];
    let nodes = members.iter().map(|(id, at)| ("--node", Some(format!("{id}={},{}", at.peer, at.client))));
    let flags =
        options.into_iter().chain(nodes).filter_map(|(flag, value)| Some(format!(" {flag} {}", shell_word(&value?))));
    format!("semel restore {}{}", shell_word(&config.url.to_string()), flags.collect::<String>())
}

/// Refuses to form an empty cluster unless the backup shows that there was none: it would answer `new` for every old key.
pub async fn check_unused(config: Settings, members: &BTreeMap<NodeId, Addresses>) -> Result<(), Refusal> {
    let (url, restore) = (config.url.clone(), restore_command(&config, members));
    // The cluster that the URL holds, and whether the URL is known to be the backup's.
    let found = blocking_pool::run(move || {
        if let Some(keyring) = config.keyring_url.as_ref().filter(|url| creatable(url).is_none()) {
            Store::open(keyring, &config.s3)?.children()?;
        }
        let is_marked = match &config.url {
            Location::Local(path) if !path.try_exists()? => return Ok((None, false)),
            Location::Local(path) => path.join(DIRECTORY_MARKER).try_exists()?,
            // A missing bucket is an error.
            Location::S3 { .. } => true,
        };
        let root = Store::open(&config.url, &config.s3)?;
        if snapshot::exists(&root)? {
            return Ok((Some(snapshot::manifest(&root)?.origin.cluster_id), is_marked));
        }
        anyhow::Ok((clusters(&root)?.pop(), is_marked))
    });
    match found.await.unwrap_or_else(|error| Err(error.into())) {
        Ok((None, true)) => Ok(()),
        Ok((None, false)) => Err(Refusal::new(
            Code::WrongState,
            format!(
                "{url} is not set up as a backup's directory, so its disk may not be mounted. If there was a cluster, \
                 mount it and run `{restore}`. For a first cluster, create the directory for the node's user, and run \
                 `touch {}` once",
                shell_word(&format!("{url}/{DIRECTORY_MARKER}"))
            ),
        )),
        Ok((Some(id), _)) => Err(Refusal::new(
            Code::WrongState,
            format!(
                "{url} holds a backup of cluster {id}; run `{restore}` instead, or pass --ignore-backup \
                 to create an empty cluster in which every old key is new"
            ),
        )),
        Err(error) => Err(Refusal::new(
            Code::Unavailable,
            format!("could not check for an existing backup: {error:#}; fix [backup], or pass --ignore-backup"),
        )),
    }
}
