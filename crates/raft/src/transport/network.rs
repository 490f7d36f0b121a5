//! openraft's network layer, implemented over [`peer::member`](crate::transport::peer::member), with one client for
//! each member and kind of traffic.
//!
//! Heartbeats and votes get the longest election timeout. openraft suggests about one heartbeat interval, which a distant or
//! busy member would never meet, but it also accepts later responses.

pub(crate) mod commits;
mod deadlines;
mod heartbeats;

use std::{sync::Arc, time::Duration};

use futures_util::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderResponse},
};
use semel_core::{id::NodeId, limits, planted};
use semel_storage::wal::Identity;
use tonic::Streaming;

use self::deadlines::Deadlines;
use crate::{
    base::{
        codec::message::{
            Append, AppendAnswer, AskVote, Endpoint, Transfer, VoteAnswer, decode_append_answer, decode_vote_answer,
            encode_append, encode_ask_vote, encode_transfer,
        },
        types::{LogId, Member, Types, Vote},
    },
    storage::{
        log_store::LogStore,
        restore,
        state_machine::{CoreSnapshot, SnapshotFile},
    },
    transport::{
        peer::{
            Frame,
            link::{LinkError, send_time_max},
            member::{MemberClient, Traffic},
        },
        peer_tracker::Peers,
        transfer::Sender,
    },
};

/// openraft's factory for member clients.
pub(crate) struct Network {
    pub peers: Arc<Peers>,
    pub identity: Identity,
    pub election_max: Duration,
    pub log: LogStore,
}

impl Network {
    fn client(&self, node: NodeId, member: &Member, traffic: Traffic) -> NetworkClient {
        let from = Endpoint { node_id: self.identity.node_id, disk_id: self.identity.disk_id };
        let to = Endpoint { node_id: node, disk_id: member.disk_id };
        let client = self.peers.book.member(self.identity.cluster_id, from, to, &member.peer_addr);
        let (peers, election_max) = (Arc::clone(&self.peers), self.election_max);
        NetworkClient { client, peers, traffic, election_max, log: self.log.clone(), heartbeats: None }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = NetworkClient;

    async fn new_client(&mut self, node: NodeId, member: &Member) -> NetworkClient {
        self.client(node, member, Traffic::Append)
    }

    async fn new_heartbeat_client(&mut self, node: NodeId, member: &Member) -> NetworkClient {
        self.client(node, member, Traffic::Control)
    }

    async fn new_snapshot_client(&mut self, node: NodeId, member: &Member) -> NetworkClient {
        self.client(node, member, Traffic::Snapshot)
    }
}

/// openraft's client for one member and one kind of traffic.
pub(crate) struct NetworkClient {
    client: MemberClient,
    peers: Arc<Peers>,
    traffic: Traffic,
    election_max: Duration,
    log: LogStore,
    heartbeats: Option<heartbeats::Heartbeats>,
}

fn unreachable(error: &LinkError) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl NetworkClient {
    /// Records what the member has acknowledged, so that its rejoin check fails if it restarts with less.
    fn acknowledged(&self, vote: Option<Vote>, log: Option<LogId>) {
        self.peers.tracker.acknowledged(self.client.to, vote, log);
    }

    async fn asked_for_vote(&self, ask: &AskVote, is_real: bool) -> Result<VoteAnswer, RPCError<Types>> {
        if restore::is_without_first_command(ask.last_log_id, &self.log) {
            let why = NetworkError::from_string("this node cannot be the leader until its restore is complete");
            return Err(RPCError::Network(why));
        }
        if !self.peers.may_lead(ask.last_log_id) {
            let why = NetworkError::from_string("this node lacks entries that another member has reported");
            return Err(RPCError::Network(why));
        }
        let (body, at_most) = (encode_ask_vote(ask), self.election_max);
        let answer =
            if is_real { self.client.vote(body, at_most).await } else { self.client.pre_vote(body, at_most).await };
        let answer = answer.map_err(|error| unreachable(&error))?;
        let answer = decode_vote_answer(&answer).map_err(|error| unreachable(&self.client.unreadable(&error)))?;
        if is_real && answer.vote_granted {
            self.acknowledged(Some(answer.vote), None);
        }
        Ok(answer)
    }

    async fn appended(
        &mut self,
        input: impl Stream<Item = Append> + Send + Unpin + 'static,
    ) -> Result<BoxStream<'_, Result<AppendAnswer, RPCError<Types>>>, RPCError<Types>> {
        self.peers.book.refresh(&mut self.client);
        if self.traffic == Traffic::Control {
            let at_most = self.election_max;
            let answers = stream::unfold((self, input), move |(this, mut input)| async move {
                let answer = this.heartbeat(input.next().await?, at_most).await;
                Some((answer, (this, input)))
            });
            return Ok(answers.boxed());
        }
        let (this, mut input) = (&*self, input);
        // Take the first item before connecting. openraft implements its backoff inside this stream, so failing without
        // polling it would cause a busy loop.
        let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
        let vote = first.vote;
        let last = first.entries.last().map(|entry| entry.log_id).or(first.prev_log_id);
        let rest = commits::folded(input, self.peers.awaiting.subscribe(), self.client.to.node_id);
        // The member responds only once it has the whole first message, which is large if it is far behind.
        let first = encode_append(&first);
        let at_most = self.election_max + send_time_max(first.len());
        let bodies = stream::once(std::future::ready(first)).chain(rest.map(|append| encode_append(&append)));
        let deadlines = Arc::new(Deadlines::default());
        let noted = Arc::clone(&deadlines);
        let bodies = bodies.inspect(move |body| noted.sent(body.len()));
        let answers = self.client.append(self.traffic, bodies, at_most).await;
        if planted!(AnswerBeforeQuorum) && answers.is_err() {
            // Without a pause the core would call again at once, and simulated time would stand still.
            tokio::time::sleep(Duration::from_millis(10)).await;
            return Ok(stream::once(std::future::ready(Ok(Ok(last)))).boxed());
        }
        let answers = answers.map_err(|error| unreachable(&error))?;
        let answers = stream::unfold((Some(answers), deadlines), move |(answers, deadlines)| async move {
            let overdue = || Some((Err(unreachable(&this.client.give_up(this.traffic))), None));
            let (answer, answers) = deadlines.wait(this.next_answer(answers, vote)).await.unwrap_or_else(overdue)?;
            Some((answer, (answers, deadlines)))
        });
        Ok(answers.boxed())
    }

