//! Checks of round-trip times, zones and the preferred leader.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    finding::{
        Finding,
        Status::{Critical, Warning},
        or_ok,
    },
    gauges::is_set,
    survey::{Probe, Survey},
};
use crate::cli::shared::{show::member, standing::leader_zones};

/// The share of the longest tolerated round trip above which jitter makes calls fail.
const ROUND_TRIP_WARNING: f64 = 0.8;
const NO_QUORUM: &str = "no node is ready";
const NO_MEMBERS: &str = "no node listed the members";

pub(super) fn network(survey: &Survey) -> Vec<Finding> {
    if survey.members.is_empty() {
        return vec![Finding::blocked(NO_MEMBERS)];
    }
    if survey.members.len() == 1 {
        return vec![Finding::ok("there is only one member")];
    }
    let (mut times, mut problems) = (Vec::new(), Vec::new());
    for node in survey.nodes.iter().filter(|node| node.field("role") != "learner") {
        let [Ok(ms), Ok(max)] =
            ["quorum_round_trip_ms", "round_trip_max_ms"].map(|name| node.field(name).parse::<f64>())
        else {
            continue;
        };
        times.push(format!("{ms:.0} ms from {}", node.name()));
        if ms > max * ROUND_TRIP_WARNING {
            let is_failing = ms > max && (node.field("role") == "leader" || !survey.has_quorum());
            problems.push(Finding::new(
                if is_failing { Critical } else { Warning },
                format!("{} needs {ms:.0} ms to hear from a majority; its timers allow {max:.0} ms", node.name()),
                "Check the network, or set raft.election_ms_max above five round trips on every node.",
            ));
        }
    }
    if problems.is_empty() && !survey.has_quorum() {
        return vec![Finding::blocked(NO_QUORUM)];
    }
    if times.is_empty() {
        return vec![Finding::blocked("no node has measured a round trip to a majority")];
    }
    or_ok(problems, &format!("round trip to a majority: {}", times.join(", ")))
}

pub(super) fn zones(survey: &Survey) -> Vec<Finding> {
    if survey.members.is_empty() {
        return vec![Finding::blocked(NO_MEMBERS)];
    }
    if !survey.has_quorum() {
        return vec![Finding::blocked(NO_QUORUM)];
    }
    let mut zones: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for voter in survey.members.iter().filter(|one| member(one, "role") != "learner") {
        let id = member(voter, "id");
        let own = survey.node(&id).map(|node| node.field("zone")).filter(|zone| !zone.is_empty());
        zones.entry(own.unwrap_or_else(|| member(voter, "zone"))).or_default().push(id);
    }
    let total: usize = zones.values().map(Vec::len).sum();
    let unlabeled = zones.remove("").unwrap_or_default();
    if zones.is_empty() {
        return vec![Finding::ok("no zones are set")];
    }
    if total == 1 {
        return vec![Finding::ok("there is only one voter")];
    }
    // A node that is being replaced does not vote, but that is no fault of the configuration.
    if let Some(node) = survey.nodes.iter().find(|node| survey.is_catching_up(node)) {
        return vec![Finding::blocked(&format!("{} is catching up", node.name()))];
    }
    let mut problems = Vec::new();
    let mut warn = |summary: String, advice| problems.push(Finding::new(Warning, summary, advice));
    for id in &unlabeled {
        warn(format!("node {id} has reported no zone"), "Set placement.zone on every node.");
    }
    for (zone, voters) in zones.iter().filter(|(_, voters)| voters.len() * 2 >= total) {
        warn(
            format!("zone {zone} holds {} of {total} voters, so losing it stops the cluster", voters.len()),
            "Spread the voters over three zones or more. If this is intended, pass --skip zones.",
        );
    }
    let works = |id: &&String| survey.members.iter().any(|one| member(one, "id") == **id && survey.works(one));
    let working = zones.values().flatten().chain(&unlabeled).filter(works).count();
    for (zone, voters) in zones.iter().filter(|(_, voters)| voters.len() * 2 < total) {
        if (working - voters.iter().filter(works).count()) * 2 <= total {
            warn(format!("losing zone {zone} now would stop the cluster"), "Bring the missing voters back.");
        }
    }
    let lists: BTreeSet<_> =
        survey.nodes.iter().filter_map(|node| node.status.as_ref().ok()).map(leader_zones).collect();
    if lists.len() > 1 {
        warn(
            "the nodes disagree about the preferred zones".into(),
            "Set the same placement.leader_zones on every node.",
        );
    }
    let preferred: BTreeSet<_> = lists.into_iter().flatten().collect();
    for zone in preferred.into_iter().filter(|zone| unlabeled.is_empty() && !zones.contains_key(*zone)) {
        warn(format!("no voter is in the preferred zone {zone}"), "Correct placement.leader_zones or placement.zone.");
    }
    problems.extend(survey.nodes.iter().filter_map(misplaced_leader));
    or_ok(problems, &format!("the cluster survives the loss of any one of its {} zones", zones.len()))
}

fn misplaced_leader(node: &Probe) -> Option<Finding> {
    let is_misplaced = is_set(node.metrics.as_ref().ok()?, "semel_leader_misplaced");
    (is_misplaced && node.field("leader_pinned") != "true").then(|| {
        Finding::new(
            Warning,
            format!("{} leads although a voter is in a more preferred zone", node.name()),
            "Leadership moves once that voter is caught up and stable. To move it now, run `semel cluster transfer`.",
        )
    })
}
