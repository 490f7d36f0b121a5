//! Tests of `semel cluster replace`.

use semel_core::id::DiskId;

use super::*;
use crate::base::codec::message::{
    AskPromise, Change, Endpoint, Envelope, Founder, NodeState, PEER_VERSION, Promise, PromiseAnswer,
};

/// The disk belongs to another multi-node cluster. Its rejoin check waits for that cluster's members, so it never takes
/// part in this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_of_another_multi_node_cluster_is_reported_and_can_be_replaced() {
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

/// The leader may fail after the first step. The node then keeps asking until it is a voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_replacement_is_finished_by_the_node_itself() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let wiped = cluster.follower().await.status().node_id;
    let member = cluster.member(wiped);
    member.kill(false).await;
    member.disk = FaultDisk::new();
    member.start().await;
    wait_long(|| (cluster.node(wiped).status().role == NodeRole::WaitingForReplace).then_some(())).await;
    let leader = cluster.leader_among(&[wiped]).await.clone();
    // The timeout is too short for the new disk to catch up, so it stays a learner.
    let refused = leader.replace(wiped, None, true, BY, Duration::from_millis(1)).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable, "{refused}");
    let standing = |status: &crate::Status| {
        let member = status.members.iter().find(|member| member.node_id == wiped)?;
        Some(member.standing)
    };
    assert_eq!(standing(&leader.status()), Some(MembershipState::Learner));
    wait_long(|| (standing(&leader.status()) == Some(MembershipState::Voter)).then_some(())).await;
    wait_long(|| (cluster.node(wiped).status().role == NodeRole::Follower).then_some(())).await;
    // The caller's retry succeeds. A further request would replace a live disk, and is refused.
    leader.replace(wiped, None, false, BY, AT_MOST).await.unwrap();
    assert_eq!(leader.replace(wiped, None, false, BY, AT_MOST).await.unwrap_err().code, Code::WrongState);
    assert!(is_in_progress(&cluster.claim(1).await));
    cluster.agree().await;
}

/// The first new disk has joined as a learner, and then reports that it needs to be replaced too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_disk_that_fails_as_a_learner_can_be_replaced_by_a_voter() {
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
    // Hold the lock, so that the first replacement can't continue.
    let running = leader.shared.running.load_full().unwrap();
    let alone = running.changes.changing.lock().await;
    let standing = || leader.status().members.iter().find(|member| member.node_id == id).map(|member| member.standing);
    assert_eq!(standing(), Some(MembershipState::Learner));
    let shared = &cluster.node(id).shared;
    let learner = wait_long(|| shared.running.load_full()).await;
    {
        // The leader keeps sending to it, so hold the lock to keep it from rejoining.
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

/// A member that was offline during a replacement still lists the old disk. It must learn of the new one from status
/// polls. Otherwise it would reject that disk while it leads, and only the leader can replicate the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_missed_a_replacement_follows_the_new_disk_as_its_leader() {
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

/// A timed-out request, or one from a deposed leader, can arrive when the new disk is already a voter. It names either
/// the old disk or, if its sender saw that one leave, none (Q3).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_replacement_request_does_not_discard_the_new_disk() {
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
        // It is already a voter, but may not have learned that yet.
        wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
        assert_eq!(cluster.node(id).status().disk_id, Some(new));
    }
}

/// A change may wait for its turn on a leader that is deposed meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_does_not_replace_a_disk() {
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

/// The leader's last report from the node may be from its previous disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_has_just_joined_is_not_taken_for_a_lost_one() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let (leader, id) = (cluster.leader().await.clone(), cluster.follower().await.status().node_id);
    let (shared, disk) = (&leader.shared, cluster.node(id).status().disk_id);
    let (cluster_id, from, hello) = cluster.node(id).shared.hello(leader.status().node_id);
    let from = Endpoint { disk_id: DiskId([0xd1; 16]), ..from };
    let envelope = Envelope { version: PEER_VERSION, cluster_id, from, to: shared.ends().1 };
    shared.peers.tracker.note(shared.options.clock.monotonic(), &envelope, hello);
    let refused = leader.replace(id, None, false, BY, AT_MOST).await.unwrap_err();
    assert!(refused.detail.contains("seen within the last 10 s"), "{refused}");
    assert_eq!(cluster.node(id).status().disk_id, disk);
}

/// The node asks the members that it knows, because the leader may have joined after it saved that list.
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

/// To the leader, this looks like the replacement of a learner. Only the node knows that it was replacing a voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_damaged_again_during_its_rebuild_ends_as_a_voter() {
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

/// Changes run one at a time, so none may wait indefinitely for a node that is down.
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
