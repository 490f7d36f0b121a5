//! Checks that a node has the cluster's keys and static tokens before it joins, and that it serves afterwards.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::anyhow;
use semel_core::json::Json;

use super::{Member, RETRY_PAUSE};
use crate::cli::{
    operate::{
        secrets::{KeyId, Secrets, items, key_id},
        setup,
    },
    shared::{
        args::{Connection, Members},
        call::Node,
        endpoints,
        failure::Failure,
        progress,
        show::member,
    },
};

/// Nodes reload tokens and report their keys with a delay, so a difference counts only after this time.
const REPORT_DELAY: Duration = Duration::from_secs(10);
const CHECK_TRIES: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const INSTALL: &str = "With `semel setup`, run `semel setup --renew` and install that node again";

/// A node that is about to join a cluster, or has just joined.
pub(super) struct Joining {
    id: u64,
    /// Its peer address, if the command names one.
    peer: Option<String>,
    /// Every listed endpoint.
    connection: Connection,
    timeout_ms: u32,
}

/// What the cluster knows, and where the node's admin port may be.
struct View {
    cluster: Connection,
    status: Json,
    candidates: Vec<Connection>,
}

impl Joining {
    pub(super) fn new(id: u64, addresses: Option<&Member>, connection: &Connection) -> Self {
        let peer = addresses.map(|addresses| addresses.peer.clone());
        Self { id, peer, connection: Connection { timeout: 0, ..connection.clone() }, timeout_ms: connection.timeout }
    }

    /// Refuses a node that could not serve, or that would accept other tokens than the rest. Returns false if the node
    /// did not respond.
    pub(super) fn check(&self) -> Result<bool, Failure> {
        // One slow response must not let a node in unchecked.
        let found = (0..CHECK_TRIES).find_map(|_| {
            let view = self.view().ok()?;
            let (_, status) = find(self.id, &view.candidates)?;
            Some((view, status))
        });
        let Some((view, status)) = found else { return Ok(false) };
        let secrets = Secrets::of(&status);
        let patient = Connection { timeout: self.timeout_ms, ..view.cluster.clone() };
        let missing = required_keys(&patient)?.into_iter().filter(|(key, _)| !secrets.keys.contains(key));
        let missing = missing.map(|((id, _), _)| lacks_key(self.id, id));
        let problems: Vec<String> = missing.chain(self.other_tokens(&view, &secrets)).collect();
        if problems.is_empty() {
            return Ok(true);
        }
        Err(anyhow!("{}\nThen repeat this command.", problems.join("\n")).into())
    }

