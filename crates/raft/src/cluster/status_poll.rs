//! Peer status poll. Once a second, each node exchanges a [`Hello`] message with every member. The rejoin check,
//! cluster time, rollback detection and the status API all rely on these reports.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use semel_core::{
    id::{ClusterId, DiskId, NodeId, Time},
    limits, planted,
};
use semel_records::{data::Feature, rules::State};
use semel_runtime::{fatal, net::without_wildcard, task::spawn};
use semel_storage::wal::Identity;

use crate::{
    base::{
        blocking::blocking,
        codec::{
            self,
            message::{Endpoint, Envelope, Extension, Hello, NodeState, PEER_VERSION},
        },
        types::{StoredMembership, Vote},
    },
    cluster::{level::awaited_voters, preference, rejoin::Rejoining, shared::Shared},
    running::Running,
};

impl Shared {
    /// This node's identity for envelopes: the cluster that it belongs to or is reserved for, and its node and disk
    /// ids.
    pub(crate) fn ends(&self) -> (ClusterId, Endpoint) {
        let node_id = self.options.node_id;
        if let Some(running) = &*self.running.load() {
            return (running.identity.cluster_id, Endpoint { node_id, disk_id: running.identity.disk_id });
        }
        let standing = self.standing.lock();
        if let Some(Rejoining { identity, .. }) = &standing.rejoining {
            return (identity.cluster_id, Endpoint { node_id, disk_id: identity.disk_id });
        }
        match &standing.promise {
            Some(promise) => (promise.cluster_id, Endpoint { node_id, disk_id: promise.disk_id }),
            None => (ClusterId::default(), Endpoint { node_id, ..Endpoint::default() }),
        }
    }

    /// The last membership in this node's log, also while it waits to rejoin.
    pub(crate) fn membership(&self) -> Option<StoredMembership> {
        match &*self.running.load() {
            Some(running) => Some(running.members.stored()),
            None => self.standing.lock().rejoining.as_ref().map(|rejoining| rejoining.membership.clone()),
        }
    }

    /// Builds this node's status message for the node `to`.
    pub(crate) fn hello(&self, to: NodeId) -> (ClusterId, Endpoint, Hello) {
        let (cluster_id, from) = self.ends();
        let mut hello = Hello {
            state: self.state(),
            wall: self.options.clock.wall(),
            disk_bytes: self.peers.tracker.disk_bytes.load(Ordering::Relaxed),
            entry_version: codec::FORMAT_VERSION,
            peer_version: PEER_VERSION,
            feature_level: self.peers.understands.load(Ordering::Relaxed),
            peer_addr: self.options.addresses.peer.clone(),
            client_addr: self.options.addresses.client.clone(),
            remembered: self.peers.tracker.remembered(to),
            keys: self.options.keys.held(),
            erased: self.peers.tracker.erased(),
            extension: Some(self.extension(to)),
            ..Hello::default()
        };
        hello.is_formed = self.records.read().globals().formed.is_some();
        let standing = self.standing.lock();
        if let Some(Rejoining { own, membership, .. }) = &standing.rejoining {
            (hello.vote, hello.last_log) = (own.vote, own.log);
            hello.membership.clone_from(membership);
        }
        if let Some(promise) = &standing.promise {
            hello.founders.clone_from(&promise.founders);
            hello.lineage_id = promise.lineage_id;
            hello.healing = promise.healing;
        }
        drop(standing);
        if let Some(running) = &*self.running.load() {
            fill(running, &mut hello);
        }
        self.peers.history.report(&mut hello);
        let own = hello.membership.membership().get_node(&from.node_id);
        let peer_addr = own.map_or(&hello.peer_addr, |own| &own.peer_addr);
        hello.admin_addr = without_wildcard(&self.options.admin, peer_addr).unwrap_or_default();
        (cluster_id, from, hello)
    }

