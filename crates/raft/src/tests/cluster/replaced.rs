//! What becomes of a node whose disk an operator replaces.

use semel_core::id::DiskId;

use super::*;
use crate::base::codec::message::{
    AskPromise, Change, End, Envelope, Founder, NodeState, PEER_VERSION, Promise, PromiseAnswer,
};

/// It may be on its way back into a cluster of several: that waits for nobody's word but theirs, and takes no part in this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_several_others_left_is_told_and_can_be_replaced() {
    let mut cluster = Cluster::new(3).await;
    let mut strangers = Cluster::unformed(3).await;
    let other = Init { cluster_id: ClusterId([9; 16]), lineage_id: LineageId([9; 16]), ..init() };
    strangers.node(1).init(strangers.addresses(), other).await.unwrap();
    strangers.leader().await;
    for id in 1..=3 {
        strangers.member(id).kill(true).await;
    }
    cluster.claim(1).await;
    let id = cluster.follower().await.status().node_id;
    let stranger = strangers.members.remove(usize::try_from(id).unwrap() - 1);
    let member = cluster.member(id);
    member.kill(false).await;
    (member.disk, member.engines) = (stranger.disk.clone(), stranger.engines.clone());
    member.start().await;
    let leader = cluster.leader_among(&[id]).await.clone();
    wait_long(|| {
        let status = leader.status();
        let instead = status.members.iter().find(|member| member.node_id == id)?.instead;
        (instead == Some(NodeRole::WaitingForReplace)).then_some(())
    })
    .await;
    assert_eq!(cluster.node(id).propose(claim(1)).await.unwrap_err().code, Code::Unavailable);
    done(|| leader.replace(id, None, true, BY, AT_MOST)).await;
    cluster.claim(2).await;
    cluster.agree().await;
    assert!(cluster.has_set_aside(id));
}

/// Whoever was to see to it may be gone after the first step: then the node itself asks until it votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_that_broke_off_is_finished_by_the_node_itself() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let wiped = cluster.follower().await.status().node_id;
    let member = cluster.member(wiped);
    member.kill(false).await;
    member.disk = FaultDisk::new();
    member.start().await;
    wait_long(|| (cluster.node(wiped).status().role == NodeRole::WaitingForReplace).then_some(())).await;
    let leader = cluster.leader_among(&[wiped]).await.clone();
    // Too short for the new disk to catch up: it stays a learner.
    let refused = leader.replace(wiped, None, true, BY, Duration::from_millis(1)).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable, "{refused}");
    let standing = |status: &crate::Status| {
        let member = status.members.iter().find(|member| member.node_id == wiped)?;
        Some(member.standing)
    };
    assert_eq!(standing(&leader.status()), Some(MembershipState::Learner));
    wait_long(|| (standing(&leader.status()) == Some(MembershipState::Voter)).then_some(())).await;
    wait_long(|| (cluster.node(wiped).status().role == NodeRole::Follower).then_some(())).await;
    // Whoever had asked for it asks again, and is told that it is done; another replacement of a disk that is there is refused.
    leader.replace(wiped, None, false, BY, AT_MOST).await.unwrap();
    assert_eq!(leader.replace(wiped, None, false, BY, AT_MOST).await.unwrap_err().code, Code::WrongState);
    assert!(is_in_progress(&cluster.claim(1).await));
    cluster.agree().await;
}

