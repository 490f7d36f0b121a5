use std::collections::BTreeSet;

use semel_core::id::LineageId;

use super::*;
use crate::base::types::{LeaderId, LogId, Member, Membership, Vote, log_id};

fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true }
}

fn id(term: u64, index: u64) -> LogId {
    log_id(term, 1, index)
}

/// The membership of nodes 1 to 3, logged at `index`, in which node 1 has this disk.
fn membership(index: u64, disk: u8) -> StoredMembership {
    let member = |disk| Member { peer_addr: "p".into(), client_addr: "c".into(), disk_id: DiskId([disk; 16]) };
    let nodes = BTreeMap::from([(1, member(disk)), (2, member(2)), (3, member(3))]);
    let membership = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).unwrap();
    StoredMembership::new(Some(id(1, index)), membership)
}

fn rejoining() -> Rejoining {
    let (lineage_id, cluster_id) = (LineageId([7; 16]), ClusterId([8; 16]));
    let identity = Identity { lineage_id, cluster_id, node_id: 1, disk_id: DiskId([1; 16]) };
    let own = Acknowledged { vote: Some(vote(4)), log: Some(id(4, 90)) };
    Rejoining { identity, own, membership: membership(5, 1), named: named(), has_cut: false }
}

fn named() -> Vec<Founder> {
    let named = |node_id| Founder { node_id, peer_addr: "p".into(), client_addr: "c".into() };
    [1, 2, 3].map(named).to_vec()
}

fn said(disk: u8, remembered: Option<Acknowledged>) -> PeerReport {
    let hello = Hello {
        state: NodeState::Active,
        remembered: remembered.map(|known| (DiskId([1; 16]), known)),
        membership: membership(5, 1),
        ..Hello::default()
    };
    PeerReport { cluster_id: ClusterId([8; 16]), disk_id: DiskId([disk; 16]), hello }
}

fn known(term: u64, index: u64) -> Option<Acknowledged> {
    Some(Acknowledged { vote: Some(vote(term)), log: Some(id(term, index)) })
}

fn judge(said: impl IntoIterator<Item = (NodeId, PeerReport)>) -> Verdict {
    rejoining().judge(&said.into_iter().collect())
}

#[test]
fn the_check_passes_if_a_quorum_has_recorded_nothing_newer() {
    assert_eq!(judge([]), Verdict::Wait, "one of three is no quorum");
    assert_eq!(judge([(2, said(2, None))]), Verdict::Passed);
    assert_eq!(judge([(3, said(3, known(4, 90)))]), Verdict::Passed);
    assert_eq!(judge([(3, said(3, known(3, 900)))]), Verdict::Passed, "an entry of an earlier term is not newer");
}

#[test]
fn one_member_with_a_newer_record_fails_the_check_despite_a_quorum() {
    assert_eq!(judge([(2, said(2, known(4, 91)))]), Verdict::Regressed(2));
    assert_eq!(judge([(2, said(2, None)), (3, said(3, known(5, 90)))]), Verdict::Regressed(3));
    let voted = Acknowledged { vote: Some(vote(5)), log: None };
    assert_eq!(judge([(2, said(2, Some(voted)))]), Verdict::Regressed(2));
}

#[test]
fn non_members_and_nodes_without_a_log_do_not_count() {
    assert_eq!(judge([(2, said(9, None))]), Verdict::Wait, "another disk");
    assert_eq!(judge([(4, said(4, None))]), Verdict::Wait, "no member");
    let mut elsewhere = said(2, None);
    elsewhere.cluster_id = ClusterId([9; 16]);
    assert_eq!(judge([(2, elsewhere)]), Verdict::Wait, "another cluster");
    for state in [NodeState::Unformed, NodeState::Promised, NodeState::Damaged, NodeState::WaitingForReplace] {
        let mut without = said(2, None);
        without.hello.state = state;
        assert_eq!(judge([(2, without)]), Verdict::Wait, "{state:?}");
    }
    let mut restarted = said(2, None);
    restarted.hello.state = NodeState::Rejoining;
    assert_eq!(judge([(2, restarted)]), Verdict::Passed, "two restarted nodes confirm each other");
}

