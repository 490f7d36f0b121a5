//! Encryption key status of the members: which keys each has, and how far it has erased destroyed keys from its disk.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use semel_core::{
    id::{NodeId, Position},
    limits,
};
use semel_records::{data::OuterKey, rules::State};

use crate::{cluster::shared::Consensus, running::Running, transport::peer_tracker::REACHABLE_MIN};

/// The encryption key status that a member has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// The member.
    pub node_id: NodeId,
    /// Whether the report is recent. If not, the other fields may be out of date.
    pub is_reachable: bool,
    /// The key-encryption keys that it has.
    pub keys: Vec<OuterKey>,
    /// Its applied position.
    pub position: Position,
    /// The position up to which it has erased destroyed keys from its disk.
    pub erased: Position,
}

impl Consensus {
    /// The key status of every voter and learner, ordered by node id. Empty while Raft is not running on this node.
    pub fn keeping(&self) -> Vec<KeyStatus> {
        match self.shared.running.load_full() {
            Some(running) => keeping(&running),
            None => Vec::new(),
        }
    }
}

/// The key status of this node, and the last one that each other member reported.
pub(crate) fn keeping(running: &Running) -> Vec<KeyStatus> {
    let tracker = &running.forward.peers.tracker;
    let within = Duration::from_millis(limits::HELLO_FRESH_MS).max(REACHABLE_MIN);
    let of = |node_id: NodeId| {
        if node_id == running.identity.node_id {
            let position = running.records.read().globals().position;
            let (keys, erased) = (running.proposals.keys.held(), tracker.erased());
            return KeyStatus { node_id, is_reachable: true, keys, position, erased };
        }
        match tracker.heard(node_id).map(|heard| heard.hello) {
            Some(hello) => KeyStatus {
                node_id,
                is_reachable: tracker.is_reachable(node_id, within),
                keys: hello.keys.clone(),
                position: hello.position,
                erased: hello.erased,
            },
            None => KeyStatus {
                node_id,
                is_reachable: false,
                keys: Vec::new(),
                position: Position::default(),
                erased: Position::default(),
            },
        }
    };
    let metrics = running.raft.server_metrics();
    let membership = metrics.borrow_watched().membership_config.clone();
    membership.nodes().map(|(node, _)| of(*node)).collect()
}
