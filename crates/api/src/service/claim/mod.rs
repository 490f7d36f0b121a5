//! Serves claims, and lets them wait for a record in progress. A claim that changes nothing is answered from the state,
//! and any other is proposed to the log.

pub(super) mod guessable;
pub(super) mod late_reports;
pub(super) mod path;
pub(super) mod seen;
pub(super) mod waiters;

use std::{pin::pin, sync::Arc, time::Duration};

use semel_core::{
    id::{Position, RecordId, Time, Uuid, is_guessable_key},
    limits, planted,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::{
        self, is_moved,
        packed::{Answer, Applied, Command},
    },
    data::{
        self, Effective, ExpiredReason, Feature, Grant, Head, Held, LowEntropyKeys, Phase, ReasonTag, RecordRef,
        SERVED_LEVEL, Standing, StateWord, Stored,
    },
    rules::{State, call::reads, key::claim::Decision, restore::quarantine::shown_reason},
};
use tokio::time::Instant;

use self::{
    late_reports::wait_for_late_report,
    seen::Seen,
    waiters::{Waiter, Waiters},
};
use super::{
    answer::{AnswerRecovery, Check, ClaimAnswer, Found, New, Reason, Replay},
    command::draft::Draft,
    identity::{
        created_at::created_at,
        former::identities,
        links::link,
        step_names::{naming_step, step_of},
        users::User,
    },
    replica::{Passed, Replica, Target, at, log::Log, mismatch},
    request::{Checkpoint, ClaimRequest},
    view::{
        self,
        call::{held_call, is_promised, is_resumed, stored_call},
        obstacle::obstacle_answer,
        steps::{add_earlier_steps, step_id, wants_receipt_fence},
        waiting::waiting,
    },
};
use crate::{admission::rate::RateLimiter, auth::Caller};

/// How often a claim follows its record to another identity before the caller is told to retry.
pub(crate) const MOVES_MAX: u32 = 8;

/// The lease shown to a worker that runs the optional steps of a completed request. It is never renewed.
const OPTIONAL_STEPS_LEASE_MS: u32 = 5000;

/// Which record a claim is sent to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Address {
    /// The one that it would create.
    AsNamed,
    /// The one that its identities lead to. The claim has already been admitted.
    Holder,
}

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
            Answer::Claim(answer) => {
                Ok(Self { index: applied.index, now: applied.now, answer: codec::unpack_claim_answer(answer) })
            }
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
fn is_leaderless(refusal: &Refusal) -> bool {
    refusal.code == Code::Unavailable && refusal.index.is_none()
}

fn cut_off() -> Refusal {
    Refusal::new(Code::Unavailable, "this node has lost contact with its cluster; retry on another node")
}

pub(crate) struct Claims<L> {
    pub replica: Arc<Replica<L>>,
    pub waiters: Arc<Waiters>,
    pub seen: Arc<Seen>,
    pub limiter: Arc<RateLimiter>,
}

impl<L: Log> Claims<L> {
    pub(crate) async fn do_claim(&self, caller: &Caller, request: &ClaimRequest) -> Result<ClaimAnswer, Refusal> {
        if request.recovery.call.starts {
            return Box::pin(self.start(caller, request)).await;
        }
        self.run_claim(caller, request).await
    }

    /// Decides a claim, and leaves a grant to its sender.
    pub(crate) async fn run_claim(&self, caller: &Caller, request: &ClaimRequest) -> Result<ClaimAnswer, Refusal> {
        let received = Instant::now();
        match self.try_claim(caller, request, Address::AsNamed).await {
            Err(refusal) if is_moved(&refusal) => Box::pin(self.follow(caller, request, received)).await,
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
            match self.try_claim(caller, &request, Address::Holder).await {
                Err(refusal) if is_moved(&refusal) && moves < MOVES_MAX => moves += 1,
                answer => return answer,
            }
        }
    }

