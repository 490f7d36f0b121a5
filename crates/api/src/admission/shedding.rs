//! Load shedding for individual claims, in three stages:
//!
//! 1. A fixed number of claims run at once, and the rest queue. A tenant within its equal share skips the queue.
//! 2. A queue that doesn't drain means overload rather than a burst, so its time-out shrinks (controlled delay).
//! 3. If a tenant with thousands of claims still times out, it gets an [`AdaptiveLimit`] in place of the queue.
//!
//! Owner commands are never shed, because their leases would lapse. Sessions get backpressure from their window instead:
//! a stalled one would hold its slots forever.

use std::time::Duration;

use parking_lot::Mutex;
use semel_core::{
    id::Tenant,
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::{
    budget::{Budget, Permit},
    rate::Bucket,
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep_until, timeout},
};

use super::delay;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) struct Shedder {
    slots: Semaphore,
    /// Running and queued claims. The limits on connections and streams bound their number.
    claims: Budget<Tenant>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Since when no claim has found a free slot.
    full_since: Option<Instant>,
    /// Its level is the last `Retry-After`.
    retries: Bucket,
    limit: Option<AdaptiveLimit>,
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    Run,
    /// Queue for at most this many ms.
    Wait(u64),
    RejectAt(Instant),
}

/// Counts a claim as running until it is dropped.
pub struct Admitted<'a> {
    _claim: Permit<Tenant>,
    slot: Option<SemaphorePermit<'a>>,
}

impl Shedder {
    pub(crate) fn new() -> Self {
        let claims = Budget::new(usize::MAX, usize::MAX);
        Self { slots: Semaphore::new(limits::ADMITTED_MAX), claims, state: Mutex::default() }
    }

    /// Waits until a claim may run, or sheds it.
    pub(crate) async fn enter(&self, tenant: Tenant) -> Result<Admitted<'_>, Refusal> {
        let (admitted, next) = self.join(&tenant);
        match next {
            Next::Run => return Ok(admitted),
            Next::Wait(wait_ms) => match timeout(ms(wait_ms).min(delay::longest()), self.slots.acquire()).await {
                Ok(slot) => return Ok(Admitted { slot: slot.ok(), ..admitted }),
                // The time-out was cut short for a claim in a shared request. It queues again when it comes alone.
                Err(_) if ms(wait_ms) > delay::longest() => delay::announce(ms(wait_ms))?,
                Err(_) if self.claims.held_by(&tenant) > limits::CROWD_CLAIMS => {
                    self.state
                        .lock()
                        .limit
                        .get_or_insert_with(|| AdaptiveLimit::new(tenant, Instant::now(), busy_time()));
                }
                Err(_) => {}
            },
            Next::RejectAt(at) => {
                drop(admitted);
                let _ = timeout(delay::longest(), sleep_until(at)).await;
            }
        }
        Err(self.shed(Instant::now()))
    }

    fn join(&self, tenant: &Tenant) -> (Admitted<'_>, Next) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let mut admitted = Admitted { _claim: self.claims.try_acquire(tenant).expect("it has no limit"), slot: None };
        state.limit.take_if(|limit| limit.is_over(now));
        let limit = state.limit.as_mut().filter(|limit| limit.tenant == *tenant);
        if let Some(at) = limit.and_then(|limit| limit.rejects(self.claims.held_by(tenant), now, busy_time)) {
            return (admitted, Next::RejectAt(at));
        }
        admitted.slot = self.slots.try_acquire().ok();
        state.full_since = admitted.slot.is_none().then(|| state.full_since.unwrap_or(now));
        let next = match state.full_since {
            None => Next::Run,
            Some(_) if self.claims.held_by(tenant) <= limits::ADMITTED_MAX / self.claims.keys() => Next::Run,
            Some(since) if now - since < ms(limits::LINE_STANDING_MS) => Next::Wait(limits::LINE_WAIT_MS_MAX),
            Some(_) => Next::Wait(limits::LINE_STANDING_WAIT_MS_MAX),
        };
        (admitted, next)
    }

    /// Each `Retry-After` is a little later than the last, because a rejection costs half as much as a grant.
    fn shed(&self, now: Instant) -> Refusal {
        let (min, max) = limits::SHED_RETRY_AFTER_MS.into_inner();
        let retries = &mut self.state.lock().retries;
        let after = (retries.level(now) + ms(limits::SHED_APART_MS)).clamp(ms(min), ms(max));
        retries.set(after, now);
        let detail = "the node is overloaded and nothing was claimed; retry later";
        Refusal::new(Code::RateLimited, detail).retry_after_ms(after.as_millis() as u64)
    }
}

/// Gives one tenant just enough slots to keep the CPUs busy: serving thousands of connections in turn costs a third more
/// than serving hundreds. On a node that waits for its disk or its peers, the limit rises until it has no effect.
struct AdaptiveLimit {
    tenant: Tenant,
    since: Instant,
    slots: usize,
    /// When `slots` was last adjusted, and [`busy_time`] then.
    sample: (Instant, Duration),
    last_rejection: Instant,
}

impl AdaptiveLimit {
    fn new(tenant: Tenant, now: Instant, busy: Duration) -> Self {
        Self { tenant, since: now, slots: limits::ADMITTED_MAX, sample: (now, busy), last_rejection: now }
    }

    /// Whether the overload has ended, or it is time to try the queue again.
    fn is_over(&self, now: Instant) -> bool {
        now - self.last_rejection >= ms(limits::LINE_STANDING_MS)
            || now - self.since >= ms(limits::CROWD_THINNED_MS_MAX)
    }

    /// If `claims` exceeds the limit, returns when to reject the newest. Rejections are paced for clients that ignore
    /// `Retry-After`.
    fn rejects(&mut self, claims: usize, now: Instant, busy: impl FnOnce() -> Duration) -> Option<Instant> {
        let (then, before) = self.sample;
        if now - then >= ms(limits::CROWD_LOOK_MS) {
            self.sample = (now, busy());
            let utilization = self.sample.1.saturating_sub(before).div_duration_f64(now - then);
            let slots = if utilization >= limits::CROWD_BUSY_SHARE { self.slots * 3 / 4 } else { self.slots * 4 / 3 };
            self.slots = slots.clamp(limits::CROWD_PLACES_MIN, limits::ADMITTED_MAX);
        }
        (self.slots < claims.min(limits::ADMITTED_MAX)).then(|| {
            let next = self.last_rejection + Duration::from_micros(limits::CROWD_REFUSED_APART_US);
            self.last_rejection = next.clamp(now, now + ms(limits::LINE_WAIT_MS_MAX));
            self.last_rejection
        })
    }
}

/// How long the runtime's worker threads have been busy so far, on average.
fn busy_time() -> Duration {
    let runtime = Handle::current().metrics();
    let total: Duration = (0..runtime.num_workers()).map(|worker| runtime.worker_total_busy_duration(worker)).sum();
    total / runtime.num_workers() as u32
}

#[cfg(test)]
mod tests;
