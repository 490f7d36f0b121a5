//! Read barrier for linearizable reads, using Raft's ReadIndex protocol.
//!
//! Concurrent readers are batched: a barrier covers every reader that arrived before it began. If the nodes are far
//! apart, barriers overlap, so that a reader doesn't have to wait for an earlier one to finish.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use semel_core::{
    limits, planted,
    refusal::{Obstacle, Refusal},
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use crate::{
    base::codec::message::LeaderRequest,
    pipeline::{forward::Forward, leadership::Lead, propose::unavailable, read_index},
};

/// The timeout of one barrier.
const AT_MOST: Duration = Duration::from_millis(limits::READ_BARRIER_MS / 2);
/// The maximum number of barriers started per round trip. Together with [`AT_MOST`], it bounds those in flight.
const PER_ROUND_TRIP: u32 = 8;
/// How long [`Barrier::failure`] reports a failure.
const FAILURE_TTL: Duration = Duration::from_secs(5);

/// A barrier's read index or error. `None` while it is running.
type Outcome = Option<Result<u64, Refusal>>;
/// The outcome of the next barrier to start. Readers wait on it directly, so they need no queue and no timers.
type Next = Arc<Mutex<watch::Receiver<Outcome>>>;

/// The readers' handle.
pub(crate) struct Barrier {
    next: Next,
    wanted: mpsc::Sender<()>,
    /// When the newest finished barrier began, and its error if it failed.
    last: Arc<Mutex<(Instant, Option<Refusal>)>>,
}

impl Barrier {
    /// Returns the handle, and a task that runs barriers until the handle is dropped.
    pub(crate) fn new(forward: Arc<Forward>) -> (Self, impl Future<Output = ()> + Send) {
        let measured = Arc::clone(&forward);
        Self::of(move || spacing(&measured), move || pass(Arc::clone(&forward)))
    }

    fn of<F>(
        spacing: impl Fn() -> Duration + Send,
        mut pass: impl FnMut() -> F + Send,
    ) -> (Self, impl Future<Output = ()> + Send)
    where
        F: Future<Output = Result<u64, Refusal>> + Send,
    {
        let ((mut tell, told), (wanted, mut wishes)) = (watch::channel(None), mpsc::channel(1));
        let next = Arc::new(Mutex::new(told));
        let last = Arc::new(Mutex::new((Instant::now(), None)));
        let barrier = Self { next: Arc::clone(&next), wanted, last: Arc::clone(&last) };
        (barrier, async move {
            let (mut in_flight, mut spaced) = (FuturesUnordered::new(), Instant::now());
            loop {
                let overlaps = !in_flight.is_empty();
                let wish = async {
                    if overlaps {
                        tokio::time::sleep_until(spaced).await;
                    }
                    wishes.recv().await
                };
                tokio::select! {
                    biased;
                    Some(()) = in_flight.next() => continue,
                    wish = wish => if wish.is_none() { return },
                }
                // Readers that arrive from now on must wait for the next barrier, because this one may begin before
                // them.
                let (following, told) = watch::channel(None);
                *next.lock() = told;
                let readers = std::mem::replace(&mut tell, following);
                if readers.is_closed() {
                    continue;
                }
                let (began, last) = (Instant::now(), &last);
                spaced = began + spacing();
                in_flight.push(tokio::time::timeout(AT_MOST, pass()).map(move |passed| {
                    let passed = passed.unwrap_or_else(|_| Err(not_in_time()));
                    let mut last = last.lock();
                    if began >= last.0 {
                        *last = (began, passed.clone().err());
                    }
                    readers.send_replace(Some(passed));
                }));
            }
        })
    }

    /// Why the newest barrier failed, if it did so recently.
    pub(crate) fn failure(&self) -> Option<Refusal> {
        let (began, failure) = self.last.lock().clone();
        failure.filter(|_| began.elapsed() < FAILURE_TTL)
    }

    /// Returns once this node has applied every command that any node had answered before this call. The result is the
    /// read index.
    pub(crate) async fn pass(&self) -> Result<u64, Refusal> {
        if planted!(StaleRead) {
            return Ok(0);
        }
        let mut told = self.next.lock().clone();
        // If the channel is full, the next barrier has already been requested.
        let _ = self.wanted.try_send(());
        let _ = told.changed().await;
        told.borrow().clone().unwrap_or_else(|| Err(not_in_time()))
    }
}

