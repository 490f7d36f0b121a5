//! Finds the members of a cluster, and collects the status, readiness and metrics of each.

use std::{collections::BTreeSet, thread, time::Duration};

use semel_core::{json::Json, refusal::Obstacle};

use super::samples::Samples;
use crate::cli::shared::{args::Connection, call::Node, client::millis, failure::Failure, given, show::member};

/// Each address is probed by a thread of its own.
pub(super) const ADDRESSES_MAX: usize = 64;

/// What one node reported.
pub(super) struct Probe {
    pub(super) endpoint: String,
    pub(super) id: Option<String>,
    pub(super) responds: bool,
    pub(super) status: Result<Json, String>,
    pub(super) ready: Result<(), String>,
    /// Why it is not ready, if that has its own advice.
    pub(super) obstacle: Option<Obstacle>,
    pub(super) metrics: Result<Samples, String>,
    /// Its wall clock minus this machine's.
    pub(super) clock_ahead_s: Option<i64>,
}

impl Probe {
    fn take(endpoint: &str, connection: &Connection) -> Self {
        let node = match client(endpoint, connection) {
            Ok(node) => node,
            Err(failure) => return Self::silent(endpoint, failure.summary()),
        };
        let summary = |failure: Failure| given::summary(&failure, connection);
        let status = match node.get("/v1/status") {
            Ok(answer) if answer.json.member("node_id").is_some() => Ok(answer.json),
            Err(Failure::Unreachable(why)) => return Self::silent(endpoint, why),
            Err(failure) if !failure.summary().starts_with("not_found") => Err(summary(failure)),
            _ => return Self::silent(endpoint, format!("{endpoint} is not a node's admin port")),
        };
        let ready = node.get_text("/readyz");
        Self {
            endpoint: endpoint.to_owned(),
            id: status.as_ref().ok().map(|status| member(status, "node_id")),
            responds: true,
            status,
            obstacle: ready.as_ref().err().and_then(Failure::obstacle),
            ready: ready.map(drop).map_err(|failure| failure.summary()),
            metrics: node.get_text("/metrics").map(Samples).map_err(summary),
            clock_ahead_s: node.clock_ahead_s(),
        }
    }

    fn silent(endpoint: &str, why: String) -> Self {
        let (status, ready, metrics) = (Err(why.clone()), Err(why.clone()), Err(why));
        Self {
            endpoint: endpoint.to_owned(),
            id: None,
            responds: false,
            status,
            ready,
            obstacle: None,
            metrics,
            clock_ahead_s: None,
        }
    }

    pub(super) fn meets(&self, obstacle: Obstacle) -> bool {
        self.obstacle == Some(obstacle)
    }

    pub(super) fn name(&self) -> String {
        self.id.as_ref().map_or_else(|| self.endpoint.clone(), |id| format!("node {id}"))
    }

    /// A field of its status, or an empty string.
    pub(super) fn field(&self, name: &str) -> String {
        self.status.as_ref().map(|status| member(status, name)).unwrap_or_default()
    }

    fn members(&self) -> &[Json] {
        self.status.as_ref().map_or(&[], |status| items(status, "members"))
    }
}

pub(super) struct Survey {
    pub(super) connection: Connection,
    /// Every member, and every listed address that could not be matched to one.
    pub(super) nodes: Vec<Probe>,
    /// The membership as the best informed node has it. Empty if no node showed one.
    pub(super) members: Vec<Json>,
}

impl Survey {
    pub(super) fn take(connection: Connection) -> Result<Self, Failure> {
        // Reports a malformed address or an unreadable file as such, and not as a finding.
        Node::of(&connection)?;
        let mut next: BTreeSet<String> = connection.urls().collect();
        if next.len() > ADDRESSES_MAX {
            return Err(Failure::Usage(format!("--admin-endpoint takes at most {ADDRESSES_MAX} addresses")));
        }
        let listed = next.clone();
        let mut survey = Self { connection, nodes: Vec::new(), members: Vec::new() };
        while !next.is_empty() {
            let connection = &survey.connection;
            thread::scope(|scope| {
                let probes: Vec<_> = next.iter().map(|url| scope.spawn(|| Probe::take(url, connection))).collect();
                survey.nodes.extend(probes.into_iter().map(|probe| probe.join().expect("a probe does not panic")));
            });
            survey.reject_strangers(&listed);
            let rank = |node: &&Probe| {
                (node.ready.is_ok(), node.field("role") == "leader", node.field("applied").parse::<u64>().ok())
            };
            let best = survey.nodes.iter().filter(|node| !node.members().is_empty()).max_by_key(rank);
            survey.members = best.map(|node| node.members().to_vec()).unwrap_or_default();
            let urls = survey.missing().into_iter().filter_map(|id| survey.admin_url(&id));
            let new = urls.filter(|url| survey.nodes.iter().all(|node| node.endpoint != *url));
            next = new.take(ADDRESSES_MAX - survey.nodes.len()).collect();
        }
        survey.add_missing();
        let identity = |node: &Probe| (node.name(), node.field("disk_id"));
        survey.nodes.sort_by_key(identity);
        survey.nodes.dedup_by_key(|node| identity(node));
        Ok(survey)
    }

