//! The hot path: one stream, shared by all tasks of a client.
//!
//! Commands wait in a bounded queue. Whatever waits when the stream can take more goes out in one frame; nothing
//! lingers for company. Answers come back in any order and find their callers by id. Commands that name one record are
//! sent in the order in which they were queued, and the server keeps that order.
//!
//! The stream asks for the leader's own answers (`semel-no-forward`), so that a node that doesn't lead says who does, and
//! the next stream goes there. Where no leader is known, or where it can't be reached from here, any node will do.
//!
//! When the stream breaks, every command in flight is answered [`Error::Lost`]: it may have been applied. Its caller
//! repeats it, which is harmless, since it carries an attempt id or a fence. Commands that were still queued stay
//! queued for the next stream: they were never sent. While the store is down, a queued claim fails with each connection.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_proto::frames::{Answers, Command, Commands};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, sleep_until, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Streaming,
    metadata::{AsciiMetadataValue, MetadataValue},
};

use super::{
    cluster::{Cluster, Origin},
    credential::authorization_of,
    leader::{Node, Nodes},
    level,
    options::Options,
    outage::Outage,
    report_queue::PAUSE_MAX,
    retry::{Backoff, Kind},
    telemetry::Telemetry,
};
use crate::values::error::Error;

/// `1`: whoever doesn't lead refuses and names the leader, instead of forwarding.
const NO_FORWARD_METADATA: &str = "semel-no-forward";

/// Unless a lease is at risk, a node is not left for its silence sooner than this, however short an attempt is.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// Claims and gets that may be queued or unanswered at once. A node may delay them for seconds, so the rest of the
/// window is kept for owners' commands, whose leases are running.
const CLAIMS_AND_GETS_MAX: usize = limits::CLIENT_IN_FLIGHT_MAX * 3 / 4;

/// The queue's end at which commands are put in.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    queue: mpsc::Sender<Queued>,
    claims_and_gets: Arc<Semaphore>,
    nodes: Arc<Nodes>,
    attempt: Duration,
}

/// A command that waits to be sent.
struct Queued {
    item: Bytes,
    /// The trace that it belongs to.
    trace: Option<String>,
    ticket: Arc<Ticket>,
    fails_fast: bool,
    /// For a renewal: the node is left if it has answered nothing by then.
    leave_at: Option<Instant>,
    /// Its share of [`CLAIMS_AND_GETS_MAX`], held until it is answered.
    permit: Option<OwnedSemaphorePermit>,
    answer: oneshot::Sender<Result<Bytes, Error>>,
}

impl Queued {
    fn is_awaited(&self) -> bool {
        !self.answer.is_closed() && self.ticket.is_queued()
    }
}

/// Whether a command was sent, or given up before it was: exactly one of the two comes first, so that a caller who
/// gives up knows whether the command may take place.
#[derive(Debug, Default)]
struct Ticket(AtomicU8);

const QUEUED: u8 = 0;
const SENT: u8 = 1;
const GIVEN_UP: u8 = 2;