#[test]
fn a_record_of_another_disk_is_ignored() {
    let mut other = said(2, known(9, 900));
    other.hello.remembered = Some((DiskId([5; 16]), known(9, 900).unwrap()));
    assert_eq!(judge([(2, other)]), Verdict::Passed);
}

#[test]
fn a_newer_membership_shows_that_the_node_was_replaced_or_removed() {
    let mut replaced = said(2, None);
    replaced.hello.membership = membership(6, 77);
    assert_eq!(judge([(2, replaced.clone()), (3, said(3, None))]), Verdict::Replaced);
    let remembers = said(3, known(5, 900));
    assert_eq!(
        judge([(2, replaced.clone()), (3, remembers)]),
        Verdict::Replaced,
        "a replacement takes precedence over lost entries"
    );
    replaced.hello.membership = membership(4, 77);
    assert_eq!(judge([(2, replaced)]), Verdict::Passed, "an older membership is ignored");
    let member = |disk| Member { peer_addr: "p".into(), client_addr: "c".into(), disk_id: DiskId([disk; 16]) };
    let others = Membership::new(vec![BTreeSet::from([2, 3])], BTreeMap::from([(2, member(2)), (3, member(3))]));
    let mut removed = said(2, None);
    removed.hello.membership = StoredMembership::new(Some(id(1, 6)), others.unwrap());
    assert_eq!(judge([(2, removed), (3, said(3, None))]), Verdict::Removed);
}

/// A new disk replays the log from the start, so for a while its membership lists the previous disk.
#[test]
fn a_disk_that_is_still_catching_up_is_not_taken_for_a_replaced_one() {
    let learning = Rejoining { membership: membership(5, 77), ..rejoining() };
    let judge = |said: Vec<(NodeId, PeerReport)>| learning.judge(&said.into_iter().collect());
    let behind = |node: u8| {
        let mut said = said(node, None);
        said.hello.membership = membership(5, 77);
        said
    };
    let knows = |node: u8| {
        let mut said = said(node, None);
        said.hello.membership = membership(9, 1);
        said
    };
    assert_eq!(judge(vec![]), Verdict::Wait, "no member has answered");
    assert_eq!(judge(vec![(2, behind(2))]), Verdict::Wait, "the other may know more");
    assert_eq!(judge(vec![(2, behind(2)), (3, knows(3))]), Verdict::Passed);
}

/// An empty log has no membership, so the promise's members are asked. Those that are only reserved count too.
#[test]
fn a_node_with_an_empty_log_asks_the_members_in_its_promise() {
    let empty = Rejoining { own: Acknowledged::default(), membership: StoredMembership::default(), ..rejoining() };
    assert!(empty.has_others());
    let alone = Rejoining { named: named()[..1].to_vec(), ..empty.clone() };
    assert!(!alone.has_others());
    let judge = |said: Vec<(NodeId, PeerReport)>| empty.judge(&said.into_iter().collect());
    let promised = |remembered| {
        let mut said = said(2, remembered);
        said.hello.state = NodeState::Promised;
        said.hello.membership = StoredMembership::default();
        said
    };
    assert_eq!(judge(vec![]), Verdict::Wait);
    assert_eq!(judge(vec![(2, promised(None))]), Verdict::Passed);
    assert_eq!(judge(vec![(4, promised(None))]), Verdict::Wait, "node 4 is not in the promise");
    assert_eq!(judge(vec![(2, promised(known(1, 1)))]), Verdict::Regressed(2));
    let mut elsewhere = promised(None);
    elsewhere.cluster_id = ClusterId([9; 16]);
    assert_eq!(judge(vec![(2, elsewhere)]), Verdict::Wait);
    // Once a peer reports a membership, the quorum is counted among its voters, and not among the nodes that this
    // node's bootstrap promise lists.
    assert_eq!(judge(vec![(2, said(2, known(4, 90)))]), Verdict::Regressed(2));
    assert_eq!(judge(vec![(2, said(2, None))]), Verdict::Passed);
}