    async fn try_claim(&self, caller: &Caller, request: &ClaimRequest, to: Address) -> Result<ClaimAnswer, Refusal> {
        // Boxed, here and below: a future is as large as the largest that it may await, and thousands may wait.
        match request.wait_ms {
            0 => Box::pin(self.do_claim_at_once(caller, request, to)).await,
            _ => Box::pin(self.do_waiting_claim(caller, request, to)).await,
        }
    }

    async fn do_claim_at_once(
        &self,
        caller: &Caller,
        request: &ClaimRequest,
        to: Address,
    ) -> Result<ClaimAnswer, Refusal> {
        let (target, claim) = self.prepare_claim(caller, request, to).await?;
        let attempt_id = claim.attempt_id();
        let decided = match request.recovery.step_of {
            Some(_) => Box::pin(self.claim_step(caller, request, &target, &claim, None)).await,
            None => self.claim_at_once(caller, &target, claim).await,
        };
        self.claim_answer(caller, request, &target, attempt_id, decided).await
    }

    async fn do_waiting_claim(
        &self,
        caller: &Caller,
        request: &ClaimRequest,
        to: Address,
    ) -> Result<ClaimAnswer, Refusal> {
        let received = Instant::now();
        let until = |ms_max: u32| received + Duration::from_millis(u64::from(request.wait_ms.min(ms_max)));
        let (target, claim) = loop {
            match Box::pin(self.prepare_claim(caller, request, to)).await {
                // Whoever waits, waits for a leader too.
                Err(refusal) if is_leaderless(&refusal) && self.may_be_led(caller, until(limits::WAIT_MS_LIMIT)) => {
                    self.pause(until(limits::WAIT_MS_LIMIT)).await;
                }
                prepared => break prepared?,
            }
        };
        let wait_ms_max = self.replica.policy(&target.record.tenant, Some(target.record.operation)).policy.wait_ms_max;
        let decided = match request.recovery.step_of {
            Some(_) => Box::pin(self.claim_step(caller, request, &target, &claim, Some(until(wait_ms_max)))).await,
            None => self.claim_waiting(caller, &target, &claim, until(wait_ms_max)).await,
        };
        self.claim_answer(caller, request, &target, claim.attempt_id(), decided).await
    }

