//! Membership changes, as the leader executes them. Each consists of idempotent steps, so an interrupted change can be
//! repeated.
//!
//! The id of a removed node is never reused. It is recorded in the replicated state (`Globals::retired`) before the
//! membership changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::{
    ChangeMembers,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, RaftError},
};
use parking_lot::Mutex;
use semel_core::{
    id::{DiskId, NodeId},
    json::{Json, Number},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Command, Deed, NodeRetired},
    rules::State,
};
use semel_runtime::settings::Addresses;
use tokio::time::{Instant, sleep};

use crate::{
    base::{
        codec::message::{AskPromise, Change, Endpoint, NodeState, PromiseAnswer},
        error::FormError,
        types::{Member, Types},
    },
    pipeline::{
        forward::Forward,
        propose::{unavailable, unknown, wrong_state},
    },
    running::{
        handover::Handover,
        members::{Members, known},
        proposals::Proposals,
    },
    transport::peer_tracker::REACHABLE_MIN,
};

/// Makes membership changes on the leader.
pub(crate) struct Changes {
    /// Serializes membership changes.
    pub changing: tokio::sync::Mutex<()>,
    /// The new disk id of each replacement whose caller has not been told of its success. A retry then resumes it.
    replaced: Mutex<BTreeMap<NodeId, DiskId>>,
    forward: Arc<Forward>,
    members: Arc<Members>,
    proposals: Arc<Proposals>,
    handover: Handover,
}

impl Changes {
    pub(super) fn new(proposals: Arc<Proposals>, handover: Handover) -> Self {
        let Handover { forward, members } = handover.clone();
        Self { changing: Default::default(), replaced: Mutex::default(), forward, members, proposals, handover }
    }

    /// Logs the first membership.
    pub(crate) async fn initialize(&self, members: BTreeMap<NodeId, Member>) -> Result<(), FormError> {
        let logged = self.forward.raft.initialize(members).await;
        logged.map_err(|error| FormError::Membership { reason: error.to_string() })
    }

    /// Whether the log has a membership, written by this node or received from another.
    pub(crate) async fn is_initialized(&self) -> Result<bool, FormError> {
        let known = self.forward.raft.is_initialized().await;
        known.map_err(|error| FormError::Membership { reason: error.to_string() })
    }

    /// Executes a change on this node, which must be the leader, and records it in the audit log. A change that has no
    /// effect is not recorded.
    pub(crate) async fn change_here(&self, change: Change, actor: &str, at_most: Duration) -> Result<(), Refusal> {
        let until = Instant::now() + at_most;
        let (deed, detail) = noted(&change);
        let is_changed = if let Change::Transfer { node_id } = change {
            tokio::select! {
            biased;
            () = self.members.succeeded_while_stalled(node_id) => true,
            transferred = self.handover.transfer_if_live(node_id, at_most) => transferred?,
            }
        } else {
            self.proposals.check_divergence(&[])?;
            if matches!(change, Change::Add { .. } | Change::Replace { .. }) {
                let active = self.forward.peers.gate.check_active(self.forward.identity.cluster_id);
                active.map_err(|refusal| wrong_state(refusal.detail.to_string()))?;
            }
            if let Change::Replace { node_id, addresses, .. } = &change {
                self.join_replacement(*node_id, addresses.as_ref())?;
            }
            // One change at a time, because each starts from the membership that the previous one left.
            let alone = tokio::time::timeout_at(until, self.changing.lock()).await;
            let _alone = alone.map_err(|_| unavailable("another membership change is in progress; retry later"))?;
            // Otherwise a repeat would report success for a change that a new leader can still undo.
            if !self.members.is_committed() {
                return Err(unavailable("the last membership change is not committed yet; retry later"));
            }
            match change {
                Change::Add { node_id, addresses } => self.add_here(node_id, addresses).await?,
                Change::Promote { node_id } => self.promote(node_id, until).await?,
                Change::Remove { node_id, force } => self.remove(node_id, force, until).await?,
                Change::Replace { node_id, addresses, force } => {
                    self.replace_here(node_id, addresses, force, until).await?
                }
                Change::Heal { node_id, old, new, addresses } => {
                    self.heal(node_id, Some(old), new, addresses, until).await?
                }
                Change::Transfer { .. } => false,
            }
        };
        if is_changed && let Err(refusal) = self.proposals.note(deed, actor, &detail).await {
            tracing::error!(deed = deed.as_str(), actor, %refusal, "could not record the operation in the audit log");
        }
        Ok(())
    }

