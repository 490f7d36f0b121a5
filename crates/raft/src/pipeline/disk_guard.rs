//! What a node takes on while disks are full.
//!
//! - Commands of clients are refused before they are proposed: by a leader whose own disk is short of room, or beside whom
//!   no quorum has room. Nothing of them is in any log, so the refusal is `unavailable`.
//! - What keeps the cluster going is proposed all the same, out of the reserve: time, memberships, deeds of operators.
//! - A member takes a leader's entries as long as its log has room that is there already; then it turns them away, and
//!   goes on to vote and to answer heartbeats. A leader that is short of room lets another lead that is not.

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

/// Whether there is room, here and at the others.
pub(crate) struct DiskGuard {
    pub node_id: NodeId,
    pub raft: Raft,
    pub space: Arc<Space>,
    pub wal: Wal,
    pub records: Arc<Records>,
    pub peers: Arc<Peers>,
    /// Why nothing is taken on for the others' sake, as of the last look.
    quorum: ArcSwapOption<Refusal>,
}

/// How much room a node's disk has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Bytes that are held back.
    pub reserve_bytes: u64,
    /// Whether nothing is taken on for want of room.
    pub is_full: bool,
}

/// Whether a command is a client's: what isn't, keeps the cluster going.
fn is_of_client(command: &Logged) -> bool {
    let Some(command) = command.admin_command() else { return true };
    // `Resealed` counts too: it can wait, and takes room.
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

pub(crate) fn is_told_full(tracker: &PeerTracker, node: NodeId) -> bool {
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

    /// Whether this node's own disk is short of room.
    pub(crate) fn is_full(&self) -> bool {
        self.space.is_short() || self.records.is_flush_deferred() || self.wal.last_room().is_some()
    }

    /// The figures behind it.
    pub(crate) fn figures(&self) -> DiskSpace {
        let (free_bytes, reserve_bytes) = (self.space.free(), self.space.reserve());
        DiskSpace { free_bytes, reserve_bytes, is_full: self.is_full() }
    }

    /// Why this node takes nothing on, if it is full.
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

    /// Why a leader takes nothing of a client on, if there is no room for it.
    pub(crate) fn refusal(&self) -> Option<Arc<Refusal>> {
        self.own_refusal().map(Arc::new).or_else(|| self.quorum.load_full())
    }

    /// Whether a command is to be refused with it. Where so many bytes are more than the log has room for, each is.
    pub(crate) fn refuses(&self, command: &Logged) -> bool {
        is_of_client(command) || !self.takes(0)
    }

    /// Whether entries of so many bytes find room that is there already, in the log and in memory.
    pub(crate) fn takes(&self, bytes: usize) -> bool {
        let fits = self.wal.last_room().is_none_or(|left| left > bytes as u64);
        fits && (self.records.has_room() || !self.records.is_flush_deferred())
    }

    /// Looks at this disk and at what the others tell of theirs.
    pub(crate) async fn look(self: &Arc<Self>) {
        let this = Arc::clone(self);
        blocking(move || this.space.look()).await;
        self.quorum.store(self.quorum_refusal().map(Arc::new));
    }

    /// Entries that a quorum can't take are never decided. Asked only where somebody is known to be full.
    fn quorum_refusal(&self) -> Option<Refusal> {
        let tracker = &self.peers.tracker;
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let within = Duration::from_millis(limits::HELLO_FRESH_MS);
        let lacks = |voters: &std::collections::BTreeSet<NodeId>| {
            let is_full = |node: &NodeId| *node != self.node_id && is_told_full(tracker, *node);
            let has_room = |node: &NodeId| {
                *node == self.node_id || (tracker.is_reachable(*node, within) && !is_told_full(tracker, *node))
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
