//! Cluster bootstrap. Every listed node grants a join reservation (a *promise*), this node creates the log with the
//! first membership, and the cluster's first command is applied.
//!
//! # Invariants
//!
//! - I1. Nothing is written on any node until every listed node has responded, and is either free or reserved for this
//!   same cluster.
//! - I2. Promises are collected in order of node id. So if two inits race for the same nodes, the loser finds the first
//!   node taken, and has written nothing.
//! - I3. A promise binds its node until the node that collected it withdraws it, which happens only before the log is
//!   created.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use semel_core::{
    id::{ClusterId, DiskId, LineageId, NodeId},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Command, Init},
};
use semel_runtime::{fatal, settings::Addresses, task::spawn};
use semel_storage::wal::{Identity, Wal, WalError};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    base::{
        blocking::blocking,
        codec::message::{AskPromise, Endpoint, Founder, Hello, NodeState, Promise, PromiseAnswer},
        error::{FormError, StartError},
        types::{Member, StoredMembership},
    },
    cluster::{
        rejoin::Rejoining,
        shared::{Consensus, Shared},
    },
    pipeline::propose::unavailable,
    running::{Running, members::known},
    transport::peer::member::MemberClient,
};

/// The ids and founding members of a new cluster.
pub(crate) struct Plan {
    pub lineage_id: LineageId,
    pub cluster_id: ClusterId,
    pub founders: Vec<Founder>,
}

impl Plan {
    fn asks(&self) -> AskPromise {
        AskPromise::Grant {
            lineage_id: self.lineage_id,
            cluster_id: self.cluster_id,
            founders: self.founders.clone(),
            replaces: false,
        }
    }
}

impl Consensus {
    /// Bootstraps a cluster of `members`, which must include this node, and applies `init` as its first command.
    ///
    /// The call is idempotent. With the same members, it finishes an interrupted bootstrap under that attempt's ids,
    /// and leaves an existing cluster unchanged.
    ///
    /// # Errors
    /// If this node is not among the members, or a member is unreachable, has another node id, or belongs to or is
    /// reserved for another cluster. Nothing has been written in those cases. Also any error from starting this node.
    pub async fn init(&self, members: BTreeMap<NodeId, Addresses>, init: Init) -> Result<Bootstrapped, FormError> {
        let ids = (init.lineage_id, init.cluster_id);
        let first = |(lineage_id, cluster_id)| Ok(Command::Init(&Init { lineage_id, cluster_id, ..init }).into());
        self.init_by(members, ids, first).await
    }

    /// Like [`Consensus::init`], but `first` builds the first command once the cluster's ids are known. `ids` are used
    /// unless an interrupted attempt has already chosen others.
    ///
    /// # Errors
    /// As [`Consensus::init`], and those of `first`.
    pub async fn init_by(
        &self,
        members: BTreeMap<NodeId, Addresses>,
        ids: (LineageId, ClusterId),
        first: impl FnOnce((LineageId, ClusterId)) -> Result<Logged, Refusal>,
    ) -> Result<Bootstrapped, FormError> {
        let shared = &self.shared;
        let _alone = shared.forming.lock().await;
        let founders = founders(&members);
        if !members.contains_key(&shared.options.node_id) {
            return Err(FormError::NotNamed { node_id: shared.options.node_id });
        }
        if members.len() > limits::MEMBERS_MAX {
            return Err(FormError::TooMany { members: members.len() });
        }
        if let Some(running) = shared.running.load_full() {
            return self.finish(&running, founders, first).await;
        }
        if shared.state() == NodeState::WaitingForReplace {
            return Err(FormError::WaitingForReplace);
        }
        let is_begun = |rejoining: &Rejoining| rejoining.has_no_membership();
        if shared.standing.lock().rejoining.as_ref().is_some_and(is_begun) {
            // After the rejoin check has passed, repeating this call resumes the interrupted bootstrap.
            let refusal = unavailable("this node has restarted and is waiting for a quorum to confirm its log");
            return Err(FormError::Refused(refusal));
        }
        let hellos = shared.ask_founders(&founders).await?;
        let plan = match shared.adopted(&founders, &hellos)? {
            Adopted::Formed(cluster_id) => return Ok(Bootstrapped { cluster_id, created: false }),
            Adopted::Promised(lineage_id, cluster_id) => Plan { lineage_id, cluster_id, founders },
            Adopted::Free => Plan { lineage_id: ids.0, cluster_id: ids.1, founders },
        };
        let disks = shared.collect_promises(&plan).await?;
        let running = shared.take_part().await?;
        let identity = running.identity;
        debug_assert_eq!(disks.get(&identity.node_id), Some(&identity.disk_id));
        if !running.changes.is_initialized().await? {
            running.changes.initialize(joined(&plan.founders, &disks)).await?;
        }
        self.have_first_command(&running, first).await
    }