    /// Asks a node for a promise to join this cluster, and returns its new disk id. The node gives up its data only if
    /// it has the disk id in `to`, which was judged to be lost.
    ///
    /// A voter's replacement is also sent the members. It keeps asking them until it is a voter, because this leader
    /// may fail before it has finished.
    async fn promised(&self, to: Endpoint, addresses: &Addresses, joins: Joins) -> Result<DiskId, Refusal> {
        // This change may have waited a long time, and a new leader may have completed it meanwhile.
        if self.forward.leadership.role().leading.is_none() {
            return Err(unavailable("this node is no longer the leader"));
        }
        let (identity, node_id) = (self.forward.identity, to.node_id);
        let from = Endpoint { node_id: identity.node_id, disk_id: identity.disk_id };
        let unknown = Endpoint { node_id, ..Endpoint::default() };
        let mut client = self.forward.peers.book.member(identity.cluster_id, from, unknown, &addresses.peer);
        client.to = to;
        let (lineage_id, cluster_id) = (identity.lineage_id, identity.cluster_id);
        let founders = if joins == Joins::ForVoter { known(&self.members.stored()) } else { Vec::new() };
        let ask = AskPromise::Grant { lineage_id, cluster_id, founders, replaces: joins != Joins::AsNew };
        let answered = client.promise(ask.encode(), Duration::from_millis(limits::PEER_PROMISE_MS)).await;
        let answered = answered.map_err(|error| {
            let detail = format!("could not ask node {node_id} to join: {error}");
            Refusal::new(Code::Unavailable, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS)
        })?;
        match PromiseAnswer::decode(&answered) {
            Ok(PromiseAnswer::Granted { disk_id, .. }) => Ok(disk_id),
            Ok(PromiseAnswer::Refused { reason }) => Err(wrong_state(reason)),
            Err(error) => Err(wrong_state(format!("could not decode the response of node {node_id}: {error}"))),
        }
    }

    async fn add_here(&self, node_id: NodeId, addresses: Addresses) -> Result<bool, Refusal> {
        if let Some(member) = self.members.get(node_id) {
            let is_same = member.peer_addr == addresses.peer && member.client_addr == addresses.client;
            return if is_same {
                Ok(false)
            } else {
                Err(wrong_state("a member with this id already exists at different addresses"))
            };
        }
        if self.is_retired(node_id) {
            return Err(wrong_state("this id belonged to a removed node and cannot be reused; choose a new one"));
        }
        if self.members.all().len() >= limits::MEMBERS_MAX {
            return Err(wrong_state("the cluster has reached its member limit"));
        }
        let disk_id = self.promised(Endpoint { node_id, ..Endpoint::default() }, &addresses, Joins::AsNew).await?;
        self.add_learner(node_id, disk_id, addresses).await?;
        // Wait for its first report, so that the next status request includes it.
        self.listen_for(node_id, disk_id).await;
        Ok(true)
    }

    /// Makes a repeated request wait for the replacement that is under way, also if an earlier leader began it or the
    /// node is restarting. Starting over would discard what the node has received.
    fn join_replacement(&self, node_id: NodeId, addresses: Option<&Addresses>) -> Result<(), Refusal> {
        let tracker = &self.forward.peers.tracker;
        let (Some(member), Some(heard)) = (self.members.get(node_id), tracker.heard(node_id)) else { return Ok(()) };
        let is_under_way = heard.disk_id == member.disk_id
            && heard.hello.healing == Some(DiskId::default())
            && heard.hello.state != NodeState::WaitingForReplace
            && !self.members.voters().contains(&node_id)
            && addresses.is_none_or(|new| new.peer == member.peer_addr && new.client == member.client_addr);
        if !is_under_way {
            return Ok(());
        }
        if tracker.is_reachable(node_id, REACHABLE_MIN) {
            self.replaced.lock().insert(node_id, member.disk_id);
        } else if tracker.stranger(node_id).is_none() {
            return Err(unavailable("the learner is not responding"));
        }
        Ok(())
    }

