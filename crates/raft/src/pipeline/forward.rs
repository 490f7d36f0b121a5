//! Request forwarding: a follower sends commands, read barriers and membership changes to the leader.
//!
//! # Invariants
//!
//! - F1. A command that the leader may have received is never sent again, because it could be applied twice. Its caller
//!   gets `result_unknown`. Only a command that was not sent, or that a non-leader rejected, is retried with the next
//!   leader.
//! - F2. A request is forwarded at most one hop. A node that receives one and is not the leader says so.
//! - F3. A read barrier passes only after this node has applied the entries up to the leader's read index. A command's
//!   result waits for the local apply too, but only until the command's timeout. It is then returned anyway, because
//!   the command is committed. So a caller that needs to see its command in the local state must compare the applied
//!   position with the result's, or pass a barrier.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::{Instant as _, async_runtime::WatchReceiver};
use semel_core::{
    id::NodeId,
    limits,
    refusal::{Code, Obstacle, Refusal},
};
use semel_records::codec::wire::Answers;
use semel_storage::wal::Identity;
use tokio::time::Instant;

use crate::{
    base::{
        codec::message::{Endpoint, LeaderRequest, LeaderResponse, Reached, encode_propose},
        types::Member,
    },
    pipeline::{
        leadership::{Lead, Leadership},
        propose::{unavailable, unknown},
    },
    storage::state_machine::Raft,
    transport::{
        peer::{link::LinkError, member::MemberClient},
        peer_tracker::Peers,
    },
};

/// The client for forwarding requests to the current leader.
pub(crate) struct Forward {
    pub raft: Raft,
    pub leadership: Arc<Leadership>,
    pub peers: Arc<Peers>,
    pub identity: Identity,
    pub election_max: Duration,
}

fn pause() -> Duration {
    Duration::from_millis(limits::FORWARD_PAUSE_MS)
}

pub(crate) fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