    /// Judges a claim and drafts the command of it.
    pub(crate) async fn prepare_claim<'a>(
        &self,
        caller: &Caller,
        request: &'a ClaimRequest,
        to: Address,
    ) -> Result<(Target, Draft<'a>), Refusal> {
        if request.recovery.resumes() {
            caller.permit_finish()?;
        }
        if request.recovery.needs_level > SERVED_LEVEL {
            self.replica.require_level(request.recovery.needs_level).await?;
        }
        let not_after = match request.ttl_ms {
            // Used up in a flood (a request's own 0 is none): the log would still take it within the same millisecond.
            Some(0) => Some(Time(0)),
            Some(ttl_ms) => Some(self.replica.log.time().await?.plus_ms(u64::from(ttl_ms))),
            None => None,
        };
        let (target, identities) =
            identities(&self.replica, caller, request).await.map_err(|refusal| naming_step(request, refusal))?;
        let created_at = created_at(&self.replica, &target.record, request);
        let mut claim = Draft::of(&target, identities, request, not_after, created_at);
        claim.step_of(step_of(&self.replica, caller, request, &target)?);
        claim.add_call_options(link(&self.replica, caller, request, &target)?);
        if to == Address::Holder {
            return Box::pin(self.address_to_holder(caller, target, claim)).await;
        }
        let policy = self.replica.policy(&target.record.tenant, Some(target.record.operation));
        if !request.recovery.resumes()
            && let Err(refusal) = admit_key(&target.id, &policy, &self.seen)
            && !Box::pin(self.is_recorded(&claim)).await?
        {
            return Err(refusal);
        }
        self.check_claim_rate(&target.record, &policy)?;
        wait_for_late_report(&self.replica, &target.record).await?;
        Ok((target, claim))
    }

    pub(crate) async fn address_to_holder<'a>(
        &self,
        caller: &Caller,
        named: Target,
        mut claim: Draft<'a>,
    ) -> Result<(Target, Draft<'a>), Refusal> {
        let now = self.replica.log.barrier().await?;
        let (holder, head, needs_tick) = {
            let state = self.replica.records.read();
            let applied = state.globals().time;
            let holder = claim.holder(&*state, now.max(applied));
            (holder.clone(), state.load(&holder), holder != claim.holder(&*state, applied))
        };
        if needs_tick {
            self.replica.log.tick_to(now).await?;
        }
        let Some(head) = head.filter(|_| holder != named.record) else { return Ok((named, claim)) };
        let target = Target::under(named.names.clone(), named.names.opened_id(&holder, &head.id)?);
        claim.address(caller, &target);
        wait_for_late_report(&self.replica, &target.record).await?;
        Ok((target, claim))
    }

    /// Counts a claim against its operation's `claims_per_s`, or else its tenant's.
    fn check_claim_rate(&self, record: &RecordRef, policy: &Effective) -> Result<(), Refusal> {
        let Some(per_s) = policy.policy.claims_per_s else { return Ok(()) };
        let own = self.replica.records.read().policy(&record.tenant, Some(record.operation));
        let operation = own.and_then(|level| level.overrides.claims_per_s).map(|_| record.operation);
        self.limiter.check_claim(&record.tenant, operation, per_s, Instant::now())
    }

    /// Whether there is a record. One that was made under an older policy answers its retries: whoever was told that the
    /// key is bad would take another one, and run again.
    async fn is_recorded(&self, claim: &Draft<'_>) -> Result<bool, Refusal> {
        self.replica.settle(claim.record(), &mut Passed::default()).await?;
        let state = self.replica.records.read();
        let head = state.load(&claim.holder(&*state, state.globals().time));
        Ok(Standing::of(head.as_deref(), state.globals().time, state.globals()).present().is_some())
    }

    pub(crate) async fn claim_at_once(
        &self,
        caller: &Caller,
        target: &Target,
        claim: Draft<'_>,
    ) -> Result<Decided, Refusal> {
        if planted!(ReplayFromStaleFollower) {
            let state = self.replica.records.read();
            if let Ok(Decision::Answer(answer @ data::ClaimAnswer::Completed(_))) = claim.decide(&*state) {
                return Ok(Decided { index: state.globals().position, now: state.globals().time, answer });
            }
        }
        if !self.seems_new(&claim)
            && let Look::Answer(decided) = self.look(caller, &claim, &mut Passed::default()).await?
        {
            return Ok(decided);
        }
        self.claim_in_log(caller, target, claim).await
    }

    /// Whether it would change the state as it is here. Then it is spared the barrier: it is decided in the log anyway.
    pub(crate) fn seems_new(&self, claim: &Draft<'_>) -> bool {
        claim.would_change(&*self.replica.records.read())
    }

    async fn claim_in_log(&self, caller: &Caller, target: &Target, claim: Draft<'_>) -> Result<Decided, Refusal> {
        Decided::of(self.replica.propose_by(caller, self.command(caller, target, claim)).await?)
    }

    /// A claim as it is proposed.
    pub(crate) fn command(&self, caller: &Caller, target: &Target, claim: Draft<'_>) -> Command {
        codec::pack(data::Command::Claim(claim.searchable(target, None).sealed(caller, target)))
    }

    /// Decides a claim from the linearizable state, at applied time.
    pub(crate) async fn look(&self, caller: &Caller, claim: &Draft<'_>, passed: &mut Passed) -> Result<Look, Refusal> {
        let now = self.replica.settle(claim.record(), passed).await?;
        self.look_here(caller, claim, now).await
    }

    /// The outcome that a waiter was woken for, if it is here. That takes no barrier: the waiter has passed one since it was received,
    /// and has `seen` a position behind it; no later one is older than its call. An earlier one can come back, where this node puts
    /// its directory aside.
    pub(crate) async fn outcome_here(&self, caller: &Caller, claim: &Draft<'_>, seen: Position) -> Option<Decided> {
        let now = self.replica.log.now();
        if self.replica.next_change(claim.record()).is_some_and(|due| due <= now) {
            return None;
        }
        let Ok(Look::Answer(decided)) = self.look_here(caller, claim, now).await else { return None };
        (decided.index > seen && matches!(decided.answer, data::ClaimAnswer::Completed(_))).then_some(decided)
    }

    /// Decides a claim from the state as it is here.
    async fn look_here(&self, caller: &Caller, claim: &Draft<'_>, now: Time) -> Result<Look, Refusal> {
        self.replica.judge(caller, Some(&claim.record().tenant))?;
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
    pub(crate) async fn claim_waiting(
        &self,
        caller: &Caller,
        target: &Target,
        claim: &Draft<'_>,
        until: Instant,
    ) -> Result<Decided, Refusal> {
        let (mut waiter, mut seen) = (None, Position(u64::MAX));
        loop {
            if let Some(waiter) = &mut waiter {
                Waiter::mark_seen(waiter);
            }
            let wake_by = match Box::pin(self.try_in_turn(caller, target, claim, waiter.as_ref())).await {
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
                Err(refusal) if is_leaderless(&refusal) && self.may_be_led(caller, until) => {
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
                    self.changed(caller, waiter, wake_at).await?;
                    if let Some(decided) = Box::pin(self.outcome_here(caller, claim, seen)).await {
                        return Ok(decided);
                    }
                }
            }
        }
    }

    /// One try of a claim that waits; none where another waiter of this record is proposing.
    async fn try_in_turn(
        &self,
        caller: &Caller,
        target: &Target,
        claim: &Draft<'_>,
        waiter: Option<&Waiter<'_>>,
    ) -> Result<Option<Decided>, Refusal> {
        let is_new = waiter.is_none() && self.seems_new(claim);
        if !is_new && let Look::Answer(decided) = self.look_in_touch(caller, claim).await? {
            return Ok(Some(decided));
        }
        // The first look of a claim that need not wait costs no place in the table.
        let turn = match waiter.map(Waiter::try_propose) {
            None => None,
            Some(Some(turn)) => Some(turn),
            Some(None) => return Ok(None),
        };
        let decided = Box::pin(self.claim_in_log(caller, target, claim.clone())).await;
        drop(turn);
        decided.map(Some)
    }

    /// A look that ends where this node turns out to be cut off: what it waits for may take longer.
    async fn look_in_touch(&self, caller: &Caller, claim: &Draft<'_>) -> Result<Look, Refusal> {
        let mut passed = Passed::default();
        let mut look = pin!(self.look(caller, claim, &mut passed));
        loop {
            match tokio::time::timeout(Duration::from_millis(limits::STREAM_JUDGED_MS), look.as_mut()).await {
                Ok(looked) => return looked,
                Err(_) if self.is_cut_off_for(caller) => return Err(cut_off()),
                Err(_) => {}
            }
        }
    }

    /// Waits for the record to change, until then at most. Whoever's token ends waits no more, and nobody does where this
    /// node is cut off: no change would be heard of.
    pub(crate) async fn changed(
        &self,
        caller: &Caller,
        waiter: &mut Waiter<'_>,
        until: Instant,
    ) -> Result<(), Refusal> {
        loop {
            let look_at = until.min(Instant::now() + Duration::from_millis(limits::STREAM_JUDGED_MS));
            let has_changed = tokio::time::timeout_at(look_at, waiter.changed()).await.is_ok();
            if has_changed || look_at >= until {
                return Ok(());
            }
            self.replica.judge(caller, None)?;
            if self.is_cut_off_for(caller) {
                return Err(cut_off());
            }
        }
    }

    /// Whether waiting here leads to nothing: nobody can be heard to lead, or that the caller's token was revoked.
    fn is_cut_off_for(&self, caller: &Caller) -> bool {
        self.replica.log.is_cut_off() || (caller.token_id().is_some() && self.replica.log.is_out_of_touch())
    }

    /// Whether it is worth waiting for a leader.
    fn may_be_led(&self, caller: &Caller, until: Instant) -> bool {
        self.may_wait(until) && !self.is_cut_off_for(caller)
    }

    pub(crate) fn may_wait(&self, until: Instant) -> bool {
        Instant::now() < until && !self.waiters.has_ended()
    }

    /// Lets a moment pass in which a leader may be found.
    async fn pause(&self, until: Instant) {
        let moment = Instant::now() + Duration::from_millis(limits::LEADERLESS_PAUSE_MS);
        tokio::time::sleep_until(moment.min(until)).await;
    }

    /// When the record changes by itself next, on this node's clock.
    fn lapse_of(&self, claim: &Draft<'_>) -> Option<Instant> {
        let due = self.replica.next_change(claim.record())?;
        let left_ms = due.since_ms(self.replica.log.now()).clamp(limits::LAPSE_POLL_MS_MIN, limits::LAPSE_POLL_MS_MAX);
        Some(Instant::now() + Duration::from_millis(left_ms))
    }

    /// Opens an answer of the log for the caller.
    pub(crate) async fn claim_answer(
        &self,
        caller: &Caller,
        request: &ClaimRequest,
        target: &Target,
        attempt_id: Uuid,
        decided: Result<Decided, Refusal>,
    ) -> Result<ClaimAnswer, Refusal> {
        if let Err(refusal) = &decided
            && let Some(answer) = obstacle_answer(&self.replica, caller, request, target, attempt_id, refusal)
        {
            return Ok(answer);
        }
        if let Ok(Decided { answer, index, .. }) = &decided
            && (request.recovery.call.promises
                || matches!(answer, data::ClaimAnswer::New { head, .. } if is_resumed(head)))
        {
            // R53 and R54: the promise and the order are read from this node's state.
            let caught_up = self.replica.catch_up(*index).await;
            caught_up.map_err(|refusal| Refusal { attempt_id: Some(attempt_id), ..refusal })?;
        }
        let is_held = matches!(decided, Ok(Decided { answer: data::ClaimAnswer::Indeterminate { .. }, .. }));
        let held = if is_held { Box::pin(self.held_because(caller, request, target)).await } else { None };
        let answer = decided.and_then(|Decided { index, now, mut answer }| {
            let (named, id) = (&request.record, &target.id);
            let is_moved = (&named.principal, &named.operation, &named.key) != (&id.principal, &id.operation, &id.key);
            let is_other_user = is_moved && User::of(request).is_other(id.principal.as_str());
            let record = (is_moved && !is_other_user && caller.allows(&id.operation)).then(|| Box::new(id.clone()));
            let mut recovery = AnswerRecovery { record, ..AnswerRecovery::default() };
            if request.recovery.call.promises
                && matches!(answer, data::ClaimAnswer::InProgress { .. } | data::ClaimAnswer::Indeterminate { .. })
                && is_promised(&self.replica, target)
            {
                recovery.feature_level = Some(Feature::CallProgress.level());
            }
            if matches!(answer, data::ClaimAnswer::InProgress { .. } | data::ClaimAnswer::Indeterminate { .. })
                && request.recovery.call.supports.later
                && !is_other_user
                && caller.allows(&id.operation)
            {
                recovery.waiting = waiting(&self.replica, caller, target);
            }
            match &mut answer {
                data::ClaimAnswer::Completed(replay) if is_other_user => {
                    answer = data::ClaimAnswer::Conflict { state: StateWord::Completed, since: replay.completed_at };
                }
                data::ClaimAnswer::Indeterminate { reason, .. } if is_other_user => reason.text = None,
                data::ClaimAnswer::Indeterminate { .. } if !is_moved || request.recovery.follows_answer() => {
                    recovery.held = held.and_then(Held::word);
                    if let Some(Held::Step(step)) = held {
                        recovery.step = step_id(&self.replica, caller, target, step).map(Box::new);
                    }
                }
                data::ClaimAnswer::InProgress { .. } if request.recovery.call.supports.calls && !is_other_user => {
                    recovery.held = held_call(&self.replica, target);
                }
                data::ClaimAnswer::Cancelled { .. } => recovery.is_cancelled = true,
                data::ClaimAnswer::New { head, repeated } => {
                    let grant = grant_of(head)?;
                    recovery.nested = *repeated && request.recovery.within == Some(grant.attempt_id);
                    recovery.on_failure = head.terms.recovery.map(|recovery| recovery.on_failure);
                    recovery.has_steps = request.recovery.has_steps;
                    if recovery.has_steps {
                        recovery.is_durable = request.recovery.runner.is_some();
                        recovery.follows_path = true;
                        recovery.takes_reads = recovery.is_durable && !recovery.nested && reads::are_taken(head);
                        add_earlier_steps(&self.replica, caller, target, head, &mut recovery);
                    }
                    if recovery.is_durable && head.terms.progress().is_some() {
                        recovery.feature_level = Some(Feature::CallProgress.level());
                        if is_resumed(head) && !is_other_user && caller.allows(&id.operation) {
                            recovery.stored = Some(stored_call(&self.replica, caller, target, head)?.into());
                        }
                    }
                    if request.recovery.step_of.is_some() {
                        recovery.check = Check::of(&*self.replica.records.read(), head);
                        recovery.wants_receipt_fence = wants_receipt_fence(&head.terms);
                    }
                    recovery.recovering = grant.begun_before;
                    recovery.proof = (!recovery.nested).then(|| target.names.proof(request, grant.fence()));
                    recovery.nested |= matches!(head.stored, Stored::Completed(..));
                }
                _ => {}
            }
            Ok(ClaimAnswer { attempt_id, index, recovery, found: self.found(caller, target, now, answer)? })
        });
        answer.map_err(|refusal| match refusal.code {
            // One body, wherever it was found out.
            Code::Unauthenticated => refusal,
            _ => Refusal { attempt_id: Some(attempt_id), ..refusal },
        })
    }

    /// Why the claim's `on_failure` did not let it take the record over.
    async fn held_because(&self, caller: &Caller, request: &ClaimRequest, holder: &Target) -> Option<Held> {
        let (named, identities) = identities(&self.replica, caller, request).await.ok()?;
        let mut claim = Draft::of(&named, identities, request, None, None);
        claim.address(caller, holder);
        claim.add_call_options(None);
        claim.held_because(&*self.replica.records.read()).filter(|_| request.on_lapse.is_none())
    }

    fn found(&self, caller: &Caller, target: &Target, now: Time, answer: data::ClaimAnswer) -> Result<Found, Refusal> {
        let Target { names, record, .. } = target;
        let retry_after_ms = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
        Ok(match answer {
            data::ClaimAnswer::New { head, repeated } => Found::New(Box::new(granted(target, &head, repeated, now)?)),
            // The API reports a cancelled key as expired, and `is_cancelled` replaces this reason.
            data::ClaimAnswer::Cancelled { until } => {
                Found::Expired { reason: ExpiredReason::Forgotten, completed_at: None, evidence_until: Some(until) }
            }
            data::ClaimAnswer::InProgress { retry_after_ms: ms, since } => {
                Found::InProgress { retry_after_ms: retry_after_ms(ms), since }
            }
            data::ClaimAnswer::Conflict { state, since } => {
                self.seen.conflict(target.id.clone(), now, caller.actor(None));
                Found::Conflict { state, since }
            }
            data::ClaimAnswer::Indeterminate { since, reason, retry_after_ms: ms } => {
                self.seen.blocked(&target.id);
                if reason.tag == ReasonTag::Restored {
                    self.seen.count_quarantined();
                }
                let state = self.replica.records.read();
                let shown = state.load(record).and_then(|head| shown_reason(&*state, &head, now));
                drop(state);
                let tag = shown.filter(|tag| *tag == ReasonTag::Restored && reason.tag == ReasonTag::LeaseLapsed);
                let reason = view::reason(names, record, tag.unwrap_or(reason.tag), reason.text.as_ref())?;
                Found::Indeterminate { since, reason: Reason(reason), retry_after_ms: retry_after_ms(ms) }
            }
            data::ClaimAnswer::Completed(replay) => Found::Completed(Box::new(replayed(target, &replay, now)?)),
            data::ClaimAnswer::Expired { reason, completed_at, evidence_until } => {
                Found::Expired { reason, completed_at, evidence_until }
            }
        })
    }
}

