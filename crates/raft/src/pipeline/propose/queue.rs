//! The proposal queue: [`FairQueue`] behind a lock, between the callers and the proposer.
//!
//! Callers push straight into their tenant's queue. A channel in between could be filled by one tenant.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::{self, Logged},
    data::Applied,
};
use tokio::sync::{Notify, oneshot, watch};

use super::{
    fair::{Bounds, FairQueue, Key, Route, Usage},
    unavailable, unknown,
};

const FULL: &str = "the proposal queue is full and the command was not applied; retry later";
const STOPPING: &str = "the node is stopping";

/// Where a result goes. Sending fails, harmlessly, if the caller has left.
pub(super) type Reply<T> = oneshot::Sender<Result<T, Refusal>>;

/// Keeps a call's commands in order when a follower forwards them in several messages (P3). They all share this slot.
/// It holds a channel that closes once the latest of those messages has ended, and the next message waits for that.
type LastMessage = Arc<Mutex<Option<watch::Receiver<()>>>>;

/// A command that waits to be proposed.
pub(super) struct Queued {
    pub command: Arc<Logged>,
    /// Its encoding without the version byte.
    pub bytes: Bytes,
    pub reply: Reply<Applied>,
    pub last_message: Option<LastMessage>,
    /// Set by whichever comes first: the proposer takes the command, or its ticket times out and withdraws it.
    taken: Arc<AtomicBool>,
}

/// The caller's handle to a queued command.
pub(crate) struct Ticket {
    taken: Arc<AtomicBool>,
    answer: oneshot::Receiver<Result<Applied, Refusal>>,
}

impl Ticket {
    /// Waits for the result. After a time-out, the error says whether the command can still take effect (P1).
    pub(crate) async fn answer(self, at_most: Duration) -> Result<Applied, Refusal> {
        match tokio::time::timeout(at_most, self.answer).await {
            Ok(answer) => answer.unwrap_or_else(|_| Err(unknown("the node stopped before the command was applied"))),
            Err(_) => Err(match self.taken.swap(true, Ordering::AcqRel) {
                true => unknown("the command was proposed, but not applied in time"),
                false => unavailable(FULL),
            }),
        }
    }
}

struct Shared {
    state: Mutex<State>,
    pushed: Notify,
    released: Notify,
}

struct State {
    fair: FairQueue<Queued>,
    ticks: Vec<Reply<()>>,
    is_closed: bool,
}

pub(super) fn queue(bounds: Bounds) -> (Queue, Receiver) {
    let state = Mutex::new(State { fair: FairQueue::new(bounds), ticks: Vec::new(), is_closed: false });
    let shared = Arc::new(Shared { state, pushed: Notify::new(), released: Notify::new() });
    (Queue(Arc::clone(&shared)), Receiver(shared))
}

/// The callers' end of the queue.
#[derive(Clone)]
pub(crate) struct Queue(Arc<Shared>);

impl Queue {
    /// Queues commands in order. Those that find their tenant's queue full are refused through their tickets.
    pub(crate) fn push(&self, commands: Vec<Arc<Logged>>) -> Result<Vec<Ticket>, Refusal> {
        self.push_call(commands.into_iter().map(encoded).collect(), false)
    }

    pub(crate) fn push_one(&self, command: Arc<Logged>) -> Result<Ticket, Refusal> {
        let (queued, ticket) = ticketed(encoded(command), None)?;
        self.enqueue([queued], false).map(|()| ticket)
    }

    /// Queues the commands of a follower's message, with their encodings.
    pub(crate) fn push_forwarded(&self, commands: Vec<(Arc<Logged>, Bytes)>) -> Result<Vec<Ticket>, Refusal> {
        let shared = commands.windows(2).any(|pair| pair[0].0.tenant() != pair[1].0.tenant());
        self.push_call(commands, shared)
    }

    fn push_call(&self, commands: Vec<(Arc<Logged>, Bytes)>, shared: bool) -> Result<Vec<Ticket>, Refusal> {
        let last_message = (commands.len() > 1).then(LastMessage::default);
        let (queued, tickets): (Vec<_>, _) =
            commands.into_iter().map(|command| ticketed(command, last_message.clone())).collect::<Result<_, _>>()?;
        self.enqueue(queued, shared).map(|()| tickets)
    }

