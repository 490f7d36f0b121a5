//! Tests of recovery from a lost, rolled-back or corrupted disk.

use std::path::PathBuf;

use semel_core::id::DiskId;
use semel_storage::wal::{self, Wal};

use super::*;
use crate::base::{
    codec::message::{Endpoint, Envelope, Hello, PEER_VERSION},
    types::{Membership, StoredMembership, log_id},
};

/// A command that fills a good part of a segment.
fn large(number: u64) -> Arc<Logged> {
    let index_key = Wrapped { wrapping_id: 0, bytes: Blob(vec![3; 300_000].into()) };
    let tenant = Tenant::parse(&format!("large-{number}")).unwrap();
    Arc::new(Logged::from(Command::TenantOpened(&TenantOpened { tenant, index_key })))
}

impl Member {
    /// The segment files of its log, oldest first.
    fn segments(&self) -> Vec<PathBuf> {
        let dir = Path::new(DIR).join("wal");
        self.disk.list(&dir).unwrap().into_iter().map(|name| dir.join(name)).collect()
    }

    fn disk_id(&self) -> Option<semel_core::id::DiskId> {
        self.consensus().status().disk_id
    }
}

impl Cluster {
    async fn propose_on_leader(&self, command: Arc<Logged>) {
        let until = tokio::time::Instant::now() + AT_MOST;
        while let Err(refusal) = self.leader().await.propose(Arc::clone(&command)).await {
            assert!(tokio::time::Instant::now() < until, "{refusal}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_all_nodes_crash_one_waits_until_a_second_starts() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    for id in 1..=3 {
        cluster.member(id).kill(true).await;
    }
    cluster.member(1).start().await;
    let alone = cluster.node(1);
    assert!(alone.has_log());
    tokio::time::sleep(Duration::from_millis(2500)).await;
    let status = alone.status();
    assert_eq!((status.role, status.leader_id), (NodeRole::Follower, None), "V3: the wait has no timeout");
    assert_eq!(status.cluster_id, Some(ClusterId([2; 16])));
    assert_eq!(alone.propose(claim(1)).await.unwrap_err().code, Code::Unavailable);
    assert!(alone.shared.running.load().is_none(), "V1: Raft has not started");
    cluster.member(2).start().await;
    assert!(is_in_progress(&cluster.claim(1).await));
    cluster.member(3).start().await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_disk_is_set_aside_and_rebuilt() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let id = cluster.follower().await.status().node_id;
    let (old, yesterday) = (cluster_disk(&cluster, id), member_disk(&cluster, id));
    for key in 2..20 {
        cluster.claim(key).await;
    }
    cluster.agree().await;
    // Acknowledgements are saved at most a second late.
    tokio::time::sleep(Duration::from_millis(2 * limits::PEER_MARKS_MS)).await;
    let member = cluster.member(id);
    member.kill(false).await;
    member.disk = yesterday;
    member.start().await;
    let healed = wait_long(|| cluster.members.iter().find(|m| m.id == id)?.disk_id().filter(|disk| Some(*disk) != old));
    let new = healed.await;
    let is_voter = || {
        let status = cluster.node(id).status();
        let member = status.members.iter().find(|member| member.node_id == id)?;
        let votes = member.standing == MembershipState::Voter && member.member.disk_id == new;
        (votes && status.role == NodeRole::Follower).then_some(())
    };
    wait_long(is_voter).await;
    // Wait for joint consensus to end, because until then both voter sets need a majority.
    let is_settled = || {
        let settled = |member: &Member| {
            let running = member.consensus().shared.running.load_full()?;
            (running.members.stored().membership().get_joint_config().len() == 1).then_some(())
        };
        cluster.live().all(|member| settled(member).is_some()).then_some(())
    };
    wait_long(is_settled).await;
    cluster.agree().await;
    assert!(cluster.has_set_aside(id), "Q1: the old files are kept");
    let replaced = format!("member_replaced node:{id} ");
    let is_audited = || {
        let rows = audited(cluster.live().next()?.consensus());
        rows.iter().any(|row| row.starts_with(&replaced)).then_some(())
    };
    wait_long(is_audited).await;
    // The rebuilt node counts toward the majority again.
    let other = cluster.live().map(|m| m.id).find(|other| *other != id).unwrap();
    cluster.member(other).kill(true).await;
    assert!(is_in_progress(&cluster.claim(19).await));
}

/// A leader acknowledges its entries to nobody, so the others must remember what it reported in status polls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_is_enough_to_detect_a_leaders_rolled_back_disk() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let leader = cluster.leader().await.status().node_id;
    let yesterday = member_disk(&cluster, leader);
    for key in 2..20 {
        cluster.claim(key).await;
    }
    cluster.agree().await;
    let last = cluster.node(leader).status().last_log;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    let is_remembered = || {
        let (_, acknowledged) = cluster.node(others[0]).shared.peers.tracker.remembered(leader)?;
        (acknowledged.log.map(|id| id.index) >= last).then_some(())
    };
    wait_long(is_remembered).await;
    for id in [leader, others[1]] {
        cluster.member(id).kill(false).await;
    }
    let member = cluster.member(leader);
    member.disk = yesterday;
    member.start().await;
    wait_long(|| cluster.has_set_aside(leader).then_some(())).await;
    // Once the third node is back, no committed claim is missing.
    cluster.member(others[1]).start().await;
    for key in 1..20 {
        assert!(is_in_progress(&cluster.claim(key).await));
    }
}

fn cluster_disk(cluster: &Cluster, id: NodeId) -> Option<semel_core::id::DiskId> {
    cluster.node(id).status().disk_id
}

fn member_disk(cluster: &Cluster, id: NodeId) -> FaultDisk {
    let member = cluster.members.iter().find(|member| member.id == id).expect("the node exists");
    member.disk.crashed(Crash::LoseUnsynced)
}

impl Cluster {
    /// Whether a node has a `quarantine-*` directory.
    pub(super) fn has_set_aside(&self, id: NodeId) -> bool {
        let member = self.members.iter().find(|member| member.id == id).expect("the node exists");
        member.disk.paths().iter().any(|path| path.to_string_lossy().contains("quarantine-"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bit_flipped_in_a_sealed_segment_of_one_node_is_found_and_healed() {
    let mut cluster = Cluster::new(3).await;
    for number in 0..8 {
        cluster.propose_on_leader(large(number)).await;
    }
    cluster.agree().await;
    let id = cluster.follower().await.status().node_id;
    let old = cluster_disk(&cluster, id);
    let member = cluster.member(id);
    member.kill(true).await;
    let sealed = member.segments().first().expect("a segment").clone();
    assert!(member.segments().len() > 2, "several segments: {:?}", member.segments());
    assert!(member.disk.flip_bit(&sealed, 200_000, 5));
    member.start().await;
    let healed = wait_long(|| cluster.members.iter().find(|m| m.id == id)?.disk_id().filter(|disk| Some(*disk) != old));
    healed.await;
    wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
    cluster.claim(1).await;
    cluster.agree().await;
    assert!(cluster.has_set_aside(id));
}

/// Opening the log checks only the footers of full segments, but a starting node also reads the entries that its store
/// lacks, and the last one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_rebuilt_wherever_its_start_finds_the_log_damaged() {
    type Damage = fn(&Member);
    fn flip_in_full_segment(member: &Member) {
        assert!(member.segments().len() > 2, "several segments: {:?}", member.segments());
        assert!(member.disk.flip_bit(&member.segments()[0], 200_000, 5));
    }
    fn flip_in_last_entry(member: &Member) {
        let (dir, options) = (Path::new(DIR).join("wal"), wal::Options::new(1 << 20).unwrap());
        let identity = Wal::identity(&member.disk, &dir).unwrap().unwrap();
        let (log, recovered) = Wal::open(Arc::new(member.disk.clone()), &dir, identity, &options).unwrap();
        let last = log.read(recovered.next - 1..recovered.next, 0).unwrap().remove(0).payload;
        log.roll(|_| ());
        log.close();
        let find = |file: &PathBuf| member.disk.contents(file)?.windows(last.len()).rposition(|bytes| bytes == last);
        let (file, at) =
            member.segments().into_iter().rev().find_map(|file| Some((file.clone(), find(&file)?))).unwrap();
        assert!(member.disk.flip_bit(&file, at as u64, 5));
    }
    fn flip_in_every_header(member: &Member) {
        member.segments().iter().for_each(|file| assert!(member.disk.flip_bit(file, 20, 5)));
    }
    let cases: [(Damage, bool); 3] =
        [(flip_in_full_segment, false), (flip_in_last_entry, true), (flip_in_every_header, false)];
    let mut cluster = Cluster::new(3).await;
    for (round, (damage, keeps_store)) in (0..).zip(cases) {
        for number in 0..8 {
            cluster.propose_on_leader(large(8 * round + number)).await;
        }
        cluster.claim(round).await;
        cluster.agree().await;
        let id = cluster.follower().await.status().node_id;
        let promise = |cluster: &Cluster| cluster.node(id).shared.options.read_promise().ok()?;
        let old = wait_long(|| promise(&cluster).filter(|promise| promise.known.len() == 3)).await.disk_id;
        let member = cluster.member(id);
        member.kill(keeps_store).await;
        damage(member);
        member.start().await;
        wait_long(|| promise(&cluster).filter(|new| new.disk_id != old && new.healing.is_none())).await;
        assert!(is_in_progress(&cluster.claim(round).await));
        cluster.agree().await;
    }
}

/// A message for the old disk arrives while its log is being set aside. The new, empty disk must not answer it, or the
/// leader would count lost entries as replicated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_for_the_old_disk_is_rejected_by_the_new_one() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let leader = cluster.leader().await.status().node_id;
    let from = Endpoint { node_id: leader, disk_id: cluster_disk(&cluster, leader).unwrap() };
    let id = cluster.follower().await.status().node_id;
    let shared = Arc::clone(&cluster.node(id).shared);
    let running = shared.running.load_full().unwrap();
    let (identity, membership) = (running.identity, running.members.stored());
    let to = Endpoint { node_id: id, disk_id: identity.disk_id };
    let envelope = Envelope { version: PEER_VERSION, cluster_id: identity.cluster_id, from, to };
    assert!(shared.admit(&envelope).await.is_ok());

    let alone = shared.forming.lock().await;
    shared.running.store(None);
    let mut late = std::pin::pin!(shared.admit(&envelope));
    assert!(futures_util::poll!(&mut late).is_pending());
    running.shutdown().await;
    drop(running);
    shared.set_aside(identity, &membership).await;
    drop(alone);
    let refused = late.await.err().expect("the disk it was meant for is gone");
    assert!(refused.message().contains("disk"), "{refused}");
    assert!(shared.admit(&envelope).await.is_err());
    // The node is still rebuilt afterwards.
    wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
    assert_ne!(cluster_disk(&cluster, id), Some(identity.disk_id));
}

/// A lagging node lists a member's previous disk. It must still accept the new disk, which may be the leader by now.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_node_admits_a_disk_from_a_newer_membership() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let leader = cluster.leader().await.status().node_id;
    let id = cluster.follower().await.status().node_id;
    let shared = Arc::clone(&cluster.node(id).shared);
    let running = shared.running.load_full().unwrap();
    let (identity, membership) = (running.identity, running.members.stored());
    let from = Endpoint { node_id: leader, disk_id: DiskId([9; 16]) };
    let to = Endpoint { node_id: id, disk_id: identity.disk_id };
    let envelope = Envelope { version: PEER_VERSION, cluster_id: identity.cluster_id, from, to };
    let tells = |membership: StoredMembership| Hello { membership, ..Hello::default() };
    shared.heard(&envelope, tells(membership.clone()));
    assert!(shared.admit(&envelope).await.is_err(), "nobody knows this disk");

    let mut nodes: BTreeMap<_, _> = membership.membership().nodes().map(|(id, member)| (*id, member.clone())).collect();
    nodes.get_mut(&leader).expect("a member").disk_id = from.disk_id;
    let voters = membership.membership().get_joint_config().clone();
    let known = membership.log_id().expect("it is logged");
    let later = log_id(known.leader_id.term, known.leader_id.node_id, known.index + 1);
    let newer = StoredMembership::new(Some(later), Membership::new(voters, nodes).unwrap());
    shared.heard(&Envelope { cluster_id: ClusterId([9; 16]), ..envelope }, tells(newer.clone()));
    assert!(shared.admit(&envelope).await.is_err(), "another cluster's membership is ignored");
    shared.heard(&envelope, tells(newer));
    assert!(shared.admit(&envelope).await.is_ok());
}

/// Damage can be found while openraft starts, before it lists any member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_promise_supplies_the_member_count_until_raft_has_a_membership() {
    let cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let shared = Arc::clone(&cluster.follower().await.shared);
    let noted = || shared.standing.lock().promise.as_ref().map_or(0, |promise| promise.known.len());
    wait_long(|| (noted() == 3).then_some(())).await;
    assert_eq!(shared.members_count(0), 3);
    assert_eq!(shared.members_count(1), 1, "the others were removed");
    let alone = Cluster::new(1).await;
    let shared = Arc::clone(&alone.node(1).shared);
    assert!(shared.members_count(0) < 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_with_a_corrupt_log_exits_with_the_reason() {
    let mut cluster = Cluster::new(1).await;
    for number in 0..8 {
        cluster.propose_on_leader(large(number)).await;
    }
    let said = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&said);
    fatal::set_hook(Arc::new(move |reason| heard.lock().push(reason.to_owned())));
    let member = cluster.member(1);
    member.kill(true).await;
    let sealed = member.segments().first().expect("a segment").clone();
    assert!(member.disk.flip_bit(&sealed, 200_000, 5));
    member.start().await;
    let line = wait_long(|| said.lock().iter().find(|line| line.contains("the log is damaged")).cloned()).await;
    assert!(line.contains(&sealed.display().to_string()) && line.contains("backup"), "{line}");
    assert!(!cluster.has_set_aside(1), "a single node sets nothing aside");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_clusters_data_is_set_aside_only_by_an_operator() {
    let mut cluster = Cluster::new(3).await;
    let stranger = Cluster::unformed(1).await;
    let other = Init { cluster_id: ClusterId([9; 16]), lineage_id: LineageId([9; 16]), ..init() };
    stranger.node(1).init(stranger.addresses(), other).await.unwrap();
    stranger.leader().await.propose(open_tenant()).await.unwrap().answer.unwrap();
    let (foreign, engines) =
        (stranger.members[0].disk.crashed(Crash::LoseUnsynced), stranger.members[0].engines.clone());
    cluster.claim(1).await;
    let leader = cluster.leader().await.status().node_id;
    if leader == 1 {
        cluster.node(1).transfer(2, BY, AT_MOST).await.unwrap();
    }
    let member = cluster.member(1);
    member.kill(false).await;
    (member.disk, member.engines) = (foreign, engines);
    member.start().await;
    let id = cluster.leader_among(&[1]).await.status().node_id;
    assert_ne!(id, 1);
    // The first message from a member stops the node's own cluster. It then neither votes nor serves in either.
    wait_long(|| (cluster.node(1).status().role == NodeRole::WaitingForReplace).then_some(())).await;
    assert_eq!(cluster.node(1).propose(claim(1)).await.unwrap_err().code, Code::Unavailable);
    assert_eq!(cluster.node(1).read_barrier().await.unwrap_err().code, Code::Unavailable);
    // Simulate earlier attempts at the replacement that got this far and timed out.
    for _ in 0..=semel_core::limits::SET_ASIDE_DIRS_KEPT {
        cluster.node(1).shared.put_aside_for(ClusterId([2; 16]), DiskId::default()).await.unwrap();
    }
    done(|| cluster.node(id).replace(1, None, true, BY, AT_MOST)).await;
    wait_long(|| (cluster.node(1).status().cluster_id == Some(ClusterId([2; 16]))).then_some(())).await;
    cluster.claim(2).await;
    cluster.agree().await;
    wait_long(|| cluster.node(1).shared.standing.lock().is_tidy.then_some(())).await;
    assert!(cluster.has_set_aside(1));
}

/// The log is gone, but the promise remains. The members' records of that disk id show that it had a log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_log_is_rebuilt_under_a_new_disk_id() {
    for keeps_store in [true, false] {
        let mut cluster = Cluster::new(3).await;
        cluster.claim(1).await;
        cluster.agree().await;
        let id = cluster.follower().await.status().node_id;
        let old = cluster_disk(&cluster, id);
        let noted = || cluster.node(id).shared.options.read_promise().unwrap().filter(|p| p.known.len() == 3);
        wait_long(noted).await;
        let member = cluster.member(id);
        member.kill(keeps_store).await;
        member.disk.remove_dir_all(&Path::new(DIR).join("wal")).unwrap();
        member.start().await;
        let healed = || cluster.members.iter().find(|m| m.id == id)?.disk_id().filter(|disk| Some(*disk) != old);
        wait_long(healed).await;
        wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
        assert!(is_in_progress(&cluster.claim(1).await));
        cluster.agree().await;
    }
}

/// With a corrupt promise file, a node that has a log uses that, and a node without one waits for an operator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_promise_does_not_prevent_start_up() {
    for keeps_log in [true, false] {
        let mut cluster = Cluster::new(3).await;
        cluster.claim(1).await;
        cluster.agree().await;
        let id = cluster.follower().await.status().node_id;
        let member = cluster.member(id);
        member.kill(keeps_log).await;
        if !keeps_log {
            member.disk.remove_dir_all(&Path::new(DIR).join("wal")).unwrap();
        }
        assert!(member.disk.flip_bit(Path::new(DIR).join("promise"), 20, 3));
        member.start().await;
        assert!(member.disk.contents(Path::new(DIR).join("promise.damaged")).is_some());
        let role = if keeps_log { NodeRole::Follower } else { NodeRole::WaitingForReplace };
        wait_long(|| (cluster.node(id).status().role == role).then_some(())).await;
        if !keeps_log {
            let leader = cluster.leader_among(&[id]).await.clone();
            done(|| leader.replace(id, None, true, BY, AT_MOST)).await;
            wait_long(|| (cluster.node(id).status().role == NodeRole::Follower).then_some(())).await;
        }
        assert!(is_in_progress(&cluster.claim(1).await));
        cluster.agree().await;
    }
}

/// The log was created, but its first entry was never written. After a restart, repeating `init` finishes the
/// bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_init_interrupted_before_the_first_entry_resumes_after_a_restart() {
    let mut cluster = Cluster::unformed(3).await;
    let shared = Arc::clone(&cluster.node(1).shared);
    let addresses = cluster.addresses();
    let founders = crate::cluster::bootstrap::founders(&addresses);
    let Init { lineage_id, cluster_id, .. } = init();
    let plan = crate::cluster::bootstrap::Plan { lineage_id, cluster_id, founders };
    shared.collect_promises(&plan).await.unwrap();
    let promise = shared.standing.lock().promise.clone().unwrap();
    drop(shared);
    cluster.member(1).kill(true).await;
    let (disk, layout) = (cluster.members[0].disk.clone(), semel_storage::wal::Options::new(1 << 20).unwrap());
    semel_storage::wal::Wal::create_parts(Arc::new(disk), &Path::new(DIR).join("wal"), promise.identity(), &layout)
        .unwrap();
    cluster.member(1).start().await;
    let formed = wait_until_answered(|| cluster.node(1).init(addresses.clone(), init())).await;
    assert_eq!(formed, Bootstrapped { cluster_id, created: true });
    cluster.leader().await.propose(open_tenant()).await.unwrap().answer.unwrap();
    cluster.claim(1).await;
    cluster.agree().await;
}

