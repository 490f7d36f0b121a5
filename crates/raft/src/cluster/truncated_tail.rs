//! The rejoin check for a node that has truncated (*cut*) a damaged tail off its log.
//!
//! A torn write looks the same as a write that was acknowledged and later corrupted, so the node may have lost entries
//! and votes that others rely on. As in "Protocol-Aware Recovery for Consensus-Based Storage", it finds out from the
//! other members.
//!
//! - T1. The node stays out of Raft until it has a [`bound`] on what it may have acknowledged.
//! - T2. It saves the bound's vote first, so it follows no leader that it may have helped to depose.
//! - T3. Until its log reaches the bound, it votes for no candidate whose log is behind the bound, including itself.
//! - T4. The record of the cut stays on disk until then, so a restart repeats the check.
//!
//! A node answers others while it waits, so a cluster in which every tail is torn starts by itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Weak,
    time::Duration,
};

use openraft::storage::RaftLogStorage;
use semel_core::{
    id::{ClusterId, NodeId},
    limits,
};
use semel_storage::{disk::DiskError, wal};

use crate::{
    base::{
        blocking::blocking,
        codec::message::{Acknowledged, Hello, NodeState},
        types::Vote,
    },
    cluster::{
        rejoin::{PeerReport, Rejoining},
        shared::Shared,
    },
    running::start::Options,
    storage::log_store::LogStore,
};

/// Why the node waits, and what an operator can do.
pub(crate) fn waiting_for(nodes: &[NodeId]) -> String {
    let nodes: Vec<_> = nodes.iter().map(|node| format!("node {node}")).collect();
    format!(
        "this node's last write is damaged and may have been acknowledged, so it is waiting for {}; start every voter, \
         or if one is lost for good, run `semel backup --from-data-dir` and `semel restore`",
        if nodes.is_empty() { "a leader with the newest log".to_owned() } else { nodes.join(" and ") }
    )
}

fn leads(node: NodeId, hello: &Hello) -> bool {
    hello.state == NodeState::Active && hello.leader == Some(node)
}

/// A vote and a log position at least as high as any that a quorum has reached with this node's help. Without enough
/// answers, returns the voters that are missing.
///
/// Every other voter must answer, unless a leader answers, and it and its followers are at least half of the voters:
/// any later leader would have needed one of their votes. That shortcut applies only once `old_elections_are_over`,
/// because a candidate that hasn't answered may hold the lost vote.
pub(super) fn bound(
    node: &Rejoining,
    said: &BTreeMap<NodeId, PeerReport>,
    old_elections_are_over: bool,
) -> Result<Acknowledged, Vec<NodeId>> {
    let (own, newest) = (&node.identity, node.newest(said));
    let configs = match newest.log_id() {
        Some(_) => newest.membership().get_joint_config().clone(),
        None => vec![node.named.iter().map(|member| member.node_id).collect()],
    };
    let others: BTreeSet<_> = configs.iter().flatten().copied().filter(|id| *id != own.node_id).collect();
    let (mut bound, mut missing, mut hellos) = (Acknowledged::default(), Vec::new(), BTreeMap::new());
    for id in others {
        match said.get(&id) {
            Some(said) if said.cluster_id == own.cluster_id => {
                bound.raise(said.hello.vote, said.hello.last_log.max(said.hello.applied));
                if newest.membership().get_node(&id).is_some_and(|member| member.disk_id == said.disk_id) {
                    hellos.insert(id, &said.hello);
                }
            }
            // Its disk is empty, so waiting would bring nothing back.
            Some(said) if said.cluster_id == ClusterId::default() => {}
            _ => missing.push(id),
        }
    }
    hellos.retain(|_, hello| hello.state == NodeState::Active && hello.vote == bound.vote);
    let has_leader = hellos.iter().any(|(id, hello)| leads(*id, hello))
        && configs.iter().all(|voters| 2 * voters.iter().filter(|id| hellos.contains_key(id)).count() >= voters.len());
    if missing.is_empty() || (has_leader && old_elections_are_over) { Ok(bound) } else { Err(missing) }
}

/// Saves the bound's vote (T2), as uncommitted: only the leader itself may announce that it was elected.
pub(super) async fn adopt_vote(mut log: LogStore, vote: Option<Vote>) -> std::io::Result<()> {
    match vote.map(|vote| Vote { committed: false, ..vote }) {
        Some(vote) if Some(vote) > log.vote() => log.save_vote(&vote).await,
        _ => Ok(()),
    }
}

impl Options {
    pub(super) async fn clear_cut(&self) -> Result<(), DiskError> {
        let options = self.clone();
        blocking(move || wal::cut::clear(&*options.disk, &options.wal_dir())).await
    }
}

/// Background task that lifts T3 and T4 once the log has caught up.
pub(super) async fn catch_up(shared: Weak<Shared>, mut node: Rejoining) {
    while let Some(shared) = shared.upgrade() {
        let Some(running) = shared.running.load_full().filter(|running| running.identity == node.identity) else {
            return;
        };
        let held = running.log.durable_last().max(running.log.purged());
        node.membership = running.members.stored();
        drop(running);
        if held >= shared.peers.required_log() {
            shared.peers.require_log(None);
            match shared.options.clear_cut().await {
                Ok(()) => tracing::info!("this node has every entry that its damaged last write may have held"),
                Err(error) => tracing::warn!(%error, "could not remove wal/cut; the next start repeats its check"),
            }
            return;
        }
        // The bound may be an uncommitted entry that no member has any more. Then no candidate could ever reach it.
        let mut said = BTreeMap::new();
        shared.ask_all(&node, &mut said).await;
        if !said.iter().any(|(id, said)| leads(*id, &said.hello))
            && let Ok(bound) = bound(&node, &said, false)
        {
            shared.peers.require_log(bound.log.min(shared.peers.required_log()));
        }
        drop(shared);
        tokio::time::sleep(Duration::from_millis(limits::VOUCH_MS)).await;
    }
}
