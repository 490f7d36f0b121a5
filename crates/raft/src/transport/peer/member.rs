//! The gRPC client for a member. Each kind of traffic has its own connection, so that bulk transfers don't delay
//! heartbeats (head-of-line blocking).

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use semel_core::{
    id::{ClusterId, DiskId, NodeId},
    limits,
};
use semel_runtime::{net::Net, settings::Addresses};
use tonic::{Response, Status, Streaming};

use super::{
    Frame, frame,
    generated::peer_client::PeerClient,
    link::{Connection, Link, LinkError},
};
use crate::base::{
    codec::{
        LogCodecError,
        message::{Endpoint, Envelope, PEER_VERSION, PEER_VERSION_MIN},
    },
    types::Member,
};

/// The kind of traffic on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// Heartbeats, votes and status polls, which are small and latency-sensitive.
    Control,
    /// Log entries.
    Append,
    /// Snapshots.
    Snapshot,
    /// Requests that are forwarded to the leader.
    Forward,
}

struct Links {
    address: String,
    /// The protocol version to use. It is the oldest supported one until the node has reported its own.
    spoken: AtomicU8,
    control: Link,
    append: Link,
    snapshot: Link,
    forward: Link,
}

impl Links {
    /// Drops all connections, because the address may have led to the wrong node.
    fn reconnect(&self) {
        [&self.control, &self.append, &self.snapshot, &self.forward].into_iter().for_each(Link::reconnect);
    }

    fn link(&self, traffic: Traffic) -> &Link {
        match traffic {
            Traffic::Control => &self.control,
            Traffic::Append => &self.append,
            Traffic::Snapshot => &self.snapshot,
            Traffic::Forward => &self.forward,
        }
    }
}

/// The connection pool for all peers.
pub(crate) struct PeerConnections {
    net: Arc<dyn Net>,
    /// Addresses from the command line, which override all others.
    known: BTreeMap<NodeId, Addresses>,
    /// The members' current addresses. They override the caller's, which may be from an older membership.
    routes: Mutex<BTreeMap<NodeId, Member>>,
    links: Mutex<BTreeMap<NodeId, Arc<Links>>>,
}

impl PeerConnections {
    pub(crate) fn new(net: Arc<dyn Net>, known: BTreeMap<NodeId, Addresses>) -> Self {
        Self { net, known, routes: Mutex::default(), links: Mutex::default() }
    }

    pub(crate) fn set_routes(&self, members: BTreeMap<NodeId, Member>) {
        *self.routes.lock() = members;
    }

    /// Points a long-lived client at its member's current address.
    pub(crate) fn refresh(&self, client: &mut MemberClient) {
        let has_moved =
            |member: &Member| member.disk_id == client.to.disk_id && member.peer_addr != client.links.address;
        if self.routes.lock().get(&client.to.node_id).is_some_and(has_moved) {
            *client = self.member(client.cluster_id, client.from, client.to, &client.links.address);
        }
    }

    /// A client for exactly this address, with separate connections.
    pub(crate) fn probe(&self, cluster_id: ClusterId, from: Endpoint, to: Endpoint, address: &str) -> MemberClient {
        Self::new(Arc::clone(&self.net), BTreeMap::new()).member(cluster_id, from, to, address)
    }

    /// A client for the node `to` at `address`. If `to` names a member's disk, that member's current address is used
    /// instead. A changed address gets new connections.
    pub(crate) fn member(&self, cluster_id: ClusterId, from: Endpoint, to: Endpoint, address: &str) -> MemberClient {
        let routes = self.routes.lock();
        let route = routes.get(&to.node_id).filter(|member| member.disk_id == to.disk_id);
        let address = route.map_or(address, |member| member.peer_addr.as_str());
        let elsewhere = self.known.get(&to.node_id).filter(|_| to.disk_id != DiskId::default());
        let address = elsewhere.map_or(address, |known| known.peer.as_str());
        let mut links = self.links.lock();
        let known = links.get(&to.node_id).filter(|links| links.address == address).cloned();
        let links = known.unwrap_or_else(|| {
            let link = || Link::new(Arc::clone(&self.net), to.node_id, address);
            let spoken = AtomicU8::new(PEER_VERSION_MIN);
            let (control, append, snapshot, forward) = (link(), link(), link(), link());
            let new = Arc::new(Links { address: address.to_owned(), spoken, control, append, snapshot, forward });
            links.insert(to.node_id, Arc::clone(&new));
            new
        });
        MemberClient { links, cluster_id, from, to }
    }

