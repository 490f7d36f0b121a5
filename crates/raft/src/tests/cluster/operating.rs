//! Tests of clock skew, rolling upgrades and membership changes.

use std::sync::atomic::AtomicI64;

use semel_records::data::FEATURE_LEVEL;
use semel_runtime::clock::Monotonic;

use super::*;

/// The system clock, with an offset on the wall time.
#[derive(Default)]
pub(super) struct Skewed {
    inner: SystemClock,
    ahead_ms: AtomicI64,
}

impl Skewed {
    fn set(&self, ahead_ms: i64) {
        self.ahead_ms.store(ahead_ms, Ordering::SeqCst);
    }
}

impl Clock for Skewed {
    fn monotonic(&self) -> Monotonic {
        self.inner.monotonic()
    }

    fn wall(&self) -> Time {
        Time(self.inner.wall().0.saturating_add_signed(self.ahead_ms.load(Ordering::SeqCst)))
    }
}

const HOUR_MS: i64 = 3_600_000;

/// Makes a claim, and returns how far its cluster time is from the real time, in ms.
async fn off_ms(cluster: &Cluster, key: u64) -> i64 {
    let now = cluster.claim(key).await.now;
    let ms = |time: Time| i64::try_from(time.0).unwrap();
    ms(now) - ms(SystemClock::default().wall())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_wrong_clock_of_three_does_not_disturb_cluster_time() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await.status().node_id;
    assert!(off_ms(&cluster, 1).await.abs() < 2000);
    let mut last = cluster.claim(2).await.now;
    let mut key = 10;
    // The leader's clock alternates between an hour ahead and an hour behind.
    for ahead_ms in [HOUR_MS, -HOUR_MS, HOUR_MS, -HOUR_MS, 0] {
        cluster.member(leader).clock.set(ahead_ms);
        for _ in 0..6 {
            tokio::time::sleep(Duration::from_millis(250)).await;
            key += 1;
            let off = off_ms(&cluster, key).await;
            assert!(off.abs() < 5000, "{ahead_ms} ms ahead, and time is off by {off} ms");
            let now = cluster.claim(key + 10_000).await.now;
            assert!(now >= last, "time never goes back");
            last = now;
        }
    }
    // A new leader whose clock is wrong compares before its first grant.
    let next = cluster.follower().await.status().node_id;
    cluster.member(next).clock.set(HOUR_MS);
    cluster.leader().await.transfer(next, BY, AT_MOST).await.unwrap();
    wait_long(|| (cluster.node(next).status().role == NodeRole::Leader).then_some(())).await;
    let off = off_ms(&cluster, 99).await;
    assert!(off.abs() < 5000, "the new leader's clock is an hour ahead, and time is off by {off} ms");
    let shown = wait_long(|| {
        let status = cluster.members.iter().find(|m| m.id == leader)?.consensus().status();
        let told = status.members.iter().find(|member| member.node_id == next)?.told.clone()?;
        told.clock_offset_ms.filter(|offset_ms| *offset_ms > HOUR_MS / 2)
    });
    assert!(shown.await < 2 * HOUR_MS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_level_is_reached_only_when_all_voters_understand_it() {
    let cluster = Cluster::new(3).await;
    let level = |id| cluster.node(id).shared.running.load_full().map(|running| running.proposals.feature_level());
    let understand = |id, level| cluster.node(id).shared.peers.understands.store(level, Ordering::SeqCst);
    let newer = FEATURE_LEVEL + 1;
    understand(1, newer);
    understand(2, newer);
    tokio::time::sleep(Duration::from_millis(3 * limits::HELLO_MS)).await;
    for id in 1..=3 {
        assert_eq!(level(id), Some(FEATURE_LEVEL), "node 3 does not understand more yet");
    }
    understand(3, newer);
    wait_long(|| (1..=3).all(|id| level(id) == Some(newer)).then_some(())).await;
    cluster.claim(1).await;
    cluster.agree().await;
    // A node on the older release can be added as a learner, but not promoted.
    let mut cluster = cluster;
    cluster.members.push(Member::new(4).await);
    let address = cluster.member(4).addresses.clone();
    let said = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&said);
    fatal::set_hook(Arc::new(move |reason| heard.lock().push(reason.to_owned())));
    cluster.node(1).add(4, address, BY, AT_MOST).await.unwrap();
    // It exits when it sees a feature level that it doesn't support.
    wait_long(|| said.lock().iter().find(|line| line.contains("feature level")).cloned()).await;
    let refused = wait_long_async(|| async {
        let refused = cluster.node(1).promote(4, BY, Duration::from_millis(500)).await.err()?;
        (refused.code == Code::WrongState).then_some(refused)
    });
    assert!(refused.await.detail.contains("upgrade"));
}

/// A report from just before a member died must not count it as alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_is_refused_if_a_remaining_voter_has_just_died() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let leader = cluster.leader().await.clone();
    let mut others = (1..=3).filter(|id| *id != leader.status().node_id);
    let (dead, removed) = (others.next().unwrap(), others.next().unwrap());
    // Wait for a fresh report from it.
    wait_long(|| leader.shared.peers.tracker.is_reachable(dead, Duration::from_millis(500)).then_some(())).await;
    cluster.member(dead).kill(true).await;
    let refused = leader.remove(removed, false, BY, AT_MOST).await.unwrap_err();
    assert!(refused.code == Code::WrongState && refused.detail.contains("not form a majority"), "{refused}");
    cluster.member(dead).start().await;
    cluster.agree().await;
    done(|| leader.remove(removed, false, BY, AT_MOST)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_knows_whether_it_is_cut_off() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let follower = cluster.follower().await.clone();
    // Passing a read barrier counts as contact with the leader, even without a status report.
    follower.read_barrier().await.unwrap();
    follower.shared.peers.tracker.forget_all();
    assert!(follower.is_in_touch());
    let has_heard = |node: &Consensus| !has_just_begun(node) && node.hears_quorum();
    wait_long(|| cluster.live().map(Member::consensus).all(has_heard).then_some(())).await;
    let cut = follower.status().node_id;
    cluster.members.iter().find(|member| member.id == cut).unwrap().cut.cut();
    let began = tokio::time::Instant::now();
    wait_long(|| (!follower.hears_quorum() && !follower.is_in_touch()).then_some(())).await;
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    assert!(cluster.live().filter(|member| member.id != cut).all(|member| member.consensus().hears_quorum()));
}

fn has_just_begun(node: &Consensus) -> bool {
    node.running().unwrap().members.began.elapsed() < Duration::from_millis(limits::HELLO_FRESH_MS)
}

/// Otherwise claims that wait at a new cluster would be refused before its first status poll.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_reports_a_lost_quorum_only_after_a_grace_period() {
    let cluster = Cluster::unformed(3).await;
    let node = cluster.node(1);
    node.init(cluster.addresses(), init()).await.unwrap();
    cluster.members[0].cut.cut();
    node.shared.peers.tracker.forget_all();
    wait_long(|| (!node.hears_quorum()).then_some(())).await;
    assert!(!has_just_begun(node));
}

