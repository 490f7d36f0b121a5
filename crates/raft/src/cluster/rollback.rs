//! Recovery from a disk rollback, which shows when members' [commit histories](crate::storage::history) contradict each
//! other.
//!
//! Both sides follow the same rules, so they need not agree on who is right:
//!
//! - D1. They exchange only status messages, so neither overwrites the other's log.
//! - D2. A node accepts no command until its cluster is in quarantine, with positions above all of the other side's. Only the
//!   side with a quorum gets there.
//! - D3. The quarantine can't be ended until the other side's members are replaced or removed.

use std::{sync::Weak, time::Duration};

use semel_core::{
    id::{NodeId, Position, Time},
    limits,
    refusal::Refusal,
};
use semel_records::rules::State;
use tokio::time::sleep;

use crate::{
    base::{blocking::blocking, types::Payload},
    cluster::shared::{Consensus, Shared},
    running::{Running, proposals::holds_lost_writes},
    storage::history::History,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often the commit history is synced. A power loss drops at most about this much of it.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// Entries before a fork that are searched for a time. Blank and membership entries have none.
const FORK_ENTRIES_MAX: usize = 16;

impl Consensus {
    /// The members whose committed log contradicts this node's.
    pub fn diverged_members(&self) -> Vec<NodeId> {
        let diverged = match &*self.shared.running.load() {
            Some(running) => running.members.diverged(),
            None => self.shared.peers.history.diverged(),
        };
        diverged.into_iter().map(|(member, _)| member.node_id).collect()
    }

    /// Refuses while a member has diverged, because the quarantine must not end then (D3).
    pub fn check_no_member_diverged(&self) -> Result<(), Refusal> {
        self.diverged_members().first().map_or(Ok(()), |node| Err(holds_lost_writes(*node)))
    }

    /// Starts a quarantine for lost writes that came after `kept_until` and have positions up to `lost`. Does nothing if
    /// one has already covered them, or after a final backup.
    pub async fn quarantine(&self, lost: Position, kept_until: Option<Time>) -> Result<(), Refusal> {
        let running = self.running()?;
        let is_needed = || {
            let state = running.records.read();
            state.ended().is_none() && state.globals().fence_floor <= lost
        };
        running.proposals.enter_quarantine(&running.barrier, lost, kept_until, is_needed).await
    }
}

/// The time of the last entry that this node shares with the diverged members. `None` if the log or the histories don't
/// go back that far.
async fn fork_time(running: &Running) -> Option<Time> {
    let shared = running.forward.peers.history.last_shared_index()?;
    let first = running.log.purged().map_or(0, |id| id.index + 1);
    for index in (first..=shared).rev().take(FORK_ENTRIES_MAX) {
        let entry = running.log.read(index..index + 1, limits::LOG_READ_BYTES_MAX).await.ok()?.pop()?;
        if let Payload::Normal(proposal) = entry.payload {
            return Some(proposal.take_entry().time);
        }
    }
    None
}

/// Background task that reports diverged members and puts the cluster in quarantine.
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
                 this node. Keep all data directories, and see docs/operations/rolled-back-disk.md"
            );
        }
        reported = members;
        if let Some(running) = running
            && let Some(lost) = running.proposals.unquarantined_position()
        {
            let kept_until = fork_time(&running).await;
            let is_needed = || running.proposals.unquarantined_position().is_some();
            if let Err(refusal) =
                running.proposals.enter_quarantine(&running.barrier, lost, kept_until, is_needed).await
            {
                tracing::debug!(%refusal, "could not put the cluster in quarantine");
            }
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
