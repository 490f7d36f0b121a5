//! Tests of corruption that the scrubber finds while a node runs.

use semel_storage::store::snapshot::store::{Condition, SnapshotStore};

use super::*;
use crate::{running::compaction::Compaction, storage::state_machine::StateMachine};

/// A node that scrubs all the time.
async fn scrubbing(disk: &FaultDisk, engines: &Arc<MemoryEngines>) -> Consensus {
    let mut options = options(Arc::new(disk.clone()), Path::new(DIR), Arc::<MemoryEngines>::clone(engines));
    options.limits.scrub = Duration::from_millis(20);
    Consensus::start(options).await.unwrap()
}

/// A claim with `bytes` of padding.
fn large(key: u64, bytes: usize) -> Arc<Logged> {
    let claim = claim_of(key);
    Arc::new(Logged::from(Command::Claim(Claim { labels: Some(Sealed::plain(vec![9; bytes])), ..claim }.into())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_a_sealed_segment_ends_the_node_and_names_the_location() {
    let (disk, engines) = (FaultDisk::new(), Arc::new(MemoryEngines::default()));
    let consensus = scrubbing(&disk, &engines).await;
    consensus.init_single(addresses(), init()).await.unwrap();
    consensus.propose(open_tenant()).await.unwrap();
    for key in 0..6 {
        consensus.propose(large(key, 300 << 10)).await.unwrap();
    }
    let passes = consensus.scrubbed().passes;
    wait_for(|| (consensus.scrubbed().passes > passes + 1).then_some(())).await;
    assert!(consensus.scrubbed().bytes > 6 * (300 << 10));
    let said = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&said);
    fatal::set_hook(Arc::new(move |reason| heard.lock().push(reason.to_owned())));
    let first = disk.paths().into_iter().find(|path| path.extension().is_some_and(|kind| kind == "wal")).unwrap();
    assert!(disk.flip_bit(&first, 600 << 10, 2));
    let line = wait_for(|| said.lock().first().cloned()).await;
    assert!(line.contains(&format!("{} at byte ", first.display())), "{line}");
    assert!(line.contains("keep a copy of the directory"), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_snapshot_is_replaced() {
    let (disk, engines) = (FaultDisk::new(), Arc::new(MemoryEngines::default()));
    let consensus = scrubbing(&disk, &engines).await;
    consensus.init_single(addresses(), init()).await.unwrap();
    consensus.propose(open_tenant()).await.unwrap();
    for key in [1, 2] {
        consensus.propose(claim(key)).await.unwrap();
        consensus.snapshot_now().await.unwrap();
    }
    // A replacement is written only if the state is newer than the newest good snapshot, so change it.
    consensus.propose(claim(3)).await.unwrap();
    let files = || {
        let paths = disk.paths().into_iter();
        paths.filter(|path| path.extension().is_some_and(|kind| kind == "semel")).collect::<Vec<_>>()
    };
    let (before, newest) = (files(), files().pop().unwrap());
    assert_eq!(before.len(), 2);
    assert!(disk.flip_bit(&newest, 200, 3));
    let after = wait_for(|| Some(files()).filter(|files| !files.contains(&newest) && files.len() == 2)).await;
    assert_eq!(after[0], before[0], "the good one stays");
    let node = Node { disk: disk.clone(), engines, consensus };
    let node = node.crash(false).await.unwrap();
    for key in 1..=3 {
        assert!(is_in_progress(&node.claim(key).await), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unverified_snapshot_delays_the_purge_until_it_is_scrubbed() {
    let node = Node::new().await;
    node.consensus.propose(open_tenant()).await.unwrap();
    let first = node.consensus.snapshot_now().await.unwrap();
    for key in 0..2 * limits::PURGE_MARGIN_ENTRIES {
        node.claim(key).await;
    }
    // Reopen the snapshot files as at start-up, without a scrubber.
    let running = node.consensus.shared.running.load_full().unwrap();
    let found =
        SnapshotStore::open(Arc::new(node.disk.clone()), Path::new(DIR).join("snapshots"), running.state.owner, []);
    let snapshots = Arc::new(found.unwrap());
    let state = StateMachine { snapshots: Arc::clone(&snapshots), ..running.state.clone() };
    let compaction = Compaction::new(running.raft.clone(), state, u64::MAX, Arc::default());
    assert!(compaction.take().await.unwrap().index > first);
    assert!(matches!(snapshots.list()[..], [(_, Condition::Good(_)), (_, Condition::Unchecked)]));
    tokio::spawn(compaction.run());
    snapshots.verify_all().unwrap();
    assert_eq!(wait_for(|| node.consensus.status().purged).await, first);
}
