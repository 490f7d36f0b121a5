//! The response to a rolled-back disk, once members' [commit histories](crate::storage::history) contradict each other.
//!
//! Both sides follow the same rules, so they need not agree on who is right:
//!
//! - D1. They exchange only status messages, so neither overwrites the other's log.
//! - D2. A node accepts no command until its cluster is in doubt, with positions above all of the other side's. Only the
//!   side with a quorum gets there.
//! - D3. The doubt can't be ended until the other side's members are replaced or removed.

use std::{sync::Weak, time::Duration};

use semel_core::id::NodeId;
use tokio::time::sleep;

use crate::{
    base::blocking::blocking,
    cluster::shared::{Consensus, Shared},
    storage::history::History,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A power loss drops the commit history of about this long.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);

impl Consensus {
    /// The members whose committed log contradicts this node's.
    #[doc(hidden)]
    pub fn diverged_members(&self) -> Vec<NodeId> {
        let diverged = match &*self.shared.running.load() {
            Some(running) => running.members.diverged(),
            None => self.shared.peers.history.diverged(),
        };
        diverged.into_iter().map(|(member, _)| member.node_id).collect()
    }
}

/// Reports diverged members and puts the cluster in doubt, until the node is gone.
pub(crate) async fn watch(shared: Weak<Shared>) {
    let mut reported = Vec::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        let running = shared.running.load_full();
        let members = Consensus { shared }.diverged_members();
        if members.iter().any(|member| !reported.contains(member)) {
            tracing::error!(
                ?members,
                "a disk was rolled back and acknowledged writes were lost: these members committed other entries than \
                 this node. Keep all data directories, and see docs/operations/rollback.md"
            );
        }
        reported = members;
        if let Some(running) = running
            && let Some(lost) = running.proposals.undoubted_position()
            && let Err(refusal) = running.proposals.enter_doubt(&running.barrier, lost).await
        {
            tracing::debug!(%refusal, "could not put the cluster in doubt");
        }
    }
}

/// Syncs the commit history in the background, so that commits don't wait for a second fsync.
pub(crate) async fn sync_history(history: Weak<History>) {
    loop {
        sleep(SYNC_INTERVAL).await;
        let Some(history) = history.upgrade() else { return };
        blocking(move || history.sync()).await;
    }
}
