//! Join reservations. Before a node has a log, it durably records which cluster it will join, in the file `promise`. It
//! grants only one such promise, so if two inits race, at most one collects them all. See FORMAT.md.

use std::{path::PathBuf, sync::Arc};

use semel_core::{
    id::{ClusterId, DiskId, LineageId, NodeId},
    limits,
};
use semel_runtime::entropy;
use semel_storage::disk::{DiskError, Mode};

use crate::{
    base::{
        codec::message::{AskPromise, Founder, NodeState, Promise, PromiseAnswer},
        error::StartError,
    },
    cluster::{rejoin::Rejoining, shared::Shared},
    running::start::Options,
};

const NAME: &str = "promise";
const TEMPORARY: &str = "promise.tmp";
/// The name to which a corrupt promise file is moved.
const DAMAGED: &str = "promise.damaged";

/// The node's progress in joining or rejoining a cluster, which decides its state while Raft is not running.
#[derive(Debug, Default)]
pub(crate) struct JoinState {
    /// Its join reservation.
    pub promise: Option<Promise>,
    /// The cluster lists this node with another disk id, so it waits for `semel cluster replace`.
    pub is_waiting: bool,
    /// The last foreign cluster that addressed this node as one of its members.
    pub claimed_by: Option<ClusterId>,
    /// Set while the node has a log and has not passed the rejoin check.
    pub rejoining: Option<Rejoining>,
    /// The voters whose answers it needs because it truncated a damaged log tail.
    pub awaited: Vec<NodeId>,
    /// Whether old directories that were set aside have been deleted since this node became active.
    pub is_tidy: bool,
}

impl Options {
    fn promise_path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The promise in the directory, if there is one.
    pub(crate) fn read_promise(&self) -> Result<Option<Promise>, StartError> {
        let file = match self.disk.open(&self.promise_path(NAME), Mode::Read) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX).min(limits::PROMISE_BYTES_MAX);
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, 0)?;
        drop(file);
        match Promise::decode(&bytes) {
            Ok(promise) => Ok(Some(promise)),
            Err(error) if error.is_of_newer_release() => Err(StartError::Kept(std::io::Error::other(error))),
            // Continue without a promise. A node with a log takes its identity from that. A node without one has lost
            // its disk id, so it waits for an operator, as it would with an empty directory.
            Err(error) => {
                tracing::error!(%error, "the join reservation (promise file) in the data directory is damaged and was moved aside");
                self.disk.rename(&self.promise_path(NAME), &self.promise_path(DAMAGED))?;
                self.disk.sync_dir(&self.dir)?;
                Ok(None)
            }
        }
    }

    /// Writes the promise file atomically and durably.
    pub(crate) fn write_promise(&self, promise: &Promise) -> Result<(), DiskError> {
        self.disk.create_dir_all(&self.dir)?;
        let (temporary, path) = (self.promise_path(TEMPORARY), self.promise_path(NAME));
        if let Err(error) = self.disk.remove(&temporary)
            && !error.is_not_found()
        {
            return Err(error);
        }
        let file = self.disk.open(&temporary, Mode::CreateNew)?;
        file.write_at(&promise.encode(), 0)?;
        file.sync_data()?;
        self.disk.rename(&temporary, &path)?;
        self.disk.sync_dir(&self.dir)
    }

    /// Removes the promise file, if there is one.
    pub(crate) fn remove_promise_if_any(&self) -> Result<(), DiskError> {
        match self.remove_promise() {
            Err(error) if error.is_not_found() => Ok(()),
            removed => removed,
        }
    }

    /// Removes the promise file durably.
    fn remove_promise(&self) -> Result<(), DiskError> {
        self.disk.remove(&self.promise_path(NAME))?;
        self.disk.sync_dir(&self.dir)
    }
}

impl Shared {
    /// This node's lifecycle state, as reported to its peers.
    pub(crate) fn state(&self) -> NodeState {
        if self.running.load().is_some() {
            return NodeState::Active;
        }
        let standing = self.standing.lock();
        match &standing.promise {
            _ if standing.rejoining.is_some() => NodeState::Rejoining,
            _ if standing.is_waiting => NodeState::WaitingForReplace,
            Some(promise) if promise.healing.is_some() => NodeState::Damaged,
            Some(_) => NodeState::Promised,
            None => NodeState::Unformed,
        }
    }