    /// The cluster that was founded by these nodes or now consists of them, as any of them reports it. Changes nothing.
    ///
    /// # Errors
    /// `unavailable` while other nodes are still forming it.
    pub async fn existing_cluster(&self, members: &BTreeMap<NodeId, Addresses>) -> Result<Option<ClusterId>, Refusal> {
        if members.len() > limits::MEMBERS_MAX {
            return Ok(None);
        }
        let founders = founders(members);
        let answers = join_all(founders.chunks(1).map(|one| self.shared.ask_founders(one))).await;
        let (own, mut is_forming) = (self.shared.ends().0, false);
        for (_, cluster_id, hello) in answers.into_iter().flatten().flatten() {
            let is_same = matches!(hello.state, NodeState::Active | NodeState::Rejoining)
                && (own == cluster_id || own == ClusterId::default())
                && (hello.founders == founders || known(&hello.membership) == founders);
            if is_same && hello.is_formed {
                return Ok(Some(cluster_id));
            }
            is_forming |= is_same;
        }
        if is_forming && self.takes_part().is_err() {
            return Err(unavailable("the nodes are starting, or another node is initializing the cluster"));
        }
        Ok(None)
    }

    /// Forms a cluster whose only member is this node.
    ///
    /// # Errors
    /// As [`Consensus::init`].
    pub async fn init_single(&self, addresses: Addresses, init: Init) -> Result<Bootstrapped, FormError> {
        self.init(BTreeMap::from([(self.shared.options.node_id, addresses)]), init).await
    }

    /// Finishes the bootstrap of a cluster for which this node already has a log.
    async fn finish(
        &self,
        running: &Arc<Running>,
        founders: Vec<Founder>,
        first: impl FnOnce((LineageId, ClusterId)) -> Result<Logged, Refusal>,
    ) -> Result<Bootstrapped, FormError> {
        let promise = self.shared.standing.lock().promise.clone();
        let named = promise.filter(|promise| promise.cluster_id == running.identity.cluster_id);
        let named = named.map(|promise| promise.founders).filter(|named| !named.is_empty());
        if running.changes.is_initialized().await? {
            let named = match named {
                Some(named) => named,
                None => {
                    // The membership is reliable only once the log is applied, which takes a while after a start.
                    self.read_barrier().await.map_err(FormError::Refused)?;
                    let member = |(node_id, member): (NodeId, Member)| Founder {
                        node_id,
                        peer_addr: member.peer_addr,
                        client_addr: member.client_addr,
                    };
                    running.members.all().into_iter().map(member).collect()
                }
            };
            if named != founders {
                return Err(FormError::OtherMembers);
            }
        } else {
            // The process died after creating the log, but before writing its first entry.
            if named.is_some_and(|named| named != founders) {
                return Err(FormError::OtherMembers);
            }
            let Identity { lineage_id, cluster_id, .. } = running.identity;
            let plan = Plan { lineage_id, cluster_id, founders };
            let disks = self.shared.collect_promises(&plan).await?;
            running.changes.initialize(joined(&plan.founders, &disks)).await?;
        }
        self.have_first_command(running, first).await
    }

    /// Proposes the cluster's first command, unless it is already applied. Retrying across a leader change is safe,
    /// because the state machine rejects a duplicate.
    async fn have_first_command(
        &self,
        running: &Running,
        first: impl FnOnce((LineageId, ClusterId)) -> Result<Logged, Refusal>,
    ) -> Result<Bootstrapped, FormError> {
        let Identity { lineage_id, cluster_id, .. } = running.identity;
        let until = Instant::now() + Duration::from_millis(limits::FORM_MS);
        let formed = |created| Ok(Bootstrapped { cluster_id, created });
        if running.proposals.is_formed() {
            return formed(false);
        }
        let first = Arc::new(first((lineage_id, cluster_id)).map_err(FormError::Refused)?);
        loop {
            let refusal = match self.propose(Arc::clone(&first)).await.and_then(|applied| applied.answer) {
                Ok(_) => return formed(true),
                Err(refusal) if refusal.code == Code::WrongState => return formed(false),
                Err(refusal) => refusal,
            };
            if !refusal.code.retryable() || Instant::now() > until {
                return Err(FormError::Refused(refusal));
            }
            tokio::time::sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await;
        }
    }
}

