//! The calls that change the membership. Any node takes them and passes them to the leader.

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
    base::codec::message::{Asked, Change},
    cluster::shared::Consensus,
};

impl Consensus {
    /// Adds a node as learner. Returns when that is decided.
    ///
    /// # Errors
    /// `wrong_state` for an id that is or was in use, or a node that is in a cluster or promised to one; `unavailable` where
    /// it or a leader can't be reached.
    pub async fn add(&self, node_id: NodeId, addresses: Addresses, by: &str, at_most: Duration) -> Result<(), Refusal> {
        self.change(Change::Add { node_id, addresses }, by, at_most).await
    }

    /// Has a learner vote. Returns when it does; waits for it to catch up.
    ///
    /// # Errors
    /// `wrong_state` for a node that is no member; `unavailable` where it is still too far behind.
    pub async fn promote(&self, node_id: NodeId, by: &str, at_most: Duration) -> Result<(), Refusal> {
        self.change(Change::Promote { node_id }, by, at_most).await
    }

    /// Removes a node for good: its id is never used again. A leader lets another lead first.
    ///
    /// # Errors
    /// `wrong_state` for an id that is no member's, or where no live majority would be left, unless `force`.
    pub async fn remove(&self, node_id: NodeId, force: bool, by: &str, at_most: Duration) -> Result<(), Refusal> {
        self.change(Change::Remove { node_id, force }, by, at_most).await
    }

    /// Has a node go on with a new disk, perhaps at other addresses. Returns when the new disk votes.
    ///
    /// # Errors
    /// `wrong_state` where the old disk was seen lately, unless `force`, or the id is no member's.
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

    /// Has a node lead. Returns when it does.
    ///
    /// # Errors
    /// `wrong_state` for a node that does not vote; `unavailable` where it has not taken over in time.
    pub async fn transfer(&self, node_id: NodeId, by: &str, at_most: Duration) -> Result<(), Refusal> {
        if self.running()?.members.successor_while_stalled() == Some(node_id) {
            return Ok(());
        }
        self.change(Change::Transfer { node_id }, by, at_most).await
    }

    async fn change(&self, change: Change, by: &str, at_most: Duration) -> Result<(), Refusal> {
        let until = Instant::now() + at_most;
        let running = self.running()?;
        let asked = Asked::Change { change: change.clone(), actor: by.to_owned() };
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

    /// Has a deed stand in the cluster's audit chain.
    ///
    /// # Errors
    /// Where no leader takes it in time, or what became of it stays unknown.
    pub async fn note(&self, deed: Deed, actor: &str, detail: &Json) -> Result<(), Refusal> {
        self.running()?.proposals.note(deed, actor, detail).await
    }
}
