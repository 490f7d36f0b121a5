//! Tests of L6: a node crashes after saving a snapshot, but before truncating the log entries that conflict with it.

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

use super::*;
use crate::storage::log_store::LogStore;

/// The deposed leader that wrote the stale tail.
const DEPOSED: NodeId = 9;

/// Replaces the entries of the snapshot's term with a deposed leader's, which end `beyond` entries after the snapshot.
/// Then restarts the node.
async fn start_over_a_stale_tail(is_later_term: bool, beyond: i64, keep_store: bool) {
    let node = Node::new().await;
    node.consensus.propose(open_tenant()).await.unwrap();
    let node = node.crash(true).await.unwrap();
    for key in 0..5 {
        node.claim(key).await;
    }
    let snapshot = node.consensus.snapshot_now().await.unwrap();
    let identity = node.consensus.shared.running.load_full().unwrap().identity;
    node.consensus.shutdown().await;

    let options = options(Arc::new(node.disk.clone()), Path::new(DIR), node.engines.clone());
    let (wal, recovered) = options.open_log(identity).unwrap();
    let mut log = LogStore::open(wal.clone(), &recovered, Arc::default()).unwrap();
    let last_leader = log.last().unwrap().leader_id;
    let ids = log.read(0..snapshot, usize::MAX).await.unwrap().into_iter().map(|entry| entry.log_id);
    let common = ids.filter(|id| id.leader_id < last_leader).max().expect("the log has an earlier term");
    log.truncate_after(Some(common)).await.unwrap();
    let term = if is_later_term { last_leader.term } else { common.leader_id.term };
    let stale = |index| types::LogEntry { log_id: types::log_id(term, DEPOSED, index), payload: types::Payload::Blank };
    log.blocking_append((common.index + 1..=snapshot.saturating_add_signed(beyond)).map(stale)).await.unwrap();
    let leader_id = types::LeaderId { term: last_leader.term + 1, node_id: 2 };
    log.save_vote(&types::Vote { leader_id, committed: false }).await.unwrap();
    wal.close();

    if !keep_store {
        node.engines.delete();
    }
    let consensus = start(&node.disk, &node.engines).await.unwrap();
    let log = consensus.shared.running.load_full().unwrap().log.clone();
    let kept = log.read(0..u64::MAX, usize::MAX).await.unwrap();
    assert!(kept.iter().all(|entry| entry.log_id.leader_id.node_id != DEPOSED), "the stale entries are gone");
    assert!(log.last().is_some_and(|last| last.index >= snapshot), "the log continues from the snapshot");
    for key in 0..5 {
        assert!(is_in_progress(&consensus.propose(claim(key)).await.unwrap()), "key {key} is still claimed");
    }
    consensus.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_tail_of_a_later_term_is_discarded() {
    for keep_store in [true, false] {
        start_over_a_stale_tail(true, -2, keep_store).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_longer_tail_of_a_later_term_is_discarded() {
    for (beyond, keep_store) in [(3, true), (3, false), (0, true)] {
        start_over_a_stale_tail(true, beyond, keep_store).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tail_of_an_earlier_term_is_discarded() {
    for (beyond, keep_store) in [(3, true), (3, false), (0, true), (-2, false)] {
        start_over_a_stale_tail(false, beyond, keep_store).await;
    }
}
