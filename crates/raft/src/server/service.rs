//! The gRPC service of the peer protocol. Raft's messages must first pass the [envelope check](super::envelope_check).
//! Work that must survive a disconnect of its caller runs in a separate task.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use semel_core::{limits, planted};
use semel_runtime::{net::CertifiedNode, task::spawn};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    base::{
        codec::{
            LogCodecError,
            message::{
                Append, AskPromise, AskVote, Change, Endpoint, Envelope, Hello, LeaderRequest, LeaderResponse,
                NodeState, PEER_VERSION, Reached, decode_append, decode_ask_vote, decode_propose, decode_transfer,
                encode_append_answer, encode_bare_vote, encode_vote_answer,
            },
        },
        types::Payload,
    },
    cluster::shared::Shared,
    running::Running,
    server::{forwarded, transfer},
    transport::peer::{Frame, frame, generated::peer_server::Peer, unreadable},
};

/// This node's implementation of the peer service.
#[derive(Clone)]
pub(crate) struct PeerService(pub(crate) Arc<Shared>);

/// Decodes a message's envelope. If the sender presented a certificate, the envelope must name the same node.
fn envelope(certified: Option<CertifiedNode>, frame: &Frame) -> Result<Envelope, Status> {
    let envelope = Envelope::decode(&frame.envelope).map_err(|error| unreadable(&error))?;
    match certified {
        Some(CertifiedNode(node)) if node != envelope.from.node_id => Err(Status::permission_denied(format!(
            "the certificate belongs to node {node}, but the message is from node {}",
            envelope.from.node_id
        ))),
        _ => Ok(envelope),
    }
}

/// The node that the connection's certificate names, if there is one.
fn certified<M>(request: &Request<M>) -> Option<CertifiedNode> {
    request.extensions().get::<CertifiedNode>().copied()
}

pub(super) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// The protocol version for the response.
fn spoken(asked: &Envelope) -> u8 {
    asked.version.min(PEER_VERSION)
}

/// Builds the response to the message with the envelope `asked`.
fn answer(running: &Running, asked: &Envelope, body: bytes::Bytes) -> Frame {
    let from = Endpoint { node_id: running.identity.node_id, disk_id: running.identity.disk_id };
    frame(spoken(asked), running.identity.cluster_id, from, asked.from, body)
}

/// Runs `work` in a separate task, so that it isn't cancelled if the caller disconnects.
pub(super) async fn apart<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T, Status> {
    spawn(work).await.map_err(|_| Status::internal("the peer request failed"))
}

impl PeerService {
    async fn admit(&self, request: Request<Frame>) -> Result<(Arc<Running>, Envelope, bytes::Bytes), Status> {
        let certified = certified(&request);
        let frame = request.into_inner();
        let envelope = envelope(certified, &frame)?;
        Ok((self.0.admit_from(certified, &envelope).await?, envelope, frame.body))
    }
}

/// Handles an append that can't be decoded. An entry from a newer release must never be skipped, so the node exits
/// without acknowledging it.
fn unappendable(error: &LogCodecError) -> Status {
    if error.is_of_newer_release() {
        semel_runtime::fatal::end(format!(
            "the leader sent an entry that this release does not support; upgrade this node: {error}"
        ));
    }
    unreadable(error)
}

/// Decodes and checks an append. If the log has no space, it is rejected before Raft sees it: the leader retries, and
/// this node can still vote.
fn admitted(running: &Running, body: &bytes::Bytes) -> Result<Append, Status> {
    let append = decode_append(body).map_err(|error| unappendable(&error))?;
    // openraft trusts that a current leader has every committed entry, and would truncate this log to match. Only check
    // current leaders: openraft rejects a deposed one itself, with the vote that makes it step down.
    let ids = append.prev_log_id.into_iter().chain(append.entries.iter().map(|entry| entry.log_id));
    if running.forward.peers.history.contradicts(ids) && Some(append.vote) >= running.log.vote() {
        return Err(Status::failed_precondition("the leader lacks committed entries; a disk was rolled back"));
    }
    if append.entries.is_empty() || running.room.takes(body.len()) {
        return Ok(append);
    }
    Err(Status::resource_exhausted(format!("the disk of node {} is full", running.identity.node_id)))
}

/// Denies a vote to a candidate that lacks a commit which this node has only heard of. The core checks its own log.
fn check_candidate(running: &Running, ask: &AskVote) -> Result<(), Status> {
    if ask.last_log_id >= running.log.last() && !running.forward.peers.may_lead(ask.last_log_id) {
        return Err(Status::unavailable("the candidate lacks entries that another member has reported"));
    }
    Ok(())
}

/// Backpressure for one stream of appends: limits the bytes that are received but not yet answered. openraft reads
/// ahead regardless of size, so a follower with a slower disk than the leader's would otherwise buffer them all.
struct Unanswered {
    room: Arc<Semaphore>,
    taken: Mutex<VecDeque<OwnedSemaphorePermit>>,
}

