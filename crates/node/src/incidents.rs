//! Logs one line for each change in the state of the cluster, as this node sees it: a new leader, a member that is lost
//! or back, a quorum that is lost or regained, and a quarantine.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use semel_core::id::NodeId;
use semel_raft::{Consensus, Status, Topology};
use semel_records::rules::restore::quarantine::Gap;
use semel_runtime::failures::Cause;
use tokio::time::{Instant, sleep};

use crate::{calls::NodeCalls, quarantine};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than an election, which gets a line of its own.
const QUORUM_LOST_AFTER: Duration = Duration::from_secs(3);

/// Never returns.
pub(super) async fn log(consensus: Consensus, calls: Arc<NodeCalls>) {
    let (mut members, mut quorum, mut quarantine) = (Members::default(), Quorum::default(), quarantine::Log::default());
    loop {
        sleep(CHECK_INTERVAL).await;
        let status = consensus.status();
        if status.cluster_id.is_some() {
            members.update(&status);
            let failed = calls.results.failures.report().failed;
            let causes = [Cause::NoQuorum, Cause::Unavailable, Cause::TimedOut];
            quorum.update(&consensus, causes.iter().filter_map(|cause| failed.get(cause)).sum());
        }
        let gap = Gap::of(&*consensus.records().read());
        quarantine.update(gap, calls.service.seen.quarantined_total());
    }
}

#[derive(Default)]
struct Members {
    /// The last known leader and its term.
    leader: Option<(NodeId, u64)>,
    unreachable: BTreeSet<NodeId>,
    /// Whether the last known leader has been unreachable since it was last seen to lead.
    was_leader_lost: bool,
}

impl Members {
    fn update(&mut self, status: &Status) {
        for (node, told) in status.members.iter().filter_map(|one| Some((one.node_id, one.told.as_ref()?))) {
            if told.is_reachable && self.unreachable.remove(&node) {
                tracing::info!(node, "a member is responding again");
            } else if !told.is_reachable && self.unreachable.insert(node) {
                tracing::warn!(node, "a member is not responding");
            }
        }
        self.unreachable.retain(|node| status.members.iter().any(|one| one.node_id == *node));
        self.was_leader_lost |= self.leader.is_some_and(|(node, _)| self.unreachable.contains(&node));
        let Some(leader) = status.leader_id else { return };
        let cause = match self.leader.replace((leader, status.term)) {
            Some(known) if known == (leader, status.term) => None,
            None => Some("this node has started".to_owned()),
            Some((old, _)) if old == leader => Some("it had lost its majority or restarted".to_owned()),
            Some((old, _)) if self.was_leader_lost => Some(format!("node {old} stopped responding")),
            Some((old, _)) => Some(format!("node {old} handed over, or its heartbeats did not arrive")),
        };
        if let Some(cause) = cause {
            tracing::info!(term = status.term, cause, "node {leader} is the leader");
        }
        self.was_leader_lost = false;
    }
}

#[derive(Default)]
struct Quorum {
    lost_at: Option<Instant>,
    is_logged: bool,
    /// How many claims had failed at the last check with a quorum.
    failed_before: u64,
}

impl Quorum {
    fn update(&mut self, consensus: &Consensus, failed: u64) {
        if consensus.is_in_touch() {
            if let Some(lost_at) = self.lost_at.filter(|_| self.is_logged) {
                let (seconds, failed_claims) = (lost_at.elapsed().as_secs(), failed - self.failed_before);
                tracing::info!(seconds, failed_claims, "this node has regained its quorum");
            }
            *self = Self { failed_before: failed, ..Self::default() };
        } else if self.lost_at.get_or_insert_with(Instant::now).elapsed() >= QUORUM_LOST_AFTER && !self.is_logged {
            let cause = Topology::of(consensus).quorum_problem;
            let cause = cause.or_else(|| Some(consensus.takes_part().err()?.detail.into_owned()));
            tracing::warn!(cause, "this node has no quorum, and refuses claims");
            self.is_logged = true;
        }
    }
}