/// The two newest directories stay. Older ones are deleted only once the node is a voter again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_quarantine_directories_are_deleted_once_the_node_is_rebuilt() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    let id = cluster.follower().await.status().node_id;
    let member = cluster.member(id);
    member.kill(true).await;
    for old in [1, 2, 3] {
        let dir = Path::new(DIR).join(format!("quarantine-{old}/wal"));
        member.disk.create_dir_all(&dir).unwrap();
        member.disk.open(&dir.join("segment"), semel_storage::disk::Mode::CreateNew).unwrap();
    }
    let kept = |cluster: &Cluster| {
        let member = cluster.members.iter().find(|member| member.id == id).expect("the node exists");
        let dirs = member.disk.dirs(Path::new(DIR)).unwrap();
        let at = dirs.iter().filter_map(|name| name.strip_prefix("quarantine-")?.parse::<u64>().ok());
        at.collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };
    assert_eq!(kept(&cluster), [1, 2, 3]);
    cluster.member(id).start().await;
    wait_long(|| (kept(&cluster) == [2, 3]).then_some(())).await;
    // New damage adds a directory, and the oldest is deleted.
    cluster.node(id).shared.peers.report("the log is damaged".to_owned());
    let newest = wait_long(|| kept(&cluster).last().filter(|at| **at > 3).copied()).await;
    wait_long(|| (kept(&cluster) == [3, newest]).then_some(())).await;
    cluster.agree().await;
}

