//! The proposer: batches the commands of many callers. On the leader a batch becomes a log entry, stamped with cluster
//! time; on a follower it becomes a message to the leader.
//!
//! An idle proposer sends at once. While batches are in flight the next one grows, so batch size follows the load.
//! [`fair`] decides which commands go next.
//!
//! # Invariants
//!
//! - P1. Errors are truthful: `unavailable` only for a command that was not and will not be appended, `result_unknown`
//!   for every other command without a result.
//! - P2. A queued command is proposed even if its caller has disconnected. Only its own timeout withdraws it, and only
//!   while it is still queued.
//! - P3. A tenant's commands that were queued together are applied in order, whichever node leads.

mod fair;
mod queue;

use std::{
    iter::repeat,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use fair::{Bounds, Route};
use openraft::{
    errors::{ClientWriteError, ForwardReason},
    raft::ClientWriteResult,
};
use queue::{Batch, Receiver, Reply};
pub(crate) use queue::{Queue, Ticket};
use semel_core::{
    id::Time,
    limits, planted,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::{self, Entry, Logged},
    data::{ClusterStopped, Command, Feature},
    rules::{State, admin::clocks},
};
use semel_runtime::{metrics::Metrics, task::spawn};
use tokio::{
    sync::{oneshot, watch},
    task::yield_now,
    time::timeout,
};

use crate::{
    base::types::{LeaderId, OnDone, Proposal, Types},
    pipeline::{
        disk_guard::DiskGuard,
        forward::Forward,
        leadership::{Jump, Leadership, Stamp, time_unconfirmed},
    },
    storage::state_machine::Raft,
};

const NOT_LEADER: &str = "this node is not the leader";

pub(crate) fn wrong_state(detail: impl Into<std::borrow::Cow<'static, str>>) -> Refusal {
    Refusal::new(Code::WrongState, detail)
}

/// The error for a command that was not proposed and never will be.
pub(crate) fn unavailable(detail: &'static str) -> Refusal {
    Refusal::new(Code::Unavailable, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS)
}

/// The error for a command that may have been proposed.
pub(crate) fn unknown(detail: &'static str) -> Refusal {
    if planted!(UnknownSaidNotDone) {
        return unavailable(detail);
    }
    Refusal::new(Code::ResultUnknown, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS)
}

/// The task that turns queued commands into log entries or forwarded messages.
pub(crate) struct Proposer {
    raft: Raft,
    room: Arc<DiskGuard>,
    leadership: Arc<Leadership>,
    forward: Arc<Forward>,
    queue: Receiver,
    propose_timeout: Duration,
    metrics: Arc<Metrics>,
    /// Becomes true when the node shuts down.
    stopped: watch::Receiver<bool>,
}

impl Proposer {
    pub(crate) fn new(
        forward: Arc<Forward>,
        metrics: &Arc<Metrics>,
        propose_timeout: Duration,
        stopped: watch::Receiver<bool>,
        room: Arc<DiskGuard>,
    ) -> (Self, Queue) {
        let (sender, queue) = queue::queue(Bounds::NODE);
        let (raft, leadership, metrics) = (forward.raft.clone(), Arc::clone(&forward.leadership), Arc::clone(metrics));
        (Self { raft, room, leadership, forward, queue, propose_timeout, metrics, stopped }, sender)
    }

    /// Runs until the node stops, then drains the queue and waits for the batches in flight.
    pub(crate) async fn run(mut self) {
        while self.has_more().await {
            let route = self.route_with_slot().await;
            if route == Route::Log {
                self.gather(route).await;
                // Wait for the store's memory here, before the entry is logged. Once it is committed, it must be
                // applied without waiting.
                wait_for_memory(&self.room).await;
            } else if self.queue.check(|fair| fair.is_idle(route) || !fair.is_worth_a_batch(route)) {
                // Let the batch grow only briefly. The messages in flight may have gone to a leader that has died, and
                // would then hold this one up until they time out.
                let _ = timeout(Duration::from_millis(limits::FORWARD_GATHERED_MS), self.gather(route)).await;
            }
            match route {
                _ if route != self.route() => {}
                Route::Log => self.propose(self.queue.take(route)).await,
                Route::Forward => self.send(self.queue.take(route)),
            }
        }
        while !self.queue.check(|fair| fair.is_idle(Route::Log) && fair.is_idle(Route::Forward)) {
            self.queue.released().await;
        }
    }

    fn route(&self) -> Route {
        if self.leadership.role().leading.is_some() { Route::Log } else { Route::Forward }
    }

    /// Waits for a free slot in the window of the current route. The route can change meanwhile, which matters because
    /// a deposed leader's entries keep their slots until it learns whether they were committed.
    async fn route_with_slot(&self) -> Route {
        let mut roles = self.leadership.roles();
        loop {
            let route = self.route();
            if self.queue.check(|fair| fair.has_slot(route)) {
                return route;
            }
            tokio::select! {
                biased;
                Ok(()) = roles.changed() => {}
                () = self.queue.released() => {}
            }
        }
    }

    /// Waits until something is queued. Returns false once the node has stopped and the queue is empty.
    async fn has_more(&mut self) -> bool {
        while self.queue.is_empty() {
            tokio::select! {
                biased;
                () = self.queue.pushed() => {}
                // An error means that the node is gone, which is also a stop.
                _ = self.stopped.wait_for(|stopped| *stopped) => {
                    self.queue.close();
                    return !self.queue.is_empty();
                }
            }
        }
        true
    }

    /// Lets the next batch grow until it is worth sending or this node's role changes.
    async fn gather(&self, route: Route) {
        let mut roles = self.leadership.roles();
        loop {
            // Tokio runs a woken task first, so the proposer may be ahead of callers that are about to queue their
            // commands. Yield, so that they join this batch.
            if self.queue.check(|fair| fair.queued().commands < limits::ENTRY_COMMANDS_FEW) {
                yield_now().await;
            }
            if self.queue.is_ready(route) {
                return;
            }
            tokio::select! {
                biased;
                Ok(()) = roles.changed() => return,
                () = self.queue.released() => {}
                () = self.queue.pushed() => {}
            }
        }
    }

    async fn propose(&self, mut batch: Batch) {
        let gate = &self.forward.peers.gate;
        if !gate.is_open() {
            for queued in std::mem::take(&mut batch.commands) {
                match gate.admit(self.forward.identity.cluster_id, &queued.command) {
                    Ok(()) => batch.commands.push(queued),
                    // The gate stays closed until the backup has been checked. If the time is unconfirmed, that check
                    // is waiting for it, so report the time as the cause.
                    Err(refusal) => {
                        refuse([queued.reply], &self.leadership.unconfirmed().map_or(refusal, time_unconfirmed))
                    }
                }
            }
        }
        if let Some(refusal) = self.room.refusal() {
            let refused = batch.commands.extract_if(.., |queued| self.room.refuses(&queued.command));
            refuse(refused.map(|queued| queued.reply), &refusal);
        }
        if batch.commands.is_empty() && batch.ticks.is_empty() {
            return;
        }
        let stamp = match self.room.takes(batch.commands.iter().map(|queued| queued.bytes.len()).sum()) {
            true => self.stamp().await,
            false => Err(unavailable("the disk is full, so the log cannot be written")),
        };
        let (leader, mut time) = match stamp {
            Ok(stamp) => stamp,
            Err(_) if self.route() == Route::Forward => return self.send(batch),
            Err(refusal) => {
                refuse(batch.commands.into_iter().map(|queued| queued.reply), &refusal);
                return refuse(batch.ticks, &refusal);
            }
        };
        if let Some(refusal) = self.leadership.unconfirmed().map(time_unconfirmed) {
            let refused = batch.commands.extract_if(.., |queued| depends_on_time(&queued.command));
            refuse(refused.map(|queued| queued.reply), &refusal);
            refuse(std::mem::take(&mut batch.ticks), &refusal);
            if batch.commands.is_empty() {
                return;
            }
        }
        let Batch { commands, ticks, in_flight } = batch;
        let (mut commands, mut encoded, replies): (Vec<_>, Vec<_>, Vec<_>) =
            commands.into_iter().map(|queued| (queued.command, queued.bytes, queued.reply)).collect();
        self.metrics.proposals.inc();
        self.metrics.proposed_commands.inc_by(commands.len() as u64);
        let reading = self.leadership.leads().and_then(|leads| clocks::command(&*self.room.records.read(), leads));
        let reading = reading.map(Logged::from);
        let own = usize::from(reading.is_some());
        if let Some(reading) = reading {
            // R27: the clock reading precedes the grants that depend on it, and has a later time than the grants that
            // don't. Commands in an entry have no version byte.
            encoded.insert(0, codec::encode(&reading).slice(1..));
            commands.insert(0, Arc::new(reading));
            time = time.plus_ms(1);
        }
        let (proposal, began, metrics) =
            (proposal(commands, &encoded, time), Instant::now(), Arc::clone(&self.metrics));
        let done = OnDone(Box::new(move |outcome: ClientWriteResult<Types>| {
            let _in_flight = in_flight;
            metrics.proposal_seconds.observe(began.elapsed().as_secs_f64());
            let refusal = match outcome {
                Ok(response) => {
                    assert_eq!(response.data.0.len(), own + replies.len(), "apply answers every command of an entry");
                    reply(replies, response.data.0.into_iter().skip(own).map(Ok));
                    return reply(ticks, repeat(Ok(())));
                }
                // openraft raises only this error before it appends the entry, so only this one is `unavailable` (P1).
                Err(ClientWriteError::ForwardToLeader(forward)) => unavailable(match forward.reason {
                    ForwardReason::LeaseExpired => "a majority has not responded to the leader in time; retry",
                    _ => NOT_LEADER,
                }),
                Err(_) => unknown("the leader changed before the entry was committed"),
            };
            refuse(replies, &refusal);
            refuse(ticks, &refusal);
        }));
        // This fails only if Raft has stopped. It then drops `done`, and the callers get `result_unknown`.
        if let Err(error) = self.raft.write(proposal).with_leader(leader).responder(done).await {
            tracing::error!(%error, "an entry could not be proposed");
        }
    }

    /// The term and the time for the next entry.
    async fn stamp(&self) -> Result<(LeaderId, Time), Refusal> {
        match self.leadership.stamp(&self.raft).await? {
            Stamp::At(leader, time) => Ok((leader, time)),
            Stamp::Stopped(jump) => {
                if Feature::Stops.is_on(self.room.records.read().globals()) && !planted!(StopUnlogged) {
                    self.log_stop(&jump).await?;
                }
                Ok((jump.leader, self.leadership.follow(jump)))
            }
        }
    }

    /// R94: logs a stop in a separate entry, and waits until that is applied. If a later entry advanced time without
    /// it, the stop would count toward deadlines.
    async fn log_stop(&self, jump: &Jump) -> Result<(), Refusal> {
        let stopped = Logged::from(Command::ClusterStopped(&ClusterStopped { ms: jump.stop_ms }));
        let encoded = codec::encode(&stopped).slice(1..);
        let (sender, is_applied) = oneshot::channel();
        let done =
            OnDone(Box::new(move |outcome: ClientWriteResult<Types>| sender.send(outcome.is_ok()).unwrap_or(())));
        let proposal = proposal(vec![Arc::new(stopped)], &[encoded], jump.to);
        // If Raft has stopped, it drops `done`.
        let _ = self.raft.write(proposal).with_leader(jump.leader).responder(done).await;
        match timeout(self.propose_timeout, is_applied).await {
            Ok(Ok(true)) => Ok(()),
            _ => Err(unavailable("the leader has not yet logged that the cluster was stopped; retry")),
        }
    }

    /// Forwards a batch to the leader in a task that ends within the propose time-out.
    fn send(&self, Batch { commands, ticks, in_flight }: Batch) {
        refuse(ticks, &unavailable(NOT_LEADER));
        if commands.is_empty() {
            return;
        }
        self.metrics.forwarded_messages.inc();
        // Messages can overtake each other. If one call's commands span several messages, each waits for the previous
        // one to finish (P3).
        let (ends, this) = watch::channel(());
        let calls = commands.iter().filter_map(|queued| queued.last_message.as_ref());
        let previous: Vec<_> = calls
            .filter_map(|last| last.lock().replace(this.clone()))
            .filter(|last| !last.same_channel(&this))
            .collect();
        let (encoded, replies): (Vec<_>, Vec<_>) =
            commands.into_iter().map(|queued| (queued.bytes, queued.reply)).unzip();
        let (forward, until) = (Arc::clone(&self.forward), tokio::time::Instant::now() + self.propose_timeout);
        spawn(async move {
            let _held = (in_flight, ends);
            for mut message in previous {
                let _closed = message.changed().await;
            }
            match forward.propose(&encoded, until).await {
                Ok(answers) => reply(replies, answers),
                Err(refusal) => refuse(replies, &refusal),
            }
        });
    }
}

/// Whether a command must wait for a confirmation of the time (T5). An upgrade, a change of members and an audit row don't.
fn depends_on_time(command: &Logged) -> bool {
    !matches!(
        command.admin_command(),
        Some(
            Command::Noted(_)
                | Command::ClocksRead(_)
                | Command::ReceiptsTrusted(_)
                | Command::AllRecorded(_)
                | Command::FeatureRaised(_)
                | Command::NodeRetired(_)
        )
    )
}

fn reply<T>(replies: impl IntoIterator<Item = Reply<T>>, results: impl IntoIterator<Item = Result<T, Refusal>>) {
    replies.into_iter().zip(results).for_each(|(reply, result)| drop(reply.send(result)));
}

fn refuse<T>(replies: impl IntoIterator<Item = Reply<T>>, refusal: &Refusal) {
    reply(replies, repeat(refusal).cloned().map(Err));
}

/// Builds an entry by joining the encodings that the callers made.
fn proposal(commands: Vec<Arc<Logged>>, encoded: &[Bytes], time: Time) -> Proposal {
    let head = codec::encode(&(time, commands.len() as u64));
    let mut bytes = Vec::with_capacity(head.len() + encoded.iter().map(Bytes::len).sum::<usize>());
    bytes.extend_from_slice(&head);
    encoded.iter().for_each(|command| bytes.extend_from_slice(command));
    Proposal::encoded(bytes.into(), Entry { time, commands })
}

/// Waits until the store's overlay has room, unless a disk is full: commands are then refused instead.
async fn wait_for_memory(room: &DiskGuard) {
    let look = Duration::from_millis(limits::SPACE_LOOK_MS);
    while room.refusal().is_none() {
        if timeout(look, room.records.room()).await.is_ok() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
