//! What operators ask of a running continuous backup. Any node can serve it.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use semel_core::id::{ClusterId, Time};
use semel_records::rules::State;

use super::{
    Catalog,
    continuous::{Session, Shared},
    rollback::{Comparison, DIVERGED},
    snapshotter::Snapshotter,
    succession::Role,
};

/// A handle to a node's continuous backup. Its calls block.
#[derive(Clone)]
pub struct Control(pub(super) Arc<Shared>);

impl Control {
    fn cluster_id(&self) -> Result<ClusterId> {
        self.0.consensus.applied_cluster_id().context("the cluster is not initialized")
    }

    /// Uploads and verifies a snapshot of all acknowledged writes. Returns its URL and its cluster time.
    pub fn snapshot(&self) -> Result<(String, Time)> {
        let shared = &self.0;
        let _alone = shared.requested_snapshot.try_lock().context("this node is already uploading a snapshot")?;
        let (cluster_id, root) = (self.cluster_id()?, shared.open(&shared.config.url)?);
        let role = shared.succession.lock().poll(shared, &root)?;
        ensure!(role == Role::Active, "this cluster is not the active one at {root}; run `semel doctor`");
        let comparison = shared.rollback.lock().check(shared, &root, cluster_id)?;
        ensure!(!matches!(comparison, Comparison::Diverged), DIVERGED);
        let (catalog, applied) = (Catalog::read_recent(&root, cluster_id)?, shared.consensus.records().mark().index);
        let session = Session::new(shared, root, cluster_id, applied)?;
        let name = Snapshotter::new(Arc::clone(shared)).take(&session, &catalog, applied)?;
        shared.progress.lock().snapshot_taken = Some(name.taken);
        Ok((catalog.snapshot(name).to_string(), name.time))
    }

    /// Makes this cluster the active one of its lineage. Returns false if it already was.
    pub fn take_over(&self) -> Result<bool> {
        let shared = &self.0;
        self.cluster_id()?;
        let has_ended = shared.consensus.records().read().ended().is_some();
        ensure!(!has_ended, "this cluster is read-only since its final backup; restore that backup instead");
        shared.succession.lock().take_over(shared, &shared.open(&shared.config.url)?)
    }
}
