//! Leadership transfer: on request, at shutdown, or when the leader's disk is full.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::WatchReceiver;
use semel_core::{id::NodeId, limits, refusal::Refusal};
use tokio::time::Instant;

use crate::{
    pipeline::{
        disk_guard::reports_full_disk,
        forward::Forward,
        propose::{unavailable, wrong_state},
    },
    running::members::Members,
};

#[derive(Clone)]
pub(crate) struct Handover {
    pub(super) forward: Arc<Forward>,
    pub(super) members: Arc<Members>,
}

impl Handover {
    /// Transfers leadership to `to`, and waits until it leads. Returns false if it was already the leader.
    pub(crate) async fn transfer(&self, to: NodeId, at_most: Duration) -> Result<bool, Refusal> {
        if !self.members.voters().contains(&to) {
            return Err(wrong_state("only a voter can become the leader"));
        }
        let until = Instant::now() + at_most;
        let mut roles = self.forward.leadership.roles();
        let mut elected_by = Instant::now();
        let led_before = self.forward.leadership.role().leader == Some(to);
        loop {
            let role = self.forward.leadership.role();
            if role.leader == Some(to) {
                return Ok(!led_before);
            }
            if role.leading.is_some() {
                self.wait_until_caught_up(to, until).await?;
                // Repeat the request periodically, because the member declines while its log is behind.
                let asked = self.forward.raft.trigger().transfer_leader(to).await;
                asked.map_err(|_| unavailable("the node is stopping"))?;
                // A round trip passes between this node's vote and the new leader's first message.
                elected_by = Instant::now() + self.forward.election_max;
            } else if role.leader.is_some() || Instant::now() >= elected_by {
                return Err(unavailable("this node is no longer the leader"));
            }
            let pause = Duration::from_millis(limits::TRANSFER_AGAIN_MS);
            let wait = until.saturating_duration_since(Instant::now()).min(pause);
            let taken = roles.wait_for(|role| role.leader == Some(to));
            match tokio::time::timeout(wait, taken).await {
                Ok(Ok(_)) => return Ok(true),
                Ok(Err(_)) => return Err(unavailable("the node is stopping")),
                Err(_) if Instant::now() >= until => {
                    return Err(unavailable("timed out waiting for the member to become the leader"));
                }
                Err(_) => {}
            }
        }
    }

    /// Waits until a member has the log as it is now, or this node no longer leads. A handover stops all commands, and
    /// one that the member declines costs an election, which restarts its catching up.
    async fn wait_until_caught_up(&self, node: NodeId, until: Instant) -> Result<(), Refusal> {
        let last = self.forward.raft.metrics().borrow_watched().last_log_index;
        let waiting = self.forward.raft.wait(Some(until.saturating_duration_since(Instant::now())));
        let caught_up = waiting.metrics(
            |metrics| {
                let matched = metrics.replication.as_ref().and_then(|all| all.get(&node));
                matched.is_none_or(|matched| matched.map(|id| id.index) >= last)
            },
            "the next leader to catch up",
        );
        caught_up
            .await
            .map(drop)
            .map_err(|_| unavailable("timed out waiting for the member to catch up with the leader"))
    }

    /// As [`Self::transfer`], but only to a member that responds: no commands are accepted during a handover.
    /// This is an operator's choice, so it overrides the preferred zones for a while.
    pub(crate) async fn transfer_if_live(&self, to: NodeId, at_most: Duration) -> Result<bool, Refusal> {
        let (tracker, asked) = (&self.forward.peers.tracker, Instant::now());
        tracker.wanted.notify_one();
        if self.members.voters().contains(&to) && !self.members.hears_majority_of(&[to].into(), asked).await {
            return Err(wrong_state("the member is not responding, so it cannot become the leader"));
        }
        if self.members.voters().contains(&to) {
            self.forward.peers.candidacy.lock().pin(to);
        }
        self.transfer(to, at_most).await
    }

    /// If this node is the leader, tries for a limited time to transfer leadership, so that clients don't wait for an
    /// election.
    pub(crate) async fn resign(&self) {
        if self.forward.leadership.role().leading.is_none() {
            return;
        }
        let Some(to) = self.choose_successor(true) else { return };
        if let Err(refusal) = self.transfer(to, Duration::from_millis(limits::RESIGN_MS)).await {
            tracing::info!(%refusal, to, "could not transfer leadership");
        }
    }

    /// Chooses the next leader: the reachable voter with the longest log, favouring those whose disks aren't full. A
    /// member in a preferred zone wins if it lacks only entries that may be in flight.
    fn choose_successor(&self, even_full: bool) -> Option<NodeId> {
        let metrics = self.forward.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = |node: &NodeId| metrics.replication.as_ref().and_then(|all| all.get(node).cloned().flatten());
        let tracker = &self.forward.peers.tracker;
        let voters = metrics.membership_config.membership().voter_ids();
        let within = self.forward.election_max.max(crate::transport::peer_tracker::REACHABLE_MIN);
        let others =
            voters.filter(|node| *node != self.forward.identity.node_id && tracker.is_reachable(*node, within));
        let in_flight = 2 * limits::PROPOSALS_IN_FLIGHT_MAX as u64;
        let priority = |node| {
            let is_close = matched(&node).map(|id| id.index + in_flight) >= metrics.last_log_index;
            tracker.current(node).filter(|_| is_close).map_or(0, |hello| hello.eligible_priority())
        };
        let ranked = others.map(|node| (!reports_full_disk(tracker, node), priority(node), matched(&node), node));
        ranked.filter(|(has_room, ..)| *has_room || even_full).max().map(|(.., node)| node)
    }

    /// Whether a member has this leader's whole log. Otherwise it would decline a transfer, and trying pauses commands.
    fn is_caught_up(&self, node: NodeId) -> bool {
        let metrics = self.forward.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&node).cloned().flatten());
        matched.map(|id| id.index) >= metrics.last_log_index
    }

    /// Transfers leadership to a member with free disk space and the whole log, if there is one. Returns whether it
    /// tried.
    pub(crate) async fn hand_over_on_full_disk(&self) -> bool {
        // It helps only if a majority has space. Otherwise the new leader would have to refuse writes too.
        let tracker = &self.forward.peers.tracker;
        let voters: Vec<NodeId> = self.forward.raft.voter_ids().collect();
        let is_roomy = |node: &&NodeId| **node != self.forward.identity.node_id && !reports_full_disk(tracker, **node);
        if voters.iter().filter(is_roomy).count() <= voters.len() / 2 {
            return false;
        }
        let Some(to) = self.choose_successor(false).filter(|to| self.is_caught_up(*to)) else { return false };
        match self.transfer(to, Duration::from_millis(limits::RESIGN_MS)).await {
            Ok(_) => tracing::warn!(to, "transferred leadership because this node's disk is full"),
            Err(refusal) => tracing::info!(%refusal, to, "could not transfer leadership"),
        }
        true
    }
}
