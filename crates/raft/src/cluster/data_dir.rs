//! Start-up inspection of the data directory, which sets it aside if it is damaged.

use std::sync::Arc;

use semel_core::planted;
use semel_storage::{
    store::records::Records,
    wal::{Identity, cut},
};

use crate::{
    base::{blocking::blocking, codec::message::Promise, error::StartError},
    cluster::rejoin::Rejoining,
    running::{
        Running,
        start::{Opened, Options},
    },
    transport::peer_tracker::Peers,
};

/// What was found in the data directory.
pub(crate) struct DataDir {
    pub records: Arc<Records>,
    pub promise: Option<Promise>,
    /// The running Raft core of a single node, which starts immediately.
    pub running: Option<Arc<Running>>,
    /// The opened files of a cluster member, which must pass the rejoin check before Raft starts.
    pub rejoining: Option<(Opened, Rejoining)>,
}

impl Options {
    /// Opens the data directory, and starts Raft if this is a single node. A cluster member's damaged data is set
    /// aside.
    ///
    /// # Errors
    /// Any error that prevents the node from starting.
    pub(crate) async fn found(&self, peers: &Arc<Peers>) -> Result<DataDir, StartError> {
        let promise = self.read_promise()?;
        let Some(identity) = self.identity()? else {
            return self.found_without_log(promise);
        };
        let inspected = self.inspect(identity, promise.as_ref(), peers).await;
        let promised = promise.clone().filter(|promise| promise.cluster_id == identity.cluster_id);
        let (opened, rejoining) = match (inspected, promised) {
            (Ok(inspected), _) => inspected,
            (Err(error), Some(promised)) if promised.known.len() > 1 && error.is_damage() => {
                tracing::error!(%error, "this node's data is unusable");
                peers.tracker.forget_all();
                peers.history.close();
                let new = self.put_aside_at_start(identity, &promised)?;
                let records = self.shown(Arc::new(Records::open(self.engines.fresh()?)?));
                return Ok(DataDir { records, promise: Some(new), running: None, rejoining: None });
            }
            (Err(error), _) => return Err(error),
        };
        let records = self.shown(Arc::clone(&opened.state.records));
        if rejoining.has_others() {
            return Ok(DataDir { records, promise, running: None, rejoining: Some((opened, rejoining)) });
        }
        if peers.history.last() > rejoining.own.log {
            // A single node has no other copy. It reuses these indexes, and members that join later must not seem to diverge.
            tracing::warn!("the log ends before the last recorded commit; acknowledged writes may be missing");
            peers.history.clear();
        }
        if rejoining.has_cut {
            // There is no other copy to wait for.
            self.clear_cut().await?;
        }
        let running = Arc::new(Running::begin(self, identity, opened, peers).await?);
        Ok(DataDir { records, promise, running: Some(running), rejoining: None })
    }

    /// Opens the directory and reads all that the node needs before it takes part. After an error nothing is left open,
    /// so that the directory can be moved.
    async fn inspect(
        &self,
        identity: Identity,
        promise: Option<&Promise>,
        peers: &Arc<Peers>,
    ) -> Result<(Opened, Rejoining), StartError> {
        let (opener, of) = (self.clone(), Arc::clone(peers));
        let open = move || opener.open_log(identity).map(|log| (log.0.clone(), opener.open(log, None, &of)));
        let (wal, opened) = blocking(open).await?;
        let inspect = async move {
            let opened = opened?;
            let has_cut = cut::is_recorded(&*self.disk, &self.wal_dir())? && !planted!(CutTailDenied);
            let (rejoining, position_bound) = opened.rejoining(identity, promise, has_cut).await?;
            peers.history.set_position_bound(position_bound);
            Ok((opened, rejoining))
        };
        let inspected = inspect.await;
        if inspected.is_err() {
            wal.closed().await;
        }
        inspected
    }

    /// Attaches the configured observer, which sees every applied entry.
    fn shown(&self, records: Arc<Records>) -> Arc<Records> {
        if let Some(observer) = &self.observer {
            records.observe(Arc::clone(observer));
        }
        records
    }

    /// Handles a directory without a log. If a member's store has data, its log was lost, so it is set aside to be
    /// rebuilt.
    fn found_without_log(&self, promise: Option<Promise>) -> Result<DataDir, StartError> {
        let found =
            |records, promise| DataDir { records: self.shown(records), promise, running: None, rejoining: None };
        match &promise {
            // The store's contents belong to the disk that was set aside.
            Some(promise) if promise.healing.is_some() => {}
            Some(promised) if promised.known.len() > 1 => match self.unformed_records() {
                Ok(records) => return Ok(found(records, promise)),
                Err(error) if error.is_damage() => {
                    tracing::error!(%error, "this node's data is unusable");
                    let new = self.put_aside_at_start(promised.identity(), promised)?;
                    return Ok(found(Arc::new(Records::open(self.engines.fresh()?)?), Some(new)));
                }
                Err(error) => return Err(error),
            },
            _ => return Ok(found(self.unformed_records()?, promise)),
        }
        Ok(found(Arc::new(Records::open(self.engines.fresh()?)?), promise))
    }
}