pub(crate) fn founders(members: &BTreeMap<NodeId, Addresses>) -> Vec<Founder> {
    let founder = |(node_id, addresses): (&NodeId, &Addresses)| Founder {
        node_id: *node_id,
        peer_addr: addresses.peer.clone(),
        client_addr: addresses.client.clone(),
    };
    members.iter().map(founder).collect()
}

pub(crate) fn joined(founders: &[Founder], disks: &BTreeMap<NodeId, DiskId>) -> BTreeMap<NodeId, Member> {
    let member = |founder: &Founder| {
        let (peer_addr, client_addr) = (founder.peer_addr.clone(), founder.client_addr.clone());
        let disk_id = *disks.get(&founder.node_id).expect("every founder has promised");
        (founder.node_id, Member { peer_addr, client_addr, disk_id })
    };
    founders.iter().map(member).collect()
}

/// What the listed nodes report about an earlier bootstrap.
pub(crate) enum Adopted {
    /// The cluster already exists.
    Formed(ClusterId),
    /// Some nodes are reserved for this cluster, and none for another, so the bootstrap can resume under its ids.
    Promised(LineageId, ClusterId),
    /// No node is reserved.
    Free,
}

impl Shared {
    fn to_founder(&self, founder: &Founder) -> MemberClient {
        let (cluster_id, from) = self.ends();
        let to = Endpoint { node_id: founder.node_id, disk_id: DiskId::default() };
        self.peers.book.member(cluster_id, from, to, &founder.peer_addr)
    }

    /// Polls every listed node for its identity and state (I1).
    pub(crate) async fn ask_founders(
        &self,
        founders: &[Founder],
    ) -> Result<Vec<(NodeId, ClusterId, Hello)>, FormError> {
        let ask = async |founder: &Founder| {
            let node_id = founder.node_id;
            let unreachable = |reason: String| FormError::Unreachable { node_id, reason };
            if node_id == self.options.node_id {
                let (cluster_id, _, hello) = self.hello(node_id);
                return Ok((node_id, cluster_id, hello));
            }
            let (_, _, hello) = self.hello(node_id);
            let client = self.to_founder(founder);
            let (envelope, body) =
                client.hello(hello.encode()).await.map_err(|error| unreachable(error.to_string()))?;
            if envelope.from.node_id != node_id {
                return Err(unreachable(format!("that address belongs to node {}", envelope.from.node_id)));
            }
            let hello = Hello::decode(&body).map_err(|error| unreachable(error.to_string()))?;
            Ok((node_id, envelope.cluster_id, hello))
        };
        join_all(founders.iter().map(ask)).await.into_iter().collect()
    }

    pub(crate) fn adopted(
        &self,
        founders: &[Founder],
        hellos: &[(NodeId, ClusterId, Hello)],
    ) -> Result<Adopted, FormError> {
        let mut adopted = Adopted::Free;
        for (node_id, cluster_id, hello) in hellos {
            let elsewhere = || FormError::Elsewhere { node_id: *node_id };
            match hello.state {
                NodeState::Unformed => {}
                NodeState::Promised | NodeState::Active | NodeState::Rejoining if hello.founders != founders => {
                    return Err(elsewhere());
                }
                NodeState::Promised => match adopted {
                    Adopted::Free => adopted = Adopted::Promised(hello.lineage_id, *cluster_id),
                    Adopted::Promised(_, other) | Adopted::Formed(other) if other != *cluster_id => {
                        return Err(elsewhere());
                    }
                    Adopted::Promised(..) | Adopted::Formed(_) => {}
                },
                // That node already has a log. Accept it only if this node belongs to the same cluster. The node that
                // created the log finishes the bootstrap.
                NodeState::Active | NodeState::Rejoining if self.ends().0 == *cluster_id => {
                    adopted = Adopted::Formed(*cluster_id);
                }
                _ => return Err(elsewhere()),
            }
        }
        Ok(adopted)
    }