impl Unanswered {
    fn new() -> Self {
        let room = Arc::new(Semaphore::new(limits::PEER_APPENDS_BYTES_MAX));
        Self { room, taken: Mutex::default() }
    }

    /// Waits for capacity for an append of `bytes`. One that exceeds the whole limit waits until it is alone. Returns
    /// false if the response stream has been dropped.
    async fn take(&self, bytes: usize) -> bool {
        let bytes = u32::try_from(bytes.min(limits::PEER_APPENDS_BYTES_MAX)).expect("the bound is far below 4 GiB");
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await;
        room.map(|room| self.taken.lock().push_back(room)).is_ok()
    }
}

/// The response side of [`Unanswered`]. Dropping it also stops the stream from being read.
struct Answering(Arc<Unanswered>);

impl Answering {
    /// Releases the capacity of the oldest append.
    fn answered(&self) {
        self.0.taken.lock().pop_front();
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.room.close();
    }
}

/// Decodes a stream of appends, which must all have the same envelope. An error ends it, and is stored in `ended`.
fn appends(
    running: Arc<Running>,
    envelope: bytes::Bytes,
    frames: Streaming<Frame>,
    unanswered: Arc<Unanswered>,
    ended: Arc<Mutex<Option<Status>>>,
) -> impl Stream<Item = Append> + Send {
    let all = (frames, envelope, unanswered, ended, running);
    stream::unfold(all, |(mut frames, envelope, unanswered, ended, running)| async move {
        let read = match frames.next().await? {
            Ok(frame) if frame.envelope != envelope => {
                Err(Status::invalid_argument("all messages of a stream must have the same envelope"))
            }
            Ok(frame) if unanswered.take(frame.body.len()).await => admitted(&running, &frame.body),
            Ok(_) => return None,
            Err(status) => Err(status),
        };
        match read {
            Ok(mut append) => {
                if planted!(AppendSkipsEntry) && append.entries.len() > 1 {
                    append.entries[0].payload = Payload::Blank;
                }
                Some((append, (frames, envelope, unanswered, ended, running)))
            }
            Err(status) => {
                *ended.lock() = Some(status);
                None
            }
        }
    })
}

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = BoxStream<'static, Result<Frame, Status>>;

    async fn append(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::AppendStream>, Status> {
        let certified = certified(&request);
        let mut frames = request.into_inner();
        let first = frames.message().await?.ok_or_else(|| Status::invalid_argument("nothing to append"))?;
        let asked = envelope(certified, &first)?;
        let running = self.0.admit_from(certified, &asked).await?;
        let append = admitted(&running, &first.body)?;
        let (ended, unanswered) = (Arc::new(Mutex::new(None)), Arc::new(Unanswered::new()));
        let answering = Answering(Arc::clone(&unanswered));
        unanswered.take(first.body.len()).await;
        let rest = appends(Arc::clone(&running), first.envelope, frames, unanswered, Arc::clone(&ended));
        let answers = running.raft.stream_append(stream::once(std::future::ready(append)).chain(rest));
        let answers = answers.map(move |answered| {
            answering.answered();
            let body = encode_append_answer(&answered.map_err(stopped)?);
            Ok(answer(&running, &asked, body))
        });
        let broken = stream::once(async move { ended.lock().take() }).filter_map(async |ended| ended.map(Err));
        Ok(Response::new(answers.chain(broken).boxed()))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, asked, body) = self.admit(request).await?;
        let mut ask = decode_ask_vote(&body).map_err(|error| unreadable(&error))?;
        // A transfer overrides the lease of whichever leader this node follows. That is safe because no read relies on a lease.
        ask.leadership_transfer_from = ask.leadership_transfer_from.and(running.log.vote());
        check_candidate(&running, &ask)?;
        let voted = running.raft.vote(ask).await.map_err(stopped)?;
        Ok(Response::new(answer(&running, &asked, encode_vote_answer(&voted))))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, asked, body) = self.admit(request).await?;
        let ask = decode_ask_vote(&body).map_err(|error| unreadable(&error))?;
        check_candidate(&running, &ask)?;
        let voted = running.raft.pre_vote(ask).await.map_err(stopped)?;
        Ok(Response::new(answer(&running, &asked, encode_vote_answer(&voted))))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, asked, body) = self.admit(request).await?;
        let transfer = decode_transfer(&body).map_err(|error| unreadable(&error))?;
        let handled = running.raft.handle_transfer_leader(transfer).await.map_err(stopped)?;
        if let Err(error) = handled {
            tracing::info!(%error, "could not take over leadership");
        }
        Ok(Response::new(answer(&running, &asked, bytes::Bytes::new())))
    }

    async fn snapshot(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frame>, Status> {
        let certified = certified(&request);
        let mut frames = request.into_inner();
        let first = frames.message().await?.ok_or_else(|| Status::invalid_argument("no snapshot"))?;
        let asked = envelope(certified, &first)?;
        let running = self.0.admit_from(certified, &asked).await?;
        let vote = transfer::receive(&running, first, frames).await?;
        Ok(Response::new(answer(&running, &asked, encode_bare_vote(&vote))))
    }

    async fn offer_snapshot(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, asked, body) = self.admit(request).await?;
        Ok(Response::new(answer(&running, &asked, transfer::offer(&running, &body).await?)))
    }

    async fn snapshot_progress(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, asked, _) = self.admit(request).await?;
        Ok(Response::new(answer(&running, &asked, transfer::progress(&running))))
    }

    async fn hello(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let certified = certified(&request);
        let asking = request.into_inner();
        let asked = envelope(certified, &asking)?;
        self.0.check_receiver(&asked)?;
        let theirs = Hello::decode(&asking.body).map_err(|error| unreadable(&error))?;
        let (cluster_id, from, mut ours) = self.0.hello(asked.from.node_id);
        if theirs.state == NodeState::Rejoining
            && let Some(running) = &*self.0.running.load()
        {
            // A leader sends entries before it has synced them, so the restarted node may have acknowledged those too.
            // Reporting them is safe, because that node doesn't record this answer as an acknowledgement.
            ours.last_log = ours.last_log.max(running.log.last());
        }
        self.0.heard(&asked, theirs);
        Ok(Response::new(frame(spoken(&asked), cluster_id, from, asked.from, ours.encode())))
    }

    async fn promise(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let certified = certified(&request);
        let asking = request.into_inner();
        let asked = envelope(certified, &asking)?;
        self.0.check_receiver(&asked)?;
        let ask = AskPromise::decode(&asking.body).map_err(|error| unreadable(&error))?;
        let (shared, known) = (Arc::clone(&self.0), asked.to.disk_id);
        let answered = apart(async move { shared.promise(ask, known).await }).await?;
        let (cluster_id, from) = self.0.ends();
        Ok(Response::new(frame(spoken(&asked), cluster_id, from, asked.from, answered.encode())))
    }

    async fn propose(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, asked, body) = self.admit(request).await?;
        let (left, commands) = decode_propose(&body).map_err(|error| unreadable(&error))?;
        running.forward.peers.awaiting.asks(asked.from.node_id);
        let proposing = Arc::clone(&running);
        let told = apart(async move { forwarded::propose_for(&proposing, left, commands).await }).await?;
        Ok(Response::new(answer(&running, &asked, told)))
    }

    async fn barrier(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        self.asked(request).await
    }

    async fn tick(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        self.asked(request).await
    }

    async fn change(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let certified = certified(&request);
        let frame = request.into_inner();
        let envelope = envelope(certified, &frame)?;
        let (left, asked) = LeaderRequest::decode(&frame.body).map_err(|error| unreadable(&error))?;
        // A node that asks to be rebuilt has a new disk id, which is not in the membership yet.
        let running = match &asked {
            LeaderRequest::Change { change: Change::Heal { .. }, .. } => self.0.admit_healing(&envelope)?,
            _ => self.0.admit_from(certified, &envelope).await?,
        };
        self.told(running, envelope, left, asked).await
    }
}