/// How long a barrier runs before another may start beside it. Between nearby nodes a slow barrier means overload, which
/// more barriers would make worse.
fn spacing(forward: &Forward) -> Duration {
    let to_leader = forward.leadership.role().leader.and_then(|leader| forward.peers.tracker.round_trip(leader));
    let round_trip = forward.quorum_round_trip().max(to_leader);
    round_trip.filter(|time| *time >= read_index::DISTANT).map_or(AT_MOST, |time| time / PER_ROUND_TRIP)
}

fn not_in_time() -> Refusal {
    unavailable("timed out confirming the read with a quorum; retry")
}

/// Runs one barrier. It has no side effects, so it is retried across leader changes until it passes or times out.
async fn pass(forward: Arc<Forward>) -> Result<u64, Refusal> {
    let (forward, until) = (&*forward, Instant::now() + AT_MOST);
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let passed = match forward.lead(left.min(Duration::from_millis(limits::LEADER_WAIT_MS))).await? {
            Lead::Here => pass_here(forward, left).await,
            Lead::There(_) => pass_there(forward, left).await,
        };
        match passed {
            Err(refusal) if until > Instant::now() && !refusal.is(Obstacle::TimeUnconfirmed) => {
                tokio::time::sleep(Duration::from_millis(limits::FORWARD_PAUSE_MS)).await;
            }
            passed => return passed,
        }
    }
}

async fn pass_here(forward: &Forward, at_most: Duration) -> Result<u64, Refusal> {
    let not_sure = "this node could not confirm that it is the leader; retry";
    let raft = &forward.raft;
    let linearizer = read_index::confirmed(forward, AT_MOST).await.ok_or_else(|| unavailable(not_sure))?;
    let index = linearizer.read_log_id().index();
    let ready = linearizer.try_await_ready(raft, Some(at_most)).await.map_err(|_| unavailable(not_sure))?;
    ready.map_err(|_| unavailable("this node has not applied all committed entries yet; retry"))?;
    forward.leadership.check_read(raft).map(|()| index)
}

async fn pass_there(forward: &Forward, at_most: Duration) -> Result<u64, Refusal> {
    let until = Instant::now() + at_most;
    let Some((index, now)) = forward.ask(&LeaderRequest::Barrier, at_most, true).await? else {
        return Err(unavailable("this node has only just become the leader; retry"));
    };
    forward.applied_here(index, until.saturating_duration_since(Instant::now())).await?;
    forward.leadership.learn(now);
    Ok(index)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn readers_share_a_barrier_that_starts_after_they_arrive() {
        let (ends, mut begun) = (&Semaphore::new(0), 0);
        let (barrier, task) = Barrier::of(
            || AT_MOST,
            move || {
                begun += 1;
                ends.acquire().map(move |end| Ok(end.map(|end| end.forget()).map_or(0, |()| begun)))
            },
        );
        let mut task = pin!(task);
        let mut readers = [(); 3].map(|()| Box::pin(barrier.pass()));
        for reader in &mut readers {
            assert!(reader.now_or_never().is_none() && task.as_mut().now_or_never().is_none());
        }
        ends.add_permits(3);
        assert!(task.now_or_never().is_none());
        assert_eq!(readers.map(FutureExt::now_or_never), [1, 2, 2].map(|index| Some(Ok(index))));
    }

    #[tokio::test]
    async fn a_reader_neither_waits_for_an_earlier_barrier_nor_uses_it() {
        let (begins, mut begun) = mpsc::channel(3);
        let (barrier, task) = Barrier::of(
            || Duration::ZERO,
            move || {
                let (end, ended) = tokio::sync::oneshot::channel();
                begins.try_send(end).unwrap();
                ended.map(|index| Ok(index.unwrap()))
            },
        );
        tokio::spawn(task);
        let mut readers = Vec::new();
        for _ in 0..3 {
            let mut reader = Box::pin(barrier.pass());
            assert!(reader.as_mut().now_or_never().is_none());
            readers.push((reader, begun.recv().await.unwrap()));
        }
        readers.swap(0, 1);
        for (index, (mut reader, end)) in (0..).zip(readers) {
            assert!(reader.as_mut().now_or_never().is_none());
            end.send(index).unwrap();
            assert_eq!(reader.await, Ok(index));
        }
    }

    #[tokio::test]
    async fn readers_get_an_error_if_the_barrier_hangs_or_its_task_is_gone() {
        let (barrier, task) = Barrier::of(|| AT_MOST, std::future::pending);
        let task = tokio::spawn(task);
        let refused = || tokio::time::timeout(10 * AT_MOST, barrier.pass());
        assert_eq!(refused().await, Ok(Err(not_in_time())));
        task.abort();
        for _ in 0..2 {
            assert_eq!(refused().await, Ok(Err(not_in_time())));
        }
    }
}