fn grant_of(head: &Head) -> Result<&Arc<Grant>, Refusal> {
    head.grant().ok_or_else(|| Refusal::new(Code::Internal, "the claim was not recorded"))
}

fn granted(target: &Target, head: &Head, repeated: bool, now: Time) -> Result<New, Refusal> {
    let grant = grant_of(head)?;
    let Target { names, record, id, .. } = target;
    let checkpoint: Option<Checkpoint> =
        grant.checkpoint.as_ref().map(|point| view::checkpoint(names, record, point)).transpose()?;
    let (phase, lease_ms, lease_deadline) = match head.stored {
        Stored::Completed(..) => (Phase::Begun, OPTIONAL_STEPS_LEASE_MS, now.plus_ms(OPTIONAL_STEPS_LEASE_MS.into())),
        _ => (if grant.begun.is_some() { Phase::Begun } else { Phase::Staged }, grant.lease_ms, grant.deadline),
    };
    Ok(New {
        fence: grant.fence(),
        attempt: grant.attempt,
        phase,
        version: head.version,
        repeated,
        lease_ms,
        lease_deadline,
        downstream_key: names.downstream_key(id),
        checkpoint,
    })
}

fn replayed(target: &Target, replay: &data::Replay, now: Time) -> Result<Replay, Refusal> {
    let outcome = view::outcome(&target.names, &target.record, &replay.outcome, replay.sealed_body())?;
    let stale = outcome.valid_until.is_some_and(|until| now >= until);
    Ok(Replay { stale, outcome, completed_at: replay.completed_at })
}

