//! Decides whether a request may be sent again after a failed attempt (R15 to R21, and R26).
//!
//! A failed attempt leaves its record indeterminate under every method, so that resolvers and operators see it. The
//! method only decides whether the next claim may take that record over. A record that declares no method follows its
//! `on_lapse` rule instead, which only the claims of nodes up to 0.6.0 let be `retake`.
//!
//! Claims, resolvers and every view of a record ask `Sender::decide`.
//!
//! # Rules
//!
//! From feature level 5, for records that declare `on_failure` or a service:
//!
//! - R15 a further attempt is a takeover: same record, request and checkpoint, and a larger fence. Under `resend` it
//!   fits into `resend_for` from the first attempt; under `retry` it waits for the handler before it, though not for
//!   that handler's calls; under `hold` there is none, except by R34
//! - R17 an attempt is recovered only by the method that it declared, and not by another service;
//!   a missing receipt frees only `receipt` attempts
//! - R20 failed attempts are spaced by a backoff, and after `attempts_max` of them the record is held
//!
//! From feature level 6:
//!
//! - R26 a request is sent again only if the record's settings, the sender's and the policies of both names allow it

use semel_core::{
    id::{KeyedHash, Tenant, Time},
    planted,
    refusal::{Code, Refusal},
    services,
};

use super::{in_flight::last_sent, method::Declared, names, read};
use crate::{
    data::{
        ATTEMPTS_MAX_DEFAULT, Effective, Ending, FAILURES_WITHOUT_BACKOFF, Feature, Grant, Head, Held, Kind, LapseRule,
        Name, OnFailure, ReasonTag, RecordRef, Recovery, RecoveryPolicy, Request, Role, Runner, Standing, Steps,
        Supports, Terms, Turn, WHILE_OPEN,
    },
    rules::{
        admin::{
            clocks::Clocks,
            policy::{effective_of, effective_recovery},
        },
        call::{attempts, calls, links, optional, steps, waits},
        replay::request_outcome,
        restore::{
            other_names,
            quarantine::{of_lost_owners, restored_at},
        },
        state::State,
    },
};

// Replicas must agree on these numbers.

/// The first delay between the starts of two attempts, ms. It doubles with each failure.
const BACKOFF_MS: u64 = 250;

/// The longest such delay, ms.
const BACKOFF_MS_MAX: u64 = 60_000;

/// What a sender may do once the record's attempt has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repeat {
    /// From when it may take the record over, which may be in the past.
    pub runs_at: Result<Time, Held>,
    /// Under `resend`: until when the request may be sent. A resolver may do so also after `attempts_max`.
    pub resend_until: Option<Time>,
}

impl From<Held> for Repeat {
    fn from(held: Held) -> Self {
        Self { runs_at: Err(held), resend_until: None }
    }
}

/// The settings of somebody who would send a record's request again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    record: &'a RecordRef,
    /// The strictest method that applies.
    pub declared: Option<Declared>,
    /// Whether it accepts the record's `on_lapse = retake`.
    may_retake: bool,
    service: Option<&'a str>,
    /// The operation that it calls the request by, if that is not the record's. Both policies apply.
    operation: Option<KeyedHash>,
    has_other_names: bool,
    /// Set if it runs a durable function.
    runner: Option<Runner>,
    supports: Supports,
    /// R60: whether it would run a check in place of a repeat that isn't allowed.
    has_check: bool,
    /// R77: whether it is a step with items.
    has_items: bool,
}

impl<'a> Sender<'a> {
    /// The sender of a claim. `policy` is that of the addressed record.
    pub(crate) fn of_claim(state: &impl State, request: &'a Request<'_>, policy: &Effective) -> Result<Self, Refusal> {
        let Request { claim, options, kind, .. } = request;
        let mut sender = Self {
            record: &claim.record,
            declared: Declared::of(state, request, claim.record.operation, policy)?,
            may_retake: !options.never_retake,
            service: options.service.as_deref(),
            operation: None,
            runner: kind.runner(),
            supports: kind.call().map_or_default(|call| call.supports),
            has_check: steps::settles_after_ms(state, request).is_some(),
            has_items: matches!(kind, Kind::Each(_)),
            has_other_names: names::may_run_elsewhere(state, &options.identities, &claim.record),
        };
        let own = options.identities.first(&claim.record).operation;
        if own != claim.record.operation && Feature::StrictRepeats.is_on(state.globals()) && !planted!(OldPolicyRepeats)
        {
            let policy = effective_of(state, &claim.record.tenant, Some(own));
            let declared = Declared::of(state, request, own, &policy)?;
            sender.may_retake &= match declared {
                Some(declared) => declared.on_failure != OnFailure::Hold,
                None => claim.on_lapse.unwrap_or(policy.policy.on_lapse) == LapseRule::Retake,
            };
            sender.declared = sender.declared.map(|recorded| recorded.stricter(declared));
            sender.operation = Some(own);
        }
        Ok(sender)
    }

