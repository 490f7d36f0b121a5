//! The current Raft membership, and the liveness of its members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use semel_core::{
    id::{NodeId, Position},
    limits,
};
use semel_runtime::{net::is_wildcard, settings::Addresses};
use semel_storage::wal::Identity;
use tokio::time::{Instant, sleep};

use crate::{
    base::{
        codec::message::{Endpoint, Founder},
        types::{Member, StoredMembership},
    },
    pipeline::forward::Forward,
    storage::log_store::LogStore,
    transport::peer_tracker::REACHABLE_MIN,
};

/// How often a stall is looked for, and the shortest wait that counts as one.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A read-only view of the logged membership and of what its members have reported.
pub(crate) struct Members {
    pub(super) forward: Arc<Forward>,
    pub(super) log: LogStore,
    /// When this node started Raft, and so began to hear from the members.
    pub began: Instant,
}

impl Members {
    /// The members in the latest logged membership.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Member> {
        let metrics = self.forward.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        membership.nodes().map(|(node, member)| (*node, member.clone())).collect()
    }

    /// The latest logged membership.
    pub(crate) fn stored(&self) -> StoredMembership {
        let metrics = self.forward.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        (*membership).clone()
    }

    /// Looks up a node in the latest membership.
    pub(crate) fn get(&self, node: NodeId) -> Option<Member> {
        self.forward.member(node)
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.forward.raft.voter_ids().collect()
    }

    /// Whether this node is a voter, with its current disk id.
    pub(crate) fn votes(&self) -> bool {
        let Identity { node_id, disk_id, .. } = self.forward.identity;
        self.voters().contains(&node_id) && self.get(node_id).is_some_and(|member| member.disk_id == disk_id)
    }

    pub(crate) fn is_committed(&self) -> bool {
        let metrics = self.forward.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
    }

    /// The members that have diverged, each with an upper bound on its positions.
    pub(crate) fn diverged(&self) -> Vec<(Endpoint, Position)> {
        let mut diverged = self.forward.peers.history.diverged();
        diverged.retain(|(end, _)| self.get(end.node_id).is_some_and(|member| member.disk_id == end.disk_id));
        diverged
    }

    /// Whether `node` is this node, or has reported its status recently.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        let lately = Duration::from_millis(limits::HELLO_FRESH_MS);
        node == self.forward.identity.node_id || self.forward.peers.tracker.is_reachable(node, lately)
    }

    /// Whether a majority of every voter set, counting this node, has reported recently. Also true just after start-up,
    /// when the members have not been polled yet.
    pub(crate) fn hears_quorum(&self) -> bool {
        if self.began.elapsed() < Duration::from_millis(limits::HELLO_FRESH_MS) {
            return true;
        }
        let metrics = self.forward.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.iter().all(|voters| voters.iter().filter(|node| self.is_heard(**node)).count() > voters.len() / 2)
    }

    /// The longest that a live member may stay silent.
    pub(crate) fn hello_patience(&self) -> Duration {
        self.forward.election_max.max(Duration::from_millis(2 * limits::HELLO_MS))
    }

    /// Waits until a majority of `voters` has reported since `from`. An earlier report doesn't show that a member is
    /// still alive.
    pub(crate) async fn hears_majority_of(&self, voters: &BTreeSet<NodeId>, from: Instant) -> bool {
        let tracker = &self.forward.peers.tracker;
        loop {
            let is_live = |node: &&NodeId| {
                **node == self.forward.identity.node_id || tracker.is_reachable(**node, from.elapsed())
            };
            if voters.iter().filter(is_live).count() > voters.len() / 2 {
                return true;
            }
            if from.elapsed() > self.hello_patience() {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(limits::HELLO_MS / 4)).await;
        }
    }

    /// The member that reports leading a later term while this node's disk is stalled. The Raft core follows a new leader
    /// only once it has saved its vote.
    pub(crate) fn successor_while_stalled(&self) -> Option<NodeId> {
        if self.log.stall() < STALL_CHECK_INTERVAL {
            return None;
        }
        let tracker = &self.forward.peers.tracker;
        let live = self.voters().into_iter().filter(|node| tracker.is_reachable(*node, REACHABLE_MIN));
        let votes = live.filter_map(|node| tracker.heard(node)?.hello.vote);
        let newest = votes.max_by_key(|vote| (vote.leader_id, vote.committed))?;
        (newest.committed && Some(newest) > self.log.vote()).then_some(newest.leader_id.node_id)
    }

    /// Returns once [`Self::successor_while_stalled`] names `node`.
    pub(crate) async fn succeeded_while_stalled(&self, node: NodeId) {
        while self.successor_while_stalled() != Some(node) {
            sleep(STALL_CHECK_INTERVAL).await;
        }
    }
}

/// A membership's nodes and addresses, in the form that a promise stores.
pub(crate) fn known(membership: &StoredMembership) -> Vec<Founder> {
    let member = |(node_id, member): (&u64, &Member)| Founder {
        node_id: *node_id,
        peer_addr: member.peer_addr.clone(),
        client_addr: member.client_addr.clone(),
    };
    membership.membership().nodes().map(member).collect()
}

/// A node's own addresses, with those from the membership in place of wildcards. None if a wildcard remains.
pub(crate) fn advertised(own: Addresses, listed: Option<&Founder>) -> Option<Addresses> {
    let choose = |own, listed| [Some(own), listed].into_iter().flatten().find(|address: &String| !is_wildcard(address));
    Some(Addresses {
        peer: choose(own.peer, listed.map(|listed| listed.peer_addr.clone()))?,
        client: choose(own.client, listed.map(|listed| listed.client_addr.clone()))?,
    })
}
