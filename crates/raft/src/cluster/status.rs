//! Status reports: this node's Raft state, and what it knows about the other members.

use std::collections::BTreeMap;

use openraft::{ServerState, async_runtime::WatchReceiver};
use semel_core::id::{ClusterId, DiskId, NodeId};
use semel_records::rules::State;

use crate::{
    base::{
        codec::message::NodeState,
        types::{LogId, Member, Membership},
    },
    running::Running,
    transport::peer_tracker::REACHABLE_MIN,
};

/// A node's role, as the status API reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// It is the leader.
    Leader,
    /// It is a voter, but not the leader.
    Follower,
    /// It is standing for election.
    Candidate,
    /// It has no vote.
    Learner,
    /// It is in no cluster yet.
    Unformed,
    /// It has set its damaged data aside, and is waiting to be rebuilt.
    Damaged,
    /// A cluster lists it with another disk id, so an operator must run `semel cluster replace`.
    WaitingForReplace,
}

impl NodeRole {
    /// The role's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeRole::Leader => "leader",
            NodeRole::Follower => "follower",
            NodeRole::Candidate => "candidate",
            NodeRole::Learner => "learner",
            NodeRole::Unformed => "unformed",
            NodeRole::Damaged => "quarantined",
            NodeRole::WaitingForReplace => "waiting_for_replace",
        }
    }
}

/// Whether a member is a voter or a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipState {
    /// It votes.
    Voter,
    /// It replicates the log, but doesn't vote.
    Learner,
}

impl MembershipState {
    /// During joint consensus, only a node that is in both sets counts as a voter. Each set needs its own majority
    /// until the change completes, so an operator who relied on the new set could stop a node that the old one needs.
    fn of(membership: &Membership, node: NodeId) -> Self {
        let votes = membership.get_joint_config().iter().all(|voters| voters.contains(&node));
        if votes { Self::Voter } else { Self::Learner }
    }
}

/// A member as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its id.
    pub node_id: NodeId,
    /// Its addresses and disk id.
    pub member: Member,
    /// Whether it votes.
    pub standing: MembershipState,
    /// The last entry it is known to have; only the leader knows.
    pub matched: Option<u64>,
    /// Its last status report. `None` for this node itself, and for a member that has never reported.
    pub told: Option<MemberReport>,
    /// Set if a node with another disk id answers at its address: one that has set its data aside, or is waiting to be
    /// replaced.
    pub instead: Option<NodeRole>,
}

/// What a member has reported about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    /// Whether it answers polls, and has reported within the maximum election timeout.
    pub is_reachable: bool,
    /// The term it is in.
    pub term: u64,
    /// The last entry of its log.
    pub last_log: Option<u64>,
    /// The last entry it has applied.
    pub applied: Option<u64>,
    /// How far its wall clock is ahead of cluster time, in ms. `None` without a recent report.
    pub clock_offset_ms: Option<i64>,
    /// Bytes on its disk.
    pub disk_bytes: u64,
    /// Its free disk space, if it reports that.
    pub disk_free_bytes: Option<u64>,
    /// Whether it refuses writes because its disk is full.
    pub disk_is_full: bool,
    /// Records that it holds.
    pub records: u64,
    /// The address of its admin port.
    pub admin: String,
}

/// A node's Raft status. Entries are given by log index, with `None` for no entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The node.
    pub node_id: NodeId,
    /// Its disk id, once it has a log.
    pub disk_id: Option<DiskId>,
    /// Its cluster; none until the first command is applied.
    pub cluster_id: Option<ClusterId>,
    /// Its role.
    pub role: NodeRole,
    /// The term.
    pub term: u64,
    /// The leader, if this node has heard from it recently.
    pub leader_id: Option<NodeId>,
    /// The last entry of its log.
    pub last_log: Option<u64>,
    /// The last entry known to be committed.
    pub committed: Option<u64>,
    /// The last entry applied.
    pub applied: Option<u64>,
    /// The last entry purged.
    pub purged: Option<u64>,
    /// The last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// How far the wall clock is ahead of cluster time, ms.
    pub clock_offset_ms: i64,
    /// The members.
    pub members: Vec<MemberStatus>,
}

impl Status {
    pub(crate) fn outside(node_id: NodeId, role: NodeRole) -> Self {
        Self {
            node_id,
            disk_id: None,
            cluster_id: None,
            role,
            term: 0,
            leader_id: None,
            last_log: None,
            committed: None,
            applied: None,
            purged: None,
            snapshot: None,
            clock_offset_ms: 0,
            members: Vec::new(),
        }
    }
}

