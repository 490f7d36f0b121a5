//! Moves leadership to the preferred zone. Elections ignore the preference; the leader hands over afterwards.
//!
//! # Invariants
//!
//! - L1. Each node states its own priority, and leadership moves only to a strictly higher one. So settings that
//!   disagree can't make it go round in a circle.
//! - L2. The target has been eligible and caught up at every check for [`STABLE`], all under one leader. Each attempt
//!   doubles that time, because the target may be a node that fails whenever it leads.
//! - L3. Nothing moves during a shutdown, a drain or a membership change, or while a manual transfer pins the leader.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Weak,
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use semel_core::{id::NodeId, limits};
use semel_records::rules::State;
use tokio::time::{Instant, sleep};

use crate::{
    base::types::{LeaderId, LogId},
    cluster::shared::Shared,
    running::{Running, members::STALL_CHECK_INTERVAL},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STABLE: Duration = Duration::from_secs(10);
const STABLE_MAX: Duration = Duration::from_secs(640);
/// An attempt this long ago no longer lengthens the wait.
const BACKOFF_TTL: Duration = Duration::from_secs(900);
/// A member is caught up if it has applied what was committed this many checks ago. Its report can be two checks old.
const LAG_CHECKS: usize = 3;

/// Whether this node could serve as the leader now.
pub(super) fn is_eligible(running: &Running) -> bool {
    let forward = &running.forward;
    let has_keys = || {
        let held = running.proposals.keys.held();
        running
            .records
            .read()
            .key_table()
            .sealing
            .iter()
            .flat_map(|sealing| &sealing.keys)
            .all(|key| held.contains(key))
    };
    // The uptime makes the leader notice a restart between two of its checks.
    running.members.began.elapsed() >= Duration::from_millis(limits::HELLO_FRESH_MS)
        && !is_leaving(running)
        && !running.room.is_full()
        && running.log.stall() < STALL_CHECK_INTERVAL
        && forward.quorum_round_trip().is_some_and(|round_trip| round_trip <= forward.round_trip_max())
        && forward.peers.gate.check_ready(running.identity.cluster_id).is_ok()
        && has_keys()
}

fn is_leaving(running: &Running) -> bool {
    running.tasks.is_stopping() || running.forward.peers.candidacy.lock().is_leaving
}

/// Whether an operator has recently chosen the current leader.
pub(super) fn is_pinned(running: &Running) -> bool {
    let peers = &running.forward.peers;
    let own = peers.candidacy.lock().pinned();
    let reported =
        running.members.all().into_keys().filter_map(|node| peers.tracker.current(node)?.extension.as_ref()?.pinned);
    reported.chain(own).any(|node| Some(node) == running.leadership.role().leader)
}

/// The voters of the highest priority among those that should lead instead of this node and have applied `committed`.
fn candidates(running: &Running, committed: Option<LogId>) -> Vec<NodeId> {
    let peers = &running.forward.peers;
    if is_leaving(running) || is_pinned(running) || peers.gate.is_paused() || !running.members.is_committed() {
        return Vec::new();
    }
    let own = peers.candidacy.lock().placement.priority();
    let priority = |node: &NodeId| {
        peers
            .tracker
            .current(*node)
            .filter(|hello| hello.applied >= committed)
            .map_or(0, |hello| hello.eligible_priority())
    };
    let voters = running.members.voters();
    let best = voters.iter().map(priority).max().filter(|best| *best > own);
    voters.into_iter().filter(|node| Some(priority(node)) == best).collect()
}

/// The waiting period of L2, with exponential backoff.
#[derive(Default)]
struct Probation {
    since: BTreeMap<NodeId, Instant>,
    /// When the last attempt was, and the wait that follows from it.
    backoff: Option<(Instant, Duration)>,
}

impl Probation {
    /// Notes the candidates of one check. Returns the one to hand over to, which counts as an attempt.
    fn check(&mut self, candidates: &[NodeId], now: Instant) -> Option<NodeId> {
        self.since = candidates.iter().map(|node| (*node, self.since.get(node).copied().unwrap_or(now))).collect();
        let wait = self.backoff.filter(|(at, _)| now - *at < BACKOFF_TTL).map_or(STABLE, |(_, wait)| wait);
        let (&node, _) = self.since.iter().find(|(_, since)| now - **since >= wait)?;
        *self = Self { since: BTreeMap::new(), backoff: Some((now, STABLE_MAX.min(wait * 2))) };
        Some(node)
    }
}

/// Background task that checks the leader's placement once a second, until the node is dropped.
pub(crate) async fn watch(shared: Weak<Shared>) {
    let (mut probation, mut commits, mut term) = (Probation::default(), VecDeque::new(), None);
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(running) = shared.upgrade().map(|shared| shared.running.load_full()) else { return };
        let leading = running.as_ref().and_then(|running| running.leadership.role().leading);
        if std::mem::replace(&mut term, leading) != leading {
            probation.since.clear();
            commits.clear();
        }
        let Some((running, leading)) = running.zip(leading) else { continue };
        commits.push_front(running.raft.metrics().borrow_watched().local_committed);
        commits.truncate(LAG_CHECKS + 1);
        let committed = commits.back().copied().flatten();
        if let Some(to) = probation.check(&candidates(&running, committed), Instant::now()) {
            hand_over(&running, leading, to, committed).await;
        }
    }
}

async fn hand_over(running: &Running, leading: LeaderId, to: NodeId, committed: Option<LogId>) {
    let Ok(_alone) = running.changes.changing.try_lock() else { return };
    // Nothing is served during a handover, so it is decided on a fresh report.
    running.forward.peers.tracker.wanted.notify_one();
    let responds = running.members.hears_majority_of(&[to].into(), Instant::now()).await;
    if !responds || running.leadership.role().leading != Some(leading) || !candidates(running, committed).contains(&to)
    {
        return;
    }
    match running.handover.transfer(to, Duration::from_millis(limits::RESIGN_MS)).await {
        Ok(_) => tracing::info!(to, "transferred leadership to a preferred zone"),
        Err(refusal) => tracing::warn!(%refusal, to, "could not transfer leadership to a preferred zone"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which a handover is attempted, given when the node is a candidate.
    fn attempts(is_candidate: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut probation, start) = (Probation::default(), Instant::now());
        let is_attempt = |second: &u64| {
            let candidate = is_candidate(*second).then_some(2);
            probation.check(candidate.as_slice(), start + Duration::from_secs(*second)).is_some()
        };
        (0..2000).filter(is_attempt).collect()
    }

    #[test]
    fn an_unstable_node_never_gets_leadership() {
        assert!(attempts(|second| second % 10 != 0).is_empty());
    }

    #[test]
    fn attempts_back_off_until_there_has_been_none_for_a_while() {
        assert_eq!(attempts(|_| true), [10, 31, 72, 153, 314, 635, 1276, 1917]);
        assert_eq!(attempts(|second| second % 1000 < 40), [10, 31, 1010, 1031]);
    }
}