    async fn replace_here(
        &self,
        node_id: NodeId,
        addresses: Option<Addresses>,
        force: bool,
        until: Instant,
    ) -> Result<bool, Refusal> {
        let member = self.members.get(node_id);
        if self.is_retired(node_id) {
            return Err(wrong_state("this id belonged to a removed node and cannot be reused; choose a new one"));
        }
        if node_id == self.forward.identity.node_id {
            return Err(wrong_state("this node is the leader, so its disk does not need replacing"));
        }
        let known = member
            .as_ref()
            .map(|member| Addresses { peer: member.peer_addr.clone(), client: member.client_addr.clone() });
        let Some(addresses) = addresses.or(known) else {
            return Err(wrong_state("no member has this id; add it, or give its addresses"));
        };
        if let Some(member) = member.as_ref().filter(|_| !force) {
            self.listen_for(node_id, member.disk_id).await;
        }
        let seen = self
            .forward
            .peers
            .tracker
            .heard(node_id)
            .filter(|heard| Some(heard.disk_id) == member.as_ref().map(|member| member.disk_id))
            // A node that reports that it is waiting to be replaced doesn't block the replacement.
            .filter(|heard| heard.hello.state != NodeState::WaitingForReplace);
        let age = seen.and_then(|_| self.forward.peers.tracker.age(node_id));
        let is_lately = age.is_some_and(|age| age < Duration::from_millis(limits::REPLACE_SEEN_MS));
        if is_lately
            && let Some(member) = &member
            && self.replaced.lock().get(&node_id) == Some(&member.disk_id)
        {
            // This is a retry of a replacement that has begun, and may have finished.
            let present = member.disk_id;
            let changed = self.heal(node_id, None, present, addresses, until).await;
            return self.is_told(node_id, changed);
        }
        if is_lately && !force {
            return Err(wrong_state(
                "the node's current disk was seen within the last 10 s; if it is lost, retry later or \
                     force the replacement",
            ));
        }
        // If the node is no member, an earlier attempt has already removed its old disk. If it is a learner that was
        // replacing a voter when its new disk failed too, its status says so.
        let was_to_vote = self
            .forward
            .peers
            .tracker
            .heard(node_id)
            .is_some_and(|heard| heard.hello.healing == Some(DiskId::default()));
        let votes = member.is_none() || was_to_vote || self.members.voters().contains(&node_id);
        let joins = if votes { Joins::ForVoter } else { Joins::ForLearner };
        let old = member.map(|member| member.disk_id);
        let new = self.promised(Endpoint { node_id, disk_id: old.unwrap_or_default() }, &addresses, joins).await?;
        self.replaced.lock().insert(node_id, new);
        let changed = self.heal(node_id, old, new, addresses, until).await;
        let changed = match changed {
            Ok(_) if votes => self.promote(node_id, until).await.map(|_| true),
            changed => changed,
        };
        self.is_told(node_id, changed)
    }

    /// Waits for a report from this disk, for as long as a reachable node may take to send one. Silence so far doesn't
    /// show that the disk is lost: this node may just have restarted or reconnected, or the disk may just have joined.
    async fn listen_for(&self, node_id: NodeId, disk_id: DiskId) {
        let (tracker, until) = (&self.forward.peers.tracker, Instant::now() + REACHABLE_MIN);
        let is_heard = || {
            tracker.is_reachable(node_id, REACHABLE_MIN)
                && tracker.heard(node_id).is_some_and(|heard| heard.disk_id == disk_id)
        };
        tracker.wanted.notify_one();
        while !is_heard() && Instant::now() < until {
            sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await;
        }
    }

    fn is_retired(&self, node_id: NodeId) -> bool {
        self.proposals.records.read().globals().retired.contains(&node_id)
    }

    pub(crate) async fn change_members(&self, change: ChangeMembers<NodeId, Member>) -> Result<(), Refusal> {
        self.forward.raft.change_membership(change, false).await.map(|_| ()).map_err(|error| refused(&error))
    }