    /// Grants or withdraws a promise. For a replacement, `known` is the disk id that the requester lists for this node.
    pub(crate) async fn promise(self: &Arc<Self>, asked: AskPromise, known: DiskId) -> PromiseAnswer {
        let _alone = self.promising.lock().await;
        let answered = match asked {
            AskPromise::Grant { lineage_id, cluster_id, founders, replaces } => {
                // For a replacement, first set aside any data that this node holds.
                let aside = match replaces.then(|| self.check_replaceable(lineage_id, cluster_id)) {
                    Some(Ok(())) => self.put_aside_for(cluster_id, known).await,
                    refused => refused.unwrap_or(Ok(())),
                };
                aside.and_then(|()| self.grant(lineage_id, cluster_id, founders, replaces))
            }
            AskPromise::Withdraw { cluster_id, disk_id } => self.withdraw(cluster_id, disk_id),
        };
        answered.unwrap_or_else(|reason| PromiseAnswer::Refused { reason })
    }

    fn grant(
        &self,
        lineage_id: LineageId,
        cluster_id: ClusterId,
        founders: Vec<Founder>,
        replaces: bool,
    ) -> Result<PromiseAnswer, String> {
        let node_id = self.options.node_id;
        if let Some(running) = &*self.running.load() {
            let Some(disk_id) = (running.identity.cluster_id == cluster_id).then_some(running.identity.disk_id) else {
                return Err(format!("node {node_id} is in cluster {}", running.identity.cluster_id));
            };
            return Ok(PromiseAnswer::Granted { disk_id, is_new: false });
        }
        let mut standing = self.standing.lock();
        if let Some(Rejoining { identity, .. }) = &standing.rejoining {
            return match identity.cluster_id == cluster_id {
                true => Ok(PromiseAnswer::Granted { disk_id: identity.disk_id, is_new: false }),
                false => Err(format!("node {node_id} is in cluster {}", identity.cluster_id)),
            };
        }
        match &standing.promise {
            Some(promise) if promise.cluster_id == cluster_id => {
                return Ok(PromiseAnswer::Granted { disk_id: promise.disk_id, is_new: false });
            }
            Some(promise) => {
                return Err(format!("node {node_id} is already joining cluster {}", promise.cluster_id));
            }
            // A replacement is granted even then, because any member's message to the old disk id can set `is_waiting`
            // again.
            None if standing.is_waiting && !replaces => {
                return Err(format!("node {node_id} is a member that has lost its disk: use `semel cluster replace`"));
            }
            None => {}
        }
        let disk_id = DiskId(entropy::bytes());
        let known = founders.clone();
        // A voter's replacement keeps asking the members until it is a voter itself. The old disk id is left as zeros,
        // because they know it.
        let is_for_voter = replaces && !founders.is_empty();
        let healing = is_for_voter.then(DiskId::default);
        let founders = if is_for_voter { Vec::new() } else { founders };
        let promise = Promise { lineage_id, cluster_id, node_id, disk_id, healing, heals_anew: false, founders, known };
        let written = self.options.write_promise(&promise);
        written.map_err(|error| format!("node {node_id} could not save its join reservation: {error}"))?;
        standing.promise = Some(promise);
        standing.is_waiting = false;
        Ok(PromiseAnswer::Granted { disk_id, is_new: true })
    }

    fn withdraw(&self, cluster_id: ClusterId, disk_id: DiskId) -> Result<PromiseAnswer, String> {
        let mut standing = self.standing.lock();
        let is_it = |promise: &Promise| promise.cluster_id == cluster_id && promise.disk_id == disk_id;
        if self.running.load().is_some()
            || standing.rejoining.is_some()
            || !standing.promise.as_ref().is_some_and(is_it)
        {
            return Err("there is no matching join reservation to cancel".to_owned());
        }
        self.options.remove_promise().map_err(|error| format!("could not cancel the join reservation: {error}"))?;
        standing.promise = None;
        Ok(PromiseAnswer::Granted { disk_id, is_new: false })
    }
}