    fn enqueue(&self, commands: impl IntoIterator<Item = Queued>, shared: bool) -> Result<(), Refusal> {
        let mut state = self.0.state.lock();
        if state.is_closed {
            return Err(unavailable(STOPPING));
        }
        let full = || Refusal::new(Code::RateLimited, FULL).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS);
        let mut wake = false;
        for queued in commands {
            let key = Key { tenant: queued.command.tenant().cloned(), shared };
            match state.fair.push(key, queued.bytes.len(), queued) {
                Ok(wakes) => wake |= wakes,
                Err(queued) => drop(queued.reply.send(Err(full()))),
            }
        }
        drop(state);
        if wake {
            self.0.pushed.notify_one();
        }
        Ok(())
    }

    /// The number of queued commands and ticks, and their bytes.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let state = self.0.state.lock();
        (state.fair.queued().commands + state.ticks.len(), state.fair.queued().bytes)
    }

    /// Waits until one more entry, possibly an empty one, is applied. Concurrent ticks share that entry.
    pub(crate) async fn tick(&self, at_most: Duration) -> Result<(), Refusal> {
        let (tick, done) = oneshot::channel();
        match &mut *self.0.state.lock() {
            State { is_closed: true, .. } => return Err(unavailable(STOPPING)),
            State { ticks, .. } if ticks.len() < limits::PROPOSE_TICKS_MAX => ticks.push(tick),
            State { .. } => return Err(unavailable("the proposal queue is full; retry later")),
        }
        self.0.pushed.notify_one();
        match tokio::time::timeout(at_most, done).await {
            Ok(Ok(done)) => done,
            _ => Err(unavailable("timed out advancing cluster time; retry")),
        }
    }
}

/// The proposer's end of the queue. Dropping it closes and empties the queue.
pub(super) struct Receiver(Arc<Shared>);

impl Receiver {
    /// Waits until the queue has become non-empty, or may have become worth a batch.
    pub(super) async fn pushed(&self) {
        self.0.pushed.notified().await;
    }

    /// Waits until a batch has left the window.
    pub(super) async fn released(&self) {
        self.0.released.notified().await;
    }

    pub(super) fn check(&self, condition: impl FnOnce(&FairQueue<Queued>) -> bool) -> bool {
        condition(&self.0.state.lock().fair)
    }

    pub(super) fn is_empty(&self) -> bool {
        let state = self.0.state.lock();
        state.fair.queued().commands == 0 && state.ticks.is_empty()
    }

    /// Whether the next batch should go now.
    pub(super) fn is_ready(&self, route: Route) -> bool {
        let state = self.0.state.lock();
        !state.ticks.is_empty() || state.fair.is_idle(route) || state.fair.is_worth_a_batch(route)
    }

    pub(super) fn take(&self, route: Route) -> Batch {
        let (mut state, mut commands) = (self.0.state.lock(), Vec::new());
        let usage = state.fair.take(route, |queued| {
            let is_wanted = !queued.taken.swap(true, Ordering::AcqRel);
            commands.extend(is_wanted.then_some(queued));
            is_wanted
        });
        Batch { commands, ticks: std::mem::take(&mut state.ticks), in_flight: InFlight(Arc::clone(&self.0), usage) }
    }

    /// Refuses new commands. Those already queued can still be taken.
    pub(super) fn close(&self) {
        self.0.state.lock().is_closed = true;
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.close();
        while !self.is_empty() {
            self.take(Route::Log);
        }
    }
}

/// The contents of one log entry or forwarded message.
pub(super) struct Batch {
    pub commands: Vec<Queued>,
    pub ticks: Vec<Reply<()>>,
    pub in_flight: InFlight,
}

/// Holds a batch's part of the window until it is dropped.
pub(super) struct InFlight(Arc<Shared>, Usage);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.state.lock().fair.release(&self.1);
        self.0.released.notify_one();
    }
}

fn ticketed(
    (command, bytes): (Arc<Logged>, Bytes),
    last_message: Option<LastMessage>,
) -> Result<(Queued, Ticket), Refusal> {
    if bytes.len() > limits::COMMAND_BYTES_MAX {
        return Err(Refusal::new(Code::RequestTooLarge, "the command exceeds the maximum size of a log entry"));
    }
    let ((reply, answer), taken) = (oneshot::channel(), Arc::default());
    Ok((Queued { command, bytes, reply, last_message, taken: Arc::clone(&taken) }, Ticket { taken, answer }))
}

/// Pairs a command with its encoding, without the version byte.
pub(super) fn encoded(command: Arc<Logged>) -> (Arc<Logged>, Bytes) {
    let mut bytes = Vec::with_capacity(limits::COMMAND_BYTES_USUAL);
    codec::encode_onto(&*command, &mut bytes);
    let mut bytes = Bytes::from(bytes);
    bytes.advance(1);
    (command, bytes)
}