    /// Reads the next response. Also returns the stream, unless there was an error.
    async fn next_answer(
        &self,
        answers: Option<Streaming<Frame>>,
        vote: Vote,
    ) -> Option<(Result<AppendAnswer, RPCError<Types>>, Option<Streaming<Frame>>)> {
        let mut answers = answers?;
        let answer = match answers.next().await? {
            Ok(frame) => self
                .client
                .body(&frame)
                .and_then(|body| decode_append_answer(&body).map_err(|error| self.client.unreadable(&error))),
            Err(status) => Err(self.client.failed(&status)),
        };
        match answer {
            Ok(answer) => {
                if let Ok(matched) = &answer {
                    self.acknowledged(Some(vote), *matched);
                }
                Some((Ok(answer), Some(answers)))
            }
            Err(error) => Some((Err(unreachable(&error)), None)),
        }
    }
}

impl RaftNetworkV2<Types> for NetworkClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        append: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendAnswer, RPCError<Types>> {
        let answer = self.appended(stream::iter([append])).await?.next().await;
        answer.unwrap_or_else(|| Err(unreachable(&self.client.silent())))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendAnswer, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        self.appended(input).boxed()
    }

    async fn vote(&mut self, ask: AskVote, _: RPCOption) -> Result<VoteAnswer, RPCError<Types>> {
        self.asked_for_vote(&ask, true).await
    }

    async fn pre_vote(&mut self, ask: AskVote, _: RPCOption) -> Result<VoteAnswer, RPCError<Types>> {
        self.asked_for_vote(&ask, false).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: CoreSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sender = Sender::new(self.client.clone(), Arc::clone(&self.peers), vote, snapshot.snapshot);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sender.send(&self.log) => sent.map(SnapshotResponse::new).map_err(|error| match &error {
                LinkError::Broken { .. } => StreamingError::Network(NetworkError::from_string(&error)),
                _ => StreamingError::Unreachable(Unreachable::from_string(&error)),
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        transfer: Transfer,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let at_most = Duration::from_millis(limits::PEER_ANSWER_MS);
        let answer = self.client.transfer_leader(encode_transfer(&transfer), at_most).await;
        // The response has no content. Success shows as a change of leader, and the reason for a refusal doesn't
        // matter.
        answer.map(|_| Ok(())).map_err(|error| unreachable(&error))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(limits::PEER_PAUSE_MS_MAX / 2))))
    }
}
