//! How a cluster comes to be: every named node promises itself to it, this node begins the log, and the first command is
//! applied.
//!
//! # Invariants
//!
//! - I1. Nothing is written anywhere before every named node has answered and is free, or has promised itself to this very
//!   cluster.
//! - I2. Promises are collected in the order of the node ids, so that of two inits at once the second finds the first
//!   node taken, and has written nothing.
//! - I3. A node is bound by its promise until whoever collected it takes it back; that happens only before the log is begun.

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
use semel_runtime::{fatal, settings::Addresses};
use semel_storage::wal::{Identity, Wal, WalError};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    base::{
        blocking::blocking,
        codec::message::{AskPromise, End, Founder, Hello, NodeState, Promise, PromiseAnswer},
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

/// What a cluster is called, and what it is formed of.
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
    /// Forms a cluster of these members, of which this node is one, and has `init` applied as its first command. Where the
    /// same set was named before, what broke off is finished under the ids that were drawn then, and what is formed stays
    /// as it is.
    ///
    /// # Errors
    /// Nothing is written anywhere where this node is not among the members, or one of them can't be reached, is another
    /// node, is in another cluster or promised to one; what kept the node from starting.
    pub async fn init(&self, members: BTreeMap<NodeId, Addresses>, init: Init) -> Result<Bootstrapped, FormError> {
        let ids = (init.lineage_id, init.cluster_id);
        let first = |(lineage_id, cluster_id)| Ok(Command::Init(&Init { lineage_id, cluster_id, ..init }).into());
        self.init_by(members, ids, first).await
    }

    /// As [`Consensus::init`], with a first command that is made once it is known under which ids the cluster is formed.
    /// `ids` are those of a new one.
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
            // Once the others have vouched for it, the same call goes on where the earlier one broke off.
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

    /// Goes on with a cluster whose log this node has begun, or is in.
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
                    // What the log holds is known once it is applied, which takes a while after a start.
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
            // The process ended between the log's beginning and its first entry.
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

    /// Has the first command applied, unless it is. Whoever leads meanwhile: it is the same command.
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

/// What is known of a cluster of these members.
pub(crate) enum Adopted {
    /// It is formed.
    Formed(ClusterId),
    /// Some of them have promised themselves to one, and nothing says that they must not all.
    Promised(LineageId, ClusterId),
    /// All are free.
    Free,
}

impl Shared {
    fn to_founder(&self, founder: &Founder) -> MemberClient {
        let (cluster_id, from) = self.ends();
        let to = End { node_id: founder.node_id, disk_id: DiskId::default() };
        self.peers.book.member(cluster_id, from, to, &founder.peer_addr)
    }

    /// Asks every named node who it is (I1).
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
                // It has been contacted: whoever began the log goes on. This node has promised itself, or is not in it.
                NodeState::Active | NodeState::Rejoining if self.ends().0 == *cluster_id => {
                    adopted = Adopted::Formed(*cluster_id);
                }
                _ => return Err(elsewhere()),
            }
        }
        Ok(adopted)
    }

    /// Has every named node promise itself (I2). Where one does not, those that did are given back (I3).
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

    /// Begins the log of the cluster that this node has promised itself to, and starts. The caller holds `forming`.
    async fn take_part(&self) -> Result<Arc<Running>, StartError> {
        if let Some(running) = self.running.load_full() {
            return Ok(running);
        }
        let promise = self.standing.lock().promise.clone();
        let Promise { lineage_id, cluster_id, node_id, disk_id, .. } = promise.expect("a promise comes first");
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
            // The log lies there, and is begun only once: the node's next start goes on with it.
            Err(error) => {
                fatal::end(format!("this node cannot join the cluster: {error}"));
                Err(error)
            }
        }
    }

    /// Takes part in the cluster that this node has promised itself to under this disk, because a member has spoken to it. In
    /// a task of its own: it is not broken off when that member stops waiting.
    pub(crate) async fn join(self: &Arc<Self>, disk_id: DiskId) -> Result<Arc<Running>, Status> {
        let this = Arc::clone(self);
        let joining = tokio::spawn(async move {
            let _alone = this.forming.lock().await;
            if this.running.load().is_none() {
                // An operator may have had it taken back since, or the node waits for one's word by now.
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

/// A cluster that is formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bootstrapped {
    /// Its id.
    pub cluster_id: ClusterId,
    /// Whether it was formed by this call.
    pub created: bool,
}
