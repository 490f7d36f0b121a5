//! Disk-space guard: decides which writes a node accepts while disks are full.
//!
//! - The leader refuses clients' commands before proposing them, if its own disk is low on space or too few members
//!   have space to form a quorum. They never reach a log, so the error is `unavailable`.
//! - Commands that keep the cluster running are still proposed, using the reserved space: ticks, membership changes and
//!   operators' actions.
//! - A follower accepts entries while its log has preallocated space. After that it rejects them, but still votes and
//!   answers heartbeats. A leader that is low on space hands over to a member that isn't.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use openraft::async_runtime::WatchReceiver;
use semel_core::{
    id::NodeId,
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{codec::Logged, data::Command};
use semel_storage::{disk::Space, store::records::Records, wal::Wal};

use crate::{
    base::blocking::blocking,
    pipeline::propose::unavailable,
    storage::state_machine::Raft,
    transport::peer_tracker::{PeerTracker, Peers},
};

/// Tracks whether this node and a quorum have disk space.
pub(crate) struct DiskGuard {
    pub node_id: NodeId,
    pub raft: Raft,
    pub space: Arc<Space>,
    pub wal: Wal,
    pub records: Arc<Records>,
    pub peers: Arc<Peers>,
    /// The error for clients if too few members had space at the last check.
    quorum: ArcSwapOption<Refusal>,
}

/// A node's disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free space.
    pub free_bytes: u64,
    /// The space that must stay free for the node to accept clients' writes.
    pub reserve_bytes: u64,
    /// Whether the node refuses writes for lack of space.
    pub is_full: bool,
}

/// Whether a command is refused on a full disk. The others are needed to keep the cluster running.
fn is_client_command(command: &Logged) -> bool {
    let Some(command) = command.admin_command() else { return true };
    // `Resealed` is no client's command, but it can wait, and it uses space.
    match command {
        Command::TenantOpened(_)
        | Command::SealedTenantOpened(_)
        | Command::PolicySet(..)
        | Command::Claim(_)
        | Command::Cancel(..)
        | Command::LateReport(..)
        | Command::Owner(..)
        | Command::Investigate(..)
        | Command::Resolve(..)
        | Command::Correct(..)
        | Command::Steer(..)
        | Command::Wake(_)
        | Command::Forget(_)
        | Command::TokenCreated(_)
        | Command::Resealed(_) => true,
        Command::Init(_)
        | Command::SealedInit(_)
        | Command::Restored(..)
        | Command::Moved(..)
        | Command::ReceiptsTrusted(_)
        | Command::AllRecorded(_)
        | Command::CallsTrusted(_)
        | Command::ClocksRead(_)
        | Command::ClusterStopped(_)
        | Command::RevocationsRepeated(_)
        | Command::ClaimsResumed(_)
        | Command::QuarantineEnded(_)
        | Command::NodeRetired(_)
        | Command::FeatureRaised(_)
        | Command::WritesEnded(_)
        | Command::Noted(_)
        | Command::TokenRevoked(_)
        | Command::TokensDropped(_)
        | Command::TenantClosed(_)
        | Command::TenantKeysDestroyed(_)
        | Command::KeyRotated(_)
        | Command::RootsRewrapped(_)
        | Command::DataKeyAdded(_)
        | Command::DataKeyRemoved(_)
        | Command::SealingEnabled(_) => false,
    }
}

pub(crate) fn reports_full_disk(tracker: &PeerTracker, node: NodeId) -> bool {
    let within = Duration::from_millis(limits::HELLO_FRESH_MS);
    tracker.is_reachable(node, within) && tracker.heard(node).is_some_and(|heard| heard.hello.disk_is_full)
}

impl DiskGuard {
    pub(crate) fn new(
        node_id: NodeId,
        raft: Raft,
        wal: Wal,
        records: Arc<Records>,
        space: Arc<Space>,
        peers: Arc<Peers>,
    ) -> Arc<Self> {
        Arc::new(Self { node_id, raft, space, wal, records, peers, quorum: ArcSwapOption::empty() })
    }

    /// Whether this node's own disk is low on space.
    pub(crate) fn is_full(&self) -> bool {
        self.space.is_short() || self.records.is_flush_deferred() || self.wal.last_room().is_some()
    }

    /// This node's disk space as of the last check.
    pub(crate) fn figures(&self) -> DiskSpace {
        let (free_bytes, reserve_bytes) = (self.space.free(), self.space.reserve());
        DiskSpace { free_bytes, reserve_bytes, is_full: self.is_full() }
    }

    /// The error for writes, if this node's own disk is full.
    pub(crate) fn own_refusal(&self) -> Option<Refusal> {
        self.is_full().then(|| {
            let DiskSpace { free_bytes, reserve_bytes, .. } = self.figures();
            let detail = format!(
                "the disk of node {} is full: {free_bytes} bytes are free and {reserve_bytes} are \
                     reserved; nothing was changed, and writes resume once space is freed",
                self.node_id
            );
            Refusal::new(Code::Unavailable, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS)
        })
    }

    /// The error for clients' commands, if this node or a quorum lacks space.
    pub(crate) fn refusal(&self) -> Option<Arc<Refusal>> {
        self.own_refusal().map(Arc::new).or_else(|| self.quorum.load_full())
    }

    /// Whether [`Self::refusal`] applies to this command. Once the log has no space left at all, it applies to every
    /// one.
    pub(crate) fn refuses(&self, command: &Logged) -> bool {
        is_client_command(command) || !self.takes(0)
    }

    /// Whether `bytes` of entries fit in the log's preallocated space, and the store has memory to apply them.
    pub(crate) fn takes(&self, bytes: usize) -> bool {
        let fits = self.wal.last_room().is_none_or(|left| left > bytes as u64);
        fits && (self.records.has_room() || !self.records.is_flush_deferred())
    }

    /// Checks this node's disk, and the members' reports of theirs.
    pub(crate) async fn look(self: &Arc<Self>) {
        let this = Arc::clone(self);
        blocking(move || this.space.look()).await;
        self.quorum.store(self.quorum_refusal().map(Arc::new));
    }

    /// The error for writes if too few voters have space to commit an entry. At least one of them must have reported a
    /// full disk, so that nodes which are merely down aren't reported as full.
    fn quorum_refusal(&self) -> Option<Refusal> {
        let tracker = &self.peers.tracker;
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let within = Duration::from_millis(limits::HELLO_FRESH_MS);
        let lacks = |voters: &std::collections::BTreeSet<NodeId>| {
            let is_full = |node: &NodeId| *node != self.node_id && reports_full_disk(tracker, *node);
            let has_room = |node: &NodeId| {
                *node == self.node_id || (tracker.is_reachable(*node, within) && !reports_full_disk(tracker, *node))
            };
            voters.iter().any(is_full) && voters.iter().filter(|node| has_room(node)).count() <= voters.len() / 2
        };
        let lacks = membership.membership().get_joint_config().iter().any(lacks);
        lacks.then(|| {
            unavailable(
                "too many nodes have full disks to form a quorum; nothing was changed, and writes \
                     resume once space is freed",
            )
        })
    }
}