    fn extension(&self, to: NodeId) -> Extension {
        let is_eligible = self.running.load().as_deref().is_some_and(preference::is_eligible);
        let is_receiver_retired = self.records.read().globals().retired.contains(&to);
        let tokens_digest = self.peers.static_tokens.lock().as_ref().map(|tokens| tokens.digest.clone());
        let measured = self.running.load().as_ref().and_then(|running| running.leadership.measured.now());
        let candidacy = self.peers.candidacy.lock();
        let (zone, priority) = (candidacy.placement.zone.clone(), candidacy.placement.priority());
        Extension {
            zone,
            priority,
            is_eligible,
            pinned: candidacy.pinned(),
            is_receiver_retired,
            tokens_digest,
            measured,
            accounted: self.peers.gate.accounted(),
        }
    }

    /// Logs an error, once, if a foreign cluster addresses this node as one of its members.
    fn note_claim(&self, envelope: &Envelope, hello: &Hello) {
        let (own, _) = self.ends();
        let is_claimed = envelope.cluster_id != own
            && ![own, envelope.cluster_id].contains(&ClusterId::default())
            && envelope.to.disk_id != DiskId::default()
            && !self.succeeds(hello);
        if is_claimed && self.standing.lock().claimed_by.replace(envelope.cluster_id) != Some(envelope.cluster_id) {
            tracing::error!(
                from = envelope.from.node_id,
                cluster_id = %envelope.cluster_id,
                %own,
                "a cluster lists this node as a member, but the data directory belongs to a different \
                     cluster; run `semel cluster replace` in that cluster, or correct this node's data \
                     directory or configuration"
            );
        }
    }

    /// Handles the status message in an incoming poll.
    pub(crate) fn heard(&self, envelope: &Envelope, hello: Hello) {
        self.note_claim(envelope, &hello);
        let Some(membership) = self.membership().filter(|_| envelope.cluster_id == self.ends().0) else { return };
        let sender = membership.membership().get_node(&envelope.from.node_id);
        let is_member = sender.is_some_and(|member| member.disk_id == envelope.from.disk_id);
        if is_member && self.peers.diverges(envelope.from, &hello) {
            return;
        }
        self.peers.tracker.told_of(&hello.membership);
        if is_member && !hello.moved.is_empty() {
            self.begin_moves(&membership, &hello.moved);
        }
        if is_member && self.running.load().is_some() {
            self.peers.book.understands(envelope.from.node_id, hello.peer_version);
            self.peers.tracker.told(envelope.from, &hello);
            self.learn_accounted(&hello);
            let one_way = self.peers.tracker.round_trip(envelope.from.node_id).unwrap_or_default() / 2;
            self.peers.tracker.note(self.options.clock.monotonic().saturating_sub(one_way), envelope, hello);
        }
    }

    fn learn_accounted(&self, member: &Hello) {
        let accounted = member.extension.as_ref().and_then(|extension| extension.accounted);
        if let Some(position) = accounted.or(planted!(GateOpensEarly).then_some(member.position)) {
            self.peers.gate.account(position);
        }
    }

    /// Polls all members concurrently, once.
    async fn round(&self) {
        let Some(running) = self.running.load_full() else { return };
        let records = Arc::clone(&self.records);
        let disk_bytes = blocking(move || records.disk_bytes().unwrap_or(0)).await;
        self.peers.tracker.disk_bytes.store(disk_bytes, Ordering::Relaxed);
        let members = running.members.all();
        self.peers.tracker.keep(|node| members.contains_key(&node));
        self.peers.history.retain(|end| members.get(&end.node_id).is_some_and(|member| member.disk_id == end.disk_id));
        let settling = Arc::clone(&running);
        // Spawned, because it waits for a quorum and must not delay the poll.
        spawn(async move {
            settling.changes.settle().await;
            settling.proposals.raise_feature_level().await;
        });
        let others = members.keys().filter(|node| **node != self.options.node_id);
        join_all(others.map(|node| self.ask(&running, *node))).await;
    }