impl Forward {
    /// Looks up a node in the latest membership.
    pub(crate) fn member(&self, node: NodeId) -> Option<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node).cloned()
    }

    /// A client for this member.
    pub(crate) fn client(&self, node: NodeId) -> Option<MemberClient> {
        let member = self.member(node)?;
        let from = Endpoint { node_id: self.identity.node_id, disk_id: self.identity.disk_id };
        let to = Endpoint { node_id: node, disk_id: member.disk_id };
        Some(self.peers.book.member(self.identity.cluster_id, from, to, &member.peer_addr))
    }

    /// Whether a quorum has recently acknowledged this leader. A leader without a quorum refuses requests.
    pub(crate) fn has_quorum(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let own = self.identity.node_id;
        // Every command calls this, so avoid allocating.
        if metrics.membership_config.membership().get_joint_config().iter().all(|set| set.iter().eq([&own])) {
            return true;
        }
        let is_lately = |age| age <= self.election_max;
        // A recent election also shows a quorum.
        metrics.last_quorum_acked.is_some_and(|at| is_lately(at.elapsed()))
            || self.leadership.led_for().is_some_and(is_lately)
    }

    /// How long this node takes to hear from a majority of the voters. None unless a majority answers its polls.
    pub(crate) fn quorum_round_trip(&self) -> Option<Duration> {
        let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let round_trip = |node: &NodeId| match *node == self.identity.node_id {
            true => Some(Duration::ZERO),
            false => self.peers.tracker.round_trip(*node),
        };
        membership.membership().get_joint_config().iter().try_fold(Duration::ZERO, |longest, voters| {
            let mut times: Vec<_> = voters.iter().filter_map(round_trip).collect();
            times.sort_unstable();
            Some(longest.max(*times.get(voters.len() / 2)?))
        })
    }

    /// The longest round trip to a majority at which a leader can accept writes without interruption. openraft refuses
    /// writes once its last acknowledged heartbeat is half of `election_max` old. It keeps one heartbeat in flight, so
    /// that age reaches two round trips.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.election_max / 4
    }

    /// Waits up to `at_most` for a leader. Fails if this node leads but has lost its quorum.
    pub(crate) async fn lead(&self, at_most: Duration) -> Result<Lead, Refusal> {
        match self.leadership.lead(at_most).await? {
            Lead::Here if !self.has_quorum() => Err(unavailable("the leader has lost contact with a quorum")),
            lead => Ok(lead),
        }
    }

    /// Waits until this node has applied the entry at `index`.
    pub(crate) async fn applied_here(&self, index: u64, at_most: Duration) -> Result<(), Refusal> {
        let waiting = self.raft.wait(Some(at_most));
        let applied = waiting.applied_index_at_least(Some(index), "an entry reported by the leader").await;
        applied.map(|_| ()).map_err(|_| {
            unavailable("this node has not caught up with the leader; retry").because(Obstacle::BehindLeader)
        })
    }

    /// Sends a request to the leader, retrying across leader changes for up to `at_most`. Returns `None` if this node
    /// is the leader. Unless `is_repeatable`, it retries only if the request was certainly not executed.
    pub(crate) async fn ask(
        &self,
        asked: &LeaderRequest,
        at_most: Duration,
        is_repeatable: bool,
    ) -> Result<Option<Reached>, Refusal> {
        let until = Instant::now() + at_most;
        let mut refusal = unavailable("the cluster has no leader at the moment; retry");
        loop {
            let wait = left(until).min(Duration::from_millis(limits::LEADER_WAIT_MS));
            let node = match self.lead(wait).await? {
                Lead::Here => return Ok(None),
                Lead::There(node) => node,
            };
            if let Some(client) = self.client(node) {
                let (body, at_most) = (asked.encode(left(until)), left(until));
                let told = match asked {
                    LeaderRequest::Barrier => client.barrier(body, at_most.min(self.election_max)).await,
                    LeaderRequest::Tick { .. } | LeaderRequest::PauseClaims | LeaderRequest::ConfirmTime { .. } => {
                        client.tick(body, at_most).await
                    }
                    LeaderRequest::Change { .. } => client.change(body, at_most).await,
                };
                match told.map(|told| LeaderResponse::<Reached>::decode(&told)) {
                    Ok(Ok(LeaderResponse::Done(reached))) => return Ok(Some(reached)),
                    Ok(Ok(LeaderResponse::Refused(refused)))
                        if !is_repeatable
                            || refused.code != Code::Unavailable
                            || refused.is(Obstacle::TimeUnconfirmed) =>
                    {
                        return Err(refused);
                    }
                    Ok(Ok(LeaderResponse::Refused(refused))) => refusal = refused,
                    Ok(Ok(LeaderResponse::NotLeader(_))) => {}
                    Ok(Err(error)) => {
                        tracing::warn!(node, %error, "could not decode the leader's response");
                        return Err(unknown(
                            "could not decode the leader's response; it may be running a newer release",
                        ));
                    }
                    Err(error) if !error.is_unsent() && !is_repeatable && !is_refused(&error) => {
                        return Err(unknown("the leader did not respond"));
                    }
                    Err(_) => {}
                }
            }
            if left(until) <= pause() {
                return Err(refusal);
            }
            tokio::time::sleep(pause()).await;
        }
    }

    /// Forwards commands, each encoded without its version byte, to the leader. An `Err` applies to all of them.
    pub(crate) async fn propose(&self, commands: &[Bytes], until: Instant) -> Result<Answers, Refusal> {
        if left(until).is_zero() {
            return Err(unavailable("timed out waiting for earlier commands; retry"));
        }
        let leader_until = Instant::now() + Duration::from_millis(limits::LEADER_WAIT_MS);
        loop {
            let node = match self.lead(left(leader_until)).await? {
                Lead::Here => return Err(unavailable("this node has only just become the leader; retry")),
                Lead::There(node) => node,
            };
            if let Some(client) = self.client(node) {
                match client.propose(encode_propose(left(until), commands), left(until)).await {
                    Ok(told) => match LeaderResponse::<(u64, Answers)>::decode(&told) {
                        Ok(LeaderResponse::Done((index, answers))) if answers.len() == commands.len() => {
                            // The commands are committed, so return their results even if this node doesn't catch up in
                            // time (F3).
                            let _ = self.applied_here(index, left(until)).await;
                            return Ok(answers);
                        }
                        Ok(LeaderResponse::Refused(refusal)) => return Err(refusal),
                        Ok(LeaderResponse::NotLeader(_)) => {}
                        Ok(LeaderResponse::Done(_)) | Err(_) => {
                            return Err(unknown(
                                "could not decode the leader's response; it may be running a newer release",
                            ));
                        }
                    },
                    Err(error) if error.is_unsent() || is_refused(&error) => {}
                    Err(_) => return Err(unknown("the commands were forwarded, but the leader did not respond")),
                }
            }
            if left(leader_until) <= pause() {
                return Err(unavailable("the leader can't be reached"));
            }
            tokio::time::sleep(pause()).await;
        }
    }
}

/// Whether the receiver rejected the request without executing it.
fn is_refused(error: &LinkError) -> bool {
    matches!(error, LinkError::Refused { .. })
}
