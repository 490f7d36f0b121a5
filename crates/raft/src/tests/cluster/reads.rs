//! Tests of C5: only responses to messages that were sent after a read arrived can confirm it.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_answers_to_earlier_appends_confirm_no_read() {
    let mut cluster = Cluster::new(3).await;
    cluster.agree().await;
    let leader = cluster.leader().await.clone();
    let Status { node_id, last_log, .. } = leader.status();
    let net = Arc::clone(&cluster.member(node_id).cut);
    let followers: Vec<_> = cluster.live().filter(|member| member.id != node_id).collect();

    // Both followers accept an entry, but their responses are delayed. All later messages from the leader are dropped.
    followers.iter().for_each(|follower| net.hold(&follower.addresses.peer));
    let proposing = leader.clone();
    let proposed = tokio::spawn(async move { proposing.propose(claim(1)).await });
    let is_taken = || followers.iter().all(|follower| follower.consensus().status().last_log > last_log);
    wait_long(|| (is_taken() || proposed.is_finished()).then_some(())).await;
    net.mute();
    let read = tokio::spawn(async move { leader.read_barrier().await });
    wait_long(|| net.has_swallowed().then_some(())).await;

    // The first response commits the entry, and the leader announces that to the other follower. Then that follower's
    // earlier response arrives.
    net.release(&followers[0].addresses.peer);
    let _ = proposed.await.unwrap();
    net.release(&followers[1].addresses.peer);
    assert_eq!(read.await.unwrap().map_err(|refusal| refusal.code).err(), Some(Code::Unavailable));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_confirmation_needs_a_majority_even_within_the_lease() {
    use crate::pipeline::read_index::confirm_directly;

    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let Status { node_id, applied, .. } = cluster.leader().await.status();
    let running = cluster.node(node_id).running().unwrap();
    let confirmed = confirm_directly(&running.forward, AT_MOST).await.unwrap();
    assert!(Some(confirmed.read_log_id().index()) >= applied);
    cluster.member(node_id).cut.cut();
    assert!(confirm_directly(&running.forward, AT_MOST).await.is_none());
}
