//! Rejoin check. A node that restarts from an old disk, such as a restored VM snapshot, could forget a vote or an
//! acknowledged entry. Raft assumes that this never happens: the node could vote twice in a term, or help to elect a
//! leader that lacks a committed claim, whose key would then run again.
//!
//! So before a restarted node takes part, it asks the members what they last saw it acknowledge. It continues once a
//! quorum, counting itself, has answered, and none of them has seen more than its disk holds.
//!
//! # Invariants
//!
//! - V1. The Raft core doesn't start until the check has passed, so the node can't vote or acknowledge anything.
//! - V2. If a member has recorded more than this disk holds, the disk has lost acknowledged writes. The node sets its
//!   data aside, and is rebuilt under a new disk id.
//! - V3. The wait has no timeout.
//!
//! A node that has truncated a damaged log tail needs more than a quorum: see [`truncated_tail`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use semel_core::{
    id::{ClusterId, DiskId, NodeId, Position},
    limits, planted,
};
use semel_records::{data::Command, rules::State};
use semel_runtime::{fatal, task::spawn};
use semel_storage::wal::Identity;
use tokio::time::Instant;

use crate::{
    base::{
        blocking::blocking,
        codec::{
            self,
            message::{Acknowledged, Endpoint, Founder, Hello, NodeState, Promise},
        },
        error::StartError,
        types::{LogId, Member, Payload, StoredMembership},
    },
    cluster::{shared::Shared, truncated_tail},
    running::{Running, start::Opened, tasks::damaged},
    storage::restore,
    transport::peer::link::LinkError,
};

/// Whom a restarted node waits for before it takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejoin {
    /// A majority of the voters, itself included.
    Quorum,
    /// Every voter.
    AllVoters,
}

/// The on-disk state of a node that has not passed the rejoin check yet.
#[derive(Clone, Debug)]
pub(crate) struct Rejoining {
    pub identity: Identity,
    /// The highest vote and log id that its disk holds or has held.
    pub own: Acknowledged,
    /// The last membership in its log.
    pub membership: StoredMembership,
    /// The members in its promise file, to ask if no log has a membership.
    pub named: Vec<Founder>,
    /// Whether recovery has cut off a tail that may have been acknowledged.
    pub has_cut: bool,
}

/// A peer's answer to the rejoin check.
#[derive(Clone, Debug)]
pub(crate) struct PeerReport {
    pub cluster_id: ClusterId,
    pub disk_id: DiskId,
    pub hello: Hello,
}

/// The result of the rejoin check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Too few members have answered.
    Wait,
    /// A quorum has answered, and recorded nothing that this disk lacks.
    Passed,
    /// This member has recorded an acknowledgement that this disk lacks.
    Regressed(NodeId),
    /// The cluster lists this node with another disk id.
    Replaced,
    /// The cluster has removed this node.
    Removed,
}

impl Rejoining {
    /// Whether the cluster has other members. A single node skips the check.
    pub(crate) fn has_others(&self) -> bool {
        let node_id = self.identity.node_id;
        let is_other = |node: NodeId| node != node_id;
        self.membership.membership().nodes().any(|(node, _)| is_other(*node))
            || self.has_no_membership() && self.named.iter().any(|member| is_other(member.node_id))
    }

    /// Whether the log has no membership, because it is empty or has lost its entries.
    pub(crate) fn has_no_membership(&self) -> bool {
        self.membership.log_id().is_none()
    }

    /// The newest membership that this node has, or that a node of the same cluster has reported.
    pub(super) fn newest<'a>(&'a self, said: &'a BTreeMap<NodeId, PeerReport>) -> &'a StoredMembership {
        let told = said.values().filter(|said| said.cluster_id == self.identity.cluster_id);
        let told = told.map(|said| &said.hello.membership);
        told.chain([&self.membership]).max_by_key(|membership| *membership.log_id()).unwrap_or(&self.membership)
    }