    /// Waits until the node is ready.
    pub(super) fn wait_until_serving(&self, until: Instant) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let (why, needs_files) = match self.obstacle() {
                Ok(None) => return Ok(()),
                Ok(Some(obstacle)) => obstacle,
                Err(failure) => (failure.summary(), false),
            };
            if Instant::now() >= until || (needs_files && began.elapsed() >= REPORT_DELAY) {
                return Err(anyhow!("node {} is a member, but does not serve: {why}", self.id).into());
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Why the node does not serve yet, and whether it needs other keys or tokens.
    fn obstacle(&self) -> Result<Option<(String, bool)>, Failure> {
        let view = self.view()?;
        let mut why = None;
        if let Some((connection, status)) = find(self.id, &view.candidates) {
            if let Some(problem) = self.other_tokens(&view, &Secrets::of(&status)) {
                return Ok(Some((problem, true)));
            }
            let Err(failure) = readiness(connection) else { return Ok(None) };
            why = Some(failure.summary());
        }
        let missing = required_keys(&view.cluster)?.into_iter().find(|(_, holders)| !holders.contains(&self.id));
        if let Some(((id, _), _)) = missing {
            return Ok(Some((lacks_key(self.id, id), true)));
        }
        // A node that is still loading its data can't verify tokens, so it shows no status.
        let refusal = |one| readiness(one).err().filter(|failure| matches!(failure, Failure::Refused { .. }));
        let mut unidentified = view.candidates.iter().filter(|one| endpoints::status(one).is_err());
        let why = why.or_else(|| unidentified.find_map(refusal).map(|failure| failure.summary()));
        if why.is_none() {
            progress::note(format!(
                "semel: the admin port of node {} can't be reached from here, so its readiness and static tokens were \
                 not checked; run `semel doctor` where it can",
                self.id
            ));
        }
        Ok(why.map(|why| (why, false)))
    }

    fn view(&self) -> Result<View, Failure> {
        let (endpoint, answer) = endpoints::fittest(&self.connection, 1)?.swap_remove(0);
        let (cluster, status) = (Connection { endpoint, ..self.connection.clone() }, answer.json);
        let entry = |id: &str| items(&status, "members").iter().find(|one| member(one, "id") == id);
        let field = |id: &str, name| entry(id).map(|one| member(one, name)).filter(|text| !text.is_empty());
        let (id, contacted) = (self.id.to_string(), member(&status, "node_id"));
        let peer = self.peer.clone().or_else(|| field(&id, "peer"));
        // The cluster has not heard of a new node's admin port. On a host of its own it usually has the same number.
        let usual = peer.as_deref().and_then(|peer| {
            let (host, other) = (peer.rsplit_once(':')?.0, field(&contacted, "peer")?);
            let port = field(&contacted, "admin")?.rsplit_once(':')?.1.to_owned();
            (other.rsplit_once(':')?.0 != host).then(|| format!("{host}:{port}"))
        });
        let known = field(&id, "admin").into_iter().chain(usual).map(|address| cluster.at(&address).endpoint);
        let mut seen = BTreeSet::new();
        let urls = known.chain(self.connection.urls()).filter(|url| seen.insert(url.clone()));
        let candidates = urls.map(|endpoint| Connection { endpoint, ..cluster.clone() }).collect();
        Ok(View { cluster, status, candidates })
    }

    /// Describes the difference if the node's tokens are those of no other member.
    fn other_tokens(&self, view: &View, own: &Secrets) -> Option<String> {
        let addresses = items(&view.status, "members").iter().map(|one| member(one, "admin"));
        let fetched = addresses.filter(|address| !address.is_empty());
        let fetched = fetched.filter_map(|address| Some(endpoints::status(&view.cluster.at(&address)).ok()?.json));
        let is_other = |status: &Json| {
            member(status, "node_id") != self.id.to_string()
                && member(status, "cluster_id") == member(&view.status, "cluster_id")
        };
        let mut expected = None;
        for other in std::iter::once(view.status.clone()).chain(fetched).filter(is_other) {
            let other = Secrets::of(&other);
            if other.tokens_digest == own.tokens_digest {
                return None;
            }
            expected = Some(other);
        }
        Some(format!(
            "node {} has other static tokens than the cluster, so it could accept a deleted one\nIt has {}; the \
             cluster has {}.\nGive it the cluster's token file. {INSTALL}.",
            self.id,
            own.describe_tokens(),
            expected?.describe_tokens(),
        ))
    }
}

/// Refuses to form a cluster while one of its listed, empty nodes lacks a key. `required` has the keys' ids; without
/// any, the newest key that one of the nodes has is required. With no member to compare with, the nodes' static tokens
/// must be those of the setup directory that is in use, if any.
pub(crate) fn check_founders(
    nodes: &[Member],
    required: &BTreeSet<u32>,
    connection: &Connection,
) -> Result<(), Failure> {
    let (mut founders, expected) = (Vec::new(), connection.ca.as_deref().and_then(setup::current_tokens));
    let Some(found) = secrets_of_founders(nodes, connection) else { return Ok(()) };
    for (node, secrets) in found {
        if let Some((path, _)) = expected.as_ref().filter(|(_, digest)| *digest != secrets.tokens_digest) {
            return Err(anyhow!(
                "node {} has other static tokens than {}, so it could accept a deleted one\nMake that file right. \
                 {INSTALL}.\nNothing was changed.",
                node.id,
                path.display()
            )
            .into());
        }
        founders.push((node.id, secrets.keys));
    }
    let all: BTreeSet<&KeyId> = founders.iter().flat_map(|(_, keys)| keys).collect();
    let newest = all.last().map(|(id, _)| *id).filter(|_| required.is_empty());
    for id in required.iter().copied().chain(newest) {
        let problem = match founders.iter().find(|(_, keys)| keys.iter().all(|(held, _)| *held != id)) {
            Some((node, _)) => lacks_key(*node, id),
            None if all.iter().filter(|(held, _)| *held == id).count() > 1 => {
                format!("the nodes have different keys with the id {id}\nGive them all the same key file.")
            }
            None => continue,
        };
        return Err(anyhow!("{problem}\nNothing was changed.").into());
    }
    Ok(())
}

/// Refuses to restore while an empty node has a token file that the old cluster had replaced. The setup directory can't
/// show that, because it may be an old copy itself.
pub(crate) fn refuse_replaced_tokens(
    nodes: &[Member],
    replaced: &[String],
    connection: &Connection,
) -> Result<(), Failure> {
    if replaced.is_empty() {
        return Ok(());
    }
    let founders = secrets_of_founders(nodes, connection).unwrap_or_default();
    let stale = founders.iter().find(|(_, secrets)| replaced.contains(&secrets.tokens_digest));
    let Some((node, secrets)) = stale else { return Ok(()) };
    Err(anyhow!(
        "node {} has static tokens that the old cluster had replaced, so it could accept a deleted one: {}\nUse the \
         newest tokens.toml. If that is lost, delete the revoked entries from this one; if there are none, change the \
         name of an entry. {INSTALL}.\nNothing was changed.",
        node.id,
        secrets.describe_tokens()
    )
    .into())
}

/// What the listed nodes report. None if one of them is in a cluster already.
fn secrets_of_founders<'a>(nodes: &'a [Member], connection: &Connection) -> Option<Vec<(&'a Member, Secrets)>> {
    let once = |endpoint| Connection { endpoint, timeout: 0, ..connection.clone() };
    let mut found = Vec::new();
    for status in connection.urls().filter_map(|url| Some(endpoints::status(&once(url)).ok()?.json)) {
        let Some(node) = nodes.iter().find(|node| node.id.to_string() == member(&status, "node_id")) else { continue };
        if member(&status, "role") != "unformed" {
            return None;
        }
        found.push((node, Secrets::of(&status)));
    }
    Some(found)
}