/// The cluster has taken in the first new disk, which does not vote yet, and says that it waits for another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_disk_that_fails_while_it_learns_can_be_replaced_and_votes_then() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let id = cluster.follower().await.status().node_id;
    let member = cluster.member(id);
    member.kill(false).await;
    member.disk = FaultDisk::new();
    member.start().await;
    wait_long(|| (cluster.node(id).status().role == NodeRole::WaitingForReplace).then_some(())).await;
    let leader = cluster.leader_among(&[id]).await.clone();
    leader.replace(id, None, true, BY, Duration::from_millis(1)).await.unwrap_err();
    // Nobody goes on with it meanwhile.
    let running = leader.shared.running.load_full().unwrap();
    let alone = running.changes.changing.lock().await;
    let standing = || leader.status().members.iter().find(|member| member.node_id == id).map(|member| member.standing);
    assert_eq!(standing(), Some(MembershipState::Learner));
    let shared = &cluster.node(id).shared;
    let learner = wait_long(|| shared.running.load_full()).await;
    {
        // The leader goes on speaking to it: it must not take part again meanwhile.
        let _forming = shared.forming.lock().await;
        shared.standing.lock().is_waiting = true;
        shared.running.store(None);
        learner.shutdown().await;
    }
    let is_told = || {
        let heard = leader.shared.peers.tracker.heard(id)?;
        (heard.hello.state == NodeState::WaitingForReplace).then_some(())
    };
    wait_long(is_told).await;
    drop(alone);
    done(|| leader.replace(id, None, false, BY, AT_MOST)).await;
    wait_long(|| (standing() == Some(MembershipState::Voter)).then_some(())).await;
    cluster.agree().await;
}

/// A member that was away while another's disk was replaced knows that one by the disk before. The others tell it better: else
/// it would refuse the new disk for as long as that leads, and it is the leader alone who could tell it in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_away_while_a_disk_was_replaced_follows_it_as_its_leader() {
    let mut cluster = Cluster::new(5).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let leader = cluster.leader().await.status().node_id;
    let others: Vec<NodeId> = (1..=5).filter(|id| *id != leader).collect();
    let [away, replaced, ..] = others[..] else { panic!("four others") };
    cluster.member(away).cut.cut();
    let member = cluster.member(replaced);
    member.kill(false).await;
    member.disk = FaultDisk::new();
    member.start().await;
    wait_long(|| (cluster.node(replaced).status().role == NodeRole::WaitingForReplace).then_some(())).await;
    done(|| cluster.node(leader).replace(replaced, None, true, BY, AT_MOST)).await;
    done(|| cluster.node(leader).transfer(replaced, BY, AT_MOST)).await;
    cluster.member(away).cut.heal();
    cluster.agree().await;
    assert_eq!(cluster.node(away).status().leader_id, Some(replaced));
}

/// A leader that gave up on its question, or leads no more, may still be heard when the new disk votes already: one that knew the
/// disk before, or one that has seen that leave.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_word_of_a_replacement_does_not_take_the_new_disk() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let id = cluster.follower().await.status().node_id;
    let lost = cluster.node(id).status().disk_id.unwrap();
    let member = cluster.member(id);
    member.kill(false).await;
    member.disk = FaultDisk::new();
    member.start().await;
    let leader = cluster.leader_among(&[id]).await.clone();
    done(|| leader.replace(id, None, true, BY, AT_MOST)).await;
    let new = cluster.node(id).status().disk_id.unwrap();
    let identity = leader.shared.running.load_full().unwrap().identity;
    let late = AskPromise::Grant {
        lineage_id: identity.lineage_id,
        cluster_id: identity.cluster_id,
        founders: Vec::new(),
        replaces: true,
    };
    for is_started_again in [false, true] {
        if is_started_again {
            cluster.member(id).kill(true).await;
            cluster.member(id).start().await;
        }
        let answer = cluster.node(id).shared.promise(late.clone(), DiskId::default()).await;
        assert_eq!(answer, PromiseAnswer::Granted { disk_id: new, is_new: false });
        let answer = cluster.node(id).shared.promise(late.clone(), lost).await;
        assert!(matches!(answer, PromiseAnswer::Refused { .. }), "{answer:?}");
        // It votes already, and may not have heard so.
        wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
        assert_eq!(cluster.node(id).status().disk_id, Some(new));
    }
}

/// A change waits for its turn at the leader, which may lead no more by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_does_not_lead_takes_no_disk_away() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let (leader, deposed) = (cluster.leader().await.status().node_id, cluster.follower().await.clone());
    let node_id = cluster.live().map(|member| member.id).find(|id| ![leader, deposed.status().node_id].contains(id));
    let node_id = node_id.unwrap();
    let (disk, running) = (cluster.node(node_id).status().disk_id, deposed.shared.running.load_full().unwrap());
    let change = Change::Replace { node_id, addresses: None, force: true };
    let refused = running.changes.change_here(change, BY, AT_MOST).await.unwrap_err();
    assert_eq!((refused.code, cluster.node(node_id).status().disk_id), (Code::Unavailable, disk));
}

