//! Checks of the quorum and of each member's part in it.

use std::{collections::BTreeSet, net::SocketAddr};

use semel_core::refusal::{Code, Obstacle};

use super::{
    finding::{
        Finding,
        Status::{Critical, Unknown, Warning},
        or_ok,
    },
    gauges::{is_set, unconfirmed_time},
    survey::{Probe, Survey},
};
use crate::cli::shared::show::member;

pub(super) const PASS_TOKEN: &str = "Pass a token with the `cluster` permission: --token @FILE.";
const LIST_ALL: &str =
    "Check that the node runs, and --admin-endpoint (port 7173 by default; list every node) and --ca.";
const REGAIN_QUORUM: &str = "Start the stopped nodes; check peer ports, certificates and disk space. Don't initialize a \
    new cluster or empty a data directory. If most disks are lost for good, run `semel backup --from-data-dir` on a \
    surviving one, then `semel restore`.";
const START_ALL: &str = "Start every voter; the log names the missing ones. If one has lost its disk, start the others \
    once with raft.wait_for_all_members = false, and run `semel cluster replace` for it.";
const CONFIRM_CUT: &str = "Start every voter: a node's last write is damaged, and a stopped voter may have the only \
    copy. If that voter is lost for good, run `semel backup --from-data-dir` on a surviving disk, then `semel restore`.";
const RAISE_LEVEL: &str = "The cluster waits for every voter to run this release. Start or upgrade those that the next \
    finding names. For a lost one, run `semel cluster remove`, or start an empty node and run `semel cluster replace`.";

const RENEW: &str = "Renew the certificates: run `semel setup --renew` and the commands that it prints, or `semel certs \
    --renew`. Nodes reload them, and no data is lost. If they should still be valid, check the clocks.";

/// Whether the node says so of its peer certificate, or a TLS handshake with it has failed for that reason.
fn has_expired_certificate(node: &Probe) -> bool {
    let why = node.ready.as_ref().err().map(|why| why.to_ascii_lowercase());
    why.is_some_and(|why| why.contains("certificate") && why.contains("expired"))
}

fn is_inactive(node: &Probe) -> bool {
    node.metrics.as_ref().is_ok_and(|metrics| is_set(metrics, "semel_cluster_inactive"))
}

pub(super) fn quorum(survey: &Survey) -> Finding {
    let responding: Vec<&Probe> = survey.nodes.iter().filter(|node| node.responds).collect();
    if responding.is_empty() {
        return Finding::blocked("no node responded");
    }
    if responding.iter().all(|node| node.field("role") == "unformed") {
        let advice = "For a first installation, run `semel cluster init`. If there was a cluster, check the data \
                      directories or run `semel restore`: an empty cluster lets every request run again.";
        return Finding::new(Critical, "no cluster is initialized on these nodes", advice);
    }
    if survey.nodes.iter().any(is_inactive) {
        let inactive = responding.iter().filter(|node| is_inactive(node));
        let names: Vec<_> = inactive.map(|node| node.name()).collect();
        let advice = format!("Stop {}, unless that is the cluster that should serve.", names.join(", "));
        return Finding::new(Critical, "these nodes include a superseded cluster or a copy", advice);
    }
    let clusters: BTreeSet<_> =
        responding.iter().map(|node| node.field("cluster_id")).filter(|id| !id.is_empty()).collect();
    if clusters.len() > 1 {
        let advice = "Check --admin-endpoint and the data directories. A request sent to two clusters runs twice.";
        return Finding::new(Critical, format!("these nodes belong to {} different clusters", clusters.len()), advice);
    }
    if unconfirmed_time(survey).is_some() {
        return Finding::new(
            Critical,
            "the cluster refuses all calls because of its clocks",
            "See the `clocks` check.",
        );
    }
    let voters: Vec<_> = survey.members.iter().filter(|one| member(one, "role") != "learner").collect();
    let (total, needed) = (voters.len(), voters.len() / 2 + 1);
    let waiting = survey.nodes.iter().find(|node| node.meets(Obstacle::WaitsForBackup) && !survey.has_quorum());
    if let Some(Probe { ready: Err(why), .. }) = waiting {
        let why = why.trim_start_matches(&format!("{}: ", Code::Unavailable));
        return Finding::new(Critical, "the cluster grants no claim", format!("Its {why}."));
    }
    if !survey.has_quorum() && survey.meets(Obstacle::CheckingBackup) {
        let advice = "Try again shortly, or search the log for `continuous backup`.";
        return Finding::new(Unknown, "the cluster is checking its backup before it serves", advice);
    }
    if !survey.has_quorum() {
        let up = voters.iter().filter(|one| survey.node(&member(one, "id")).is_some_and(|node| node.responds)).count();
        let count =
            if total == 0 { String::new() } else { format!(": {up} of {total} voters respond, {needed} needed") };
        let advice = if survey.nodes.iter().any(has_expired_certificate) {
            RENEW
        } else if survey.meets(Obstacle::LogCut) {
            CONFIRM_CUT
        } else if survey.meets(Obstacle::WaitsForVoters) {
            START_ALL
        } else if survey.meets(Obstacle::WaitsForLevel) {
            RAISE_LEVEL
        } else {
            REGAIN_QUORUM
        };
        return Finding::new(Critical, format!("no node that responds can accept a claim{count}"), advice);
    }
    if total == 0 {
        return Finding::new(Unknown, "the cluster accepts claims, but its voters could not be counted", PASS_TOKEN);
    }
    let working = voters.iter().filter(|one| survey.works(one)).count();
    let summary = format!("{working} of {total} voters are known to work, {needed} needed");
    if working < total {
        return Finding::new(Warning, summary, "Don't stop another node until all are back.");
    }
    Finding::ok(summary)
}

