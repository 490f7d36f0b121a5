//! Checks that the nodes accept each other's peer certificates, and that each has taken a change of the CA bundle.

use std::{collections::BTreeSet, fs};

use semel_core::json::Json;
use semel_runtime::tls::fingerprints;

use super::{
    finding::{
        Finding,
        Status::{Critical, Warning},
    },
    survey::{Survey, items},
};
use crate::cli::operate::setup;

const GUIDE: &str = "See docs/operations/certificates.md#replace-a-ca.";

/// A node's CAs, by their fingerprints.
struct Cas {
    node: String,
    trusted: BTreeSet<String>,
    issuers: BTreeSet<String>,
}

/// Only problems. A node without TLS between peers, or of an older release, reports no CAs.
pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let nodes = Vec::from_iter(survey.nodes.iter().filter_map(|node| {
        let cas = node.status.as_ref().ok()?.member("peer_cas").filter(|cas| **cas != Json::Null)?;
        let set = |name| items(cas, name).iter().filter_map(Json::as_str).map(str::to_owned).collect();
        Some(Cas { node: node.name(), trusted: set("trusted"), issuers: set("issuers") })
    }));
    let found = Vec::from_iter(nodes.iter().filter_map(|node| rejection(node, &nodes)));
    if found.is_empty() { Vec::from_iter(unfinished_change(survey, &nodes)) } else { found }
}

fn names<'a>(nodes: impl Iterator<Item = &'a Cas>) -> Option<String> {
    Some(Vec::from_iter(nodes.map(|cas| cas.node.as_str())).join(", ")).filter(|names| !names.is_empty())
}

fn rejection(own: &Cas, nodes: &[Cas]) -> Option<Finding> {
    let rejecting = match own.issuers.is_empty() {
        true => "that node itself".to_owned(),
        false => names(nodes.iter().filter(|other| other.trusted.is_disjoint(&own.issuers)))?,
    };
    let summary = format!("the CA of the peer certificate of {} is not in tls.peer.ca of {rejecting}", own.node);
    let advice = format!("Put both the old and the new CA into that file on every node, and send SIGHUP. {GUIDE}");
    Some(Finding::new(Critical, summary, advice))
}

/// The next step of a replacement is safe only once every node has taken the last one.
fn unfinished_change(survey: &Survey, nodes: &[Cas]) -> Option<Finding> {
    let directory = survey.connection.ca.as_deref().and_then(setup::directory_of);
    let (summary, advice) = if let Some(directory) = directory {
        let path = directory.join("ca/peers-ca.pem");
        let bundle = fingerprints("the bundle", &fs::read(&path).ok()?).ok()?;
        let wanted = BTreeSet::from_iter(bundle.iter().cloned());
        let stale = names(nodes.iter().filter(|node| node.trusted != wanted || !node.issuers.contains(&bundle[0])))?;
        (
            format!("{} is not in use on {stale}", path.display()),
            format!("To hand it out, {}", setup::renew_advice(&directory)),
        )
    } else {
        let first = nodes.first()?;
        let others = names(nodes.iter().filter(|node| node.trusted != first.trusted))?;
        let advice = format!("Give every node the same bundle before you issue certificates from a new CA. {GUIDE}");
        (format!("tls.peer.ca of {} differs from that of {others}", first.node), advice)
    };
    Some(Finding::new(Warning, summary, advice))
}
