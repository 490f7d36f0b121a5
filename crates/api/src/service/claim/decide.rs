//! The second stage of a claim: gets its decision. One that changes nothing is answered from the state, and any other is
//! proposed to the log. A claim may wait here for another owner, or for the steps beside it.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use semel_core::{
    id::{Position, Tenant, Time},
    limits, planted,
    refusal::{Code, Obstacle, Refusal},
};
use semel_records::{
    data::{self, Answer, Applied},
    rules::{State, claim::Decision},
};
use tokio::time::{Instant, sleep};

use super::waiters::{Waiter, Waiters};
use crate::{
    admission::delay,
    auth::Caller,
    service::{
        command::{draft::Draft, piggyback::Piggyback},
        identity::step_names::request_target,
        replica::{Passed, Replica, Target, at, log::Log, mismatch},
        request::ClaimRequest,
        view::obstacle::POLL_MS,
    },
};

/// How long a step's claim waits for the steps beside it. Released SDKs don't repeat it, so this outlasts the store's wait.
const STEP_WAIT_MAX: Duration = Duration::from_secs(4);

/// What became of a claim: at which position, and when.
pub(crate) struct Decided {
    pub index: Position,
    pub now: Time,
    pub answer: data::ClaimAnswer,
}

impl Decided {
    /// What the log has answered.
    pub(crate) fn of(applied: Applied) -> Result<Self, Refusal> {
        match applied.answer? {
            Answer::Claim(answer) => Ok(Self { index: applied.index, now: applied.now, answer }),
            other => Err(mismatch(&other)),
        }
    }
}

/// What a look at the state tells of a claim.
pub(crate) enum Look {
    Answer(Decided),
    Propose,
}

/// Whether nothing was decided because nobody leads at the moment, or this node can't reach who does.
pub(super) fn is_leaderless(refusal: &Refusal) -> bool {
    refusal.code == Code::Unavailable && refusal.index.is_none()
}

fn cut_off() -> Refusal {
    Refusal::new(Code::Unavailable, "this node has lost contact with its cluster; retry on another node")
}

/// Gets the decisions on one caller's claims.
pub(crate) struct Decider<'a, L> {
    pub replica: &'a Replica<L>,
    pub waiters: &'a Waiters,
    pub caller: &'a Caller,
    /// Whether a claim has waited for another owner, or for the steps beside it.
    pub has_waited: AtomicBool,
}