/// After an interrupted restore, this node may be the only one with a log. Peers that have only promised to join then
/// count toward its quorum, but only while its log holds nothing beyond what the restore wrote.
#[test]
fn reserved_nodes_count_after_an_interrupted_restore() {
    let with_log = |term, index| Rejoining {
        own: Acknowledged { vote: Some(vote(1)), log: Some(id(term, index)) },
        membership: membership(1, 1),
        ..rejoining()
    };
    let promised = || {
        let mut said = said(2, None);
        said.hello.state = NodeState::Promised;
        said.hello.membership = StoredMembership::default();
        BTreeMap::from([(2, said)])
    };
    assert_eq!(with_log(1, 2).judge(&promised()), Verdict::Passed);
    assert_eq!(with_log(1, 3).judge(&promised()), Verdict::Wait);
    assert_eq!(with_log(2, 2).judge(&promised()), Verdict::Wait);
}

#[tokio::test]
async fn a_member_whose_answer_was_lost_is_asked_again_and_one_that_is_down_is_not() {
    let lost = || LinkError::Broken { address: String::new(), reason: String::new() };
    let source = || Arc::new(std::io::ErrorKind::ConnectionRefused.into());
    let down = || LinkError::Unconnected { address: String::new(), source: source() };
    let is_heard_after = async |failures: u32, failure: &dyn Fn() -> LinkError| {
        let left = std::cell::Cell::new(failures);
        let ask = || {
            std::future::ready(left.get().checked_sub(1).map_or(Ok(()), |rest| {
                left.set(rest);
                Err(failure())
            }))
        };
        retry_if_broken(ask).await.is_some()
    };
    assert!(is_heard_after(limits::VOUCH_TRIES_MAX - 1, &lost).await);
    assert!(!is_heard_after(limits::VOUCH_TRIES_MAX, &lost).await);
    assert!(!is_heard_after(1, &down).await);
}

/// Tries every state of the other voters in clusters of two to five. Node 1 has lost entry 91 of term 5, or its vote.
#[test]
fn the_bound_after_a_cut_covers_whatever_a_quorum_has_acknowledged() {
    for size in 2..=5_u8 {
        let member = |node: u8| (node.into(), Member { disk_id: DiskId([node; 16]), ..Member::default() });
        let nodes: BTreeMap<NodeId, _> = (1..=size).map(member).collect();
        let members = Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap();
        let node = Rejoining { membership: StoredMembership::new(Some(id(1, 6)), members), ..rejoining() };
        for case in 0..1_u32 << (3 * (size - 1)) {
            let flag = |node: u8, flag: u8| (case >> (3 * (node - 2) + flag)) & 1 == 1;
            let (holds, is_up, is_running) = (|node| flag(node, 0), |node| flag(node, 1), |node| flag(node, 2));
            let answer = |node: u8| {
                let (mut said, has) = (said(node, None), if holds(node) { known(5, 91) } else { known(4, 90) });
                Acknowledged { vote: said.hello.vote, log: said.hello.last_log } = has.unwrap();
                said.hello.state = if is_running(node) { NodeState::Active } else { NodeState::Rejoining };
                said.hello.leader = (2..=size).find(|other| holds(*other) == holds(node)).map(NodeId::from);
                (NodeId::from(node), said)
            };
            let said: BTreeMap<_, _> = (2..=size).filter(|node| is_up(*node)).map(answer).collect();
            let had_quorum = 1 + (2..=size).filter(|node| holds(*node)).count() > usize::from(size / 2);
            let serving = (2..=size).take_while(|node| holds(*node) && is_up(*node) && is_running(*node)).count();
            match truncated_tail::bound(&node, &said, true) {
                Ok(bound) => assert!(!had_quorum || Some(bound) == known(5, 91), "{size} nodes, case {case:o}"),
                Err(_) => {
                    assert!(!(2..=size).all(is_up) && serving * 2 < usize::from(size), "{size} nodes, case {case:o}")
                }
            }
            assert_eq!(truncated_tail::bound(&node, &said, false).is_ok(), (2..=size).all(is_up));
        }
    }
}

#[test]
fn after_a_cut_an_empty_disk_is_an_answer_and_another_cluster_is_not() {
    let bound = |cluster_id| {
        let said = BTreeMap::from([(2, said(2, None)), (3, PeerReport { cluster_id, ..said(0, None) })]);
        truncated_tail::bound(&rejoining(), &said, true)
    };
    assert!(bound(ClusterId::default()).is_ok());
    assert_eq!(bound(ClusterId([9; 16])), Err(vec![3]));
}
