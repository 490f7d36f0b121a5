//! A session: one stream of commands in, one of answers out, pipelined.
//!
//! Commands that name one record are applied in the order sent: the next starts once the one before has its answer.
//! All others run at once, and answers go out in whatever order they come, as many a frame as are ready. A claim that
//! waits gives up its turn while it waits, so that the owner's completion, sent later over the same session, can end
//! its waiting. An owner's command also passes a claim or a get that is delayed: see [`Order`].

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::BuildHasher,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use foldhash::quality::RandomState;
use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use prost::Message;
use semel_core::{
    limits, planted,
    refusal::{Code, Refusal},
};
use semel_proto::{frames, v1};
use semel_runtime::{
    memory_budget::{Account, Share},
    net::Retires,
    task::spawn,
    traces,
};
use tokio::{
    sync::mpsc,
    task::{JoinError, JoinSet, yield_now},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{
    Api, answer, codec,
    documents::Documents,
    order::{Order, Sender},
    status::status,
};
use crate::{
    admission::{delay, work},
    auth::{Caller, caller::unauthenticated},
    service::{
        Calls, StreamPlace,
        answer::{Found, ItemAnswer},
        request::{ClaimRequest, Command, RecordName},
    },
};

type Frame = Result<frames::Answers, Status>;

/// A record as far as the order of commands goes: a hash of its name. Two records with the same only wait for each other. The tenant
/// is left out, because a command may name it or leave it to the credential.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Turn(u64);

/// A command that was sent.
struct Sent {
    id: u64,
    command: Command,
    /// The trace that it belongs to.
    parent: traces::Parent,
    /// What it keeps in memory until it is answered.
    share: Share,
}

/// What a command has come to.
#[allow(clippy::large_enum_variant, reason = "nearly every command is answered at once, which a box would slow down")]
enum Step {
    /// It is answered. The record whose turn it held, if it still did.
    Answered { id: u64, turn: Option<(Turn, Sender)>, answer: Result<ItemAnswer, Refusal> },
    /// A claim goes on waiting without its turn.
    Waits { id: u64, turn: Turn, claim: Box<ClaimRequest> },
    /// A claim or a get is delayed, and goes on as `rest`.
    Delayed { turn: Turn, rest: BoxFuture<'static, Step> },
}

/// A command that has started.
struct Running {
    call: BoxFuture<'static, Step>,
    /// Its record, if the session needs to know when the command is delayed.
    watched: Option<Turn>,
}

impl Future for Running {
    type Output = Step;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Step> {
        let Some(turn) = self.watched else { return self.call.poll_unpin(context) };
        match delay::watch(|| self.call.poll_unpin(context)) {
            (Poll::Pending, true) => {
                let rest = std::mem::replace(&mut self.call, std::future::pending().boxed());
                Poll::Ready(Step::Delayed { turn, rest })
            }
            (polled, _) => polled,
        }
    }
}

/// Opens a session. It ends when the client has ended its side and everything is answered, when the client is gone, or
/// when its credential is.
///
/// # Errors
/// `rate_limited` where the caller's tenant has too many streams.
pub(super) fn open<C: Calls>(
    api: Api<C>,
    caller: Arc<Caller>,
    forwards: bool,
    (retires, account): (Option<Retires>, Arc<Account>),
    frames: Streaming<frames::Commands>,
) -> Result<Pin<Box<dyn Stream<Item = Frame> + Send>>, Refusal> {
    let place = api.calls.stream(&caller)?;
    let (out, answers) = mpsc::channel(limits::SESSION_FRAMES_MAX);
    api.calls.sessions(1);
    let (running, waiting, turns) = (FuturesUnordered::new(), JoinSet::new(), HashMap::default());
    let session =
        Session { api, caller, forwards, retires, account, running, waiting, turns, queued: 0, _place: place };
    // Ends by itself once `answers` is dropped, which is when the stream to the client is.
    spawn(async move { session.run(frames, out).await });
    Ok(Box::pin(ReceiverStream::new(answers).map(|(frame, _share)| frame)))
}

struct Session<C: Calls> {
    api: Api<C>,
    caller: Arc<Caller>,
    /// Whether this node may forward where it does not lead.
    forwards: bool,
    /// When its connection takes no more.
    retires: Option<Retires>,
    /// What its connection makes the node keep.
    account: Arc<Account>,
    /// All in the session's own task: the answers of an entry then wake it once, and leave in one frame, where a task for
    /// each would be woken by itself. They end with the session.
    running: FuturesUnordered<Running>,
    /// Claims that wait, a task each. Of all who wait for a record one at a time has the turn to propose, and must go on
    /// with it also while a client that reads no answers holds up its session. They end with the session.
    waiting: JoinSet<Step>,
    /// Records with a command that holds their turn, and what stands behind it.
    turns: HashMap<Turn, Order<Sent>, RandomState>,
    /// How many stand behind one, over all records.
    queued: usize,
    /// Among the streams of its tenant.
    _place: Option<StreamPlace>,
}

impl<C: Calls> Drop for Session<C> {
    fn drop(&mut self) {
        self.api.calls.sessions(-1);
    }
}

impl<C: Calls> Session<C> {
    async fn run(mut self, mut frames: Streaming<frames::Commands>, out: mpsc::Sender<(Frame, Share)>) {
        let mut judged = tokio::time::interval(Duration::from_millis(limits::STREAM_JUDGED_MS));
        let mut reading = true;
        while reading || !self.running.is_empty() || !self.waiting.is_empty() {
            let unanswered = self.running.len() + self.waiting.len() + self.queued;
            let room = unanswered < limits::SESSION_UNANSWERED_MAX;
            let answers = tokio::select! {
                Some(done) = self.running.next(), if !self.running.is_empty() => Some(self.collect(done)),
                Some(ended) = self.waiting.join_next(), if !self.waiting.is_empty() => {
                    // Whoever was woken with it ends first: else each answer would leave in a frame of its own.
                    if !self.waiting.is_empty() {
                        yield_now().await;
                    }
                    Some(self.collect(step(ended)))
                }
                frame = frames.message(), if reading && room => match frame {
                    Ok(Some(frame)) => match self.take(frame).await {
                        // A look at what is ready sets its commands going.
                        Ok(()) => self.ready().map(|done| self.collect(done)),
                        Err(refusal) => Some(Err(status(refusal))),
                    },
                    Ok(None) => {
                        reading = false;
                        None
                    }
                    Err(broken) => Some(Err(super::told(broken))),
                },
                _ = judged.tick() => {
                    reading = reading && !self.api.stops() && self.retires.is_none_or(|Retires(at)| at > Instant::now());
                    self.judge().err().map(|refusal| Err(status(refusal)))
                }
                () = out.closed() => return,
            };
            if let Some(frame) = answers.filter(|frame| !frame.as_ref().is_ok_and(|frame| frame.items.is_empty())) {
                let is_last = frame.is_err();
                if out.send(self.kept(frame)).await.is_err() || is_last {
                    return;
                }
            }
        }
    }

    /// A frame with what it takes until the client takes it.
    fn kept(&self, frame: Frame) -> (Frame, Share) {
        let bytes = frame.as_ref().map_or(0, Message::encoded_len);
        (frame, self.account.keep(bytes))
    }

    /// Starts the commands of a frame, after a new look at the caller: nothing is accepted after a revocation.
    async fn take(&mut self, frame: frames::Commands) -> Result<(), Refusal> {
        self.judge()?;
        // The leader that the stream was opened at may lead no more.
        let leading = if self.forwards { Ok(()) } else { self.api.calls.leading() };
        let _held = self.account.keep(frame.encoded_len() + size_of_val(&*frame.items));
        for frames::Command { id, item, traceparent } in frame.items {
            let parent = traces::named(traceparent.as_deref());
            let share = self.account.keep(limits::REQUEST_KEPT_BYTES + item.len());
            let item: v1::Item = codec::decode_part(item)?;
            let documents = Documents::of_item(&item);
            let _waiting = documents.may_wait().then(|| self.account.keep(documents.around));
            let turn = work::parsing(documents.json).await;
            let mut command = Command::try_from(item);
            if let Ok(Command::Claim(claim)) = &mut command {
                claim.set_traceparent(traceparent.as_deref());
            }
            drop(turn);
            match leading.clone().and(command) {
                Ok(command) => self.enter(Sent { id, command, parent, share }),
                Err(refusal) => {
                    let step = Step::Answered { id, turn: None, answer: Err(refusal) };
                    self.running.push(Running { call: std::future::ready(step).boxed(), watched: None });
                }
            }
        }
        Ok(())
    }

    fn judge(&mut self) -> Result<(), Refusal> {
        self.caller = self.api.judge_again(&self.caller)?;
        Ok(())
    }

    /// Starts a command, or puts it behind the one that has its record's turn.
    fn enter(&mut self, sent: Sent) {
        let RecordName { tenant: _, principal, operation, key } = sent.command.record();
        let turn = Turn(self.turns.hasher().hash_one((principal, operation, key)));
        match self.turns.entry(turn).or_insert_with(Order::new).enter(sender_of(&sent.command), sent) {
            Some(sent) => self.start(turn, sent),
            None => self.queued += 1,
        }
    }

    fn start(&mut self, turn: Turn, Sent { id, command, parent, share }: Sent) {
        let (method, sender) = (command.method().as_str(), sender_of(&command));
        let (calls, caller) = (Arc::clone(&self.api.calls), Arc::clone(&self.caller));
        let answered = move |turn, answer| {
            drop(share);
            Step::Answered { id, turn: Some((turn, sender)), answer }
        };
        // A future for each kind: one for all would be as large as the largest.
        let running = match command {
            Command::Claim(claim) if claim.wait_ms > 0 => async move {
                let at_once = Box::new(ClaimRequest { wait_ms: 0, ..(*claim).clone() });
                match calls.claim(&caller, at_once).await {
                    Ok(answer) if matches!(answer.found, Found::InProgress { .. }) => Step::Waits { id, turn, claim },
                    answer => answered(turn, answer.map(ItemAnswer::Claim)),
                }
            }
            .boxed(),
            Command::Claim(claim) => async move {
                let answer = calls.claim(&caller, claim).await;
                answered(turn, answer.map(ItemAnswer::Claim))
            }
            .boxed(),
            Command::Get(get) => async move {
                let answer = calls.get(&caller, get).await;
                answered(turn, answer.map(|record| ItemAnswer::Get(Box::new(record))))
            }
            .boxed(),
            Command::Owner(owner) => async move {
                let kind = owner.action.kind();
                let answer = calls.owner(&caller, owner).await;
                answered(turn, answer.map(|answer| ItemAnswer::Owner(kind, answer)))
            }
            .boxed(),
        };
        let watched = (sender == Sender::Other).then_some(turn);
        self.running.push(Running { call: traces::part_of(parent, method, running), watched });
    }

    fn wait(&mut self, id: u64, claim: Box<ClaimRequest>) {
        let (calls, caller) = (Arc::clone(&self.api.calls), Arc::clone(&self.caller));
        self.waiting.spawn(async move {
            let answer = calls.claim(&caller, claim).await.map(ItemAnswer::Claim);
            Step::Answered { id, turn: None, answer }
        });
    }

    /// Updates a record's order, and starts the command that this lets go.
    fn pass(&mut self, turn: Turn, update: impl FnOnce(&mut Order<Sent>) -> Option<Sent>) {
        let Entry::Occupied(mut order) = self.turns.entry(turn) else { return };
        match update(order.get_mut()) {
            Some(next) => {
                self.queued -= 1;
                self.start(turn, next);
            }
            None if order.get().is_empty() => drop(order.remove()),
            None => {}
        }
    }

    /// What is done already.
    fn ready(&mut self) -> Option<Step> {
        let done = self.running.next().now_or_never().flatten();
        done.or_else(|| self.waiting.try_join_next().map(step))
    }

    /// A frame of this answer and of all others that are ready. A credential that ended ends the session.
    fn collect(&mut self, first: Step) -> Frame {
        let most = (1 + self.running.len() + self.waiting.len()).min(limits::SESSION_FRAME_ITEMS_MAX);
        let (mut items, mut bytes) = (Vec::with_capacity(most), 0);
        let mut step = Some(first);
        while let Some(done) = step {
            match done {
                Step::Waits { id, turn, claim } => {
                    self.pass(turn, |order| order.ended(Sender::Other));
                    self.wait(id, claim);
                }
                Step::Delayed { turn, rest } => {
                    self.running.push(Running { call: rest, watched: None });
                    self.pass(turn, Order::delayed);
                }
                Step::Answered { answer: Err(refusal), .. } if refusal.code == Code::Unauthenticated => {
                    return Err(status(unauthenticated()));
                }
                Step::Answered { id, turn, answer } => {
                    if let Some((turn, sender)) = turn {
                        self.pass(turn, |order| order.ended(sender));
                    }
                    let item = frames::Answer { id, answer: answer::item(answer).encode_to_vec().into() };
                    bytes += item.encoded_len();
                    items.push(item);
                }
            }
            let more = items.len() < limits::SESSION_FRAME_ITEMS_MAX && bytes < limits::SESSION_FRAME_BYTES_MAX;
            step = if more { self.ready() } else { None };
        }
        if planted!(AnswersMixedUp) && items.len() > 1 {
            let (first, last) = (items[0].id, items[items.len() - 1].id);
            items[0].id = last;
            items.last_mut().expect("there are several").id = first;
        }
        Ok(frames::Answers { items })
    }
}

fn sender_of(command: &Command) -> Sender {
    if matches!(command, Command::Owner(_)) { Sender::Owner } else { Sender::Other }
}

/// What a task came to. None is cancelled while its session lives; a panic goes on in the session.
fn step(ended: Result<Step, JoinError>) -> Step {
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