    /// A sender with the settings of the record's last attempt, such as a resolver.
    fn like(record: &'a RecordRef, grant: &Grant, terms: &Terms) -> Option<Self> {
        let Recovery { on_failure, resend_for_s, from_policy, .. } = terms.recovery?;
        let (lease_ms, has_own_window, has_steps) = (grant.lease_ms, terms.has_own_window, terms.has_steps());
        let declared = Some(Declared { on_failure, resend_for_s, lease_ms, from_policy, has_own_window, has_steps });
        let runner = terms.is_call().then_some(Runner::Worker);
        Some(Self {
            record,
            declared,
            runner,
            supports: Supports { calls: true, context: true, later: true },
            has_check: terms.check.is_some(),
            has_items: terms.items().is_some(),
            may_retake: false,
            service: None,
            operation: None,
            has_other_names: false,
        })
    }

    /// Decides by the strictest of the sender's settings, the record's and today's policies.
    pub(crate) fn decide(&self, state: &impl State, head: &Head, now: Time) -> Repeat {
        let standing = Standing::of(Some(head), now, state.globals());
        let Some((_, grant)) = standing.present() else { return Held::Hold.into() };
        let (mut terms, tenant) = (head.terms.clone(), &self.record.tenant);
        if !terms.is_supported_by(self.supports) {
            return Held::Unsupported.into();
        }
        // R37: a pending cancellation holds the record, unless a step turns out to have acted.
        if terms.is_barred && (terms.is_inferred || !steps::has_finished_one(state, tenant, &terms, now)) {
            return Held::Hold.into();
        }
        // R64 and R80.
        if optional::is_superseded(state, self.record, &terms) || (terms.needs_person && !terms.is_call()) {
            return Held::Hold.into();
        }
        let (since, tag) = match standing {
            Standing::Indeterminate { since, tag, .. } => (since, tag),
            _ => (grant.deadline, ReasonTag::LeaseLapsed),
        };
        if steps::is_held_in_vain(state, self.record, head, now) {
            return Repeat { runs_at: Ok(since), resend_until: None };
        }
        if matches!(standing, Standing::InProgress { .. }) && terms.recovery.is_none() && self.may_retake {
            // Its attempts allow any repeat, so only the sender's own method can forbid one.
            let declared = self.declared.filter(|_| Feature::StrictRepeats.is_on(state.globals()));
            let Some(declared) = declared else { return Repeat { runs_at: Ok(since), resend_until: None } };
            let recovery = declared.first_attempt(grant.granted.at);
            terms.edit(|terms| (terms.recovery, terms.has_own_window) = (Some(recovery), true));
        }

        // R17. A repeat is safe only if both attempts keep the same promise, such as sending the downstream key.
        let method = self.declared.map_or(OnFailure::Hold, |declared| declared.on_failure);
        let has_steps = self.declared.is_some_and(|declared| declared.has_steps);
        let recorded = terms.recovery.map_or(OnFailure::Hold, |recovery| recovery.on_failure);
        let drops_function = terms.is_call() && self.runner.is_none();
        if ((method, has_steps, self.has_items) != (recorded, terms.has_steps(), terms.items().is_some())
            || drops_function)
            && !planted!(MethodLoosened)
        {
            return Held::MethodChanged.into();
        }
        let has_check = self.has_check && calls::is_step_of_call(state, self.record, &terms, now);
        let may_repeat =
            |_: &_| method != OnFailure::Hold || has_check || steps::awaits_first_run(state, self.record, head, now);
        let Some((declared, recovery)) = self.declared.zip(terms.recovery).filter(may_repeat) else {
            return Held::Hold.into();
        };
        if services::differ(self.service, terms.service.as_deref()) {
            return Held::OtherService.into();
        }
        // R29. The provider and the receipts table know a request only by its downstream key.
        if (method != OnFailure::Retry || has_steps)
            && other_names::may_have_run_elsewhere(state, self.record, head, self.has_other_names, now)
            && !other_names::has_run_here(state, self.record, head, now)
        {
            return Held::OtherName.into();
        }
        let ready =
            terms.steps.as_ref().map_or(Ok(since), |steps| ready_at(state, tenant, steps, now)).map_err(Held::Step);
        if let Role::Call(function) = terms.role() {
            let ready =
                ready.and_then(|at| calls::asking_read(state, tenant, &terms).map(Held::Step).map_or(Ok(at), Err));
            let runs_at = calls::unless_held(function, ready, now)
                .and_then(|at| calls::turn(state, tenant, head, function, self.runner, at.max(since), now));
            let is_worker = self.runner == Some(Runner::Worker);
            let runs_at = runs_at.map(|at| if is_worker { postponed(state, self.record, head, at, now) } else { at });
            let runs_at = runs_at.map(|at| at.max(paused_until(state, tenant, &terms, since, now)));
            return Repeat { runs_at, resend_until: None };
        }
        let steps_ready_at = match ready {
            Ok(at) => at,
            Err(held) => return held.into(),
        };
        // R49. A durable function paces its steps and limits their time, so an outage uses up no attempts.
        let is_paced = (calls::is_step_of_call(state, self.record, &terms, now) || terms.item().is_some())
            && !planted!(OutageUsesAttempts);
        let backoff_ms = if is_paced { Some(0) } else { self.backoff_ms(state, &recovery) };
        // R15. The whole attempt must fit into the time for which the provider remembers the key.
        let arrives_until =
            self.arrives_until(state, &terms).filter(|_| !steps::is_unsent(state, self.record, head, now));
        let resend_until = arrives_until.map(|until| Time(until.0.saturating_sub(declared.lease_ms.into())));
        let must_not_overlap = method == OnFailure::Retry && !has_steps && !is_paced;
        let running = must_not_overlap.then(|| may_run_until(state, head, tag, recovery.ending, now));
        let safe_at = running.flatten().map_or(since.max(steps_ready_at), |at| at.plus_ms(self.effect_ms(state)));
        let runs_at = match backoff_ms.map(|ms| safe_at.max(grant.granted.at.plus_ms(ms))) {
            None => Err(Held::AttemptsMax),
            Some(at) if !has_check && resend_until.is_some_and(|until| at.max(now) >= until) => Err(Held::ResendWindow),
            Some(at) => Ok(at),
        };
        Repeat { runs_at, resend_until }
    }

