//! Bootstraps a cluster from a backup.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use semel_core::{
    id::{ClusterId, LineageId, NodeId, Position, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{data::Globals, rules::State};
use semel_runtime::settings::Addresses;
use semel_storage::{
    progress::Jobs,
    store::engine::{EngineError, Row},
    wal::Identity,
};
use tokio::time::Instant;

use crate::{
    base::{
        blocking::blocking,
        codec::message::NodeState,
        error::{FormError, RestoreError, StartError},
    },
    cluster::{
        bootstrap::{Adopted, Bootstrapped, Plan, founders, joined},
        shared::Consensus,
    },
    running::Running,
    storage::restore::{FirstCommand, Restoring, lay_out},
};

/// A backup that has been read completely, and is ready to be restored on this node.
pub struct Incoming<R> {
    /// The id of the new cluster.
    pub cluster_id: ClusterId,
    /// The backup's cluster-wide state.
    pub globals: Globals,
    /// The first command.
    pub first: FirstCommand,
    /// The current time, if the operator has stated it.
    pub confirmed_time: Option<Time>,
    /// The backup's rows, in key order.
    pub rows: R,
}

impl Consensus {
    /// Whether the cluster id in this node's state is still the backup's, because the restore is not applied yet.
    pub fn is_replacing(&self, stored: ClusterId) -> bool {
        self.shared.running.load().as_ref().is_some_and(|running| running.identity.cluster_id != stored)
    }

    /// Returns the cluster id, lineage and first position from an earlier restore on this node with exactly these
    /// members, so that a repeated request succeeds. Waits until the restore's first command is applied here.
    ///
    /// # Errors
    /// `wrong_state` if this node's cluster didn't come from such a restore; `unavailable` if that isn't known yet.
    pub async fn restored(
        &self,
        members: &BTreeMap<NodeId, Addresses>,
    ) -> Result<(ClusterId, LineageId, Position), Refusal> {
        let other = || Refusal::new(Code::WrongState, "this node already belongs to a cluster; restore into a new one");
        let promise = self.shared.standing.lock().promise.clone();
        let is_it = promise.is_some_and(|promise| promise.founders == founders(members));
        if !is_it {
            return Err(other());
        }
        self.read_barrier().await?;
        let records = self.records();
        let globals = records.read().globals().clone();
        let formed = globals.formed.ok_or_else(other)?;
        match globals.fence_floor {
            Position(0) => Err(other()),
            first_position => Ok((formed.cluster_id, formed.lineage_id, first_position)),
        }
    }

    /// Bootstraps a cluster of `members`, which must include this node, from a backup. Returns once its first command
    /// is applied here. The caller must have called [`begin`](crate::restore::begin) on this node's directory.
    ///
    /// If it is interrupted before the log exists, every node is still free or reserved for this cluster, and repeating
    /// the call resumes it.
    ///
    /// # Errors
    /// Those of [`Consensus::init`], [`FormError::OtherMembers`] if this node is in a cluster, or an error from the
    /// rows.
    pub async fn init_restored<R>(
        &self,
        members: BTreeMap<NodeId, Addresses>,
        incoming: Incoming<R>,
    ) -> Result<Bootstrapped, FormError>
    where
        R: Iterator<Item = Result<Row, EngineError>> + Send + 'static,
    {
        let shared = &self.shared;
        let _alone = shared.forming.lock().await;
        let options = &shared.options;
        let Incoming { cluster_id, globals, first, confirmed_time, mut rows } = incoming;
        let lineage_id = globals.formed.as_ref().ok_or(RestoreError::Unformed)?.lineage_id;
        let founders = founders(&members);
        if !members.contains_key(&options.node_id) {
            return Err(FormError::NotNamed { node_id: options.node_id });
        }
        if members.len() > limits::MEMBERS_MAX {
            return Err(FormError::TooMany { members: members.len() });
        }
        if shared.running.load().is_some() {
            return Err(FormError::OtherMembers);
        }
        if shared.state() == NodeState::WaitingForReplace {
            return Err(FormError::WaitingForReplace);
        }
        let hellos = shared.ask_founders(&founders).await?;
        let own_clock = options.clock.wall();
        let faster_clocks = hellos.iter().map(|(_, _, hello)| hello.wall).filter(|clock| *clock > own_clock);
        let first = faster_clocks.fold(first, FirstCommand::with_clock);
        let first = first.with_majority(hellos.iter().map(|(_, _, hello)| hello.wall).collect());
        let first = first.with_confirmation(confirmed_time)?;
        let plan = match shared.adopted(&founders, &hellos)? {
            Adopted::Free => Plan { lineage_id, cluster_id, founders },
            // An earlier attempt was interrupted after it had collected promises.
            Adopted::Promised(lineage, cluster_id) if lineage == lineage_id => {
                Plan { lineage_id, cluster_id, founders }
            }
            Adopted::Promised(..) | Adopted::Formed(_) => return Err(FormError::OtherMembers),
        };
        let disks = shared.collect_promises(&plan).await?;
        let disk_id = *disks.get(&options.node_id).expect("every founder has promised");
        let cluster_id = plan.cluster_id;
        let identity = Identity { lineage_id, cluster_id, node_id: options.node_id, disk_id };
        let restoring = Restoring { identity, members: joined(&plan.founders, &disks), globals, first };
        let (disk, dir) = (Arc::clone(&options.disk), options.dir.clone());
        let layout = options.wal_options().map_err(StartError::from)?;
        let job = shared.peers.jobs.start(Jobs::RESTORE);
        blocking(move || job.run(|| lay_out(&disk, &dir, &layout, restoring, &mut rows))).await?;
        let running = Running::start(options, identity, Some(Arc::clone(&shared.records)), &shared.peers).await?;
        shared.running.store(Some(Arc::new(running)));
        // The restore's first command precedes anything that a leader can append. Committing it can take long, because
        // a quorum must first receive the whole state.
        let until = Instant::now() + Duration::from_millis(limits::RESTORE_SETTLED_MS);
        while let Err(refusal) = self.read_barrier().await {
            if Instant::now() > until {
                return Err(FormError::Refused(refusal));
            }
            tokio::time::sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await;
        }
        Ok(Bootstrapped { cluster_id, created: true })
    }
}
