//! Address updates for members that move to another host and keep their disks.
//!
//! There may be no quorum at the old addresses, so the change can't start with a log entry. Instead, the node that
//! receives the request checks the new addresses and sends them to all members, which use them for a limited time. That
//! lets them elect a leader, which commits the change. Every message names the receiver's disk id, so a wrong address
//! can't make another node count as the member.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use futures_util::future::{join_all, try_join_all};
use openraft::ChangeMembers;
use semel_core::{id::NodeId, json::Json, limits, refusal::Refusal};
use semel_records::data::Deed;
use semel_runtime::{net::is_wildcard, settings::Addresses};
use tokio::time::{Instant, sleep};

use crate::{
    base::{
        codec::message::{Endpoint, Founder, Hello},
        types::{Member, StoredMembership},
    },
    cluster::{
        bootstrap::founders,
        shared::{Consensus, Shared},
    },
    pipeline::propose::{unavailable, wrong_state},
    running::Running,
    storage::{restore::UNSTARTED_ADDRESSES, state_machine::stored_membership},
};

/// How long an uncommitted address is used. The node that received the request resends it until it is committed.
const MOVE_TTL: Duration = Duration::from_secs(10);

/// Members at their new addresses, each with the time at which that expires.
pub(crate) type AddressUpdates = BTreeMap<NodeId, (Member, Instant)>;

fn lists(membership: &StoredMembership, node: &Founder) -> bool {
    let member = membership.membership().get_node(&node.node_id);
    member.is_some_and(|member| member.peer_addr == node.peer_addr && member.client_addr == node.client_addr)
}

