//! What this node answers to others. The core's own calls pass the judge first; each works in a task of its own where its
//! caller's going away must not break it off.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use semel_core::{limits, planted};
use semel_runtime::net::CertifiedNode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    base::{
        codec::{
            LogCodecError,
            message::{
                Append, AskPromise, AskVote, Asked, Change, End, Envelope, Hello, NodeState, PEER_VERSION, Reached,
                Told, decode_append, decode_ask_vote, decode_propose, decode_transfer, encode_append_answer,
                encode_bare_vote, encode_vote_answer,
            },
        },
        types::Payload,
    },
    cluster::shared::Shared,
    running::Running,
    server::{forwarded, transfer},
    transport::peer::{Frame, frame, generated::peer_server::Peer, unreadable},
};

/// This node, as others call it.
#[derive(Clone)]
pub(crate) struct PeerService(pub(crate) Arc<Shared>);

/// The envelope of a message. Where its sender has shown a certificate, it speaks for the node that is named there alone.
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

/// The node that the connection's certificate names, where one was shown.
fn certified<M>(request: &Request<M>) -> Option<CertifiedNode> {
    request.extensions().get::<CertifiedNode>().copied()
}

pub(super) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// The version in which whoever asked is answered.
fn spoken(asked: &Envelope) -> u8 {
    asked.version.min(PEER_VERSION)
}

/// An answer to whoever asked.
fn answer(running: &Running, asked: &Envelope, body: bytes::Bytes) -> Frame {
    let from = End { node_id: running.identity.node_id, disk_id: running.identity.disk_id };
    frame(spoken(asked), running.identity.cluster_id, from, asked.from, body)
}

/// Runs what must not be broken off by a caller who goes away.
pub(super) async fn apart<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T, Status> {
    tokio::spawn(work).await.map_err(|_| Status::internal("the peer request failed"))
}

impl PeerService {
    async fn admit(&self, request: Request<Frame>) -> Result<(Arc<Running>, Envelope, bytes::Bytes), Status> {
        let certified = certified(&request);
        let frame = request.into_inner();
        let envelope = envelope(certified, &frame)?;
        Ok((self.0.admit_from(certified, &envelope).await?, envelope, frame.body))
    }
}

/// An entry that a newer release wrote is never skipped: a node that can't read it ends, before it has acknowledged it.
fn unappendable(error: &LogCodecError) -> Status {
    if error.is_of_newer_release() {
        semel_runtime::fatal::end(format!(
            "the leader sent an entry that this release does not support; upgrade this node: {error}"
        ));
    }
    unreadable(error)
}

/// What the log has no room for is turned away before it is in it: the leader tries again, and this node goes on to vote.
fn admitted(running: &Running, body: &bytes::Bytes) -> Result<Append, Status> {
    let append = decode_append(body).map_err(|error| unappendable(&error))?;
    // The core trusts that a current leader has every committed entry, and would truncate them. It rejects a deposed leader
    // itself, with the vote that makes it step down.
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

/// The appends of one stream that were taken in and are not answered yet. The core takes many at once, whatever their size: a
/// node whose disk is slower than the leader's would hold them all.
struct Unanswered {
    room: Arc<Semaphore>,
    taken: Mutex<VecDeque<OwnedSemaphorePermit>>,
}

impl Unanswered {
    fn new() -> Self {
        let room = Arc::new(Semaphore::new(limits::PEER_APPENDS_BYTES_MAX));
        Self { room, taken: Mutex::default() }
    }

    /// Waits until there is room for an append of so many bytes: one that is larger than all of it comes alone. False where
    /// answers are no longer wanted.
    async fn take(&self, bytes: usize) -> bool {
        let bytes = u32::try_from(bytes.min(limits::PEER_APPENDS_BYTES_MAX)).expect("the bound is far below 4 GiB");
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await;
        room.map(|room| self.taken.lock().push_back(room)).is_ok()
    }
}

/// Where the answers to a stream are given: once nobody wants them any more, nothing is taken in either.
struct Answering(Arc<Unanswered>);

impl Answering {
    /// The oldest is answered.
    fn answered(&self) {
        self.0.taken.lock().pop_front();
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.room.close();
    }
}

/// The appends of a stream, all of one sender to one receiver. What ends it early is left in `ended`.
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
        self.0.judge_receiver(&asked)?;
        let theirs = Hello::decode(&asking.body).map_err(|error| unreadable(&error))?;
        let (cluster_id, from, mut ours) = self.0.hello(asked.from.node_id);
        if theirs.state == NodeState::Rejoining
            && let Some(running) = &*self.0.running.load()
        {
            // A leader sends entries before it has synced them, so the restarted node may have acknowledged those too.
            // That node keeps no record of this answer.
            ours.last_log = ours.last_log.max(running.log.last());
        }
        self.0.heard(&asked, theirs);
        Ok(Response::new(frame(spoken(&asked), cluster_id, from, asked.from, ours.encode())))
    }

    async fn promise(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let certified = certified(&request);
        let asking = request.into_inner();
        let asked = envelope(certified, &asking)?;
        self.0.judge_receiver(&asked)?;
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
        let (left, asked) = Asked::decode(&frame.body).map_err(|error| unreadable(&error))?;
        // A node that asks to be healed comes with a disk that the membership does not name yet.
        let running = match &asked {
            Asked::Change { change: Change::Heal { .. }, .. } => self.0.admit_healing(&envelope)?,
            _ => self.0.admit_from(certified, &envelope).await?,
        };
        self.told(running, envelope, left, asked).await
    }
}

impl PeerService {
    /// Everything that is asked of a leader and answered with how far it reaches.
    async fn asked(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (running, envelope, body) = self.admit(request).await?;
        let (left, asked) = Asked::decode(&body).map_err(|error| unreadable(&error))?;
        self.told(running, envelope, left, asked).await
    }

    async fn told(
        &self,
        running: Arc<Running>,
        envelope: Envelope,
        left: Duration,
        asked: Asked,
    ) -> Result<Response<Frame>, Status> {
        running.forward.peers.awaiting.asks(envelope.from.node_id);
        let answering = Arc::clone(&running);
        let told = apart(async move { forwarded::answer(&answering, left, asked).await }).await?;
        Ok(Response::new(answer(&running, &envelope, Told::<Reached>::encode(&told))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn what_comes_faster_than_it_is_answered_waits() {
        const HALF: usize = limits::PEER_APPENDS_BYTES_MAX / 2;
        let unanswered = Arc::new(Unanswered::new());
        let answering = Answering(Arc::clone(&unanswered));
        for _ in 0..2 {
            assert_eq!(unanswered.take(HALF).now_or_never(), Some(true));
        }
        assert_eq!(unanswered.take(1).now_or_never(), None);
        assert_eq!(unanswered.take(0).now_or_never(), Some(true), "what holds no entries needs no room");
        answering.answered();
        assert_eq!(unanswered.take(HALF).now_or_never(), Some(true));
        // One that is larger than all there is comes alone.
        assert_eq!(unanswered.take(4 * HALF).now_or_never(), None);
        for _ in 0..3 {
            answering.answered();
        }
        assert_eq!(unanswered.take(4 * HALF).now_or_never(), Some(true));
        // Whoever waits when the answers are given up learns of it.
        let waiting = unanswered.take(1);
        drop(answering);
        assert_eq!(waiting.now_or_never(), Some(false));
    }
}
