//! The settings under which a request may be sent again, and the resend window and backoff that follow from them.

use semel_core::{
    id::{KeyedHash, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::{method::Declared, names};
use crate::{
    data::{
        ATTEMPTS_MAX_DEFAULT, Effective, Ending, FAILURES_WITHOUT_BACKOFF, Feature, Grant, Head, Kind, LapseRule,
        OnFailure, RecordRef, Recovery, RecoveryPolicy, Request, Runner, Supports, Terms, Turn,
    },
    rules::{
        admin::{
            clocks::Clocks,
            policy::{effective_of, effective_recovery},
        },
        call::hooks,
        state::State,
    },
};

// Replicas must agree on these numbers.

/// The first delay between the starts of two attempts, ms. It doubles with each failure.
const BACKOFF_MS: u64 = 250;

/// The longest such delay, ms.
const BACKOFF_MS_MAX: u64 = 60_000;

/// The settings of somebody who would send a record's request again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    pub record: &'a RecordRef,
    /// The strictest method that applies.
    pub declared: Option<Declared>,
    /// Whether it accepts the record's `on_lapse = retake`.
    pub may_retake: bool,
    pub service: Option<&'a str>,
    /// The operation that it calls the request by, if that is not the record's. Both policies apply.
    operation: Option<KeyedHash>,
    pub has_other_names: bool,
    /// Set if it runs a durable function.
    pub runner: Option<Runner>,
    pub supports: Supports,
    /// R60: whether it would run a check in place of a repeat that isn't allowed.
    pub has_check: bool,
    /// R77: whether it is a step with items.
    pub has_items: bool,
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
            has_check: hooks::settles_after_ms(state, request).is_some(),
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
    pub(super) fn like(record: &'a RecordRef, grant: &Grant, terms: &Terms) -> Option<Self> {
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

    /// Under `resend`: the last time at which a request may leave and still arrive while the provider knows its key.
    pub(super) fn arrives_until(&self, state: &impl State, terms: &Terms) -> Option<Time> {
        let recovery = terms.recovery.filter(|recovery| recovery.on_failure == OnFailure::Resend)?;
        let mut window_s = recovery.resend_for_s.min(self.declared?.resend_for_s);
        // Below level 6, a policy doesn't shorten the window of an open record.
        if !terms.has_own_window && Feature::StrictRepeats.is_on(state.globals()) && !planted!(OldWindowOffered) {
            window_s = self.policies(state).filter_map(|policy| policy.resend_for_s).fold(window_s, u32::min);
        }
        // R27. The provider forgets by its own clock.
        let margin_ms = self.effect_ms(state).saturating_add(Clocks::of(state).uncounted_ms(recovery.first_at));
        Some(Time(recovery.first_at.plus_s(window_s).0.saturating_sub(margin_ms)))
    }

    /// R20: the delay between the start of the last attempt and the next. None once the limit is reached.
    pub(super) fn backoff_ms(&self, state: &impl State, recovery: &Recovery) -> Option<u64> {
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

    pub(super) fn effect_ms(&self, state: &impl State) -> u64 {
        let of = |operation| effective_of(state, &self.record.tenant, Some(operation)).policy.effect_ms_max;
        self.operations().map(of).max().map_or(0, u64::from)
    }
}

/// The latest end of a delay that begins `from`, because a step whose resend window closes meanwhile would need a person.
pub(crate) fn halfway(state: &impl State, step: &RecordRef, head: &Head, from: Time) -> Option<Time> {
    let grant = head.grant()?;
    let left_ms = Sender::like(step, grant, &head.terms)?.arrives_until(state, &head.terms)?.since_ms(from);
    Some(from.plus_ms(left_ms.checked_sub(grant.lease_ms.into())? / 2))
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