    /// Evaluates the peers' answers.
    pub(crate) fn judge(&self, said: &BTreeMap<NodeId, PeerReport>) -> Verdict {
        if planted!(OldDiskVotes) {
            return Verdict::Passed;
        }
        let Identity { node_id, disk_id, cluster_id, .. } = self.identity;
        let newest = self.newest(said);
        if newest.log_id().is_none() {
            return self.judge_by_promise(said);
        }
        let membership = newest.membership();
        let known = membership.get_node(&node_id).map(|own| own.disk_id);
        let is_known = known == Some(disk_id);
        let mut vouching = Vec::from_iter(is_known.then_some(node_id));
        for (node, said) in said {
            let is_member = membership.get_node(node).is_some_and(|member| member.disk_id == said.disk_id);
            let can_tell = match said.hello.state {
                NodeState::Active | NodeState::Rejoining => true,
                // After an interrupted restore, this node may be the only one with a log. The others then count,
                // although they have recorded nothing.
                NodeState::Promised => self.own.log.is_some_and(|log| restore::is_laid_out(&log)),
                _ => false,
            };
            if !is_member || !can_tell || said.cluster_id != cluster_id {
                continue;
            }
            match &said.hello.remembered {
                Some((disk, known))
                    if is_known && *disk == disk_id && (known.vote > self.own.vote || known.log > self.own.log) =>
                {
                    return Verdict::Regressed(*node);
                }
                _ => vouching.push(*node),
            }
        }
        let has_quorum = |set: &std::collections::BTreeSet<NodeId>| {
            set.iter().filter(|node| vouching.contains(node)).count() > set.len() / 2
        };
        // Even `Replaced` needs a quorum. A minority may not know of this disk yet, and if this node was still catching
        // up, its own log also lists the previous disk.
        if !membership.get_joint_config().iter().all(has_quorum) {
            return Verdict::Wait;
        }
        match known {
            Some(_) if is_known => Verdict::Passed,
            Some(_) => Verdict::Replaced,
            // Repeating the `add` or `replace` that broke off makes it a member again.
            None if vouching.iter().all(|node| said[node].hello.denies_removal()) => Verdict::Wait,
            None => Verdict::Removed,
        }
    }

    /// Evaluates the answers if no node has a membership, because the bootstrap never finished or all have lost it.
    /// Here a reserved node without a log counts, as one that has recorded nothing.
    fn judge_by_promise(&self, said: &BTreeMap<NodeId, PeerReport>) -> Verdict {
        let Identity { node_id, disk_id, cluster_id, .. } = self.identity;
        let mut vouching = 1;
        for member in self.named.iter().filter(|member| member.node_id != node_id) {
            let Some(said) = said.get(&member.node_id).filter(|said| said.cluster_id == cluster_id) else { continue };
            if !matches!(said.hello.state, NodeState::Promised | NodeState::Active | NodeState::Rejoining) {
                continue;
            }
            match &said.hello.remembered {
                Some((disk, known)) if *disk == disk_id && (known.vote > self.own.vote || known.log > self.own.log) => {
                    return Verdict::Regressed(member.node_id);
                }
                _ => vouching += 1,
            }
        }
        if vouching > self.named.len() / 2 { Verdict::Passed } else { Verdict::Wait }
    }
}

