use std::path::{Path, PathBuf};

use futures_util::StreamExt;
use openraft::{
    storage::RaftLogStorageExt,
    testing::log::{StoreBuilder, Suite},
    type_config::TypeConfigExt,
};
use semel_core::id::{ClusterId, DiskId, LineageId, Time};
use semel_records::{
    codec::{Entry, Logged},
    data::{Command, QuarantineEnded, Sealed},
};
use semel_storage::{
    disk::{
        Disk, OsDisk, Space,
        fault::{Crash, FaultDisk},
    },
    store::{
        inbox::Inbox,
        memory::MemoryEngine,
        records::Records,
        snapshot::{SnapshotOwner, store::SnapshotStore},
    },
    wal::{Identity, Options},
};

use super::*;
use crate::{
    base::types::{LeaderId, Proposal, log_id},
    storage::state_machine::StateMachine,
    tests::MemoryEngines,
};

const IDENTITY: Identity =
    Identity { lineage_id: LineageId([1; 16]), cluster_id: ClusterId([2; 16]), node_id: 1, disk_id: DiskId([3; 16]) };

fn create(disk: &Arc<dyn Disk>, dir: &Path) -> LogStore {
    Wal::create(Arc::clone(disk), dir, IDENTITY, &Options::new(1 << 20).unwrap()).unwrap().close();
    open(disk, dir)
}

fn open(disk: &Arc<dyn Disk>, dir: &Path) -> LogStore {
    let (wal, recovered) = Wal::open(Arc::clone(disk), dir, IDENTITY, &Options::new(1 << 20).unwrap()).unwrap();
    LogStore::open(wal, &recovered, Arc::new(Progress::default())).unwrap()
}

fn state_machine(disk: Arc<dyn Disk>, dir: PathBuf, log: &LogStore) -> StateMachine {
    let owner = SnapshotOwner { lineage: [1; 16], cluster: [2; 16] };
    let space = Arc::new(Space::new(Arc::clone(&disk), &dir, 0));
    let snapshots = Arc::new(SnapshotStore::open(Arc::clone(&disk), dir, owner, []).unwrap());
    StateMachine {
        records: Arc::new(Records::open(Arc::new(MemoryEngine::new())).unwrap()),
        engines: Arc::new(MemoryEngines::default()),
        inbox: Arc::new(Inbox::open(Arc::clone(&snapshots)).unwrap()),
        jobs: Arc::default(),
        snapshots,
        owner,
        disk,
        progress: Arc::clone(&log.progress),
        log: log.clone(),
        metrics: Arc::default(),
        space,
        prepared: Arc::default(),
    }
}

/// Builds stores on real files, in a temporary directory.
struct OnFiles;

impl StoreBuilder<Types, LogStore, StateMachine, tempfile::TempDir> for OnFiles {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), openraft::StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let log = create(&disk, &dir.path().join("wal"));
        let state = state_machine(disk, dir.path().join("snapshots"), &log);
        Ok((dir, log, state))
    }
}

/// Builds stores on a simulated disk that loses unsynced writes.
struct OnFaultDisk;

impl StoreBuilder<Types, LogStore, StateMachine> for OnFaultDisk {
    async fn build(&self) -> Result<((), LogStore, StateMachine), openraft::StorageError<Types>> {
        let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new());
        let log = create(&disk, Path::new("/node/wal"));
        let state = state_machine(disk, "/node/snapshots".into(), &log);
        Ok(((), log, state))
    }
}

#[test]
fn openrafts_storage_suite_passes_on_files() {
    Types::run(async { Suite::test_all(OnFiles).await }).unwrap();
}

#[test]
fn openrafts_storage_suite_passes_on_a_simulated_disk() {
    Types::run(async { Suite::test_all(OnFaultDisk).await }).unwrap();
}

fn entry(term: u64, index: u64, bytes: usize) -> LogEntry {
    let payload = match bytes {
        0 => Payload::Blank,
        bytes => {
            let ended = QuarantineEnded { actor: Sealed::plain(vec![7; bytes]) };
            let commands = vec![Arc::new(Logged::from(Command::QuarantineEnded(&ended)))];
            Payload::Normal(Proposal::new(Entry { time: Time(index), commands }))
        }
    };
    LogEntry { log_id: log_id(term, 1, index), payload }
}

#[tokio::test]
async fn acknowledged_votes_and_entries_survive_a_crash() {
    let disk = FaultDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut log = create(&shared, Path::new("/wal"));
    let vote = Vote { leader_id: LeaderId { term: 4, node_id: 1 }, committed: true };
    log.save_vote(&vote).await.unwrap();
    log.blocking_append((0..50).map(|index| entry(4, index, 300))).await.unwrap();
    let crashed: Arc<dyn Disk> = Arc::new(disk.crashed(Crash::LoseUnsynced));
    let mut log = open(&crashed, Path::new("/wal"));
    assert_eq!(log.read_vote().await.unwrap(), Some(vote));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(4, 1, 49)));
    let entries = log.try_get_log_entries(..).await.unwrap();
    assert_eq!(entries, (0..50).map(|index| entry(4, index, 300)).collect::<Vec<_>>());
}

