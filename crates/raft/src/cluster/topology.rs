//! Cluster topology as one node sees it: zones, round-trip times, and why it can't reach a quorum.

use std::{collections::BTreeMap, time::Duration};

use semel_core::{id::NodeId, refusal::Refusal};

use crate::{
    base::placement::Placement,
    cluster::{preference, shared::Consensus},
    running::Running,
};

/// The members' zones and distances, and this node's view of the quorum.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// This node's settings.
    pub placement: Placement,
    /// The zone that each member last reported.
    pub zones: BTreeMap<NodeId, String>,
    /// The round-trip time to each other member that responds.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The round-trip time to a majority of the voters.
    pub quorum_round_trip: Option<Duration>,
    /// The longest `quorum_round_trip` at which this node can lead with its timers.
    pub round_trip_max: Option<Duration>,
    /// Whether this node leads although a reachable voter is in a better zone.
    pub is_leader_misplaced: bool,
    /// Whether a manual transfer overrides the preferred zones.
    pub is_leader_pinned: bool,
    /// Why this node lacks a working leader and quorum.
    pub quorum_problem: Option<String>,
    /// Why the last linearizable read failed, if it did so recently.
    pub read_failure: Option<Refusal>,
}

impl Topology {
    /// Sets this node's zone and preference.
    pub fn place(consensus: &Consensus, placement: Placement) {
        consensus.shared.peers.candidacy.lock().placement = placement;
    }

    /// Tells the other members not to hand leadership to this node, which is shutting down.
    pub fn leave(consensus: &Consensus) {
        consensus.shared.peers.candidacy.lock().is_leaving = true;
        consensus.shared.peers.tracker.wanted.notify_one();
    }

    /// The topology according to the latest status polls. It sends no message.
    pub fn of(consensus: &Consensus) -> Self {
        let (peers, own) = (&consensus.shared.peers, consensus.shared.options.node_id);
        let placement = peers.candidacy.lock().placement.clone();
        let mut zones: BTreeMap<_, _> = placement.zone.iter().map(|zone| (own, zone.clone())).collect();
        let Some(running) = consensus.shared.running.load_full() else {
            return Self { placement, zones, ..Self::default() };
        };
        let (tracker, members) = (&peers.tracker, running.members.all());
        zones.extend(
            members.keys().filter_map(|node| Some((*node, tracker.heard(*node)?.hello.extension.clone()?.zone?))),
        );
        let voters = running.members.voters().into_iter();
        let best = voters.filter_map(|node| Some(tracker.current(node)?.extension.as_ref()?.priority)).max();
        Self {
            zones,
            round_trips: members.keys().filter_map(|node| Some((*node, tracker.round_trip(*node)?))).collect(),
            quorum_round_trip: running.forward.quorum_round_trip().filter(|_| !members.is_empty()),
            round_trip_max: Some(running.forward.round_trip_max()),
            is_leader_misplaced: consensus.leads() && best > Some(placement.priority()),
            is_leader_pinned: preference::is_pinned(&running),
            quorum_problem: quorum_problem(consensus, &running),
            read_failure: running.barrier.failure(),
            placement,
        }
    }
}

fn quorum_problem(consensus: &Consensus, running: &Running) -> Option<String> {
    let (forward, role) = (&running.forward, running.leadership.role());
    let is_in_touch = consensus.is_in_touch();
    // A follower's own distance doesn't matter while its leader serves it.
    if is_in_touch && role.leading.is_none() && running.barrier.failure().is_none() {
        return None;
    }
    Some(match (forward.quorum_round_trip(), role.leader) {
        (Some(round_trip), _) if round_trip > forward.round_trip_max() => format!(
            "a round trip to a majority takes {} ms, but the timers allow {} ms; check the network, or raise \
             raft.election_ms_max to {} on every node",
            round_trip.as_millis(),
            forward.round_trip_max().as_millis(),
            (round_trip.as_millis() * 5).next_multiple_of(100),
        ),
        _ if is_in_touch => return None,
        _ if forward.peers.required_log().is_some() => super::truncated_tail::waiting_for(&[]),
        (None, _) => "a majority of the voters is not responding; check the nodes and their peer ports".to_owned(),
        _ if role.leading.is_some() => "a majority is not acknowledging the leader's heartbeats".to_owned(),
        (_, Some(leader)) => format!("the leader, node {leader}, is not responding"),
        (_, None) => "no leader has been elected".to_owned(),
    })
}