pub(super) fn nodes(survey: &Survey) -> Vec<Finding> {
    // Its members' addresses may belong to the active cluster by now, so no repair is advised.
    if survey.nodes.iter().any(is_inactive) {
        return vec![Finding::blocked("the cluster is not the active one")];
    }
    or_ok(survey.nodes.iter().filter_map(|node| problem(survey, node)).collect(), "every member is ready")
}

fn has_private_admin_port(survey: &Survey, id: &str) -> bool {
    let is_loopback = |one, port| member(one, port).parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    survey.members.iter().any(|one| member(one, "id") == id && is_loopback(one, "admin") && !is_loopback(one, "peer"))
}

fn problem(survey: &Survey, node: &Probe) -> Option<Finding> {
    let (name, id) = (node.name(), node.id.clone().unwrap_or_default());
    let state = survey.members.iter().find(|one| member(one, "id") == id).map(|one| member(one, "state"));
    let is_empty = state.is_some() && node.field("role") == "unformed";
    Some(match (state.as_deref().unwrap_or_default(), &node.ready) {
        (_, Err(why)) if has_expired_certificate(node) => Finding::new(Critical, format!("{name}: {why}"), RENEW),
        _ if survey.is_catching_up(node) => Finding::new(
            Critical,
            format!("{name} is not ready: it is catching up with the leader"),
            "Wait, and don't stop another node. If it takes too long, check its network and disk, and the leader's log.",
        ),
        (state, _) if is_empty || state == "waiting_for_replace" || node.field("role") == "waiting_for_replace" => {
            Finding::new(
                Critical,
                format!("{name} runs without its data"),
                format!("Check that its volume is mounted. If the disk is lost, run `semel cluster replace {id}`."),
            )
        }
        ("diverged", _) => Finding::new(
            Critical,
            format!("{name} has a committed log that contradicts the cluster's"),
            "Keep its data directory, and follow docs/operations/rolled-back-disk.md.",
        ),
        (_, Err(why)) if node.meets(Obstacle::WaitsForVoters) => {
            Finding::new(Critical, format!("{name} is not ready: {why}"), START_ALL)
        }
        ("unreachable", _) if node.responds => Finding::new(
            Critical,
            format!("{name} runs, but its peers can't reach it"),
            "Check its peer port and certificate. If its address has changed, run `semel cluster set-address`.",
        ),
        ("unreachable", Err(why)) => Finding::new(
            Critical,
            format!("{name} is down or cut off: {why}"),
            "Start it, or read its log for `semel: fatal:`.",
        ),
        (_, Err(_)) if !node.responds && has_private_admin_port(survey, &id) => Finding::new(
            Unknown,
            format!("{name} was not checked: its admin port listens only on its own loopback"),
            "On every node, set admin_listen = \"0.0.0.0:7173\" and [tls.admin], as `semel setup` does.",
        ),
        (_, Err(why)) if !node.responds => Finding::new(Unknown, format!("{name} was not checked: {why}"), LIST_ALL),
        (_, Err(_)) if unconfirmed_time(survey).is_some() => {
            Finding::blocked(&format!("{name} waits for a confirmation of the time"))
        }
        _ if node.meets(Obstacle::WaitsForBackup) && !survey.has_quorum() => {
            Finding::blocked(&format!("{name} waits for its backup"))
        }
        _ if node.meets(Obstacle::CheckingBackup) => Finding::blocked(&format!("{name} is checking its backup")),
        (_, Err(why)) => Finding::new(
            Critical,
            format!("{name} is not ready: {why}"),
            "If no other finding explains it, read its log.",
        ),
        (_, Ok(())) => {
            let why = node.status.as_ref().err().or(node.metrics.as_ref().err())?;
            Finding::new(
                Unknown,
                format!("{name} is ready, but its status or metrics are unreadable: {why}"),
                PASS_TOKEN,
            )
        }
    })
}
