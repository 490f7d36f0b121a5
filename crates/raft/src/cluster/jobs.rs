//! Progress reports for long-running jobs on this node, and for members that are catching up.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use semel_core::{id::NodeId, limits};
use semel_storage::progress::{Jobs, Progress, Step};

use crate::{
    base::codec::{message::Endpoint, transfer::decode_progress},
    cluster::{
        shared::Consensus,
        status::{MemberStatus, MembershipState, Status},
    },
};

/// How long a status request waits for a member's progress.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The jobs of this node.
pub fn jobs(consensus: &Consensus) -> Arc<Jobs> {
    Arc::clone(&consensus.shared.peers.jobs)
}

/// The node, name and progress of this node's jobs, and of each member that is catching up.
pub async fn job_progress(consensus: &Consensus, status: &Status) -> Vec<(NodeId, &'static str, Progress)> {
    let own = jobs(consensus).list().into_iter().map(|(name, progress)| (status.node_id, name, progress));
    let members = status.members.iter().map(|member| async move {
        Some((member.node_id, Jobs::CATCH_UP, catch_up(consensus, status, member).await?))
    });
    let members = join_all(members).await;
    own.chain(members.into_iter().flatten()).collect()
}

async fn catch_up(consensus: &Consensus, status: &Status, member: &MemberStatus) -> Option<Progress> {
    let identity = consensus.shared.running.load_full()?.identity;
    let is_learner = member.standing == MembershipState::Learner;
    let applied = if member.node_id == status.node_id {
        status.applied
    } else {
        let applied = member.told.as_ref().filter(|told| told.is_reachable)?.applied;
        if applied < status.purged || (is_learner && applied.is_none()) {
            let from = Endpoint { node_id: identity.node_id, disk_id: identity.disk_id };
            let to = Endpoint { node_id: member.node_id, disk_id: member.member.disk_id };
            let client = consensus.shared.peers.book.member(identity.cluster_id, from, to, &member.member.peer_addr);
            return decode_progress(&client.snapshot_progress(Bytes::new(), MEMBER_TIMEOUT).await.ok()?);
        }
        applied
    };
    // Compare with the slowest voter, because members' reports are up to a second old.
    let voters = status.members.iter().filter(|member| member.standing == MembershipState::Voter);
    let reported = voters.filter_map(|voter| voter.told.as_ref().filter(|told| told.is_reachable)?.applied).min();
    let (done, total) = (applied?, reported.or(status.applied)?);
    let is_behind = is_learner && total.saturating_sub(done) > limits::PROMOTE_LAG_MAX;
    is_behind.then_some(Progress { step: Step::Replaying, done, total })
}