    async fn ask(&self, running: &Running, node: NodeId) {
        let Some(client) = running.forward.client(node) else { return };
        let (_, _, hello) = self.hello(node);
        let answer = client.timed_hello(hello.encode()).await;
        let is_member = answer.as_ref().is_ok_and(|(envelope, ..)| {
            envelope.from == client.to && envelope.cluster_id == running.identity.cluster_id
        });
        self.peers.tracker.note_poll(node, is_member);
        match answer {
            Ok((envelope, body, round_trip)) => match Hello::decode(&body) {
                Ok(hello) if is_member && self.peers.diverges(client.to, &hello) => {}
                Ok(hello)
                    if envelope.cluster_id == running.identity.cluster_id && is_removed(running, node, &hello) =>
                {
                    tracing::warn!(by = node, "this node was removed from the cluster");
                    self.removed.send_replace(true);
                }
                Ok(hello) if is_member => {
                    self.peers.book.understands(node, hello.peer_version);
                    // Assume that the member read its clock halfway through the round trip.
                    let at = self.options.clock.monotonic().saturating_sub(round_trip / 2);
                    self.peers.tracker.note_answer(node, round_trip, hello.wall);
                    if hello.cluster_time != Time::default() {
                        running.leadership.hear(hello.cluster_time);
                        measured_by(&hello).into_iter().for_each(|measured| running.leadership.copy_measured(measured));
                    }
                    self.peers.tracker.told_of(&hello.membership);
                    self.peers.tracker.told(envelope.from, &hello);
                    self.learn_accounted(&hello);
                    self.peers.tracker.note(at, &envelope, hello);
                }
                Ok(hello) => {
                    // A node of another cluster can't serve as this member, whatever its state is there.
                    let is_elsewhere =
                        ![running.identity.cluster_id, ClusterId::default()].contains(&envelope.cluster_id);
                    let state = if is_elsewhere { NodeState::WaitingForReplace } else { hello.state };
                    if envelope.from.node_id == node {
                        self.peers.tracker.note_stranger(node, state);
                    }
                    tracing::debug!(node, "the node at a member's address has a different disk id or cluster id");
                }
                Err(error) => tracing::debug!(node, %error, "could not decode a member's status"),
            },
            Err(error) => tracing::debug!(node, %error, "a member can't be reached"),
        }
    }
}

/// A leader's measured time. A release before 0.7.0 has none, and has already followed its clocks.
fn measured_by(leader: &Hello) -> Option<Time> {
    let is_older = leader.feature_level < Feature::Overrides.level();
    let measured = leader.extension.as_ref().and_then(|extension| extension.measured);
    measured.or(is_older.then_some(leader.cluster_time))
}

/// Whether this member's status shows that this node was removed from the cluster.
fn is_removed(running: &Running, by: NodeId, hello: &Hello) -> bool {
    let metrics = running.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    is_left_out(&running.identity, &metrics.membership_config, metrics.vote, by, hello)
}

fn fill(running: &Running, hello: &mut Hello) {
    let metrics = running.raft.metrics();
    let metrics = metrics.borrow_watched();
    hello.lineage_id = running.identity.lineage_id;
    hello.vote = Some(metrics.vote);
    hello.last_log = running.log.durable_last();
    hello.applied = metrics.last_applied;
    hello.leader = metrics.current_leader;
    hello.membership = (*metrics.membership_config).clone();
    let room = running.room.figures();
    (hello.disk_free_bytes, hello.disk_is_full) = (room.free_bytes, room.is_full);
    let records = running.records.read();
    hello.records = records.globals().total.records;
    hello.position = records.globals().position;
    if running.leadership.role().leading.is_some() {
        hello.cluster_time = running.leadership.now();
    }
}

/// Whether the membership that `by` reports shows that this node was removed: it lacks the node, and is at least as new
/// as the node's own.
///
/// If this node's own membership doesn't list its disk yet, it is still catching up, and it believes only the current
/// leader. Other members may be lagging too.
fn is_left_out(identity: &Identity, own: &StoredMembership, vote: Vote, by: NodeId, hello: &Hello) -> bool {
    let told = &hello.membership;
    let is_newer = hello.state == NodeState::Active && own.log_id().is_some() && told.log_id() >= own.log_id();
    let was_in = own.membership().get_node(&identity.node_id).is_some_and(|member| member.disk_id == identity.disk_id);
    let leads = hello.leader == Some(by) && hello.vote >= Some(vote);
    is_newer && (was_in || leads) && told.membership().get_node(&identity.node_id).is_none() && !hello.denies_removal()
}