    /// Records the newest protocol version that a node supports.
    pub(crate) fn understands(&self, node: NodeId, version: u8) {
        if let Some(links) = self.links.lock().get(&node) {
            links.spoken.store(version.clamp(PEER_VERSION_MIN, PEER_VERSION), Ordering::Relaxed);
        }
    }
}

/// A client for one node, with the envelope for its messages.
#[derive(Clone)]
pub(crate) struct MemberClient {
    links: Arc<Links>,
    cluster_id: ClusterId,
    pub from: Endpoint,
    pub to: Endpoint,
}

/// Declares methods for unary RPCs.
macro_rules! unary {
    ($($(#[$doc:meta])* $name:ident $traffic:ident;)*) => {
        $($(#[$doc])*
        pub(crate) async fn $name(&self, body: Bytes, at_most: Duration) -> Result<Bytes, LinkError> {
            self.ask(Traffic::$traffic, body, at_most, async |mut client, frame| client.$name(frame).await).await
        })*
    };
}

impl MemberClient {
    unary! {
        /// Requests a vote.
        vote Control;
        /// Asks whether a vote would be granted.
        pre_vote Control;
        /// Asks the member to become the leader.
        transfer_leader Control;
        /// Requests or withdraws a join reservation.
        promise Control;
        /// Asks for its progress in receiving a snapshot.
        snapshot_progress Control;
        /// Forwards commands.
        propose Forward;
        /// Asks the leader for a read index.
        barrier Forward;
        /// Asks the leader for a tick, a pause of claims or a confirmation of the time.
        tick Forward;
        /// Asks for a change of the membership.
        change Forward;
    }

    /// Polls the node's status. Also returns the response's envelope, which shows who actually answered.
    pub(crate) async fn hello(&self, body: Bytes) -> Result<(Envelope, Bytes), LinkError> {
        self.timed_hello(body).await.map(|(envelope, body, _)| (envelope, body))
    }

    /// As [`Self::hello`], with the round-trip time. Connecting is not counted.
    pub(crate) async fn timed_hello(&self, body: Bytes) -> Result<(Envelope, Bytes, Duration), LinkError> {
        let at_most = Duration::from_millis(limits::PEER_ANSWER_MS);
        let answer = tokio::time::timeout(at_most, async {
            let mut client = self.client(Traffic::Control).await?;
            let sent = tokio::time::Instant::now();
            let response = client.hello(self.frame(body)).await.map_err(|status| self.failed(&status))?;
            Ok((response.into_inner(), sent.elapsed()))
        });
        let (frame, round_trip) = answer.await.map_err(|_| self.silent())??;
        let envelope = Envelope::decode(&frame.envelope).map_err(|error| self.unreadable(&error))?;
        // A node of another cluster may have the same node id.
        let is_foreign = envelope.cluster_id != self.cluster_id && envelope.cluster_id != ClusterId::default();
        if is_foreign || (self.to.disk_id != DiskId::default() && envelope.from != self.to) {
            self.links.reconnect();
        }
        Ok((envelope, frame.body, round_trip))
    }

    /// Opens a stream of appends.
    pub(crate) async fn append(
        &self,
        traffic: Traffic,
        bodies: impl Stream<Item = Bytes> + Send + 'static,
        at_most: Duration,
    ) -> Result<Streaming<Frame>, LinkError> {
        let this = self.clone();
        let frames = bodies.map(move |body| this.stream_frame(traffic, body));
        let opened = tokio::time::timeout(at_most, async {
            let mut client = self.client(traffic).await?;
            client.append(frames).await.map_err(|status| self.failed(&status))
        });
        Ok(opened.await.map_err(|_| self.give_up(traffic))??.into_inner())
    }

    /// A stream has timed out. The next entries use a new connection, because this one may be dead.
    pub(crate) fn give_up(&self, traffic: Traffic) -> LinkError {
        if traffic == Traffic::Append {
            self.links.append.reconnect();
        }
        self.silent()
    }

    /// Offers a snapshot. The response is the offset at which to resume the transfer.
    pub(crate) async fn offer_snapshot(&self, body: Bytes) -> Result<Bytes, LinkError> {
        let mut client = self.client(Traffic::Snapshot).await?;
        let at_most = Duration::from_millis(limits::PEER_SNAPSHOT_IDLE_MS);
        match tokio::time::timeout(at_most, client.offer_snapshot(self.frame(body))).await.map_err(|_| self.silent())? {
            Ok(answer) => self.body(answer.get_ref()),
            Err(status) => Err(self.failed(&status)),
        }
    }

    /// Streams a snapshot, and returns once the member has installed it. There is no timeout, because keepalive pings
    /// detect a dead connection.
    pub(crate) async fn snapshot(&self, parts: impl Stream<Item = Bytes> + Send + 'static) -> Result<Bytes, LinkError> {
        let this = self.clone();
        let frames = parts.map(move |body| this.stream_frame(Traffic::Snapshot, body));
        let mut client = self.client(Traffic::Snapshot).await?;
        let answer = client.snapshot(frames).await.map_err(|status| self.failed(&status))?;
        self.body(&answer.into_inner())
    }

    async fn ask(
        &self,
        traffic: Traffic,
        body: Bytes,
        at_most: Duration,
        call: impl AsyncFnOnce(PeerClient<Connection>, Frame) -> Result<Response<Frame>, Status>,
    ) -> Result<Bytes, LinkError> {
        let until = tokio::time::Instant::now() + at_most;
        let client = tokio::time::timeout_at(until, self.client(traffic)).await;
        let client = client.map_err(|_| LinkError::Unsent { address: self.links.address.clone() })??;
        let answer = tokio::time::timeout_at(until, call(client, self.frame(body))).await;
        let answer = answer.map_err(|_| self.silent())?.map_err(|status| self.failed(&status))?;
        self.body(&answer.into_inner())
    }

    async fn client(&self, traffic: Traffic) -> Result<PeerClient<Connection>, LinkError> {
        self.links.link(traffic).client().await
    }

    fn stream_frame(&self, traffic: Traffic, body: Bytes) -> Frame {
        self.links.link(traffic).note_sent(body.len());
        self.frame(body)
    }

    fn frame(&self, body: Bytes) -> Frame {
        frame(self.links.spoken.load(Ordering::Relaxed), self.cluster_id, self.from, self.to, body)
    }

    /// Returns a response's body, after checking that it came from the intended node.
    pub(crate) fn body(&self, answer: &Frame) -> Result<Bytes, LinkError> {
        let envelope = Envelope::decode(&answer.envelope).map_err(|error| self.unreadable(&error))?;
        if envelope.from.node_id != self.to.node_id {
            self.links.reconnect();
            let reason = format!("that address belongs to node {}", envelope.from.node_id);
            return Err(LinkError::Refused { address: self.links.address.clone(), reason });
        }
        Ok(answer.body.clone())
    }

    /// Converts a gRPC error status.
    pub(crate) fn failed(&self, status: &Status) -> LinkError {
        // The receiver rejected the envelope: it is another node, disk or cluster than expected.
        if status.code() == tonic::Code::FailedPrecondition {
            self.links.reconnect();
        }
        LinkError::of(&self.links.address, status)
    }

    /// The error for a timeout.
    pub(crate) fn silent(&self) -> LinkError {
        LinkError::Broken { address: self.links.address.clone(), reason: "the request timed out".to_owned() }
    }

    /// The error for a response that can't be decoded.
    pub(crate) fn unreadable(&self, error: &LogCodecError) -> LinkError {
        LinkError::Broken { address: self.links.address.clone(), reason: error.to_string() }
    }
}
