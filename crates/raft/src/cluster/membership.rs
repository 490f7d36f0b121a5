//! The API for membership changes. Any node accepts them, and forwards them to the leader.

use std::time::Duration;

use semel_core::{
    id::NodeId,
    json::Json,
    limits,
    refusal::{Code, Refusal},
};
use semel_records::data::Deed;
use semel_runtime::settings::Addresses;
use tokio::time::Instant;

use crate::{
    base::codec::message::{Change, LeaderRequest},
    cluster::shared::Consensus,
};

impl Consensus {
    /// Adds a node as a learner. Returns once that is committed.
    ///
    /// # Errors
    /// `wrong_state` if the id is or was in use, or the node belongs to or is reserved for another cluster;
    /// `unavailable` if the node or the leader is unreachable.
    pub async fn add(&self, node_id: NodeId, addresses: Addresses, by: &str, at_most: Duration) -> Result<(), Refusal> {
        self.change(Change::Add { node_id, addresses }, by, at_most).await
    }

    /// Waits for a learner to catch up, and promotes it to a voter.
    ///
    /// # Errors
    /// `wrong_state` if the node is not a member; `unavailable` if it is still too far behind.
    pub async fn promote(&self, node_id: NodeId, by: &str, at_most: Duration) -> Result<(), Refusal> {
        self.change(Change::Promote { node_id }, by, at_most).await
    }

    /// Removes a node permanently, so that its id is never reused. If it is the leader, it transfers leadership first.
    ///
    /// # Errors
    /// `wrong_state` if the node is not a member, or, without `force`, if the remaining live voters would be no
    /// majority.
    pub async fn remove(&self, node_id: NodeId, force: bool, by: &str, at_most: Duration) -> Result<(), Refusal> {
        self.change(Change::Remove { node_id, force }, by, at_most).await
    }

    /// Replaces a node's disk, and optionally its addresses. For a voter, returns once the new disk votes.
    ///
    /// # Errors
    /// `wrong_state` if the node is not a member, or, without `force`, if its old disk responded recently.
    pub async fn replace(
        &self,
        node_id: NodeId,
        addresses: Option<Addresses>,
        force: bool,
        by: &str,
        at_most: Duration,
    ) -> Result<(), Refusal> {
        self.change(Change::Replace { node_id, addresses, force }, by, at_most).await
    }

    /// Transfers leadership to a node, and returns once it leads.
    ///
    /// # Errors
    /// `wrong_state` if the node is not a voter; `unavailable` if it doesn't take over in time.
    pub async fn transfer(&self, node_id: NodeId, by: &str, at_most: Duration) -> Result<(), Refusal> {
        if self.running()?.members.successor_while_stalled() == Some(node_id) {
            return Ok(());
        }
        self.change(Change::Transfer { node_id }, by, at_most).await
    }

    async fn change(&self, change: Change, by: &str, at_most: Duration) -> Result<(), Refusal> {
        let until = Instant::now() + at_most;
        let running = self.running()?;
        let asked = LeaderRequest::Change { change: change.clone(), actor: by.to_owned() };
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if running.forward.ask(&asked, left, true).await?.is_some() {
                return Ok(());
            }
            match running.changes.change_here(change.clone(), by, left).await {
                Err(refusal) if refusal.code == Code::Unavailable && Instant::now() < until => {
                    tokio::time::sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await;
                }
                changed => return changed,
            }
        }
    }

    /// Records an operator's action in the cluster's audit log.
    ///
    /// # Errors
    /// If no leader accepts it in time, or its result stays unknown.
    pub async fn note(&self, deed: Deed, actor: &str, detail: &Json) -> Result<(), Refusal> {
        self.running()?.proposals.note(deed, actor, detail).await
    }
}