impl crate::cluster::shared::Shared {
    /// The status of a node that has not passed the rejoin check yet.
    pub(crate) fn rejoining_status(&self) -> Status {
        // Its own cluster isn't answering, and another cluster lists it as a member.
        let is_claimed = self.standing.lock().claimed_by.is_some();
        let role = if is_claimed { NodeRole::WaitingForReplace } else { NodeRole::Follower };
        let outside = Status::outside(self.options.node_id, role);
        let Some(rejoining) = self.standing.lock().rejoining.clone() else { return outside };
        let formed = self.records.read().globals().formed.clone();
        let membership = rejoining.membership.membership();
        let member = |(node, member): (&NodeId, &Member)| MemberStatus {
            node_id: *node,
            member: member.clone(),
            standing: MembershipState::of(membership, *node),
            matched: None,
            told: None,
            instead: None,
        };
        Status {
            disk_id: Some(rejoining.identity.disk_id),
            cluster_id: formed.map(|formed| formed.cluster_id),
            term: rejoining.own.vote.map_or(0, |vote| vote.leader_id.term),
            last_log: rejoining.own.log.map(|id| id.index),
            members: membership.nodes().map(member).collect(),
            ..outside
        }
    }
}

/// The status of a node whose Raft core is running.
pub(crate) fn status(running: &Running) -> Status {
    let metrics = running.raft.metrics();
    let metrics = metrics.borrow_watched();
    let index = |id: &Option<LogId>| id.as_ref().map(|id| id.index);
    let membership = metrics.membership_config.membership();
    // A new leader can undo a change that is not committed, so until then its node shows as a learner.
    let committed = metrics.committed_membership_config.membership();
    let is_being_promoted = |node: NodeId| committed.non_write_voter_ids().any(|learner| learner == node);
    let nodes: BTreeMap<_, _> = committed.nodes().chain(membership.nodes()).collect();
    let member = |(node, member): (&NodeId, &Member)| MemberStatus {
        node_id: *node,
        member: member.clone(),
        standing: if is_being_promoted(*node) {
            MembershipState::Learner
        } else {
            MembershipState::of(membership, *node)
        },
        matched: metrics.replication.as_ref().and_then(|all| all.get(node)).and_then(&index),
        told: told(running, *node),
        instead: instead(running, *node),
    };
    let formed = running.records.read().globals().formed.clone();
    // A node without data has no cluster time to compare with.
    let clock_offset_ms = if formed.is_some() { running.leadership.clock_offset_ms() } else { 0 };
    Status {
        node_id: running.identity.node_id,
        disk_id: Some(running.identity.disk_id),
        cluster_id: formed.as_ref().map(|formed| formed.cluster_id),
        role: match (formed, metrics.state) {
            (None, _) => NodeRole::Unformed,
            (_, ServerState::Leader) => NodeRole::Leader,
            (_, ServerState::Candidate) => NodeRole::Candidate,
            (_, ServerState::Learner) => NodeRole::Learner,
            (_, ServerState::Follower | ServerState::Shutdown) => NodeRole::Follower,
        },
        term: metrics.current_term,
        // openraft keeps naming the last leader until another is elected, even if it is down.
        leader_id: metrics.current_leader.filter(|leader| running.members.is_heard(*leader)),
        last_log: metrics.last_log_index,
        committed: index(&metrics.local_committed),
        applied: index(&metrics.last_applied),
        purged: index(&metrics.purged),
        snapshot: index(&metrics.snapshot),
        clock_offset_ms,
        members: nodes.into_iter().map(member).collect(),
    }
}

fn instead(running: &Running, node: NodeId) -> Option<NodeRole> {
    match running.forward.peers.tracker.stranger(node)? {
        NodeState::WaitingForReplace => Some(NodeRole::WaitingForReplace),
        NodeState::Damaged => Some(NodeRole::Damaged),
        _ => None,
    }
}

fn told(running: &Running, node: NodeId) -> Option<MemberReport> {
    let tracker = &running.forward.peers.tracker;
    let hello = tracker.heard(node)?.hello;
    Some(MemberReport {
        is_reachable: tracker.answers_polls(node)
            && tracker.is_reachable(node, running.forward.election_max.max(REACHABLE_MIN)),
        term: hello.vote.map_or(0, |vote| vote.leader_id.term),
        last_log: hello.last_log.map(|id| id.index),
        applied: hello.applied.map(|id| id.index),
        clock_offset_ms: tracker.wall(node).map(|wall| running.leadership.offset_ms(wall)),
        disk_bytes: hello.disk_bytes,
        disk_free_bytes: Some(hello.disk_free_bytes).filter(|bytes| *bytes != 0 || hello.disk_is_full),
        disk_is_full: hello.disk_is_full,
        records: hello.records,
        admin: hello.admin_addr.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn a_member_counts_as_a_voter_only_after_joint_consensus_ends() {
        let nodes: BTreeMap<NodeId, Member> = (1..=4).map(|node| (node, Member::default())).collect();
        let (before, after) = (BTreeSet::from([1, 3]), BTreeSet::from([1, 2, 3]));
        let between = Membership::new(vec![before, after.clone()], nodes.clone()).unwrap();
        let through = Membership::new(vec![after], nodes).unwrap();
        let voters = |membership: &Membership| -> Vec<NodeId> {
            (1..=4).filter(|node| MembershipState::of(membership, *node) == MembershipState::Voter).collect()
        };
        assert_eq!(voters(&between), [1, 3]);
        assert_eq!(voters(&through), [1, 2, 3]);
    }
}