    /// Under `resend`: the last time at which a request may leave and still arrive while the provider knows its key.
    fn arrives_until(&self, state: &impl State, terms: &Terms) -> Option<Time> {
        let recovery = terms.recovery.filter(|recovery| recovery.on_failure == OnFailure::Resend)?;
        let mut window_s = recovery.resend_for_s.min(self.declared?.resend_for_s);
        if !terms.has_own_window && Feature::StrictRepeats.is_on(state.globals()) && !planted!(OldWindowOffered) {
            window_s = self.policies(state).filter_map(|policy| policy.resend_for_s).fold(window_s, u32::min);
        }
        // R27. The provider forgets by its own clock.
        let margin_ms = self.effect_ms(state).saturating_add(Clocks::of(state).uncounted_ms(recovery.first_at));
        Some(Time(recovery.first_at.plus_s(window_s).0.saturating_sub(margin_ms)))
    }

    /// R20: the delay between the start of the last attempt and the next. None once the limit is reached.
    fn backoff_ms(&self, state: &impl State, recovery: &Recovery) -> Option<u64> {
        let failures = if planted!(AttemptsNotCounted) { 0 } else { recovery.failures() };
        // Steps have their own limits. Their request has none, because no verdict could let it go on.
        let is_limited = !self.declared.is_some_and(|declared| declared.has_steps);
        if is_limited
            && self.policies(state).any(|policy| failures >= policy.attempts_max.unwrap_or(ATTEMPTS_MAX_DEFAULT))
        {
            return None;
        }
        // An attempt without effect has already waited for its turn.
        let doublings =
            failures.checked_sub(FAILURES_WITHOUT_BACKOFF + 1).filter(|_| recovery.ending != Ending::Released);
        let delay = |doublings| BACKOFF_MS.saturating_mul(2_u64.saturating_pow(doublings)).min(BACKOFF_MS_MAX);
        Some(doublings.map_or(0, delay))
    }