    /// An advertised address, such as a loopback one, may lead to another cluster from here.
    fn reject_strangers(&mut self, listed: &BTreeSet<String>) {
        let own = self.nodes.iter().filter(|node| listed.contains(&node.endpoint));
        let clusters: Vec<String> = own.map(|node| node.field("cluster_id")).chain([String::new()]).collect();
        for node in self.nodes.iter_mut().filter(|node| !clusters.contains(&node.field("cluster_id"))) {
            *node = Probe::silent(&node.endpoint, format!("{} belongs to another cluster", node.endpoint));
        }
    }

    /// Ids of the members that have not identified themselves.
    fn missing(&self) -> Vec<String> {
        self.members.iter().map(|one| member(one, "id")).filter(|id| self.node(id).is_none()).collect()
    }

    fn add_missing(&mut self) {
        for id in self.missing() {
            let url = self.admin_url(&id).unwrap_or_default();
            match self.nodes.iter_mut().find(|node| node.id.is_none() && node.endpoint == url) {
                Some(node) => node.id = Some(id),
                None => {
                    let why = "no known admin address leads to it".to_owned();
                    self.nodes.push(Probe { id: Some(id), ..Probe::silent(&url, why) });
                }
            }
        }
    }

    fn admin_url(&self, id: &str) -> Option<String> {
        let views = self.members.iter().chain(self.nodes.iter().flat_map(Probe::members));
        let mut addresses = views.filter(|one| member(one, "id") == id).map(|one| member(one, "admin"));
        addresses.find(|address| !address.is_empty()).map(|address| self.connection.at(&address).endpoint)
    }

    pub(super) fn node(&self, id: &str) -> Option<&Probe> {
        self.nodes.iter().find(|node| node.id.as_deref() == Some(id))
    }

    /// Whether the leader replicates to this node's disk, and the node is too far behind to serve.
    pub(super) fn is_catching_up(&self, node: &Probe) -> bool {
        let listed = self.members.iter().find(|one| member(one, "disk_id") == node.field("disk_id"));
        let is_behind = match listed.map(|one| member(one, "state")).as_deref() {
            Some("catching_up") => true,
            Some("ok") => node.field("role") == "unformed" || node.meets(Obstacle::BehindLeader),
            _ => false,
        };
        is_behind && node.responds && node.ready.is_err()
    }

    /// Whether one of `members` is known to do its part.
    pub(super) fn works(&self, one: &Json) -> bool {
        let node = self.node(&member(one, "id"));
        match member(one, "state").as_str() {
            "ok" => node.is_none_or(|node| !self.is_catching_up(node)),
            // Only the leader has every member's state.
            "" => node.is_some_and(|node| node.ready.is_ok()),
            _ => false,
        }
    }

    /// Whether any node is not ready for this reason.
    pub(super) fn meets(&self, obstacle: Obstacle) -> bool {
        self.nodes.iter().any(|node| node.meets(obstacle))
    }

    /// A node is ready only after a majority has confirmed the leader.
    pub(super) fn has_quorum(&self) -> bool {
        self.nodes.iter().any(|node| node.ready.is_ok())
    }

    /// The metrics of the leader. One that is not ready may have been replaced without knowing it.
    pub(super) fn leader_metrics(&self) -> Option<&Samples> {
        self.current_metrics().find(|metrics| metrics.get("semel_is_leader") == Ok(1.0))
    }

    /// The metrics of the nodes whose replicated state is up to date.
    pub(super) fn current_metrics(&self) -> impl Iterator<Item = &Samples> {
        self.nodes.iter().filter(|node| node.ready.is_ok()).filter_map(|node| node.metrics.as_ref().ok())
    }
}

/// A client that does not retry.
pub(super) fn client(endpoint: &str, connection: &Connection) -> Result<Node, Failure> {
    let node = Node::of(&Connection { endpoint: endpoint.to_owned(), timeout: 0, ..connection.clone() })?;
    Ok(node.within(call_timeout(connection)))
}

pub(super) fn call_timeout(connection: &Connection) -> Duration {
    millis(connection.timeout).max(Duration::from_secs(1))
}

pub(super) fn items<'a>(object: &'a Json, name: &str) -> &'a [Json] {
    match object.member(name) {
        Some(Json::Array(items)) => items,
        _ => &[],
    }
}