impl Ticket {
    fn send(&self) -> bool {
        self.0.compare_exchange(QUEUED, SENT, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    fn give_up(&self) -> bool {
        self.0.compare_exchange(QUEUED, GIVEN_UP, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    fn is_queued(&self) -> bool {
        self.0.load(Ordering::Acquire) == QUEUED
    }
}

impl Session {
    /// A session and the task that drives it. The task ends when the last `Session` is dropped.
    pub(crate) fn start(nodes: Arc<Nodes>, cluster: Arc<Cluster>, outage: Arc<Outage>, options: &Options) -> Self {
        let (queue, receiver) = mpsc::channel(limits::CLIENT_QUEUE_MAX);
        let driver = Driver {
            nodes: nodes.clone(),
            cluster,
            outage,
            options: options.clone(),
            queue: receiver,
            backlog: VecDeque::new(),
            next_id: 0,
            leader_wanted_at: Instant::now(),
            redirects: 0,
            answered_at: None,
            leave_at: None,
        };
        tokio::spawn(driver.run());
        Self { queue, claims_and_gets: Arc::new(Semaphore::new(CLAIMS_AND_GETS_MAX)), nodes, attempt: options.attempt }
    }

    /// Sends one item and waits for its answer, both encoded, until `give_up`. While no connection comes about the command stays
    /// queued, which costs nobody anything; once it was sent, it is waited for as long as one attempt may take.
    pub(crate) async fn call(
        &self,
        item: &Bytes,
        kind: Kind,
        is_owner: bool,
        telemetry: &Telemetry,
        give_up: Instant,
    ) -> Result<Bytes, Error> {
        if item.len() > limits::CLIENT_ITEM_BYTES_MAX {
            // It would break the stream, for all who share it.
            return Err(Refusal::new(Code::RequestTooLarge, "the request is larger than the limit of 4 MiB").into());
        }
        let started = Instant::now();
        let permit = if is_owner { None } else { Some(self.permit(give_up).await?) };
        let ticket = Arc::new(Ticket::default());
        let (sender, mut receiver) = oneshot::channel();
        let queued = Queued {
            item: item.clone(),
            trace: telemetry.traceparent(),
            ticket: ticket.clone(),
            fails_fast: kind.fails_fast(),
            leave_at: (kind == Kind::Renewal).then_some(give_up),
            permit,
            answer: sender,
        };
        if let Err(unsent) = self.queue.try_send(queued) {
            // Boxed: a queue that is seldom full must not make the future of every call large.
            let queued = Box::pin(timeout_at(give_up, self.queue.send(unsent.into_inner()))).await;
            let queued = queued.map_err(|_| self.unreachable("too many calls are waiting for a connection"))?;
            queued.map_err(|_| Error::Closed)?;
        }
        loop {
            let until = (Instant::now() + self.attempt).min(give_up);
            match timeout_at(until, &mut receiver).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(_)) => return Err(Error::Closed),
                Err(_) if Instant::now() < give_up && ticket.is_queued() => {}
                Err(_) if ticket.give_up() => return Err(self.unreachable("timed out")),
                Err(_) => {
                    let waited_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                    return Err(Error::TimedOut { waited_ms });
                }
            }
        }
    }

    async fn permit(&self, give_up: Instant) -> Result<OwnedSemaphorePermit, Error> {
        if let Ok(permit) = self.claims_and_gets.clone().try_acquire_owned() {
            return Ok(permit);
        }
        // Boxed to keep the future of every other call small.
        let permit = Box::pin(timeout_at(give_up, self.claims_and_gets.clone().acquire_owned())).await;
        permit.map_err(|_| self.unreachable("too many calls are waiting for a connection"))?.map_err(|_| Error::Closed)
    }

    fn unreachable(&self, detail: &str) -> Error {
        Error::Unreachable { endpoint: self.nodes.current().endpoint().to_owned(), detail: detail.to_owned() }
    }
}

/// Owns the stream.
struct Driver {
    nodes: Arc<Nodes>,
    cluster: Arc<Cluster>,
    outage: Arc<Outage>,
    options: Options,
    queue: mpsc::Receiver<Queued>,
    /// Taken from the queue and not sent yet.
    backlog: VecDeque<Queued>,
    next_id: u64,
    /// From then on a stream is opened at the leader; before, at any node.
    leader_wanted_at: Instant,
    /// Leaders that were named since a stream was last opened.
    redirects: u32,
    /// When the last answer came. None after leaving a silent node, so that a slow upload gets the full time at the next.
    answered_at: Option<Instant>,
    /// The earliest [`Queued::leave_at`] of the commands sent since then.
    leave_at: Option<Instant>,
}

/// An open stream.
struct Stream {
    frames: mpsc::Sender<Commands>,
    answers: Streaming<Answers>,
    origin: Origin,
    /// Whether the node was asked to forward nothing.
    at_leader: bool,
    /// The token that it was opened with. When a token file is renewed, a new stream takes over.
    authorization: Option<AsciiMetadataValue>,
}

/// A command that was sent.
struct Waiting {
    sent_at: Instant,
    _permit: Option<OwnedSemaphorePermit>,
    answer: oneshot::Sender<Result<Bytes, Error>>,
}

/// Commands in flight by their id: the first is the oldest.
type InFlight = BTreeMap<u64, Waiting>;

impl Driver {
    async fn run(mut self) {
        let mut backoff = Backoff::default();
        while self.has_work().await {
            let (node, started) = (self.nodes.current(), Instant::now());
            match self.open(&node).await {
                Ok(stream) => {
                    let mut in_flight = InFlight::new();
                    let Err(error) = self.serve(&node, stream, &mut in_flight, &mut backoff).await else { continue };
                    tracing::debug!(%error, in_flight = in_flight.len(), "a session ended");
                    for waiting in in_flight.into_values() {
                        let detail = error.to_string();
                        let lost = Error::Lost { endpoint: node.endpoint().to_owned(), detail };
                        // `Err` means that the caller is gone: nobody is left to tell.
                        let _ = waiting.answer.send(Err(lost));
                    }
                    self.nodes.failed(&node);
                    self.pause(reconnect_pause(&mut backoff, &error)).await;
                }
                Err(error) if self.redirected(&node, &error) => {}
                Err(error) => {
                    tracing::debug!(%error, endpoint = node.endpoint(), "no session could be opened");
                    self.nodes.failed(&node);
                    if self.outage.note(&error, started) && self.outage.is_down() {
                        self.fail_claims(&error);
                    }
                    if error.retryable() {
                        self.pause(reconnect_pause(&mut backoff, &error)).await;
                    } else {
                        self.refuse_all(&error);
                    }
                }
            }
        }
    }

    /// Waits until there is something to send; false once nothing can come any more.
    async fn has_work(&mut self) -> bool {
        while self.backlog.front().is_some_and(|first| !first.is_awaited()) {
            self.backlog.pop_front();
        }
        if self.backlog.is_empty() {
            match self.queue.recv().await {
                Some(first) => self.backlog.push_back(first),
                None => return false,
            }
        }
        true
    }

    /// Waits before the next connection. While the store is down, a claim ends the wait: it is the probe.
    async fn pause(&mut self, pause: Duration) {
        let until = Instant::now() + pause;
        let mut has_claim = self.backlog.iter().any(|queued| queued.fails_fast && queued.is_awaited());
        while self.outage.is_down() && self.backlog.len() < limits::CLIENT_QUEUE_MAX {
            if has_claim {
                return;
            }
            let Ok(Some(queued)) = timeout_at(until, self.queue.recv()).await else { break };
            has_claim = queued.fails_fast;
            self.backlog.push_back(queued);
        }
        sleep_until(until).await;
    }

    /// Ends one try of each waiting claim, which was never sent. Other commands stay, in their order.
    fn fail_claims(&mut self, error: &Error) {
        while self.backlog.len() < limits::CLIENT_QUEUE_MAX
            && let Ok(queued) = self.queue.try_recv()
        {
            self.backlog.push_back(queued);
        }
        for queued in std::mem::take(&mut self.backlog) {
            if queued.fails_fast {
                let _ = queued.answer.send(Err(error.clone()));
            } else if queued.is_awaited() {
                self.backlog.push_back(queued);
            }
        }
    }

    /// Every waiting command would be refused like this one: a credential that isn't taken, another cluster.
    fn refuse_all(&mut self, error: &Error) {
        while let Ok(queued) = self.queue.try_recv() {
            self.backlog.push_back(queued);
        }
        for queued in self.backlog.drain(..) {
            let _ = queued.answer.send(Err(error.clone()));
        }
    }

    /// Whether a refused stream is to be opened at once: at the leader that was named, or where none was, at any node.
    fn redirected(&mut self, node: &Arc<Node>, error: &Error) -> bool {
        if Instant::now() < self.leader_wanted_at {
            return false;
        }
        let any_node_for = |ms| Instant::now() + Duration::from_millis(ms);
        match error.leader() {
            Some(leader) if self.redirects < limits::CLIENT_REDIRECTS_MAX => {
                self.redirects += 1;
                self.nodes.follow(&leader.endpoint);
                return true;
            }
            // No leader, or one behind the other's back: a node that may forward waits until there is one.
            Some(_) => self.leader_wanted_at = any_node_for(limits::CLIENT_LEADER_AGAIN_MS),
            None if error.code() == Some(Code::Unavailable) => {
                self.leader_wanted_at = any_node_for(limits::CLIENT_LEADER_AGAIN_MS);
            }
            // It was named, and can't be reached from here.
            None if self.redirects > 0 && matches!(error, Error::Unreachable { .. }) => {
                self.leader_wanted_at = any_node_for(limits::CLIENT_LEADER_UNREACHABLE_MS);
                self.nodes.failed(node);
            }
            None => return false,
        }
        self.redirects = 0;
        true
    }

    async fn open(&self, node: &Node) -> Result<Stream, Error> {
        let (frames, receiver) = mpsc::channel(limits::CLIENT_FRAMES_MAX);
        let mut request = self.cluster.restrict(self.options.request(ReceiverStream::new(receiver)));
        let at_leader = Instant::now() >= self.leader_wanted_at;
        if at_leader {
            request.metadata_mut().insert(NO_FORWARD_METADATA, MetadataValue::from_static("1"));
        }
        let authorization = authorization_of(&request);
        let opened = timeout(self.options.attempt, node.session(request)).await;
        let unreachable =
            |detail: &str| Error::Unreachable { endpoint: node.endpoint().to_owned(), detail: detail.into() };
        match opened {
            Err(_) => Err(unreachable("the session did not open in time")),
            Ok(Ok(response)) => {
                let origin = Origin::of(response.metadata());
                self.cluster.check(&origin, false, node.endpoint())?;
                Ok(Stream { frames, answers: response.into_inner(), origin, at_leader, authorization })
            }
            Ok(Err(status)) => {
                self.cluster.check(&Origin::of(status.metadata()), false, node.endpoint())?;
                // Nothing was sent on this stream, whatever became of it.
                match Error::of_status(&status, node.endpoint()) {
                    Error::Lost { detail, .. } => Err(unreachable(&detail)),
                    error => Err(self.options.retry_if_renewed(error, authorization.as_ref())),
                }
            }
        }
    }

    /// Serves one stream until it breaks (an error), or until nothing is left to do on it.
    async fn serve(
        &mut self,
        node: &Arc<Node>,
        mut stream: Stream,
        in_flight: &mut InFlight,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        let lost = |detail: &str| Error::Lost { endpoint: node.endpoint().to_owned(), detail: detail.to_owned() };
        let silence = self.options.attempt.max(SILENCE_MIN).min(self.options.stall);
        let mut ticks = interval(silence.min(SILENCE_MIN) / 8);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut all_sent, mut token_renewed) = (false, false);
        (self.redirects, self.leave_at) = (0, None);
        loop {
            // A leader was named elsewhere, or there may be one by now: what is in flight here is waited for, nothing new
            // is sent here.
            let seeks_leader = !stream.at_leader && self.nodes.len() > 1 && Instant::now() >= self.leader_wanted_at;
            let leaving = all_sent || token_renewed || seeks_leader || !self.nodes.is_current(node);
            if leaving && in_flight.is_empty() {
                return Ok(());
            }
            let room = limits::CLIENT_IN_FLIGHT_MAX - in_flight.len();
            tokio::select! {
                biased;
                frame = stream.answers.message() => match frame {
                    Ok(Some(frame)) => {
                        // Another call may have pinned or followed a different cluster since the stream was opened.
                        let is_success = frame.items.iter().any(|item| item.refused().is_none());
                        self.cluster.check(&stream.origin, is_success, node.endpoint())?;
                        backoff.reset();
                        (self.answered_at, self.leave_at) = (Some(Instant::now()), None);
                        self.route(node, stream.at_leader, frame, in_flight);
                    }
                    Ok(None) => return Err(lost("the server ended the session")),
                    Err(status) => return Err(Error::of_status(&status, node.endpoint())),
                },
                frame = self.next_frame(&stream.frames, room), if !leaving && room > 0 => match frame {
                    Next::Frame(_) if self.options.is_renewed(stream.authorization.as_ref()) => token_renewed = true,
                    Next::Frame(permit) => {
                        let frame = self.frame(room, in_flight);
                        if !frame.items.is_empty() {
                            permit.send(frame);
                        }
                    }
                    Next::AllSent => all_sent = true,
                    Next::Broken => return Err(lost("the connection was closed")),
                },
                _ = ticks.tick() => {
                    let oldest = in_flight.first_key_value().map(|(_, waiting)| waiting.sent_at);
                    let Some(sent_at) = oldest else { continue };
                    // A lost region closes no connection, and retries on this stream would get no further.
                    let risks_lease = self.leave_at.is_some_and(|at| at <= Instant::now());
                    let is_silent = self.answered_at.is_some_and(|at| risks_lease || at.max(sent_at).elapsed() > silence);
                    if (is_silent && self.nodes.len() > 1) || sent_at.elapsed() > self.options.stall {
                        self.answered_at = None;
                        // Until they have elected another, the other nodes would name this one as their leader.
                        self.leader_wanted_at = Instant::now() + Duration::from_millis(limits::CLIENT_LEADER_AGAIN_MS);
                        return Err(lost("the server stopped responding"));
                    }
                }
            }
        }
    }

    /// Waits until the connection takes a frame and there is something to put into one. Dropping it loses nothing.
    async fn next_frame<'a>(&mut self, frames: &'a mpsc::Sender<Commands>, room: usize) -> Next<'a> {
        let Ok(permit) = frames.reserve().await else { return Next::Broken };
        if self.backlog.is_empty() {
            let mut taken = Vec::new();
            if self.queue.recv_many(&mut taken, room.min(limits::CLIENT_FRAME_ITEMS_MAX)).await == 0 {
                return Next::AllSent;
            }
            self.backlog.extend(taken);
        }
        Next::Frame(permit)
    }

    /// As much of the backlog as fits a frame.
    fn frame(&mut self, room: usize, in_flight: &mut InFlight) -> Commands {
        let (mut items, mut bytes) = (Vec::with_capacity(self.backlog.len().min(room)), 0);
        let sent_at = Instant::now();
        while let Some(first) = self.backlog.front() {
            bytes += first.item.len();
            let full = items.len() == room.min(limits::CLIENT_FRAME_ITEMS_MAX);
            if full || (!items.is_empty() && bytes > limits::CLIENT_FRAME_BYTES_MAX) {
                break;
            }
            let queued = self.backlog.pop_front().expect("its front was just looked at");
            if queued.answer.is_closed() || !queued.ticket.send() {
                continue;
            }
            self.next_id += 1;
            self.leave_at = self.leave_at.into_iter().chain(queued.leave_at).min();
            items.push(Command { id: self.next_id, item: queued.item, traceparent: queued.trace });
            in_flight.insert(self.next_id, Waiting { sent_at, _permit: queued.permit, answer: queued.answer });
        }
        Commands { items }
    }

    fn route(&mut self, node: &Arc<Node>, at_leader: bool, frame: Answers, in_flight: &mut InFlight) {
        for item in frame.items {
            // An id that nobody waits for: an answer given twice.
            let Some(waiting) = in_flight.remove(&item.id) else { continue };
            let answer = match item.refused() {
                Some(mut refused) => {
                    level::clarify(&mut refused);
                    let error = Error::of_refused(refused);
                    match error.leader() {
                        Some(leader) => self.nodes.follow(&leader.endpoint),
                        None if error.blames_node() => {
                            if at_leader {
                                // It leads no more, and knows of nobody else yet.
                                self.leader_wanted_at =
                                    Instant::now() + Duration::from_millis(limits::CLIENT_LEADER_AGAIN_MS);
                            }
                            self.nodes.failed(node);
                        }
                        None => {}
                    }
                    Err(error)
                }
                None => Ok(item.answer),
            };
            let _ = waiting.answer.send(answer);
        }
    }
}

/// Queued reports wait for the stream, so it is retried as often as they are, unless the server asks for a longer pause.
fn reconnect_pause(backoff: &mut Backoff, error: &Error) -> Duration {
    let asked = Duration::from_millis(error.retry_after_ms().unwrap_or_default());
    backoff.pause(error.retry_after_ms()).min(PAUSE_MAX.max(asked))
}

/// What can be sent next.
enum Next<'a> {
    /// The backlog holds something, and the connection takes it.
    Frame(mpsc::Permit<'a, Commands>),
    /// Nobody is left who could queue anything.
    AllSent,
    /// The stream's sending side is closed.
    Broken,
}