/// The last live node reports no leader, and no clock offsets for members that it doesn't hear from.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_no_leader_or_clock_offset_for_dead_members() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let left = cluster.follower().await.status().node_id;
    for dead in (1..=3).filter(|id| *id != left) {
        cluster.member(dead).kill(true).await;
    }
    wait_long(|| {
        let status = cluster.node(left).status();
        let mut told = status.members.iter().filter_map(|member| member.told.as_ref());
        (status.leader_id.is_none() && told.all(|told| told.clock_offset_ms.is_none())).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_learns_of_its_removal() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let removed = cluster.follower().await.status().node_id;
    let node = cluster.node(removed).clone();
    cluster.leader().await.remove(removed, false, BY, AT_MOST).await.unwrap();
    tokio::time::timeout(AT_MOST, node.removed()).await.expect("the node learns of its removal in time");
    let others: Vec<_> = (1..=3).filter(|id| *id != removed).collect();
    for id in others {
        let mut removed = cluster.node(id).shared.removed.subscribe();
        assert!(!*removed.borrow_and_update(), "node {id} stays");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_handed_to_a_member_that_is_down() {
    let mut cluster = Cluster::new(3).await;
    let dead = cluster.follower().await.status().node_id;
    cluster.member(dead).kill(true).await;
    let refused = cluster.leader().await.transfer(dead, BY, AT_MOST).await.unwrap_err();
    assert_eq!(refused.code, Code::WrongState, "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_is_not_reported_until_it_is_committed() {
    let mut cluster = Cluster::new(2).await;
    let id = cluster.follower().await.status().node_id;
    let leader = cluster.node(3 - id).clone();
    done(|| leader.transfer(3 - id, BY, AT_MOST)).await;
    cluster.claim(1).await;
    let running = leader.shared.running.load_full().unwrap();
    running.raft.change_membership(openraft::ChangeMembers::RemoveVoters([id].into()), true).await.unwrap();
    cluster.member(id).kill(true).await;

    tokio::select! {
        result = running.changes.change_members(openraft::ChangeMembers::AddVoterIds([id].into())) => panic!("{result:?}"),
        () = wait_long(|| running.members.voters().contains(&id).then_some(())) => {}
    }
    let standing = || leader.status().members.iter().find(|member| member.node_id == id).unwrap().standing;
    assert_eq!(standing(), MembershipState::Learner);
    assert!(leader.promote(id, BY, Duration::from_millis(100)).await.is_err());

    cluster.member(id).start().await;
    wait_long(|| (standing() == MembershipState::Voter).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_add_was_undone_keeps_running_and_can_be_added_again() {
    let mut cluster = Cluster::new(1).await;
    cluster.members.push(Member::new(2).await);
    let addresses = cluster.member(2).addresses.clone();
    let (leader, joining) = (cluster.node(1), cluster.node(2));
    leader.add(2, addresses.clone(), BY, AT_MOST).await.unwrap();
    cluster.agree().await;
    leader.running().unwrap().changes.leave(2).await.unwrap();
    let (tracker, is_removed) = (&joining.shared.peers.tracker, || *joining.shared.removed.borrow());
    let has_heard = || tracker.heard(1).is_some_and(|heard| heard.hello.membership.nodes().count() == 1);
    tracker.wanted.notify_one();
    wait_long(|| (has_heard() || is_removed()).then_some(())).await;
    assert!(!is_removed());
    leader.add(2, addresses, BY, AT_MOST).await.unwrap();
    cluster.agree().await;
    leader.remove(2, false, BY, AT_MOST).await.unwrap();
    wait_long(|| is_removed().then_some(())).await;
}