    pub(crate) async fn add_learner(
        &self,
        node_id: NodeId,
        disk_id: DiskId,
        addresses: Addresses,
    ) -> Result<(), Refusal> {
        let Addresses { peer: peer_addr, client: client_addr } = addresses;
        let member = Member { peer_addr, client_addr, disk_id };
        self.change_members(ChangeMembers::AddNodes(BTreeMap::from([(node_id, member)]))).await
    }

    pub(crate) async fn promote(&self, node_id: NodeId, until: Instant) -> Result<bool, Refusal> {
        if self.members.voters().contains(&node_id) {
            return Ok(false);
        }
        if self.members.get(node_id).is_none() {
            return Err(wrong_state("no member has this id: add it first"));
        }
        let mut metrics = self.forward.raft.metrics();
        let (began, patience) = (Instant::now(), Duration::from_millis(limits::REPLACE_SEEN_MS));
        loop {
            // A learner reports its feature level within a second. Don't promote it before that.
            let told = self.forward.peers.tracker.heard(node_id).map(|heard| heard.hello.feature_level);
            if told.is_some_and(|level| level < self.proposals.feature_level()) {
                return Err(wrong_state("the node's release is too old for this cluster; upgrade it first"));
            }
            {
                let metrics = metrics.borrow_watched();
                let Some(replication) = metrics.replication.as_ref() else {
                    return Err(unavailable("this node is no longer the leader"));
                };
                let matched = replication.get(&node_id).cloned().flatten().map_or(0, |id| id.index + 1);
                let next = metrics.last_log_index.map_or(0, |index| index + 1);
                if told.is_some() && matched > 0 && next.saturating_sub(matched) <= limits::PROMOTE_LAG_MAX {
                    break;
                }
            }
            // Give up on a learner that is down or has another disk, because it blocks all other changes. It asks again
            // when it is back.
            if began.elapsed() > patience && !self.forward.peers.tracker.is_reachable(node_id, patience) {
                return Err(unavailable("the learner is not responding"));
            }
            let look = until.min(Instant::now() + Duration::from_millis(limits::HELLO_MS));
            match tokio::time::timeout_at(look, metrics.changed()).await {
                Ok(changed) => changed.map_err(|_| unavailable("the node is stopping"))?,
                Err(_) if Instant::now() >= until => {
                    return Err(unavailable("the learner is still too far behind to vote"));
                }
                Err(_) => {}
            }
        }
        self.change_members(ChangeMembers::AddVoterIds(BTreeSet::from([node_id]))).await?;
        Ok(true)
    }

    async fn remove(&self, node_id: NodeId, force: bool, until: Instant) -> Result<bool, Refusal> {
        if self.members.get(node_id).is_none() {
            return match self.is_retired(node_id) {
                true => Ok(false),
                false => Err(wrong_state("no member has this id")),
            };
        }
        let mut left = self.members.voters();
        left.remove(&node_id);
        if left.is_empty() {
            return Err(wrong_state("the last voter can't be removed"));
        }
        let asked = Instant::now();
        if !force && !self.members.hears_majority_of(&left, asked).await {
            return Err(wrong_state("the remaining reachable voters would not form a majority"));
        }
        if node_id == self.forward.identity.node_id {
            let (tracker, within) = (&self.forward.peers.tracker, self.members.hello_patience());
            let to = left.iter().copied().find(|node| tracker.is_reachable(*node, within));
            let to = to.ok_or_else(|| wrong_state("no other voter is reachable to take over as leader"))?;
            self.handover.transfer(to, until.saturating_duration_since(Instant::now())).await?;
            return Err(unavailable("leadership moved to another node, which continues the change"));
        }
        let retired =
            self.proposals.queue.push(vec![Arc::new(Logged::from(Command::NodeRetired(&NodeRetired { node_id })))])?;
        for ticket in retired {
            ticket.answer(until.saturating_duration_since(Instant::now())).await?.answer?;
        }
        self.leave(node_id).await?;
        Ok(true)
    }

