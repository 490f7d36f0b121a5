//! Feature-level gate for rolling upgrades. It refuses requests while the cluster is below the lowest level that this
//! release serves.
//!
//! A cluster starts at the level of its data directories or of its backup, and its leader raises that once every voter
//! has reported this release. Membership changes, tokens and backups don't wait, because they may be needed to get there.

use semel_core::{
    id::NodeId,
    refusal::{Obstacle, Refusal},
};
use semel_records::{data::SERVED_LEVEL, rules::State};

use crate::{cluster::shared::Consensus, pipeline::propose::unavailable, running::Running};

impl Consensus {
    /// Refuses unless the cluster has reached [`SERVED_LEVEL`]. A node that is only behind catches up first.
    pub async fn require_level(&self) -> Result<(), Refusal> {
        if self.has_served_level() {
            return Ok(());
        }
        // Boxed, to keep the future of every call small.
        Box::pin(self.read_barrier()).await?;
        self.check_level()
    }

    /// Like [`Self::require_level`], but decides from local state, without a read barrier.
    pub fn check_level(&self) -> Result<(), Refusal> {
        if self.has_served_level() {
            return Ok(());
        }
        let running = self.running()?;
        Err(match awaited_voters(&running) {
            Some(detail) => Refusal { detail: detail.into(), ..unavailable("") }.because(Obstacle::WaitsForLevel),
            None if running.proposals.is_formed() => {
                unavailable("the cluster is raising its feature level; retry shortly")
            }
            None => unavailable("the cluster is not formed yet; retry shortly"),
        })
    }

    /// The highest feature level that this node understands, at which it forms a new cluster.
    pub fn understood_level(&self) -> u32 {
        self.shared.options.feature_level
    }

    /// Whether this node's state has reached [`SERVED_LEVEL`].
    pub fn has_served_level(&self) -> bool {
        self.shared.records.read().globals().formed.as_ref().is_some_and(|formed| formed.feature_level >= SERVED_LEVEL)
    }
}

/// Names the voters that keep the cluster below [`SERVED_LEVEL`], if any do.
pub(super) fn awaited_voters(running: &Running) -> Option<String> {
    let level = running.proposals.feature_level();
    if level >= SERVED_LEVEL {
        return None;
    }
    let awaited = |node: NodeId| match running.proposals.understood_by(node) {
        None if running.forward.peers.tracker.stranger(node).is_some() => {
            Some(format!("node {node}, which has lost its data"))
        }
        None => Some(format!("node {node}, which does not answer")),
        Some(level) if level < SERVED_LEVEL => Some(format!("node {node}, which runs an older release")),
        Some(_) => None,
    };
    let awaited: Vec<_> = running.members.voters().into_iter().filter_map(awaited).collect();
    (!awaited.is_empty()).then(|| {
        format!(
            "the cluster is at feature level {level} and serves from level {SERVED_LEVEL}, so it waits for {}; start every \
             voter on this release, and use `semel cluster remove` or `replace` for one that is lost",
            awaited.join(", and for ")
        )
    })
}