    /// Collects a promise from every listed node (I2). If one refuses, withdraws those that this call obtained (I3).
    pub(crate) async fn collect_promises(self: &Arc<Self>, plan: &Plan) -> Result<BTreeMap<NodeId, DiskId>, FormError> {
        let at_most = Duration::from_millis(limits::PEER_PROMISE_MS);
        let mut disks = BTreeMap::new();
        let mut new = Vec::new();
        for founder in &plan.founders {
            let node_id = founder.node_id;
            let answered = if node_id == self.options.node_id {
                Ok(self.promise(plan.asks(), DiskId::default()).await)
            } else {
                let asked = self.to_founder(founder).promise(plan.asks().encode(), at_most).await;
                let answered = asked.map_err(|error| FormError::Unreachable { node_id, reason: error.to_string() });
                answered.and_then(|body| {
                    let unreadable = |error: crate::base::codec::LogCodecError| error.to_string();
                    let answered = PromiseAnswer::decode(&body).map_err(unreadable);
                    answered.map_err(|reason| FormError::Unreachable { node_id, reason })
                })
            };
            let error = match answered {
                Ok(PromiseAnswer::Granted { disk_id, is_new }) => {
                    disks.insert(node_id, disk_id);
                    if is_new {
                        new.push((founder, disk_id));
                    }
                    continue;
                }
                Ok(PromiseAnswer::Refused { reason }) => FormError::Unwilling { reason },
                Err(error) => error,
            };
            for (founder, disk_id) in new {
                let withdraw = AskPromise::Withdraw { cluster_id: plan.cluster_id, disk_id };
                if founder.node_id == self.options.node_id {
                    self.promise(withdraw, DiskId::default()).await;
                } else if let Err(error) = self.to_founder(founder).promise(withdraw.encode(), at_most).await {
                    tracing::warn!(node = founder.node_id, %error, "could not cancel a node's join reservation");
                }
            }
            return Err(error);
        }
        Ok(disks)
    }

    /// Creates the log for the cluster that this node is reserved for, and starts Raft. The caller must hold `forming`.
    async fn take_part(&self) -> Result<Arc<Running>, StartError> {
        if let Some(running) = self.running.load_full() {
            return Ok(running);
        }
        let promise = self.standing.lock().promise.clone();
        let Promise { lineage_id, cluster_id, node_id, disk_id, .. } =
            promise.expect("the node is reserved before its log is created");
        let identity = Identity { lineage_id, cluster_id, node_id, disk_id };
        let (disk, dir) = (Arc::clone(&self.options.disk), self.options.wal_dir());
        let layout = self.options.wal_options()?;
        let begun = blocking(move || Wal::create_parts(disk, &dir, identity, &layout).map(drop)).await;
        let started = match begun {
            Ok(()) => Running::start(&self.options, identity, Some(Arc::clone(&self.records)), &self.peers).await,
            Err(error @ WalError::AlreadyCreated(_)) => Err(error.into()),
            Err(error) => return Err(error.into()),
        };
        match started {
            Ok(running) => {
                let running = Arc::new(running);
                self.running.store(Some(Arc::clone(&running)));
                Ok(running)
            }
            // The log exists now and can't be created again, so exit. The next start continues with it.
            Err(error) => {
                fatal::end(format!("this node cannot join the cluster: {error}"));
                Err(error)
            }
        }
    }

    /// Joins the cluster that reserved this node under `disk_id`, when a member first sends it a Raft message. It runs
    /// in a separate task, so that it isn't cancelled if that member stops waiting.
    pub(crate) async fn join(self: &Arc<Self>, disk_id: DiskId) -> Result<Arc<Running>, Status> {
        let this = Arc::clone(self);
        let joining = spawn(async move {
            let _alone = this.forming.lock().await;
            if this.running.load().is_none() {
                // Meanwhile the promise may have been withdrawn, or the node may have begun to wait for
                // `semel cluster replace`.
                let promise = {
                    let standing = this.standing.lock();
                    let promise = standing.promise.as_ref().filter(|promise| promise.disk_id == disk_id);
                    promise.filter(|_| !standing.is_waiting).cloned()
                };
                let Some(promise) = promise else { return Ok(None) };
                match this.may_begin(&promise).await {
                    Ok(()) => {}
                    Err(Some(by)) => {
                        tracing::error!(
                            by,
                            "this node's log is missing, but another member recorded acknowledgements from it"
                        );
                        this.set_aside(promise.identity(), &StoredMembership::default()).await;
                        return Ok(None);
                    }
                    Err(None) => return Ok(None),
                }
            }
            this.take_part().await.map(Some)
        });
        let joined = joining.await.map_err(|_| Status::internal("joining the cluster failed"))?;
        let joined = joined.map_err(|error| {
            tracing::error!(%error, "this node cannot join the cluster that reserved it");
            Status::unavailable("this node cannot join the cluster")
        })?;
        joined.ok_or_else(|| {
            Status::unavailable("this node's disk was replaced, or a quorum has not confirmed its log yet")
        })
    }
}

/// The result of a successful bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bootstrapped {
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// Whether it was formed by this call.
    pub created: bool,
}
