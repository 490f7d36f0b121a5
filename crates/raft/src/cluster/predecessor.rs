//! Fences off the cluster that a restore has replaced. That predecessor's nodes may still be running, and may list the
//! restored nodes' addresses as their own members.

use semel_core::id::{ClusterId, LineageId, Position};
use semel_records::rules::State;

use crate::{base::codec::message::Hello, cluster::shared::Shared};

impl Shared {
    /// The lineage and the position of a cluster that has been through a restore or a rollback.
    fn restored(&self) -> Option<(LineageId, Position)> {
        let own = self.ends().0;
        let state = self.records.read();
        let globals = state.globals();
        let formed = globals.formed.as_ref().filter(|_| own != ClusterId::default())?;
        // Until its first entry is applied, the state is the backup's.
        if formed.cluster_id != own {
            return Some((formed.lineage_id, Position(u64::MAX)));
        }
        (globals.fence_floor > Position(0)).then_some((formed.lineage_id, globals.position))
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.restored().is_some()
    }

    /// Whether this cluster has replaced the one that sent `hello`. The backup decides that, or else the later restore.
    pub(crate) fn succeeds(&self, hello: &Hello) -> bool {
        let gate = &self.peers.gate;
        self.restored().is_some_and(|(lineage_id, position)| {
            // A node that is starting may not name its lineage yet.
            [lineage_id, LineageId::default()].contains(&hello.lineage_id)
                && gate.check_active(self.ends().0).is_ok()
                && (gate.has_backup() || hello.position < position)
        })
    }

    /// Whether `other` may be a predecessor. Only a status message can show that it is none.
    pub(crate) fn may_succeed(&self, other: ClusterId) -> bool {
        other != self.ends().0 && self.is_restored() && self.standing.lock().claimed_by != Some(other)
    }

    /// Refuses to give up this node's data for a predecessor.
    pub(crate) fn check_replaceable(&self, lineage_id: LineageId, by: ClusterId) -> Result<(), String> {
        let (own, node_id) = (self.ends().0, self.options.node_id);
        let is_related = self.restored().is_some_and(|(own_lineage, _)| own_lineage == lineage_id);
        if is_related && self.may_succeed(by) && self.peers.gate.check_active(own).is_ok() {
            return Err(format!(
                "node {node_id} holds the restored cluster {own}; use that one, and stop the nodes of cluster {by}. To \
                 discard it instead, stop node {node_id} and move its data directory away"
            ));
        }
        Ok(())
    }
}