impl<L: Log> Decider<'_, L> {
    /// Decides a claim. `until` ends its wait for another owner, if it asked for one.
    pub(super) async fn decide(
        &self,
        request: &ClaimRequest,
        target: &Target,
        claim: Draft<'_>,
        until: Option<Instant>,
    ) -> Result<Decided, Refusal> {
        // Boxed, here and below: a future is as large as the largest that it may await, and thousands may wait.
        match (request.recovery.kind.step(), until) {
            (Some(_), _) => Box::pin(self.step(request, target, &claim, until)).await,
            (None, Some(until)) => Box::pin(self.waiting(target, &claim, until)).await,
            (None, None) => self.at_once(target, claim).await,
        }
    }

    async fn at_once(&self, target: &Target, claim: Draft<'_>) -> Result<Decided, Refusal> {
        if planted!(ReplayFromStaleFollower) {
            let state = self.replica.records.read();
            if let Ok(Decision::Answer(answer @ data::ClaimAnswer::Completed(_))) = claim.decide(&*state) {
                return Ok(Decided { index: state.globals().position, now: state.globals().time, answer });
            }
        }
        if !self.seems_new(&claim)
            && let Look::Answer(decided) = self.look(&claim, &mut Passed::default()).await?
        {
            return Ok(decided);
        }
        self.in_log(target, claim).await
    }

    /// Whether it would change the state as it is here. Then it is spared the barrier: it is decided in the log anyway.
    pub(crate) fn seems_new(&self, claim: &Draft<'_>) -> bool {
        claim.would_change(&*self.replica.records.read())
    }

    async fn in_log(&self, target: &Target, claim: Draft<'_>) -> Result<Decided, Refusal> {
        Decided::of(self.replica.propose_by(self.caller, claim.into_command(self.caller, target)).await?)
    }

    /// Decides a step's claim, which waits while the step is off its request's recorded path. The rules are in
    /// [`semel_records::rules::call::path`].
    async fn step(
        &self,
        request: &ClaimRequest,
        step: &Target,
        claim: &Draft<'_>,
        until: Option<Instant>,
    ) -> Result<Decided, Refusal> {
        let waits = |refusal: &Refusal| refusal.is(Obstacle::Waits);
        if request.has_piggyback() {
            match self.with_piggyback(request, step, claim.clone()).await {
                Ok(Decided { answer: data::ClaimAnswer::InProgress { .. }, .. }) if until.is_some() => {}
                Err(refusal) if waits(&refusal) => {}
                decided => return decided,
            }
        }
        let mut wait_end = None;
        loop {
            let decided = match until {
                Some(until) => self.waiting(step, claim, until).await,
                None => self.at_once(step, claim.clone()).await,
            };
            if !decided.as_ref().is_err_and(waits)
                || repeats_itself(self.replica, request, step)
                || !self.may_wait(*wait_end.get_or_insert(Instant::now() + STEP_WAIT_MAX))
            {
                return decided;
            }
            delay::announce(STEP_WAIT_MAX)?;
            self.has_waited.store(true, Ordering::Relaxed);
            sleep(Duration::from_millis(POLL_MS.into())).await;
        }
    }

    /// Decides a step's claim in the log, behind what travels with it.
    pub(crate) async fn with_piggyback(
        &self,
        request: &ClaimRequest,
        step: &Target,
        mut claim: Draft<'_>,
    ) -> Result<Decided, Refusal> {
        let piggyback = Piggyback::of_step(self.replica, self.caller, step, request).await?;
        claim.after(piggyback.last());
        Decided::of(piggyback.propose(self.replica, self.caller, claim.into_command(self.caller, step)).await?)
    }

    /// Decides a claim from the linearizable state, at applied time.
    pub(crate) async fn look(&self, claim: &Draft<'_>, passed: &mut Passed) -> Result<Look, Refusal> {
        let now = self.replica.settle(claim.record(), passed).await?;
        self.look_here(claim, now).await
    }

    /// The outcome that a waiter was woken for, if it is here. That takes no barrier: the waiter has passed one since it was received,
    /// and has `seen` a position behind it; no later one is older than its call. An earlier one can come back, where this node puts
    /// its directory aside.
    pub(crate) async fn outcome_here(&self, claim: &Draft<'_>, seen: Position) -> Option<Decided> {
        let now = self.replica.log.now();
        if self.replica.next_change(claim.record()).is_some_and(|due| due <= now) {
            return None;
        }
        let Ok(Look::Answer(decided)) = self.look_here(claim, now).await else { return None };
        (decided.index > seen && matches!(decided.answer, data::ClaimAnswer::Completed(_))).then_some(decided)
    }

    /// Decides a claim from the state as it is here.
    async fn look_here(&self, claim: &Draft<'_>, now: Time) -> Result<Look, Refusal> {
        self.replica.judge(self.caller, Some(&claim.record().tenant))?;
        let _turn = self.replica.turn_to_read(claim.record()).await;
        let state = self.replica.records.read();
        let globals = state.globals();
        let now = now.max(globals.time);
        let decision = claim.decide(&*state);
        if claim.is_outdated(&*state, &decision, now) {
            return Ok(Look::Propose);
        }
        let decision = match decision.map_err(|refusal| at(globals.position, refusal))? {
            Decision::Answer(answer) => claim.refresh(&*state, answer, now),
            Decision::Propose => Decision::Propose,
        };
        Ok(match decision {
            Decision::Answer(answer) => Look::Answer(Decided { index: globals.position, now, answer }),
            Decision::Propose => Look::Propose,
        })
    }

    /// Waits for another owner, until then at most. The waiter lives on this node, whoever leads: a change of leader ends
    /// a try, never the waiting. Only a claim whose own proposal was broken off is told that its result is not known.
    async fn waiting(&self, target: &Target, claim: &Draft<'_>, until: Instant) -> Result<Decided, Refusal> {
        let (mut waiter, mut seen) = (None, Position(u64::MAX));
        loop {
            if let Some(waiter) = &mut waiter {
                Waiter::mark_seen(waiter);
            }
            let wake_by = match Box::pin(self.try_in_turn(target, claim, waiter.as_ref())).await {
                Ok(Some(decided)) => {
                    let data::ClaimAnswer::InProgress { retry_after_ms, .. } = decided.answer else {
                        return Ok(decided);
                    };
                    if !self.may_wait(until) {
                        return Ok(decided);
                    }
                    seen = decided.index;
                    // A takeover becomes due without a write to the record, perhaps before `lapse_of` looks.
                    until.min(Instant::now() + Duration::from_millis(retry_after_ms))
                }
                // The other waiter's proposal may outlast this wait.
                Ok(None) => until.max(Instant::now() + Duration::from_millis(limits::LEADERLESS_PAUSE_MS)),
                // Not by the table of waiters: handing on the turn to propose counts as a change there.
                Err(refusal) if is_leaderless(&refusal) && self.may_be_led(until) => {
                    self.pause(until).await;
                    continue;
                }
                Err(refusal) => return Err(refusal),
            };
            match &mut waiter {
                // Entered first, then looked again: what changes in between is not missed.
                None => waiter = Some(self.waiters.enter(claim.record())?),
                Some(waiter) => {
                    let wake_at = self.lapse_of(claim).map_or(wake_by, |lapse| lapse.min(wake_by));
                    self.changed(waiter, wake_at).await?;
                    if let Some(decided) = Box::pin(self.outcome_here(claim, seen)).await {
                        return Ok(decided);
                    }
                }
            }
        }
    }

    /// One try of a claim that waits; none where another waiter of this record is proposing.
    async fn try_in_turn(
        &self,
        target: &Target,
        claim: &Draft<'_>,
        waiter: Option<&Waiter<'_>>,
    ) -> Result<Option<Decided>, Refusal> {
        let is_new = waiter.is_none() && self.seems_new(claim);
        if !is_new && let Look::Answer(decided) = self.look_in_touch(claim).await? {
            return Ok(Some(decided));
        }
        // The first look of a claim that need not wait costs no place in the table.
        let turn = match waiter.map(Waiter::try_propose) {
            None => None,
            Some(Some(turn)) => Some(turn),
            Some(None) => return Ok(None),
        };
        let decided = Box::pin(self.in_log(target, claim.clone())).await;
        drop(turn);
        decided.map(Some)
    }

    /// A look that ends where this node turns out to be cut off: what it waits for may take longer.
    async fn look_in_touch(&self, claim: &Draft<'_>) -> Result<Look, Refusal> {
        let mut passed = Passed::default();
        let mut look = pin!(self.look(claim, &mut passed));
        loop {
            match tokio::time::timeout(Duration::from_millis(limits::STREAM_JUDGED_MS), look.as_mut()).await {
                Ok(looked) => return looked,
                Err(_) if self.is_cut_off() => return Err(cut_off()),
                Err(_) => {}
            }
        }
    }

    /// Waits for the record to change, until then at most. Whoever's token ends waits no more, and nobody does where this
    /// node is cut off: no change would be heard of.
    pub(crate) async fn changed(&self, waiter: &mut Waiter<'_>, until: Instant) -> Result<(), Refusal> {
        self.has_waited.store(true, Ordering::Relaxed);
        loop {
            let look_at = until.min(Instant::now() + Duration::from_millis(limits::STREAM_JUDGED_MS));
            let has_changed = tokio::time::timeout_at(look_at, waiter.changed()).await.is_ok();
            if has_changed || look_at >= until {
                return Ok(());
            }
            self.check_wait(None)?;
        }
    }

    /// Fails if the caller's token has ended, this tenant is closed, or this node is cut off.
    pub(crate) fn check_wait(&self, tenant: Option<&Tenant>) -> Result<(), Refusal> {
        self.replica.judge(self.caller, tenant)?;
        if self.is_cut_off() { Err(cut_off()) } else { Ok(()) }
    }

    /// Whether waiting here leads to nothing: nobody can be heard to lead, or that the caller's token was revoked.
    fn is_cut_off(&self) -> bool {
        self.replica.log.is_cut_off() || (self.caller.token_id().is_some() && self.replica.log.is_out_of_touch())
    }

    /// Whether it is worth waiting for a leader.
    pub(super) fn may_be_led(&self, until: Instant) -> bool {
        self.may_wait(until) && !self.is_cut_off()
    }

    pub(crate) fn may_wait(&self, until: Instant) -> bool {
        Instant::now() < until && !self.waiters.has_ended()
    }

    /// Lets a moment pass in which a leader may be found.
    pub(super) async fn pause(&self, until: Instant) {
        let moment = Instant::now() + Duration::from_millis(limits::LEADERLESS_PAUSE_MS);
        tokio::time::sleep_until(moment.min(until)).await;
    }

    /// When the record changes by itself next, on this node's clock.
    fn lapse_of(&self, claim: &Draft<'_>) -> Option<Instant> {
        let due = self.replica.next_change(claim.record())?;
        let left_ms = due.since_ms(self.replica.log.now()).clamp(limits::LAPSE_POLL_MS_MIN, limits::LAPSE_POLL_MS_MAX);
        Some(Instant::now() + Duration::from_millis(left_ms))
    }
}

/// Whether a step's SDK repeats a claim that must wait. It gives its function no result while a claim is unanswered,
/// so waiting here would keep the missing steps from being reached.
fn repeats_itself(replica: &Replica<impl Log>, claim: &ClaimRequest, step: &Target) -> bool {
    let call = claim.recovery.kind.step().and_then(|of| replica.records.read().load(&request_target(of, step).record));
    call.is_some_and(|call| call.terms.progress().is_some_and(|progress| progress.supports.calls))
}