impl Opened {
    /// Reads this node's state from its disk for the rejoin check. Also returns the highest position that applying its
    /// log can reach.
    pub(crate) async fn rejoining(
        &self,
        identity: Identity,
        promise: Option<&Promise>,
        has_cut: bool,
    ) -> Result<(Rejoining, Position), StartError> {
        let mark = self.state.records.mark();
        let kept = |error| StartError::Kept(std::io::Error::other(error));
        let mut membership = match mark.membership.is_empty() {
            true => StoredMembership::default(),
            false => codec::decode_stored_membership(&mark.membership).map_err(kept)?,
        };
        let (mut position, mut unapplied) = (self.state.records.read().globals().position.0, 0);
        // The newest membership may be in an entry that isn't applied yet.
        let mut from = crate::storage::state_machine::applied(&mark).map_or(0, |id| id.index + 1);
        loop {
            let more =
                self.log.read(from..u64::MAX, limits::LOG_READ_BYTES_MAX).await.map_err(StartError::of_log_read)?;
            let Some(last) = more.last().map(|entry| entry.log_id.index) else { break };
            for entry in more {
                match entry.payload {
                    Payload::Membership(members) => membership = StoredMembership::new(Some(entry.log_id), members),
                    Payload::Normal(proposal) => {
                        let commands = proposal.take_entry().commands;
                        unapplied += 1 + commands.len() as u64;
                        for command in commands {
                            if let Some(restored) = command.admin_command().as_ref().and_then(Command::restored) {
                                position = position.max(restored.first_position.0);
                            }
                        }
                    }
                    Payload::Blank => {}
                }
            }
            from = last + 1;
        }
        // An installed snapshot may be ahead of the log, because the purge that follows it is written lazily.
        let (snapshots, applied) = (Arc::clone(&self.state.snapshots), crate::storage::state_machine::applied(&mark));
        let newest = blocking(move || snapshots.newest_presumed(applied.map(|id| id.index))).await?;
        let position = position.max(newest.as_ref().map_or(0, |file| file.meta.position)).saturating_add(unapplied);
        let newest = newest
            .map(|file| crate::storage::state_machine::core_meta(&file.meta))
            .transpose()
            .map_err(StartError::Kept)?;
        let reached = newest.and_then(|meta| meta.last_log_id).max(applied);
        let own = Acknowledged { vote: self.log.vote(), log: self.log.highest_held().max(reached) };
        let named = promise.filter(|promise| promise.cluster_id == identity.cluster_id).map(Promise::named);
        Ok((Rejoining { identity, own, membership, named: named.unwrap_or_default(), has_cut }, Position(position)))
    }
}

impl Shared {
    /// Polls the members until the check has a verdict, and acts on it. Returns early if the node stops.
    pub(crate) async fn run_rejoin_check(self: Arc<Self>, opened: Opened) {
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            () = self.wait_for_verdict(&opened) => {}
            // A dropped sender also counts as a stop.
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
        let verdict = self.verdict.lock().take();
        let Some((verdict, rejoining)) = verdict else {
            return close(opened).await;
        };
        let _alone = self.forming.lock().await;
        // `semel cluster replace` may have moved the log aside meanwhile.
        if self.standing.lock().rejoining.is_none() {
            return close(opened).await;
        }
        match verdict {
            Verdict::Passed => self.take_part_again(rejoining, opened).await,
            Verdict::Regressed(by) => {
                tracing::error!(by, "this node is missing log entries that it had acknowledged to another member");
                close(opened).await;
                self.set_aside(rejoining.identity, &rejoining.membership).await;
            }
            Verdict::Replaced => {
                tracing::error!("the cluster expects a different disk for this node; run `semel cluster replace`");
                close(opened).await;
                let mut standing = self.standing.lock();
                standing.is_waiting = true;
                standing.rejoining = None;
            }
            Verdict::Removed => {
                tracing::warn!("this node was removed from the cluster");
                close(opened).await;
                self.removed.send_replace(true);
            }
            Verdict::Wait => {}
        }
    }

    /// Starts the Raft core after the check has passed. The core reads the log as it starts, and if that reveals
    /// damage, the node is rebuilt instead.
    async fn take_part_again(self: &Arc<Self>, rejoining: Rejoining, opened: Opened) {
        let wal = opened.wal.clone();
        let error = match Running::begin(&self.options, rejoining.identity, opened, &self.peers).await {
            Ok(running) => {
                self.running.store(Some(Arc::new(running)));
                self.standing.lock().rejoining = None;
                if rejoining.has_cut {
                    self.tasks.lock().push(spawn(truncated_tail::catch_up(Arc::downgrade(self), rejoining)));
                }
                return;
            }
            Err(error) => error,
        };
        match damaged(&wal).await {
            Some(damage) if rejoining.has_others() => {
                tracing::error!(%damage, "this node's log is damaged");
                wal.closed().await;
                self.set_aside(rejoining.identity, &rejoining.membership).await;
            }
            _ => fatal::end(format!("this node cannot join the cluster: {error}")),
        }
    }

