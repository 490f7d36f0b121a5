//! Chooses a claim's recovery method from its own settings and its policy.

use semel_core::{
    id::{KeyedHash, Time},
    refusal::Refusal,
};

use crate::{
    data::{Effective, Ending, OnFailure, Recovery, Request, Terms},
    rules::{
        admin::policy::{default_lease_ms, effective_recovery, resend_window_s},
        state::State,
    },
};

/// The method that applies to a claim.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Declared {
    pub on_failure: OnFailure,
    /// 0 unless the method is `resend`.
    pub resend_for_s: u32,
    /// The lease to grant, ms.
    pub lease_ms: u32,
    pub from_policy: bool,
    /// Whether the claim set `resend_for_s`, which then doesn't follow the policy.
    pub has_own_window: bool,
    /// Whether the request's effects are steps.
    pub has_steps: bool,
}

impl Declared {
    /// None if neither the claim nor the operation's policy declares a method.
    pub(crate) fn of(
        state: &impl State,
        Request { claim, options, kind, .. }: &Request<'_>,
        operation: KeyedHash,
        policy: &Effective,
    ) -> Result<Option<Self>, Refusal> {
        if options.on_failure.is_some() && claim.on_lapse.is_some() {
            return Err(Refusal::invalid("on_failure replaces on_lapse; remove on_lapse"));
        }
        let defaults = effective_recovery(state, &claim.record.tenant, Some(operation));
        let on_failure = options.on_failure.or(defaults.on_failure.filter(|_| claim.on_lapse.is_none()));
        if options.resend_for_s.is_some() && on_failure != Some(OnFailure::Resend) {
            return Err(Refusal::invalid("resend_for_s needs on_failure=resend; set both, or remove resend_for_s"));
        }
        let (Some(on_failure), Some(formed)) = (on_failure, &state.globals().formed) else { return Ok(None) };
        // A request waits for its step, so that step's lease is short too.
        let may_overlap = matches!(on_failure, OnFailure::Resend | OnFailure::Receipt);
        let is_short = may_overlap || kind.has_steps() || kind.step().is_some();
        let wanted = claim.lease_ms.filter(|ms| *ms > 0).unwrap_or_else(|| default_lease_ms(state, policy, is_short));
        let lease_ms = policy.lease_ms(Some(wanted), &formed.limits);
        let resend_for_s = match on_failure {
            OnFailure::Resend => resend_window_s(options.resend_for_s.or(defaults.resend_for_s), policy, lease_ms)?,
            _ => 0,
        };
        let (from_policy, has_own_window) = (options.on_failure.is_none(), options.resend_for_s.is_some());
        Ok(Some(Self { on_failure, resend_for_s, lease_ms, from_policy, has_own_window, has_steps: kind.has_steps() }))
    }

    /// The recovery state of a first attempt.
    pub(crate) fn first_attempt(self, first_at: Time) -> Recovery {
        let Self { on_failure, resend_for_s, from_policy, .. } = self;
        let ending = Ending::Unknown;
        Recovery { on_failure, first_at, resend_for_s, earlier_failures: 0, sent_until: None, ending, from_policy }
    }

    /// The recovery state of the attempt after one that may have sent something until `last_sent`.
    pub(crate) fn next_attempt(self, before: Recovery, last_sent: Option<Time>) -> Recovery {
        Recovery {
            resend_for_s: before.resend_for_s.min(self.resend_for_s),
            earlier_failures: before.failures(),
            sent_until: before.sent_until.max(last_sent),
            ending: Ending::Unknown,
            from_policy: self.from_policy,
            ..before
        }
    }

    /// What both this and another operation's method allow.
    pub(crate) fn stricter(self, other: Option<Self>) -> Self {
        match other.filter(|other| other.on_failure == self.on_failure) {
            Some(other) => Self { resend_for_s: self.resend_for_s.min(other.resend_for_s), ..self },
            None => Self { on_failure: OnFailure::Hold, resend_for_s: 0, ..self },
        }
    }
}

/// R17: the enclosing attempt's method decides what is repeated, so it must not be one that this claim rules out.
pub(super) fn check_enclosing(Request { options, kind, .. }: &Request<'_>, terms: &Terms) -> Result<(), Refusal> {
    if kind.has_steps() != terms.has_steps() {
        return Err(Refusal::invalid(
            "a request with steps must be claimed in one place only; leave this route out of the proxy or the \
                 other middleware",
        ));
    }
    let outer = terms.recovery.map_or(OnFailure::Hold, |recovery| recovery.on_failure);
    match options.on_failure {
        Some(own) if outer != own && outer != OnFailure::Hold => Err(Refusal::invalid(format!(
            "on_failure is {own} here, but {outer} at the proxy in front; set the same on_failure and resend_for_s in both"
        ))),
        _ => Ok(()),
    }
}