#[tokio::test]
async fn the_highest_truncated_entry_is_remembered_after_a_crash() {
    let disk = FaultDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut log = create(&shared, Path::new("/wal"));
    log.blocking_append((0..10).map(|index| entry(1, index, 0))).await.unwrap();
    log.truncate_after(Some(log_id(1, 1, 6))).await.unwrap();
    log.truncate_after(Some(log_id(1, 1, 4))).await.unwrap();
    // Saving a vote also syncs everything before it.
    log.save_vote(&Vote { leader_id: LeaderId { term: 2, node_id: 2 }, committed: true }).await.unwrap();
    let crashed: Arc<dyn Disk> = Arc::new(disk.crashed(Crash::LoseUnsynced));
    let mut log = open(&crashed, Path::new("/wal"));
    assert_eq!((log.last(), log.highest_held()), (Some(log_id(1, 1, 4)), Some(log_id(1, 1, 9))));
    log.blocking_append([entry(2, 5, 0)]).await.unwrap();
    assert_eq!(log.highest_held(), Some(log_id(2, 1, 5)));
}

#[tokio::test]
async fn truncated_entries_are_gone_also_after_a_crash() {
    let disk = FaultDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut log = create(&shared, Path::new("/wal"));
    log.blocking_append((0..10).map(|index| entry(1, index, 0))).await.unwrap();
    log.truncate_after(Some(log_id(1, 1, 4))).await.unwrap();
    assert_eq!(log.try_get_log_entries(5..).await.unwrap(), []);
    log.blocking_append([entry(2, 5, 10)]).await.unwrap();
    let crashed: Arc<dyn Disk> = Arc::new(disk.crashed(Crash::LoseUnsynced));
    let mut log = open(&crashed, Path::new("/wal"));
    assert_eq!(log.try_get_log_entries(4..).await.unwrap(), [entry(1, 4, 0), entry(2, 5, 10)]);
}

/// After a restart the tail is empty. Entries that replace the end of the log then reach the tail before the disk, and
/// a read that spans both must not return the replaced ones (L4).
#[tokio::test]
async fn replaced_entries_are_not_read_from_disk() {
    let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new());
    let mut log = create(&disk, Path::new("/wal"));
    log.blocking_append((0..10).map(|index| entry(1, index, 0))).await.unwrap();
    log.wal.close();
    // The log's writer never runs.
    let (parts, recovered) =
        Wal::open_parts(disk, Path::new("/wal"), IDENTITY, &Options::new(1 << 20).unwrap()).unwrap();
    let mut log = LogStore::open(parts.wal, &recovered, Arc::new(Progress::default())).unwrap();
    log.truncate_after(Some(log_id(1, 1, 7))).await.unwrap();
    assert_eq!(log.try_get_log_entries(6..).await.unwrap(), [entry(1, 6, 0), entry(1, 7, 0)]);
    log.append((8..12).map(|index| entry(2, index, 10)), IOFlushed::noop()).await.unwrap();
    let expected: Vec<_> =
        (6..12).map(|index| if index < 8 { entry(1, index, 0) } else { entry(2, index, 10) }).collect();
    assert_eq!(log.try_get_log_entries(6..).await.unwrap(), expected);
    assert_eq!(log.limited_get_log_entries(6, 12).await.unwrap(), expected[..2]);
    let streamed: Vec<_> = futures_util::TryStreamExt::try_collect(log.stream(6..12)).await.unwrap();
    assert_eq!(streamed, expected);
}

#[tokio::test]
async fn purging_every_entry_keeps_the_last_log_id() {
    let shared: Arc<dyn Disk> = Arc::new(FaultDisk::new());
    let mut log = create(&shared, Path::new("/wal"));
    log.blocking_append((0..10).map(|index| entry(1, index, 0))).await.unwrap();
    log.purge(log_id(1, 1, 9)).await.unwrap();
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(1, 1, 9)), Some(log_id(1, 1, 9))));
    log.blocking_append([entry(1, 10, 0)]).await.unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), [entry(1, 10, 0)]);
    log.wal.close();
    let mut log = open(&shared, Path::new("/wal"));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(1, 1, 9)), Some(log_id(1, 1, 10))));
}

