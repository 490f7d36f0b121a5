//! Applies [admission control](crate::admission) to each kind of call.

use std::{sync::Arc, time::Duration};

use semel_core::{
    id::Position,
    limits,
    refusal::{Code, Refusal},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    answer::BatchAnswer,
    batch::Batch,
    claim::Claims,
    replica::{Replica, log::Log},
    request::{BatchRequest, ClaimRequest, Command, OwnerAction, OwnerRequest, ReadEnd, RecordName, StepRead},
};
use crate::{
    admission::{
        delay,
        rate::{RateLimiter, WAIT_MAX},
    },
    auth::Caller,
};

/// The longest delay for an owner, whose lease is running. Its tenant's next claims make up the difference.
const OWNER_WAIT_MAX: Duration = Duration::from_millis(limits::FLOOD_OWNER_WAIT_MS_MAX);

/// How many requests an owner's command counts as.
fn owner_calls(request: &OwnerRequest) -> usize {
    let bytes = match &request.action {
        OwnerAction::Complete(outcome) => outcome.body.0.len(),
        OwnerAction::Checkpoint(point) => point.data.0.len(),
        _ => 0,
    };
    1 + bytes / limits::FLOOD_CALL_BYTES + carried_calls(request.after.as_deref(), &request.reads)
}

/// How many requests the results that travel with another call count as.
fn carried_calls(after: Option<&OwnerRequest>, reads: &[StepRead]) -> usize {
    let reads = reads.iter().map(|read| match &read.end {
        ReadEnd::Result(outcome) => 1 + outcome.body.0.len() / limits::FLOOD_CALL_BYTES,
        ReadEnd::Later(_) => 1,
    });
    after.map_or(0, owner_calls) + reads.sum::<usize>()
}

fn item_calls(items: &[Result<Command, Refusal>]) -> usize {
    let calls = |item: &Result<Command, Refusal>| match item {
        Ok(Command::Owner(owner)) => owner_calls(owner),
        Ok(Command::Claim(claim)) => 1 + carried_calls(claim.after(), claim.reads()),
        _ => 1,
    };
    items.iter().map(calls).sum()
}

fn has_owner(batch: &BatchRequest) -> bool {
    batch.items.iter().any(|item| matches!(item, Ok(Command::Owner(_))))
}

/// Returned only after the longest delay, so that immediate retries stay throttled too.
fn over_limit() -> Refusal {
    let detail = "this tenant is being throttled and its queue is full (limits.flood_requests_per_s in \
         the node's configuration); send fewer requests at once";
    Refusal::new(Code::RateLimited, detail).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS)
}

/// Delays the requests of a tenant that floods the node.
pub(super) struct Throttle<L> {
    pub replica: Arc<Replica<L>>,
    pub limiter: Arc<RateLimiter>,
}

impl<L: Log> Throttle<L> {
    /// Counts requests and returns their delay. A caller cannot charge another tenant.
    fn wait_of(&self, caller: &Caller, record: &RecordName, calls: usize) -> Option<Duration> {
        self.limiter.throttle(&caller.tenant(record.tenant.as_ref()).ok()?, calls, Instant::now())
    }

    /// Delays a request if its tenant is throttled, and returns the delay. A revoked credential ends the wait.
    pub(super) async fn request(&self, caller: &Caller, record: &RecordName) -> Result<Duration, Refusal> {
        let tenant = caller.tenant(record.tenant.as_ref()).ok();
        let wait = tenant.and_then(|tenant| self.limiter.throttle_up_to(delay::longest(), &tenant, 1, Instant::now()));
        let Some(wait) = wait else { return Ok(Duration::ZERO) };
        delay::announce(wait)?;
        let until = Instant::now() + wait;
        while Instant::now() < until {
            sleep_until(until.min(Instant::now() + Duration::from_millis(limits::STREAM_JUDGED_MS))).await;
            self.replica.judge(caller, None)?;
        }
        if wait < WAIT_MAX { Ok(wait) } else { Err(over_limit()) }
    }

    pub(super) async fn owner(&self, caller: &Caller, request: &OwnerRequest) {
        self.delay_owner(caller, &request.record, owner_calls(request)).await;
    }

    /// Delays a claim for the results that it carries.
    pub(super) async fn carried(&self, caller: &Caller, claim: &ClaimRequest) {
        self.delay_owner(caller, &claim.record, carried_calls(claim.after(), claim.reads())).await;
    }

    async fn delay_owner(&self, caller: &Caller, record: &RecordName, calls: usize) {
        if let Some(wait) = self.wait_of(caller, record, calls) {
            sleep(wait.min(OWNER_WAIT_MAX)).await;
        }
    }

    /// Runs a batch. If it mixes claims with owners' commands, an item is refused instead of being delayed.
    pub(super) async fn batch(
        &self,
        claims: &Claims<L>,
        caller: &Caller,
        request: BatchRequest,
    ) -> Result<BatchAnswer, Refusal> {
        let is_urgent = has_owner(&request) && request.items.iter().any(|item| matches!(item, Ok(Command::Claim(_))));
        let batch = Box::pin(self.paced_batch(claims, caller, request));
        if is_urgent { delay::refusing(batch).await } else { batch.await }
    }

    /// Runs a batch, a few items at a time if its tenant is throttled.
    async fn paced_batch(
        &self,
        claims: &Claims<L>,
        caller: &Caller,
        request: BatchRequest,
    ) -> Result<BatchAnswer, Refusal> {
        // A forbidden first item must not exempt the others.
        let first = request.items.iter().flatten().find(|item| caller.tenant(item.record().tenant.as_ref()).is_ok());
        let wait = first.and_then(|first| self.wait_of(caller, first.record(), item_calls(&request.items)));
        let Some(wait) = wait else { return Batch::run(claims, caller, request).await };
        let received = Instant::now();
        let longest = if has_owner(&request) { OWNER_WAIT_MAX } else { WAIT_MAX };
        let (mut next, mut left) = (received + wait.min(longest), request.items.into_iter());
        let mut answer = BatchAnswer { items: Vec::with_capacity(left.len()), index: Position(0) };
        while left.len() > 0 {
            sleep_until(next).await;
            // However slow the log is, a batch lasts no longer than its wait and two proposals.
            let is_late = received.elapsed() >= longest;
            let mut items: Vec<_> =
                left.by_ref().take(if is_late { usize::MAX } else { limits::FLOOD_BATCH_ITEMS }).collect();
            next = (next + self.limiter.time_of(item_calls(&items))).min(received + longest);
            for item in &mut items {
                match item {
                    Ok(Command::Claim(_) | Command::Get(_)) if wait >= WAIT_MAX => *item = Err(over_limit()),
                    Ok(Command::Claim(claim)) => claim.has_waited(received.elapsed()),
                    _ => {}
                }
            }
            let part = Batch::run(claims, caller, BatchRequest { items }).await?;
            answer.items.extend(part.items);
            answer.index = answer.index.max(part.index);
        }
        Ok(answer)
    }
}