    fn operations(&self) -> impl Iterator<Item = KeyedHash> + use<> {
        [self.record.operation].into_iter().chain(self.operation)
    }

    fn policies(&self, state: &impl State) -> impl Iterator<Item = RecoveryPolicy> {
        self.operations().map(|operation| effective_recovery(state, &self.record.tenant, Some(operation)))
    }

    fn effect_ms(&self, state: &impl State) -> u64 {
        let of = |operation| effective_of(state, &self.record.tenant, Some(operation)).policy.effect_ms_max;
        self.operations().map(of).max().map_or(0, u64::from)
    }
}

/// R56, R57 and R61: when a worker may take a call that would otherwise be due `at`.
pub(crate) fn postponed(state: &impl State, record: &RecordRef, call: &Head, at: Time, now: Time) -> Time {
    let (tenant, lapse_delay) = (&record.tenant, || attempts::lapse_delay(state, record, call, now));
    let delay = match Standing::of(Some(call), now, state.globals()) {
        Standing::Indeterminate { since, .. } => waits::first_end(state, tenant, &call.terms, now)
            .or_else(|| (!links::awaited(state, tenant, &call.terms, now).is_empty()).then_some(WHILE_OPEN))
            .map(|until| (since, until))
            .or_else(lapse_delay)
            .or_else(|| Some((since, waits::pause_end(&call.terms)?))),
        _ => lapse_delay(),
    };
    delay.map_or(at, |(from, until)| at.max(within_windows(state, tenant, &call.terms, from, until, now)))
}

/// R81: the time before which nobody runs a call whose attempt ended `since`.
fn paused_until(state: &impl State, tenant: &Tenant, call: &Terms, since: Time, now: Time) -> Time {
    let until = waits::pause_end(call).filter(|_| waits::are_pauses_binding(state));
    until.map_or(Time(0), |until| within_windows(state, tenant, call, since, until, now))
}

/// The end of a call's delay, cut to [`halfway`] for each of its open steps.
fn within_windows(state: &impl State, tenant: &Tenant, call: &Terms, from: Time, until: Time, now: Time) -> Time {
    let open = steps::open_ones(state, tenant, call, now);
    open.iter().filter_map(|(step, head)| halfway(state, step, head, from)).fold(until, Time::min)
}

/// The latest end of a delay that begins `from`, because a step whose resend window closes meanwhile would need a person.
pub(crate) fn halfway(state: &impl State, step: &RecordRef, head: &Head, from: Time) -> Option<Time> {
    let grant = head.grant()?;
    let left_ms = Sender::like(step, grant, &head.terms)?.arrives_until(state, &head.terms)?.since_ms(from);
    Some(from.plus_ms(left_ms.checked_sub(grant.lease_ms.into())? / 2))
}

