//! Serves claims. Each passes once through three stages, which `Claims::pass` calls in order:
//!
//! 1. `prepare` authorizes it, resolves its names and drafts its command.
//! 2. `decide` answers it from the state or proposes it, and lets it wait.
//! 3. `reply` turns the decision into the caller's answer.
//!
//! A batch calls the same stages itself, so that its items share a barrier or a proposal.

pub(super) mod decide;
mod guessable;
pub(super) mod late_reports;
pub(super) mod prepare;
mod replays;
mod reply;
pub(super) mod seen;
pub mod traffic;
pub(super) mod waiters;

use std::{sync::Arc, time::Duration};

use semel_core::{
    id::Uuid,
    limits,
    refusal::{Obstacle, Refusal},
};
use tokio::time::Instant;

use self::{
    decide::{Decided, Decider, is_leaderless},
    prepare::Address,
    reply::Reply,
    seen::Seen,
    waiters::Waiters,
};
use super::{
    answer::ClaimAnswer,
    command::draft::Draft,
    replica::{Replica, Target, log::Log},
    request::ClaimRequest,
};
use crate::{admission::rate::RateLimiter, auth::Caller};

/// How often a claim follows its record to another identity before the caller is told to retry.
pub(crate) const MOVES_MAX: u32 = 8;

/// What the claims of one node share.
pub(crate) struct Claims<L> {
    pub replica: Arc<Replica<L>>,
    pub waiters: Arc<Waiters>,
    pub seen: Arc<Seen>,
    pub limiter: Arc<RateLimiter>,
}

impl<L: Log> Claims<L> {
    /// Serves a claim, and leaves a grant to its sender.
    pub(crate) async fn claim(&self, caller: &Caller, request: &ClaimRequest) -> Result<ClaimAnswer, Refusal> {
        let received = Instant::now();
        // Boxed to keep the future of every other call small.
        match Box::pin(self.pass(caller, request, Address::AsNamed, received)).await {
            Err(refusal) if refusal.is(Obstacle::Moved) => Box::pin(self.follow(caller, request, received)).await,
            answer => answer,
        }
    }

    /// Repeats a claim that was refused as moved.
    pub(crate) async fn follow(
        &self,
        caller: &Caller,
        request: &ClaimRequest,
        received: Instant,
    ) -> Result<ClaimAnswer, Refusal> {
        let mut moves = 1;
        loop {
            let mut request = request.clone();
            request.has_waited(received.elapsed());
            match self.pass(caller, &request, Address::Holder, Instant::now()).await {
                Err(refusal) if refusal.is(Obstacle::Moved) && moves < MOVES_MAX => moves += 1,
                answer => return answer,
            }
        }
    }

    /// Takes a claim through the three stages. Its `wait_ms` counts from `since`.
    async fn pass(
        &self,
        caller: &Caller,
        request: &ClaimRequest,
        to: Address,
        since: Instant,
    ) -> Result<ClaimAnswer, Refusal> {
        let until = |ms_max: u32| since + Duration::from_millis(request.wait_ms.min(ms_max).into());
        let decider = self.decider(caller);
        let (target, claim) = loop {
            match self.prepare(caller, request, to).await {
                // Whoever waits, waits for a leader too.
                Err(refusal) if is_leaderless(&refusal) && decider.may_be_led(until(limits::WAIT_MS_LIMIT)) => {
                    decider.pause(until(limits::WAIT_MS_LIMIT)).await;
                }
                prepared => break prepared?,
            }
        };
        let policy = || self.replica.policy(&target.record.tenant, Some(target.record.operation)).policy;
        let wait_until = (request.wait_ms > 0).then(|| until(policy().wait_ms_max));
        let attempt_id = claim.attempt_id();
        let decided = decider.decide(request, &target, claim, wait_until).await;
        let mut answer = self.reply(caller, request, &target, attempt_id, decided).await;
        if let Ok(answer) = &mut answer {
            answer.recovery.has_waited = decider.has_waited.into_inner();
        }
        answer
    }

    pub(crate) fn prepare<'a>(
        &'a self,
        caller: &'a Caller,
        request: &'a ClaimRequest,
        to: Address,
    ) -> impl Future<Output = Result<(Target, Draft<'a>), Refusal>> {
        prepare::prepare(&self.replica, &self.seen, &self.limiter, caller, request, to)
    }

    pub(crate) fn decider<'a>(&'a self, caller: &'a Caller) -> Decider<'a, L> {
        Decider { replica: &self.replica, waiters: &self.waiters, caller, has_waited: false.into() }
    }

    pub(crate) fn reply<'a>(
        &'a self,
        caller: &'a Caller,
        request: &'a ClaimRequest,
        target: &'a Target,
        attempt_id: Uuid,
        decided: Result<Decided, Refusal>,
    ) -> impl Future<Output = Result<ClaimAnswer, Refusal>> {
        Reply { replica: &self.replica, seen: &self.seen, caller, request, target }.answer(attempt_id, decided)
    }
}