fn lacks_key(node: u64, key: u32) -> String {
    format!("node {node} lacks encryption key {key}\nGive it the cluster's key file and send SIGHUP. {INSTALL}.")
}

/// The candidate that identifies itself as this node, and its status.
fn find(id: u64, candidates: &[Connection]) -> Option<(&Connection, Json)> {
    let mut responses = candidates.iter().filter_map(|one| Some((one, endpoints::status(one).ok()?.json)));
    responses.find(|(_, status)| member(status, "node_id") == id.to_string())
}

fn readiness(connection: &Connection) -> Result<(), Failure> {
    Node::of(connection)?.within(CALL_TIMEOUT).get_text("/readyz").map(drop)
}

/// The keys that the cluster uses, and the members that have reported each.
fn required_keys(cluster: &Connection) -> Result<Vec<(KeyId, Vec<u64>)>, Failure> {
    let node = Node::of(cluster)?.within(CALL_TIMEOUT);
    let status = node.post("/v1/admin/keys/status", &Members::default().json(), 0)?.json;
    let holders = |key| items(key, "nodes").iter().filter_map(|id| id.to_text().parse().ok()).collect();
    let used = items(&status, "keys").iter().filter(|key| member(key, "state") != "unused");
    Ok(used.filter_map(|key| Some((key_id(key)?, holders(key)))).collect())
}
