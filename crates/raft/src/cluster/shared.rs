//! The state that all parts of cluster management share.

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

/// This node's part in consensus. Clones are the same.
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
    /// Held while the cluster is formed or joined: one at a time.
    pub forming: Mutex<()>,
    /// Held while a promise is given or taken back: one at a time.
    pub promising: Mutex<()>,
    /// The rounds, which hold nothing of this: they end with it.
    pub tasks: parking_lot::Mutex<Vec<JoinHandle<()>>>,
    /// What was said of a node that has started again, and of whom.
    pub verdict: parking_lot::Mutex<Option<(Verdict, Rejoining)>>,
    /// Waits for the verdict.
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