/// What the leader has heard last of the node may be the word of the disk before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_came_a_moment_ago_is_not_taken_for_a_lost_one() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let (leader, id) = (cluster.leader().await.clone(), cluster.follower().await.status().node_id);
    let (shared, disk) = (&leader.shared, cluster.node(id).status().disk_id);
    let (cluster_id, from, hello) = cluster.node(id).shared.hello(leader.status().node_id);
    let from = End { disk_id: DiskId([0xd1; 16]), ..from };
    let envelope = Envelope { version: PEER_VERSION, cluster_id, from, to: shared.ends().1 };
    shared.peers.tracker.note(shared.options.clock.monotonic(), &envelope, hello);
    let refused = leader.replace(id, None, false, BY, AT_MOST).await.unwrap_err();
    assert!(refused.detail.contains("seen within the last 10 s"), "{refused}");
    assert_eq!(cluster.node(id).status().disk_id, disk);
}

/// It asks whoever it knows. The one who leads may have been no member when it noted them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_does_not_know_the_leader_is_healed() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let leader = cluster.leader().await.clone();
    let id = cluster.follower().await.status().node_id;
    let identity = cluster.node(id).shared.running.load_full().unwrap().identity;
    let (node_id, known) =
        cluster.addresses().into_iter().find(|(n, _)| ![id, leader.status().node_id].contains(n)).unwrap();
    let known = Founder { node_id, peer_addr: known.peer, client_addr: known.client };
    let promise = Promise {
        lineage_id: identity.lineage_id,
        cluster_id: identity.cluster_id,
        node_id: id,
        disk_id: DiskId([0xd1; 16]),
        healing: Some(identity.disk_id),
        heals_anew: false,
        founders: Vec::new(),
        known: vec![known],
    };
    let member = cluster.member(id);
    member.kill(false).await;
    member.disk = FaultDisk::new();
    options(Arc::new(member.disk.clone()), Path::new(DIR), member.engines.clone()).write_promise(&promise).unwrap();
    member.start().await;
    wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
    assert_eq!(cluster.node(id).status().disk_id, Some(promise.disk_id));
    cluster.agree().await;
}

/// The leader sees a learner's disk being replaced: only the node knows that it was on its way to vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_damaged_again_while_it_heals_votes_in_the_end() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let id = cluster.follower().await.status().node_id;
    let first = cluster.node(id).shared.standing.lock().promise.clone().unwrap();
    let running = cluster.leader_among(&[id]).await.shared.running.load_full().unwrap();
    let known = crate::running::members::known(&running.members.stored());
    let second = Promise { disk_id: DiskId([0xd1; 16]), healing: Some(first.disk_id), known, ..first };
    cluster.member(id).kill(false).await;
    running.changes.leave(id).await.unwrap();
    running.changes.add_learner(id, second.disk_id, cluster.addresses()[&id].clone()).await.unwrap();
    let member = cluster.member(id);
    let options = options(Arc::new(member.disk.clone()), Path::new(DIR), member.engines.clone());
    let third = options.put_aside_at_start(second.identity(), &second).unwrap();
    member.start().await;
    wait_long(|| running.members.voters().contains(&id).then_some(())).await;
    assert_eq!(running.members.get(id).unwrap().disk_id, third.disk_id);
}

/// One change at a time: none of them waits for whoever is gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_is_gone_is_not_waited_for() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let id = cluster.follower().await.status().node_id;
    let leader = cluster.leader_among(&[id]).await.clone();
    let running = leader.shared.running.load_full().unwrap();
    cluster.member(id).kill(false).await;
    running.changes.leave(id).await.unwrap();
    running.changes.add_learner(id, DiskId([0xd1; 16]), cluster.addresses()[&id].clone()).await.unwrap();
    let refused = running.changes.promote(id, tokio::time::Instant::now() + AT_MOST).await.unwrap_err();
    assert!(refused.code == Code::Unavailable && refused.detail.contains("not responding"), "{refused}");
}