/// Why further attempts at a request are unlikely to end it. They still run, because the cause may go away.
pub(crate) fn stuck(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> Option<Held> {
    let is_open = |step: &&Name| {
        Standing::of(read::head(state, &step.within(tenant), now).as_deref(), now, state.globals()).is_open()
    };
    let is_required = |step: &&Name| {
        request.started().iter().any(|one| one.name == **step && !one.is_optional) && request.link(**step).is_none()
    };
    let of_path = match request.role() {
        Role::Call(function) => calls::stuck(state, request, function),
        _ => request_outcome::stuck(request),
    };
    of_path.or_else(|| request.path.waived.iter().filter(is_required).find(is_open).map(|step| Held::Step(*step)))
}

/// From when a claim like the last one may take a record over. None unless it is indeterminate.
pub(crate) fn next_attempt(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    now: Time,
) -> Option<Result<Time, Held>> {
    let Standing::Indeterminate { grant, .. } = Standing::of(Some(head), now, state.globals()) else { return None };
    Some(
        Sender::like(record, grant, &head.terms)
            .map_or(Err(Held::Hold), |sender| sender.decide(state, head, now).runs_at),
    )
}

/// The time from which `effect_ms_max` counts for a handler that may still be running. None: it has ended.
fn may_run_until(state: &impl State, head: &Head, tag: ReasonTag, ending: Ending, now: Time) -> Option<Time> {
    if tag != ReasonTag::Restored && restored_at(state.globals(), of_lost_owners(state, head), head).is_none() {
        return last_sent(state, head, now).filter(|_| ending == Ending::Unknown && !planted!(RetryOverlaps));
    }
    // R21. The lost cluster may have started an attempt of which the backup knows nothing.
    last_sent(state, head, now).filter(|_| !planted!(LostOwnersIgnored))
}

/// R15: refuses a further attempt a lease under which its request could arrive after the provider's window.
pub(crate) fn check_window(
    state: &impl State,
    record: &RecordRef,
    grant: &Grant,
    terms: &Terms,
) -> Result<(), Refusal> {
    let arrives_until = || Sender::like(record, grant, terms)?.arrives_until(state, terms);
    if grant.begun_before && terms.turn() != Turn::Ask && arrives_until().is_some_and(|until| grant.deadline >= until) {
        let detail =
            "the resend window has closed; send nothing more, and complete, release or suspend with this fence";
        return Err(Refusal::new(Code::LeaseLapsed, detail));
    }
    Ok(())
}

/// What will happen to an open record that declared a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// The method.
    pub on_failure: OnFailure,
    /// From when the next claim runs, which may be in the past. None while an owner holds the record, and if it has to
    /// be resolved.
    pub runs_at: Option<Time>,
    /// Under `resend`: the time from which the request must not be sent again.
    pub resend_until: Option<Time>,
}

/// The outlook for a resolver, and for a claim with the same settings as the last one.
pub fn outlook(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Outlook> {
    let (recovery, outlook) = outlook_for_same_method(state, record, head, now)?;
    // Changing the policy stops the retries that inherited their method, so it stops a resolver's resends too.
    let inherited = || effective_recovery(state, &record.tenant, Some(record.operation)).on_failure;
    let is_withdrawn = recovery.from_policy && inherited() != Some(recovery.on_failure);
    let is_stuck = stuck(state, &record.tenant, &head.terms, now).is_some();
    Some(if is_withdrawn || is_stuck { Outlook { runs_at: None, resend_until: None, ..outlook } } else { outlook })
}

fn outlook_for_same_method(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    now: Time,
) -> Option<(Recovery, Outlook)> {
    let (grant, terms) = (head.grant()?, &head.terms);
    let (recovery, repeat) = (terms.recovery?, Sender::like(record, grant, terms)?.decide(state, head, now));
    let has_failed = matches!(Standing::of(Some(head), now, state.globals()), Standing::Indeterminate { .. });
    let runs_at = repeat.runs_at.ok().filter(|_| has_failed);
    let resend_until = repeat.resend_until.filter(|_| recovery.first_at > Time(0));
    Some((recovery, Outlook { on_failure: recovery.on_failure, runs_at, resend_until }))
}

/// The next time after `now` at which a record reads differently, or answers a claim differently, without a command.
pub fn next_change(state: &impl State, record: &RecordRef, head: Option<&Head>, now: Time) -> Option<Time> {
    let outlook = head.and_then(|head| outlook_for_same_method(state, record, head, now));
    let times = outlook.into_iter().flat_map(|(_, outlook)| [outlook.runs_at, outlook.resend_until]).flatten();
    times.filter(|time| *time > now).chain(Standing::of(head, now, state.globals()).next_change(now)).min()
}

/// R33: from when no required step is running or waiting for its next attempt.
///
/// # Errors
/// The first required step that is held.
fn ready_at(state: &impl State, tenant: &Tenant, steps: &Steps, now: Time) -> Result<Time, Name> {
    let mut ready_at = Time(0);
    for step in steps.required(tenant).filter(|_| !planted!(HeldStepIgnored)) {
        let head = read::head(state, &step, now);
        let at = match Standing::of(head.as_deref(), now, state.globals()) {
            Standing::InProgress { grant, lapsed: false, .. } => grant.deadline,
            Standing::Indeterminate { head, .. } => {
                let runs_at = outlook(state, &step, head, now).and_then(|outlook| outlook.runs_at);
                runs_at.ok_or(Name::of(&step))?
            }
            _ => continue,
        };
        ready_at = ready_at.max(at);
    }
    Ok(ready_at)
}