impl Consensus {
    /// Changes the addresses of members, which keep their disks. Returns once that is committed.
    ///
    /// # Errors
    /// `wrong_state`, with nothing changed, unless each member answers at its new peer address; `unavailable` without a quorum.
    pub async fn set_addresses(
        &self,
        nodes: BTreeMap<NodeId, Addresses>,
        by: &str,
        at_most: Duration,
    ) -> Result<(), Refusal> {
        let (shared, moved, until) = (&self.shared, founders(&nodes), Instant::now() + at_most);
        if moved.is_empty() {
            return Err(Refusal::invalid("nodes must name at least one member"));
        }
        if !shared.options.known.is_empty() {
            return Err(wrong_state("`semel dev` takes its addresses from --listen"));
        }
        let membership = shared
            .membership()
            .ok_or_else(|| wrong_state("this node is in no cluster; send the command to a member"))?;
        try_join_all(moved.iter().map(|node| shared.check_address(&membership, node))).await?;
        loop {
            shared.begin_moves(&membership, &moved);
            join_all(membership.nodes().map(|(node, member)| shared.announce(*node, member, &moved))).await;
            if self.read_barrier().await.is_ok()
                && let Ok(applied) = stored_membership(&shared.records.mark().membership)
                && moved.iter().all(|node| lists(&applied, node))
            {
                break;
            }
            if Instant::now() >= until {
                return Err(unavailable(
                    "the new addresses are not committed yet; name every node that has moved, and check that a \
                     majority is running and upgraded",
                ));
            }
            sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await;
        }
        for node in moved.iter().filter(|node| !lists(&membership, node)) {
            let detail = Json::object([
                ("node_id", Json::parse(node.node_id.to_string().as_bytes()).expect("an integer is JSON")),
                ("peer", node.peer_addr.as_str().into()),
                ("client", node.client_addr.as_str().into()),
                ("same_disk", Json::Bool(true)),
            ]);
            if let Err(refusal) = self.note(Deed::MemberReplaced, by, &detail).await {
                tracing::error!(%refusal, "could not record the address change in the audit log");
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Checks that the member, with its disk, answers at its new peer address.
    async fn check_address(&self, membership: &StoredMembership, node: &Founder) -> Result<(), Refusal> {
        let Founder { node_id, peer_addr, .. } = node;
        let member = membership
            .membership()
            .get_node(node_id)
            .ok_or_else(|| wrong_state(format!("node {node_id} is not a member")))?;
        let to = Endpoint { node_id: *node_id, disk_id: member.disk_id };
        let (cluster_id, from, hello) = self.hello(*node_id);
        // Leave out the disk id. Otherwise a node of another cluster would conclude that this cluster lists it as a
        // member.
        let client =
            self.peers.book.probe(cluster_id, from, Endpoint { node_id: *node_id, ..Endpoint::default() }, peer_addr);
        match client.hello(hello.encode()).await {
            Ok((envelope, _)) if envelope.cluster_id == cluster_id && envelope.from == to => Ok(()),
            Ok(_) => Err(wrong_state(format!(
                "the node at {peer_addr} does not have the disk of node {node_id}; correct the address, or run \
                 `semel cluster replace` if the disk is lost"
            ))),
            Err(error) => Err(wrong_state(format!("node {node_id} must be running at its new peer address: {error}"))),
        }
    }

    async fn announce(&self, node_id: NodeId, member: &Member, moved: &[Founder]) {
        if node_id == self.options.node_id {
            return;
        }
        let (cluster_id, from, hello) = self.hello(node_id);
        let client =
            self.peers.book.member(cluster_id, from, Endpoint { node_id, disk_id: member.disk_id }, &member.peer_addr);
        if let Err(error) = client.hello(Hello { moved: moved.to_vec(), ..hello }.encode()).await {
            tracing::debug!(node_id, %error, "could not send the new addresses to a member");
        }
    }

    /// Starts using these addresses before they are committed.
    pub(crate) fn begin_moves(&self, membership: &StoredMembership, moved: &[Founder]) {
        for Founder { node_id, peer_addr, client_addr } in moved.iter().cloned() {
            if let Some(&Member { disk_id, .. }) = membership.membership().get_node(&node_id) {
                let member = Member { peer_addr, client_addr, disk_id };
                self.moves.lock().insert(node_id, (member, Instant::now() + MOVE_TTL));
            }
        }
        self.update_routes();
    }

    /// The members, with any pending address updates applied.
    fn with_moves(&self, membership: &StoredMembership) -> BTreeMap<NodeId, Member> {
        let mut moves = self.moves.lock();
        moves.retain(|_, (_, expires)| *expires > Instant::now());
        let current = |node: &NodeId, member: &Member| match (self.options.known.get(node).cloned(), moves.get(node)) {
            (Some(Addresses { peer, client }), _) => {
                Member { peer_addr: peer, client_addr: client, disk_id: member.disk_id }
            }
            (None, Some((moved, _))) if moved.disk_id == member.disk_id => moved.clone(),
            _ if *node == self.options.node_id && membership.nodes().count() == 1 => self.once_started(member),
            _ => member.clone(),
        };
        membership.nodes().map(|(node, member)| (*node, current(node, member))).collect()
    }

    /// This node as its cluster's only member. A restore into a data directory couldn't know where it would listen.
    fn once_started(&self, listed: &Member) -> Member {
        if [listed.peer_addr.as_str(), listed.client_addr.as_str()] != UNSTARTED_ADDRESSES {
            return listed.clone();
        }
        // A node that listens on every interface is at least reached on loopback.
        let own = |address: &String| match address.rsplit_once(':') {
            Some((_, port)) if is_wildcard(address) => format!("127.0.0.1:{port}"),
            _ => address.clone(),
        };
        let Addresses { peer, client } = &self.options.addresses;
        Member { peer_addr: own(peer), client_addr: own(client), disk_id: listed.disk_id }
    }

    fn update_routes(&self) {
        // A node that was down during a change learns of it from the members that call it.
        let (own, reported) = (self.membership().unwrap_or_default(), self.peers.tracker.newest_membership());
        let is_behind = self.running.load().is_none() && reported.log_id() > own.log_id();
        self.peers.book.set_routes(self.with_moves(if is_behind { &reported } else { &own }));
    }

    async fn commit_moves(&self, running: &Running) {
        let Ok(_alone) = running.changes.changing.try_lock() else { return };
        let membership = running.members.stored();
        let mut moved = self.with_moves(&membership);
        moved.retain(|node, member| membership.membership().get_node(node) != Some(&*member));
        // After a failure, the next round tries again if this node still leads.
        if !moved.is_empty() && running.changes.change_members(ChangeMembers::SetNodes(moved)).await.is_ok() {
            tracing::info!("updating member addresses");
        }
    }
}

/// Keeps the connections, and on the leader the membership, at the members' current addresses.
pub(crate) async fn follow_addresses(shared: Weak<Shared>) {
    loop {
        {
            let Some(shared) = shared.upgrade() else { return };
            shared.update_routes();
            if let Some(running) = shared.running.load_full()
                && running.leadership.role().leading.is_some()
            {
                shared.commit_moves(&running).await;
            }
        }
        sleep(Duration::from_millis(limits::HELLO_MS)).await;
    }
}