/// Background task that polls all members once a second, and on demand.
pub(crate) async fn rounds(shared: Weak<Shared>) {
    let mut awaited = None;
    loop {
        // Counted from the start, so that waiting for a silent member doesn't make the others look unreachable.
        let next = tokio::time::Instant::now() + Duration::from_millis(limits::HELLO_MS);
        {
            let Some(shared) = shared.upgrade() else { return };
            shared.round().await;
            let before = std::mem::replace(&mut awaited, shared.running.load().as_deref().and_then(awaited_voters));
            if let Some(reason) = awaited.as_ref().filter(|_| awaited != before) {
                tracing::warn!("{reason}");
            }
        }
        let Some(wanted) = shared.upgrade().map(|shared| Arc::clone(&shared.peers)) else { return };
        // Start the next round early if one is requested.
        let _ = tokio::time::timeout_at(next, wanted.tracker.wanted.notified()).await;
    }
}

/// Background task that periodically saves what the members have acknowledged, and the member list. It also stops the
/// node if the cluster's feature level is too high for it.
pub(crate) async fn marks(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(Duration::from_millis(limits::PEER_MARKS_MS)).await;
        let Some(shared) = shared.upgrade() else { return };
        if let Some(running) = &*shared.running.load() {
            running.write_marks(&shared.peers.tracker);
            shared.keep_known(running).await;
            let (level, understands) =
                (running.proposals.feature_level(), shared.peers.understands.load(Ordering::Relaxed));
            if level > understands {
                fatal::end(format!(
                    "the cluster is at feature level {level}, but this release supports only \
                         {understands}; upgrade this node"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use semel_core::id::LineageId;

    use super::*;
    use crate::base::types::{LeaderId, Member, Membership, log_id};

    /// A membership logged at `index`, from pairs of a node id and the byte that fills its disk id.
    fn membership(index: u64, nodes: &[(NodeId, u8)]) -> StoredMembership {
        let member = |disk| Member { disk_id: DiskId([disk; 16]), ..Member::default() };
        let ids: BTreeSet<NodeId> = nodes.iter().map(|(id, _)| *id).collect();
        let nodes: BTreeMap<NodeId, Member> = nodes.iter().map(|(id, disk)| (*id, member(*disk))).collect();
        StoredMembership::new(Some(log_id(1, 1, index)), Membership::new(vec![ids], nodes).unwrap())
    }

    #[test]
    fn a_lagging_member_cannot_convince_a_new_disk_that_it_was_removed() {
        let (lineage_id, cluster_id) = (LineageId([7; 16]), ClusterId([8; 16]));
        let identity = Identity { lineage_id, cluster_id, node_id: 3, disk_id: DiskId([33; 16]) };
        let vote = |term| Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true };
        let without = membership(5, &[(1, 1), (2, 2)]);
        let told = |leader, term| {
            let (state, membership) = (NodeState::Active, without.clone());
            Hello { state, membership, leader, vote: Some(vote(term)), ..Hello::default() }
        };
        let is_left_out = |own: &StoredMembership, by, hello: &Hello| is_left_out(&identity, own, vote(4), by, hello);
        // The node is replaying the log from the start, so its membership still lists its previous disk.
        let learnt = membership(1, &[(1, 1), (2, 2), (3, 3)]);
        assert!(!is_left_out(&learnt, 2, &told(Some(1), 4)));
        assert!(!is_left_out(&learnt, 2, &told(Some(2), 3)), "a former leader is not believed");
        assert!(is_left_out(&learnt, 1, &told(Some(1), 4)));
        // Once its own membership lists this disk, any member with a newer one is believed.
        assert!(is_left_out(&membership(4, &[(1, 1), (2, 2), (3, 33)]), 2, &told(Some(1), 4)));
        assert!(!is_left_out(&membership(6, &[(1, 1), (2, 2), (3, 33)]), 2, &told(Some(1), 4)));
    }
}
