//! The [`Consensus`] handle, and the state that all parts of cluster management share.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use semel_storage::store::records::Records;
use tokio::{
    sync::{Mutex, watch},
    task::JoinHandle,
};

use crate::{
    cluster::{
        address_updates::AddressUpdates,
        promise::JoinState,
        rejoin::{Rejoin, Rejoining, Verdict},
    },
    running::{Running, start::Options},
    transport::peer_tracker::Peers,
};

/// A handle to this node's Raft state. Clones share it.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub options: Options,
    pub records: Arc<Records>,
    pub running: ArcSwapOption<Running>,
    pub peers: Arc<Peers>,
    pub standing: parking_lot::Mutex<JoinState>,
    /// Serializes bootstrapping, joining and setting data aside.
    pub forming: Mutex<()>,
    /// Serializes changes to the promise.
    pub promising: Mutex<()>,
    /// The background tasks. They hold only weak references, so they end when this is dropped.
    pub tasks: parking_lot::Mutex<Vec<JoinHandle<()>>>,
    /// The result of the rejoin check, and the on-disk state that it applies to.
    pub verdict: parking_lot::Mutex<Option<(Verdict, Rejoining)>>,
    /// The task that runs the rejoin check.
    pub vouching: parking_lot::Mutex<Option<JoinHandle<()>>>,
    /// Whom this node waits for after a restart.
    pub rejoin: Rejoin,
    /// Address changes that are not committed yet.
    pub moves: parking_lot::Mutex<AddressUpdates>,
    /// True once the node stops.
    pub stopped: watch::Sender<bool>,
    /// True once the cluster has removed this node.
    pub removed: watch::Sender<bool>,
}