    /// Completes a membership change that an earlier leader left in joint consensus. Until then, every commit needs a
    /// majority of both voter sets.
    pub(crate) async fn settle(&self) {
        let is_joint = self.members.stored().membership().get_joint_config().len() > 1;
        if self.forward.leadership.role().leading.is_none() || !is_joint {
            return;
        }
        let Ok(_alone) = self.changing.try_lock() else { return };
        if let Err(refusal) = self.change_members(ChangeMembers::AddVoterIds(BTreeSet::new())).await {
            tracing::info!(%refusal, "the previous membership change has not finished; retry later");
        }
    }

    /// Removes a node from the membership.
    pub(crate) async fn leave(&self, node_id: NodeId) -> Result<(), Refusal> {
        let leaving = BTreeSet::from([node_id]);
        if self.members.voters().contains(&node_id) {
            self.change_members(ChangeMembers::RemoveVoters(leaving)).await
        } else {
            self.change_members(ChangeMembers::RemoveNodes(leaving)).await
        }
    }

    /// Replaces a node's disk: removes the old one, adds the new one as a learner, and promotes it once it has caught
    /// up. If the node is no member, an earlier attempt has already done the first step.
    async fn heal(
        &self,
        node_id: NodeId,
        old: Option<DiskId>,
        new: DiskId,
        addresses: Addresses,
        until: Instant,
    ) -> Result<bool, Refusal> {
        let member = self.members.get(node_id);
        // If the new disk is already a member, an earlier attempt was interrupted before promoting it.
        let is_resumed = member.as_ref().is_none_or(|member| member.disk_id == new);
        let votes = is_resumed || self.members.voters().contains(&node_id);
        match member {
            Some(member) if member.disk_id == new => {}
            Some(member) if Some(member.disk_id) != old => {
                return Err(wrong_state("the member's disk id does not match the disk being replaced"));
            }
            Some(_) => {
                self.leave(node_id).await?;
                self.add_learner(node_id, new, addresses).await?;
            }
            None if self.is_retired(node_id) => {
                return Err(wrong_state("this id belonged to a removed node and cannot be reused; choose a new one"));
            }
            None => self.add_learner(node_id, new, addresses).await?,
        }
        if votes { self.promote(node_id, until).await } else { Ok(true) }
    }

    /// Forgets a replacement once its caller is told of success, so that a later request starts a new one.
    fn is_told(&self, node_id: NodeId, changed: Result<bool, Refusal>) -> Result<bool, Refusal> {
        if changed.is_ok() {
            self.replaced.lock().remove(&node_id);
        }
        changed
    }
}

/// The role in which a node joins the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joins {
    /// As a new member.
    AsNew,
    /// In place of a learner's disk.
    ForLearner,
    /// In place of a voter's disk.
    ForVoter,
}

/// The audit log entry for a change.
fn noted(change: &Change) -> (Deed, Json) {
    let number = |value: NodeId| Json::Number(Number::parse(&value.to_string()).expect("an integer is a JSON number"));
    let (deed, node_id, addresses) = match change {
        Change::Add { node_id, addresses } => (Deed::MemberAdded, node_id, Some(addresses)),
        Change::Promote { node_id } => (Deed::MemberPromoted, node_id, None),
        Change::Remove { node_id, .. } => (Deed::MemberRemoved, node_id, None),
        Change::Replace { node_id, addresses, .. } => (Deed::MemberReplaced, node_id, addresses.as_ref()),
        Change::Heal { node_id, addresses, .. } => (Deed::MemberReplaced, node_id, Some(addresses)),
        Change::Transfer { node_id } => (Deed::LeaderTransferred, node_id, None),
    };
    let mut members = vec![("node_id", number(*node_id))];
    if let Some(Addresses { peer, client }) = addresses {
        members.extend([("peer", Json::String(peer.clone())), ("client", Json::String(client.clone()))]);
    }
    (deed, Json::object(members))
}

/// Converts openraft's error for a failed membership change.
fn refused(error: &RaftError<Types, ClientWriteError<Types>>) -> Refusal {
    tracing::warn!(%error, "the membership could not be changed");
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => unavailable("this node is no longer the leader"),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(_)) => {
            unavailable("a membership change is in progress or not possible yet; retry later")
        }
        _ => unknown("the result of the membership change is unknown; check `semel cluster status`"),
    }
}