impl PeerService {
    /// Handles a forwarded request whose response is a log index and a time.
    async fn asked(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, envelope, body) = self.admit(request).await?;
        let (left, asked) = LeaderRequest::decode(&body).map_err(|error| unreadable(&error))?;
        self.told(running, envelope, left, asked).await
    }

    async fn told(
        &self,
        running: Arc<Running>,
        envelope: Envelope,
        left: Duration,
        asked: LeaderRequest,
    ) -> Result<Response<Frame>, Status> {
        running.forward.peers.awaiting.asks(envelope.from.node_id);
        let answering = Arc::clone(&running);
        let told = apart(async move { forwarded::answer(&answering, left, asked).await }).await?;
        Ok(Response::new(answer(&running, &envelope, LeaderResponse::<Reached>::encode(&told))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn appends_wait_while_too_many_bytes_are_unanswered() {
        const HALF: usize = limits::PEER_APPENDS_BYTES_MAX / 2;
        let unanswered = Arc::new(Unanswered::new());
        let answering = Answering(Arc::clone(&unanswered));
        for _ in 0..2 {
            assert_eq!(unanswered.take(HALF).now_or_never(), Some(true));
        }
        assert_eq!(unanswered.take(1).now_or_never(), None);
        assert_eq!(unanswered.take(0).now_or_never(), Some(true), "an empty append needs no capacity");
        answering.answered();
        assert_eq!(unanswered.take(HALF).now_or_never(), Some(true));
        // An append that exceeds the whole limit waits until it is alone.
        assert_eq!(unanswered.take(4 * HALF).now_or_never(), None);
        for _ in 0..3 {
            answering.answered();
        }
        assert_eq!(unanswered.take(4 * HALF).now_or_never(), Some(true));
        // A waiter is released when the response stream is dropped.
        let waiting = unanswered.take(1);
        drop(answering);
        assert_eq!(waiting.now_or_never(), Some(false));
    }
}
