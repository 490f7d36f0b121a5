//! The leader's side of ReadIndex (Ongaro's Raft dissertation, section 6.4): note the commit index, then have a majority
//! confirm the leadership.
//!
//! openraft keeps one heartbeat in flight for each follower, so a read waits for that one and then for its own. If the
//! majority is far away, each barrier therefore also sends heartbeats of its own, and takes the first confirmation.

use std::{collections::BTreeSet, future::pending, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use openraft::{
    ReadPolicy,
    raft::linearizable_read::{Linearizer, LinearizerOption},
};
use semel_core::id::NodeId;
use semel_runtime::task::spawn;

use crate::{
    base::{
        codec::message::{Append, decode_append_answer, encode_append},
        types::{Types, Vote},
    },
    pipeline::forward::Forward,
    transport::peer::member::{MemberClient, Traffic},
};

/// The round-trip time from which a barrier sends heartbeats of its own. Between closer nodes, opening a stream for
/// each heartbeat costs more than the wait that it saves.
pub(super) const DISTANT: Duration = Duration::from_millis(10);

/// Returns the read index to wait for, once a majority has accepted this leader in a message sent after this call (C5).
pub(super) async fn confirmed(forward: &Forward, at_most: Duration) -> Option<Linearizer<Types>> {
    let direct = async {
        if forward.quorum_round_trip().is_some_and(|round_trip| round_trip >= DISTANT)
            && let Some(linearizer) = confirm_directly(forward, at_most).await
        {
            return linearizer;
        }
        pending().await
    };
    tokio::select! {
        biased;
        shared = forward.raft.get_read_linearizer(ReadPolicy::ReadIndex) => shared.ok(),
        linearizer = direct => Some(linearizer),
    }
}

pub(crate) async fn confirm_directly(forward: &Forward, at_most: Duration) -> Option<Linearizer<Types>> {
    // This lease read only supplies the index; the heartbeats below confirm it. It fails on a leader that has lost its
    // quorum, which then sends none.
    let linearizer = forward.raft.get_read_linearizer(LinearizerOption::new(None, false)).await.ok()?;
    // Ask openraft directly, because its metrics can lag behind a membership change.
    let state = forward.raft.with_raft_state(|state| (*state.vote_ref(), state.membership_state.effective().clone()));
    let (vote, membership) = state.await.ok()?;
    if vote != (Vote { leader_id: *linearizer.read_log_id().committed_leader_id(), committed: true }) {
        return None;
    }
    let (own, membership) = (forward.identity.node_id, membership.membership());
    let others = membership.voter_ids().filter(|node| *node != own && forward.peers.tracker.answers_polls(*node));
    // Each heartbeat runs in a task, so that the slower ones finish after a majority has answered. Dropping them would
    // reset their streams, and HTTP/2 servers limit resets.
    let mut responses: FuturesUnordered<_> = others
        .filter_map(|node| {
            forward
                .client(node)
                .filter(|client| membership.get_node(&node).is_some_and(|member| member.disk_id == client.to.disk_id))
        })
        .map(|client| spawn(tokio::time::timeout(at_most, heartbeat(client, vote, at_most))))
        .collect();
    let mut accepted = BTreeSet::from([own]);
    while !membership.get_joint_config().iter().all(|set| set.intersection(&accepted).count() > set.len() / 2) {
        if let Ok(Ok(Some(node))) = responses.next().await? {
            accepted.insert(node);
        }
    }
    Some(linearizer)
}

/// Returns the member's id if it accepts `vote`. The stream carries nothing else, so the response can't be an earlier one.
async fn heartbeat(client: MemberClient, vote: Vote, at_most: Duration) -> Option<NodeId> {
    let body = encode_append(&Append { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None });
    let mut frames = client.append(Traffic::Control, stream::iter([body]), at_most).await.ok()?;
    let body = client.body(&frames.message().await.ok()??).ok()?;
    let _end = frames.message().await;
    decode_append_answer(&body).ok()?.is_ok().then_some(client.to.node_id)
}
