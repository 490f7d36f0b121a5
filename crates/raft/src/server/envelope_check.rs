//! Admission check for peer messages. The envelope's cluster, node and disk ids decide whether a message may reach
//! Raft, before its body is decoded.

use std::sync::Arc;

use semel_core::id::{ClusterId, DiskId};
use semel_records::rules::State;
use semel_runtime::{net::CertifiedNode, task::spawn};
use tonic::Status;

use crate::{
    base::codec::message::{Envelope, PEER_VERSION, PEER_VERSION_MIN},
    cluster::shared::Shared,
    running::Running,
};

impl Shared {
    /// Checks that a message is addressed to this node, and that its version is not too old.
    pub(crate) fn check_receiver(&self, envelope: &Envelope) -> Result<(), Status> {
        if envelope.version < PEER_VERSION_MIN {
            return Err(Status::failed_precondition(format!(
                "peer protocol version {} is no longer supported; upgrade node {}",
                envelope.version, envelope.from.node_id
            )));
        }
        if envelope.to.node_id != self.options.node_id {
            return Err(Status::failed_precondition(format!("this is node {}", self.options.node_id)));
        }
        Ok(())
    }

    /// Admits a node that asks to be rebuilt. Its envelope must match, except for its own disk id, which is new.
    pub(crate) fn admit_healing(&self, envelope: &Envelope) -> Result<Arc<Running>, Status> {
        self.check_receiver(envelope)?;
        let running = self
            .running
            .load_full()
            .ok_or_else(|| Status::unavailable("this node is not participating in a cluster"))?;
        let identity = &running.identity;
        if (envelope.cluster_id, envelope.to.disk_id) != (identity.cluster_id, identity.disk_id) {
            return Err(Status::failed_precondition("this node has a different disk id or cluster id"));
        }
        Ok(running)
    }

    /// Like [`Self::admit`], but also rejects a `certified` sender that is known not to be a member.
    ///
    /// An unknown sender may have joined while this node was down, and may be the leader by now. So it is admitted, but
    /// only while this node knows of no member that leads.
    pub(crate) async fn admit_from(
        self: &Arc<Self>,
        certified: Option<CertifiedNode>,
        envelope: &Envelope,
    ) -> Result<Arc<Running>, Status> {
        let running = self.admit(envelope).await?;
        if let Some(CertifiedNode(node)) = certified
            && running.members.get(node).is_none()
        {
            let is_retired = self.records.read().globals().retired.contains(&node);
            let leader = running.leadership.role().leader.filter(|leader| *leader != node);
            if is_retired || leader.is_some_and(|leader| running.members.get(leader).is_some()) {
                return Err(Status::permission_denied(format!("node {node} is not a member of this cluster")));
            }
        }
        Ok(running)
    }

    /// Checks an envelope, and returns the running Raft node that it is for. A node that is reserved for the sender's
    /// cluster joins on the first such message. A message for another disk id or cluster is rejected.
    pub(crate) async fn admit(self: &Arc<Self>, envelope: &Envelope) -> Result<Arc<Running>, Status> {
        self.check_receiver(envelope)?;
        // A status poll is answered in any version, but other messages need one that both nodes support.
        if envelope.version > PEER_VERSION {
            return Err(Status::failed_precondition(format!(
                "this node supports peer protocol versions up to {PEER_VERSION}"
            )));
        }
        if let Some(running) = self.running.load_full() {
            if is_of_another_cluster_alone(&running, envelope) && !self.may_succeed(envelope.cluster_id) {
                self.wait_for_replace(envelope);
            }
            judge(&running, envelope)?;
            return Ok(running);
        }
        {
            let mut standing = self.standing.lock();
            if standing.rejoining.is_some() {
                return Err(Status::unavailable(
                    "this node has restarted and is waiting for a quorum to confirm its log",
                ));
            }
            let promised = standing.promise.as_ref();
            let is_it = promised.is_some_and(|promise| {
                !standing.is_waiting
                    && promise.cluster_id == envelope.cluster_id
                    && promise.disk_id == envelope.to.disk_id
            });
            if !is_it {
                if promised.is_none() && envelope.to.disk_id != DiskId::default() && !standing.is_waiting {
                    standing.is_waiting = true;
                    tracing::error!(
                        from = envelope.from.node_id,
                        "this node is a cluster member, but its original disk is missing; run `semel cluster replace`"
                    );
                }
                return Err(Status::failed_precondition("this node has a different disk id or cluster id"));
            }
        }
        // Check again after joining, because the disk id may have changed by the time Raft runs.
        let running = self.join(envelope.to.disk_id).await?;
        judge(&running, envelope)?;
        Ok(running)
    }
}

impl Shared {
    /// Stops this single-node cluster and waits for an operator, because another cluster lists this node as a member.
    /// It runs in a separate task, so that the caller gets its response meanwhile.
    fn wait_for_replace(self: &Arc<Self>, envelope: &Envelope) {
        let (this, from, cluster_id) = (Arc::clone(self), envelope.from.node_id, envelope.cluster_id);
        spawn(async move {
            let _alone = this.forming.lock().await;
            let Some(running) = this.running.load_full() else { return };
            if running.identity.cluster_id == cluster_id {
                return;
            }
            tracing::error!(
                from,
                %cluster_id,
                "stopped serving: a cluster lists this node as a member, but the data directory \
                     belongs to a different cluster; run `semel cluster replace` or correct the \
                     configuration"
            );
            this.running.store(None);
            this.standing.lock().is_waiting = true;
            running.shutdown().await;
        });
    }
}

/// Whether another cluster addresses this node as its member, while this node runs a single-node cluster. A node of a
/// larger cluster keeps running instead, because its own peers confirm that it belongs to them.
fn is_of_another_cluster_alone(running: &Running, envelope: &Envelope) -> bool {
    envelope.cluster_id != running.identity.cluster_id
        && envelope.cluster_id != ClusterId::default()
        && envelope.to.disk_id != DiskId::default()
        && running.members.all().len() < 2
}

/// Checks that a message is for this cluster and disk, and that its sender has neither diverged nor been replaced.
fn judge(running: &Running, envelope: &Envelope) -> Result<(), Status> {
    let identity = &running.identity;
    if envelope.cluster_id != identity.cluster_id {
        return Err(Status::failed_precondition(format!("this node is in cluster {}", identity.cluster_id)));
    }
    if envelope.to.disk_id != identity.disk_id {
        return Err(Status::failed_precondition(format!("this node has disk {}", identity.disk_id)));
    }
    if running.forward.peers.history.has_diverged(envelope.from) {
        return Err(Status::failed_precondition("the logs have diverged because a disk was rolled back"));
    }
    // A node that is catching up has an old membership. The sender's disk may have been replaced since, and the sender
    // may be the leader, the only node that can replicate that change. So accept a newer reported membership too.
    let is_told = || running.forward.peers.tracker.is_told_of(envelope.from, *running.members.stored().log_id());
    // A sender that isn't in this membership may be in a newer one that this node has not received yet.
    match running.members.get(envelope.from.node_id) {
        Some(member) if member.disk_id != envelope.from.disk_id && !is_told() => {
            Err(Status::failed_precondition(format!(
                "node {} is a member with disk {}, not {}",
                envelope.from.node_id, member.disk_id, envelope.from.disk_id
            )))
        }
        _ => Ok(()),
    }
}
