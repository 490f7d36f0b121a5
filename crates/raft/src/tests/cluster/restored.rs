//! Tests of restoring a backup into a cluster of several nodes.

use semel_core::id::DiskId;
use semel_storage::store::snapshot::{SnapshotOwner, store::SnapshotStore};

use super::{
    super::restore::{NEW, first, is_indeterminate, rows},
    *,
};
use crate::{
    base::{error::RestoreError, types::Vote},
    cluster::{
        bootstrap::{Plan, founders, joined},
        restore::Incoming,
    },
    storage::{
        restore::{Gap, Restoring, begin, lay_out},
        state_machine::{CoreSnapshot, SnapshotFile, core_meta},
    },
};

/// A backup of a cluster with one granted claim, and that claim's fence.
async fn incoming() -> (Incoming<impl Iterator<Item = Result<Row, EngineError>> + Send>, Fence) {
    let old = Cluster::new(1).await;
    let fence = fence(&old.claim(1).await);
    let (globals, rows) = rows(&old.node(1).records());
    old.node(1).shutdown().await;
    let first = first(&globals, Gap::Unknown);
    let rows = rows.into_iter().map(Ok);
    (Incoming { cluster_id: NEW, globals, first, confirmed_time: None, rows }, fence)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_forms_a_cluster_of_three() {
    let (incoming, old_fence) = incoming().await;
    let mut cluster = Cluster::unformed(3).await;
    begin(&cluster.members[0].disk, Path::new(DIR)).unwrap();
    let formed = cluster.node(1).init_restored(cluster.addresses(), incoming).await.unwrap();
    assert_eq!(formed, Bootstrapped { cluster_id: NEW, created: true });
    assert!(is_indeterminate(&cluster.claim(1).await) && is_indeterminate(&cluster.claim(2).await));
    cluster.agree().await;
    for id in 1..=3 {
        assert_eq!(cluster.node(id).status().cluster_id, Some(NEW), "node {id} holds the restored state");
        assert!(cluster.node(id).records().read().globals().fence_floor.0 > old_fence.0);
    }
    // The node that received the backup is an ordinary member, so the cluster survives its crash.
    cluster.member(1).kill(false).await;
    assert!(is_indeterminate(&cluster.claim(3).await));
    cluster.member(1).start().await;
    assert!(is_indeterminate(&cluster.claim(1).await));
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_restored_if_a_member_is_down_or_in_another_cluster() {
    let (incoming, _) = incoming().await;
    let (globals, first_command) = (incoming.globals.clone(), incoming.first.clone());
    let mut cluster = Cluster::unformed(3).await;
    begin(&cluster.members[0].disk, Path::new(DIR)).unwrap();
    cluster.member(3).kill(false).await;
    let missing = cluster.node(1).init_restored(cluster.addresses(), incoming).await.unwrap_err();
    assert!(matches!(missing, FormError::Unreachable { node_id: 3, .. }), "{missing}");
    assert!((1..=2).all(|id| !cluster.node(id).has_log() && cluster.node(id).status().role == NodeRole::Unformed));
    cluster.member(3).start().await;
    let alone = BTreeMap::from([(3, cluster.members[2].addresses.clone())]);
    cluster.node(3).init(alone, init()).await.unwrap();
    let again = || Incoming {
        cluster_id: NEW,
        globals: globals.clone(),
        first: first_command.clone(),
        confirmed_time: None,
        rows: std::iter::empty(),
    };
    // Retry, because the connection to a node that was unreachable backs off for a moment.
    let until = tokio::time::Instant::now() + AT_MOST;
    let elsewhere = loop {
        match cluster.node(1).init_restored(cluster.addresses(), again()).await.unwrap_err() {
            FormError::Unreachable { .. } if tokio::time::Instant::now() < until => {}
            other => break other,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    assert!(matches!(elsewhere, FormError::Elsewhere { node_id: 3 }), "{elsewhere}");
    let formed = cluster.node(3).init_restored(cluster.addresses(), again()).await.unwrap_err();
    assert!(matches!(formed, FormError::OtherMembers), "{formed}");
    let occupied = begin(&cluster.members[2].disk, Path::new(DIR)).unwrap_err();
    assert!(matches!(occupied, RestoreError::Occupied));
}

/// An interrupted restore of three nodes: all are reserved, and node 1 has written its log and then died.
struct BrokenOff {
    cluster: Cluster,
    disks: BTreeMap<NodeId, DiskId>,
    lineage_id: LineageId,
    first_position: Position,
}

impl BrokenOff {
    async fn new() -> Self {
        let (mut incoming, _) = incoming().await;
        let mut cluster = Cluster::unformed(3).await;
        let shared = Arc::clone(&cluster.node(1).shared);
        let lineage_id = incoming.globals.formed.as_ref().unwrap().lineage_id;
        let plan = Plan { lineage_id, cluster_id: NEW, founders: founders(&cluster.addresses()) };
        let disks = shared.collect_promises(&plan).await.unwrap();
        let identity = shared.standing.lock().promise.as_ref().unwrap().identity();
        let layout = shared.options.wal_options().unwrap();
        drop(shared);
        let first_position = incoming.first.first_position();
        let members = joined(&plan.founders, &disks);
        let restoring = Restoring { identity, members, globals: incoming.globals, first: incoming.first };
        cluster.member(1).kill(false).await;
        let disk: Arc<dyn Disk> = Arc::new(cluster.members[0].disk.clone());
        begin(&*disk, Path::new(DIR)).unwrap();
        lay_out(&disk, Path::new(DIR), &layout, restoring, &mut incoming.rows).unwrap();
        Self { cluster, disks, lineage_id, first_position }
    }
}

/// The restoring node dies while only it has a log. After its restart the cluster finishes the restore, and repeating
/// the request reports success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_interrupted_after_writing_its_log_is_finished() {
    let BrokenOff { mut cluster, lineage_id, first_position, .. } = BrokenOff::new().await;
    cluster.member(1).start().await;
    assert!(is_indeterminate(&cluster.claim(1).await));
    cluster.agree().await;
    let addresses = cluster.addresses();
    let restored = cluster.node(1).restored(&addresses).await.unwrap();
    assert_eq!(restored, (NEW, lineage_id, first_position));
    let fewer = addresses.into_iter().filter(|(node, _)| *node != 3).collect();
    assert_eq!(cluster.node(1).restored(&fewer).await.unwrap_err().code, Code::WrongState);
}

/// T3: the restoring node dies when the others have the snapshot, but not the first command. They must not lead,
/// because their state is that of the backup, as if nothing had been lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_without_the_first_command_elect_no_leader() {
    let BrokenOff { mut cluster, disks, lineage_id, .. } = BrokenOff::new().await;
    let disk: Arc<dyn Disk> = Arc::new(cluster.members[0].disk.clone());
    let owner = SnapshotOwner { lineage: lineage_id.0, cluster: NEW.0 };
    let store = Arc::new(SnapshotStore::open(disk, Path::new(DIR).join("snapshots"), owner, []).unwrap());
    for id in [2, 3] {
        let file = store.newest_verified().unwrap().unwrap();
        let meta = core_meta(&file.meta).unwrap();
        let vote = Vote { leader_id: meta.last_log_id.unwrap().leader_id, committed: true };
        let snapshot = CoreSnapshot { meta, snapshot: SnapshotFile::new(file, Arc::clone(&store)) };
        let running = cluster.node(id).shared.join(disks[&id]).await.unwrap();
        running.raft.install_full_snapshot(vote, snapshot).await.unwrap();
    }
    // Wait longer than either node's election timeout.
    let until = tokio::time::Instant::now() + Duration::from_secs(6);
    while tokio::time::Instant::now() < until {
        assert!([2, 3].iter().all(|id| cluster.node(*id).status().role != NodeRole::Leader));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.member(1).start().await;
    assert!(is_indeterminate(&cluster.claim(1).await));
    cluster.agree().await;
}