/// The core truncates nothing before it installs a snapshot that ends beyond the log, whatever the log's last term is.
#[tokio::test]
async fn a_purge_beyond_a_tail_of_a_later_term_ends_the_log_at_the_snapshot() {
    let disk = FaultDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut log = create(&shared, Path::new("/wal"));
    log.blocking_append([entry(1, 0, 0), entry(3, 1, 0), entry(3, 2, 0)]).await.unwrap();
    let (snapshot, stale) = (log_id(2, 1, 6), log_id(3, 1, 2));
    log.purge(snapshot).await.unwrap();
    log.keep_purged().await.unwrap();
    let crashed: Arc<dyn Disk> = Arc::new(disk.crashed(Crash::LoseUnsynced));
    for mut log in [open(&crashed, Path::new("/wal")), log] {
        // Peers remember the stale entry. Without the mark of L5, they would conclude that this disk was rolled back.
        assert_eq!((log.last(), log.highest_held()), (Some(snapshot), Some(stale)));
        log.blocking_append([entry(2, 7, 0)]).await.unwrap();
        assert_eq!(log.durable_last(), Some(log_id(2, 1, 7)));
    }
}

#[tokio::test]
async fn the_tail_is_bounded_and_evicted_entries_are_read_from_disk() {
    const ENTRIES: u64 = 40;
    // Together the entries exceed both the tail's limit and the size of one read.
    let size = limits::LOG_TAIL_BYTES_MAX.max(limits::LOG_READ_BYTES_MAX * 3 / 2) / ENTRIES as usize;
    let shared: Arc<dyn Disk> = Arc::new(FaultDisk::new());
    let mut log = create(&shared, Path::new("/wal"));
    for index in 0..ENTRIES {
        log.blocking_append([entry(1, index, size)]).await.unwrap();
    }
    assert_eq!(log.tail.lock().first, 0, "unapplied entries stay in the tail");
    log.progress.set_applied(ENTRIES - 1);
    log.blocking_append([entry(1, ENTRIES, size)]).await.unwrap();
    let first = log.tail.lock().first;
    assert!(first > ENTRIES / 3 && log.tail.lock().bytes <= limits::LOG_TAIL_BYTES_MAX, "first {first}");
    for index in [0, first - 1, first, ENTRIES] {
        assert_eq!(log.try_get_log_entries(index..=index).await.unwrap(), [entry(1, index, size)]);
    }
    let bounded = log.limited_get_log_entries(0, ENTRIES + 1).await.unwrap();
    assert!(!bounded.is_empty() && (bounded.len() as u64) < ENTRIES * 3 / 4, "{} entries", bounded.len());
    let all: Vec<_> = futures_util::TryStreamExt::try_collect(log.stream(0..ENTRIES + 1)).await.unwrap();
    assert_eq!(all, (0..=ENTRIES).map(|index| entry(1, index, size)).collect::<Vec<_>>());
}

/// A node that catches up has a log that is far ahead of what it has applied.
#[tokio::test]
async fn unapplied_entries_are_bounded_too_and_can_be_replaced() {
    const SIZE: usize = 1 << 20;
    let count = (limits::LOG_TAIL_UNAPPLIED_BYTES_MAX / SIZE) as u64;
    let disk = FaultDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut log = create(&shared, Path::new("/wal"));
    for index in 0..count {
        log.blocking_append([entry(1, index, SIZE)]).await.unwrap();
        // An entry stays in the tail until it is durable.
        assert!(log.tail.lock().bytes <= limits::LOG_TAIL_UNAPPLIED_BYTES_MAX + 3 * SIZE);
    }
    let first = log.tail.lock().first;
    assert!(first > count / 3, "first {first}");
    let mut reader = log.clone();
    // openraft holds the whole batch at once.
    let batch: Vec<_> = reader.entries_stream(0..count).await.map(Result::unwrap).collect().await;
    assert_eq!(batch.len() as u64, count);
    assert!(batch.iter().map(entry_bytes).sum::<usize>() < SIZE);
    let mut ahead = VecDeque::new();
    for (index, deferred) in (0..).zip(batch) {
        assert_eq!(log.load(deferred.log_id, &mut ahead).await.unwrap(), entry(1, index, SIZE));
        assert!(ahead.len() * SIZE <= limits::LOG_READ_BYTES_MAX);
    }
    assert!(log.load(log_id(2, 1, 0), &mut ahead).await.is_err());
    // None of the entries is committed, so a new leader can replace those that were already evicted.
    log.truncate_after(Some(log_id(1, 1, first - 3))).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 1, first - 3)));
    assert_eq!(log.try_get_log_entries(first - 3..).await.unwrap(), [entry(1, first - 3, SIZE)]);
    log.blocking_append((first - 2..first + 2).map(|index| entry(2, index, 10))).await.unwrap();
    let expected: Vec<_> = (first - 2..first + 2).map(|index| entry(2, index, 10)).collect();
    assert_eq!(log.try_get_log_entries(first - 2..).await.unwrap(), expected);
    let crashed: Arc<dyn Disk> = Arc::new(disk.crashed(Crash::LoseUnsynced));
    let mut log = open(&crashed, Path::new("/wal"));
    assert_eq!(log.try_get_log_entries(first - 2..).await.unwrap(), expected);
}