/// What languages print for a missing value. All requests that lack their key would share such a one.
const PLACEHOLDER_KEYS: [&str; 8] = ["undefined", "null", "NULL", "None", "nil", "<nil>", "NaN", "[object Object]"];

/// Rejects a placeholder. Counts a guessable key, and rejects a short or guessable one if the policy says so.
fn admit_key(id: &RecordId, policy: &Effective, seen: &Seen) -> Result<(), Refusal> {
    let (key, policy) = (id.key.as_str(), &policy.policy);
    if PLACEHOLDER_KEYS.contains(&key) {
        return Err(Refusal::invalid(format!(
            "the key is `{key}`, which stands for a missing value; send each request's own key, such as a UUID"
        )));
    }
    let guessable_count = is_guessable_key(key).then(|| seen.guessable.add(id));
    if key.len() < policy.key_bytes_min as usize {
        let least = policy.key_bytes_min;
        let detail =
            format!("record.key is {} bytes long; the policy requires at least {least} (key_bytes_min)", key.len());
        return Err(Refusal::invalid(detail));
    }
    match (policy.low_entropy_keys, guessable_count) {
        (LowEntropyKeys::Refuse, Some(_)) => {
            let detail = "record.key is too easily guessed; use a random one, such as a UUID (low_entropy_keys)";
            Err(Refusal::invalid(detail))
        }
        (LowEntropyKeys::Warn, Some(count)) => {
            if seen.guessable.should_warn() {
                tracing::warn!(tenant = %id.tenant, count, "guessable idempotency keys; use UUIDs (low_entropy_keys)");
            }
            Ok(())
        }
        _ => Ok(()),
    }
}