    async fn wait_for_verdict(&self, opened: &Opened) {
        let mut said = BTreeMap::new();
        let mut say = Instant::now() + Duration::from_millis(limits::HELLO_FRESH_MS);
        let mut unapplied_commit = self.peers.history.last();
        // An election from before the restart is over by then, because a candidate waits no longer for a vote.
        let old_elections_end = Instant::now() + self.options.times.election_max;
        loop {
            let old_elections_are_over = Instant::now() >= old_elections_end;
            let Some(rejoining) = self.standing.lock().rejoining.clone() else { return };
            self.ask_all(&rejoining, &mut said).await;
            let is_ours = |said: &PeerReport| said.cluster_id == rejoining.identity.cluster_id;
            let voters: Vec<_> = rejoining.newest(&said).membership().voter_ids().collect();
            let is_missing = |node: &&NodeId| **node != self.options.node_id && !said.get(node).is_some_and(is_ours);
            let missing: Vec<_> = voters.iter().filter(is_missing).collect();
            // Ignore members whose log has diverged. They can neither confirm nor reject this one.
            said.retain(|&node_id, said| {
                !is_ours(said) || !self.peers.diverges(Endpoint { node_id, disk_id: said.disk_id }, &said.hello)
            });
            let mut verdict = rejoining.judge(&said);
            if verdict == Verdict::Passed && self.rejoin == Rejoin::AllVoters {
                if missing.is_empty() {
                    self.peers.prefer_log(voters.iter().filter_map(|node| said.get(node)?.hello.last_log).max());
                } else {
                    verdict = Verdict::Wait;
                }
            }
            let mut awaited = Vec::new();
            match rejoining.has_cut.then(|| truncated_tail::bound(&rejoining, &said, old_elections_are_over)) {
                Some(Ok(bound)) if verdict == Verdict::Passed => {
                    if truncated_tail::adopt_vote(opened.log.clone(), bound.vote).await.is_err() {
                        // The log has already ended the process, or was closed.
                        return;
                    }
                    self.peers.require_log(bound.log);
                }
                Some(Err(missing)) if matches!(verdict, Verdict::Passed | Verdict::Wait) => {
                    (verdict, awaited) = (Verdict::Wait, missing);
                }
                _ => {}
            }
            self.standing.lock().awaited.clone_from(&awaited);
            if verdict != Verdict::Wait {
                *self.verdict.lock() = Some((verdict, rejoining));
                return;
            }
            // If the members have moved, only `set-address` can end this wait. Its token may be in entries that the
            // store has not flushed, so apply those.
            if let Some(committed) = unapplied_commit.take() {
                self.apply_while_waiting(opened, committed).await;
            }
            if Instant::now() >= say {
                say = Instant::now() + Duration::from_millis(limits::VOUCH_SAY_MS);
                let last = opened.log.last().map_or(0, |id| id.index);
                let whom = match self.rejoin {
                    Rejoin::Quorum => "a quorum",
                    Rejoin::AllVoters => "all voters (raft.wait_for_all_members)",
                };
                if awaited.is_empty() {
                    tracing::warn!(last, ?missing, "restarted; waiting for {whom} to confirm this node's log");
                } else {
                    tracing::warn!(last, "{}", truncated_tail::waiting_for(&awaited));
                }
            }
            tokio::time::sleep(Duration::from_millis(limits::VOUCH_MS)).await;
        }
    }

