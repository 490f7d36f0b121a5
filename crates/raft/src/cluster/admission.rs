//! The node's API to the claim [`Gate`], including the calls that reopen it after lost writes.

use std::sync::Arc;

use semel_core::{
    id::Position,
    json::Json,
    refusal::{Obstacle, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Command, Revocation, RevocationsRepeated},
    rules::{State, restore::revocation},
};

use crate::{
    base::{codec::message::LeaderRequest, gate::Gate},
    cluster::shared::Consensus,
    pipeline::propose::wrong_state,
};

/// A revocation holds a few 32-byte names, so this many keep a command far below the size limit of an entry.
const REVOCATIONS_PER_COMMAND: usize = 128;

impl Consensus {
    /// This node's gate.
    pub fn gate(&self) -> &Gate {
        &self.shared.peers.gate
    }

    /// Returns an error if the gate is closed, or if the replicated state refuses claims because revocations are
    /// missing.
    pub fn check_gate(&self) -> Result<(), Refusal> {
        self.gate().check_ready(self.running()?.identity.cluster_id)?;
        revocation::check_none_missing(&*self.shared.records.read())
    }

    /// Proposes again the revocations (cancellations and stops) among lost writes. Positions from `floor` on were
    /// assigned after the loss.
    pub async fn repeat_revocations(&self, floor: Position, all: &[Revocation]) -> Result<(), Refusal> {
        for batch in all.chunks(REVOCATIONS_PER_COMMAND) {
            let repeated = RevocationsRepeated { floor, all: batch.to_vec() };
            self.propose(Arc::new(Logged::from(Command::RevocationsRepeated(&repeated)))).await?.answer?;
        }
        Ok(())
    }

    /// Overrides the wait for the backup and for missing revocations. Returns the reason why claims were waiting.
    pub async fn resume_claims(&self, actor: &str) -> Result<String, Refusal> {
        self.read_barrier().await?;
        self.gate().check_active(self.running()?.identity.cluster_id)?;
        let reason = match self.check_gate() {
            Err(refusal) if refusal.is(Obstacle::WaitsForBackup) => refusal.detail.to_string(),
            Err(refusal) => return Err(refusal),
            Ok(()) => return Err(wrong_state("claims don't wait on this node; `semel doctor` shows every node")),
        };
        self.note_override("backup", actor, Json::String(reason.clone())).await?;
        if revocation::check_none_missing(&*self.shared.records.read()).is_err() {
            self.propose(Arc::new(Logged::from(Command::ClaimsResumed(&())))).await?.answer?;
        }
        self.gate().account(self.shared.records.read().globals().position);
        // The other members learn it from the next status poll.
        self.shared.peers.tracker.wanted.notify_one();
        tracing::warn!(actor, reason, "an operator has resumed claims");
        Ok(reason)
    }

    /// Refuses while this restored cluster may be a copy of one that still runs. That applies to reads too, because a
    /// client switches to a restored cluster at its first successful response.
    pub async fn check_followable(&self) -> Result<(), Refusal> {
        if !self.gate().may_be_copy() || !self.shared.is_restored() {
            return Ok(());
        }
        // The backup check needs a read barrier. Try one here, because only its error explains what is blocking the
        // check.
        if self.gate().is_checking() {
            Box::pin(self.read_barrier()).await?;
        }
        self.gate().wait_for_check().await;
        if self.gate().may_be_copy() { self.check_gate() } else { Ok(()) }
    }

    /// Whether another cluster of this lineage is known to be the active one.
    pub fn is_inactive(&self) -> bool {
        self.running().is_ok_and(|running| self.gate().check_active(running.identity.cluster_id).is_err())
    }

    /// Asks the leader to refuse claims for a few seconds. Returns once all earlier ones are applied here.
    pub async fn pause_claims(&self) -> Result<(), Refusal> {
        self.require_level().await?;
        let running = self.running()?;
        let timeout = running.proposals.timeout;
        match running.forward.ask(&LeaderRequest::PauseClaims, timeout, true).await? {
            Some((index, _)) => running.forward.applied_here(index, timeout).await,
            None => running.proposals.pause_claims().await,
        }
    }
}
