//! Which keys the members have, and what is left on their disks of keys that were destroyed: what each tells of itself.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use semel_core::{
    id::{NodeId, Position},
    limits,
};
use semel_records::{data::OuterKey, rules::State};

use crate::{cluster::shared::Consensus, running::Running, transport::peer_tracker::REACHABLE_MIN};

/// What a member keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// The member.
    pub node_id: NodeId,
    /// Whether it has told so lately; what it told before may no longer be so.
    pub is_reachable: bool,
    /// The key-encryption keys that it has.
    pub keys: Vec<OuterKey>,
    /// How far it has applied.
    pub position: Position,
    /// Up to which position nothing is left on its disk of keys that were destroyed.
    pub erased: Position,
}

impl Consensus {
    /// What every voter and learner keeps, by their ids; of this node alone while it takes part in no cluster.
    pub fn keeping(&self) -> Vec<KeyStatus> {
        match self.shared.running.load_full() {
            Some(running) => keeping(&running),
            None => Vec::new(),
        }
    }
}

/// What every member keeps, as each has told.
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