/// The leader won't rebuild a disk that it has already replaced, so the node must not report that a rebuild is under
/// way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_copy_of_a_replaced_disk_waits_for_an_operator() {
    let mut cluster = Cluster::new(3).await;
    cluster.claim(1).await;
    cluster.agree().await;
    let id = cluster.follower().await.status().node_id;
    let noted = || cluster.node(id).shared.options.read_promise().unwrap().filter(|p| p.known.len() == 3);
    let old = wait_long(noted).await.disk_id;
    let member = cluster.member(id);
    member.kill(true).await;
    member.disk.remove_dir_all(&Path::new(DIR).join("wal")).unwrap();
    let copy = member.disk.copy();
    member.start().await;
    let is_healed = |cluster: &Cluster| {
        let promise = cluster.node(id).shared.options.read_promise().ok()??;
        (promise.disk_id != old && promise.healing.is_none()).then_some(())
    };
    wait_long(|| is_healed(&cluster)).await;
    cluster.agree().await;

    let member = cluster.member(id);
    member.kill(true).await;
    member.disk = copy;
    member.start().await;
    wait_long(|| (cluster.node(id).status().role == NodeRole::WaitingForReplace).then_some(())).await;
    let leader = cluster.leader_among(&[id]).await;
    done(|| leader.replace(id, None, true, BY, AT_MOST)).await;
    cluster.claim(2).await;
    cluster.agree().await;
}
