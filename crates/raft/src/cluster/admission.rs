//! The node's access to the claim gate.

use semel_core::refusal::Refusal;

use crate::{
    base::{codec::message::Asked, gate::Gate},
    cluster::shared::Consensus,
};

#[doc(hidden)]
impl Consensus {
    /// This node's gate.
    pub fn gate(&self) -> &Gate {
        &self.shared.peers.gate
    }

    /// Refuses with the reason why the gate is closed.
    pub fn check_gate(&self) -> Result<(), Refusal> {
        self.gate().check_ready(self.running()?.identity.cluster_id)
    }

    /// Refuses while this cluster may be a copy. Clients follow a restore at its first successful answer, even a read.
    pub async fn check_followable(&self) -> Result<(), Refusal> {
        if !self.gate().may_be_copy() || !self.shared.is_restored() {
            return Ok(());
        }
        // The check needs a barrier too, and only the barrier's error says what keeps it from passing.
        if self.gate().is_checking() {
            Box::pin(self.read_barrier()).await?;
        }
        self.gate().wait_for_check().await;
        self.check_gate()
    }

    /// Whether another cluster of this lineage is known to be the active one.
    pub fn is_inactive(&self) -> bool {
        self.running().is_ok_and(|running| self.gate().check_active(running.identity.cluster_id).is_err())
    }

    /// Has the leader refuse claims for a few seconds. Returns once all earlier ones are applied here.
    pub async fn pause_claims(&self) -> Result<(), Refusal> {
        self.require_level().await?;
        let running = self.running()?;
        let timeout = running.proposals.timeout;
        match running.forward.ask(&Asked::PauseClaims, timeout, true).await? {
            Some((index, _)) => running.forward.applied_here(index, timeout).await,
            None => running.proposals.pause_claims().await,
        }
    }
}