    async fn apply_while_waiting(&self, opened: &Opened, committed: LogId) {
        // `semel cluster replace` empties the store under this lock.
        let _alone = self.forming.lock().await;
        let is_waiting = self.standing.lock().rejoining.is_some();
        if is_waiting && let Err(error) = opened.state.apply_committed(committed).await {
            tracing::warn!(%error, "could not apply the log; this node may not know the newest tokens");
        }
    }

    pub(super) async fn ask_all(&self, rejoining: &Rejoining, said: &mut BTreeMap<NodeId, PeerReport>) {
        let newest = rejoining.newest(said);
        let members: Vec<_> = match newest.log_id() {
            Some(_) => newest.membership().nodes().map(|(id, m)| (*id, m.clone())).collect(),
            None => rejoining.named.iter().map(named_member).collect(),
        };
        *said = self.ask_members(rejoining.identity, members).await;
    }

    /// Polls these members concurrently, and returns the answers that arrive.
    async fn ask_members(&self, identity: Identity, members: Vec<(NodeId, Member)>) -> BTreeMap<NodeId, PeerReport> {
        let Identity { node_id, disk_id, cluster_id, .. } = identity;
        let others = members.into_iter().filter(|(node, _)| *node != node_id);
        let asked = others.map(async |(node, member)| {
            let to = Endpoint { node_id: node, disk_id: member.disk_id };
            let client = self.peers.book.member(cluster_id, Endpoint { node_id, disk_id }, to, &member.peer_addr);
            let (_, _, hello) = self.hello(node);
            let (envelope, body) = retry_if_broken(|| client.hello(hello.encode())).await?;
            let hello = Hello::decode(&body).ok()?;
            (envelope.from.node_id == node).then_some((
                node,
                PeerReport { cluster_id: envelope.cluster_id, disk_id: envelope.from.disk_id, hello },
            ))
        });
        // Only this round's answers count. A member that answered earlier may since have restarted with less data.
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Checks that this node may create a log under its promise. If a member has recorded an acknowledgement from the
    /// promise's disk id, the node had a log before and has lost it.
    ///
    /// # Errors
    /// `Some` member that has such a record, or `None` if too few have answered.
    pub(crate) async fn may_begin(&self, promise: &Promise) -> Result<(), Option<NodeId>> {
        let identity = promise.identity();
        let rejoining = Rejoining {
            identity,
            own: Acknowledged::default(),
            membership: StoredMembership::default(),
            named: promise.named(),
            has_cut: false,
        };
        let said = self.ask_members(identity, rejoining.named.iter().map(named_member).collect()).await;
        match rejoining.judge_by_promise(&said) {
            Verdict::Regressed(by) => Err(Some(by)),
            Verdict::Wait => Err(None),
            _ => Ok(()),
        }
    }
}

/// Retries immediately if the connection broke, since the member is probably up. It may be the only one that knows what
/// this disk has lost, and without it, members that were offline at the time would let the check pass. A member that is
/// down or silent is not retried.
async fn retry_if_broken<T, F: Future<Output = Result<T, LinkError>>>(ask: impl Fn() -> F) -> Option<T> {
    let until = Instant::now() + Duration::from_millis(limits::PEER_ANSWER_MS);
    for _ in 0..limits::VOUCH_TRIES_MAX {
        match ask().await {
            Ok(answer) => return Some(answer),
            Err(LinkError::Broken { .. } | LinkError::Unsent { .. }) if Instant::now() < until => {}
            Err(_) => break,
        }
    }
    None
}

/// Converts a listed node to a member with an unknown disk id.
fn named_member(named: &Founder) -> (NodeId, Member) {
    let (peer_addr, client_addr) = (named.peer_addr.clone(), named.client_addr.clone());
    (named.node_id, Member { peer_addr, client_addr, disk_id: DiskId::default() })
}

async fn close(opened: Opened) {
    let wal = opened.wal.clone();
    drop(opened);
    wal.closed().await;
}

#[cfg(test)]
mod tests;
