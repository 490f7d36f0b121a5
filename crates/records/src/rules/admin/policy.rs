//! Policies: which one applies to a record, and how one is changed.

use semel_core::{
    id::{KeyedHash, Position, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::{audit, tenant::open_tenant};
use crate::{
    data::{
        Answer, AuditKind, Effective, Limits, OnFailure, Policy, PolicyLevel, PolicySet, RecordRef, RecoveryPatch,
        RecoveryPolicy, TenantState,
    },
    rules::{answers::forbidden, state::State},
};

// Replicas must agree on these numbers.

/// The longest resend window, s. A longer one is most likely in the wrong unit.
pub const RESEND_FOR_S_MAX: u32 = 90 * 24 * 3600;

/// The default lease where attempts may overlap, ms.
const SHORT_LEASE_MS: u32 = 5_000;

/// The policies that hold for a record.
pub fn effective(state: &impl State, record: &RecordRef) -> Effective {
    effective_of(state, &record.tenant, Some(record.operation))
}

/// The policies that hold for a tenant or for one of its operations.
pub fn effective_of(state: &impl State, tenant: &Tenant, operation: Option<KeyedHash>) -> Effective {
    let level = state.policy(tenant, None);
    let own = operation.and_then(|operation| state.policy(tenant, Some(operation)));
    match &state.globals().formed {
        Some(formed) => Effective::of(&formed.policy, level.as_deref(), own.as_deref()),
        None => Effective::of(&Policy::default(), level.as_deref(), own.as_deref()),
    }
}

/// The lease that a policy grants, ms.
pub(crate) fn lease_ms(state: &impl State, policy: &Effective, wanted: Option<u32>) -> u32 {
    match &state.globals().formed {
        Some(formed) => policy.lease_ms(wanted, &formed.limits),
        None => policy.lease_ms(wanted, &Limits::default()),
    }
}

/// The recovery settings that apply to a tenant or an operation, with inheritance.
pub fn effective_recovery(state: &impl State, tenant: &Tenant, operation: Option<KeyedHash>) -> RecoveryPolicy {
    let sets_on_lapse = || state.policy(tenant, operation).is_some_and(|level| level.overrides.on_lapse.is_some());
    inherit(state.recovery_policy(tenant, operation), state, tenant, operation, sets_on_lapse)
}

/// An operation's own `on_lapse` is more specific than its tenant's `on_failure`.
fn inherit(
    own: RecoveryPolicy,
    state: &impl State,
    tenant: &Tenant,
    operation: Option<KeyedHash>,
    sets_on_lapse: impl FnOnce() -> bool,
) -> RecoveryPolicy {
    let base = operation.map(|_| state.recovery_policy(tenant, None)).unwrap_or_default();
    RecoveryPolicy {
        on_failure: own.on_failure.or(base.on_failure.filter(|_| !sets_on_lapse())),
        resend_for_s: own.resend_for_s.or(base.resend_for_s),
        attempts_max: own.attempts_max.or(base.attempts_max),
        key_time: own.key_time.or(base.key_time),
    }
}

/// A short lease is safe where attempts may overlap. A policy that changes the default lease wins.
pub(crate) fn default_lease_ms(state: &impl State, policy: &Effective, is_short: bool) -> u32 {
    let lease_ms = policy.policy.lease_ms_default;
    let is_unchanged = state.globals().formed.as_ref().is_some_and(|formed| formed.policy.lease_ms_default == lease_ms);
    if is_short && is_unchanged { lease_ms.min(SHORT_LEASE_MS) } else { lease_ms }
}

/// Rejects a resend window that is missing, or too short for any attempt to fit into it.
pub(crate) fn resend_window_s(resend_for_s: Option<u32>, policy: &Effective, lease_ms: u32) -> Result<u32, Refusal> {
    let margin_ms = u64::from(policy.policy.effect_ms_max) + u64::from(lease_ms);
    match resend_for_s {
        Some(seconds) if seconds > RESEND_FOR_S_MAX => Err(Refusal::invalid(format!(
            "resend_for_s is {seconds}, but at most {RESEND_FOR_S_MAX} (90 days) is allowed; give it in seconds"
        ))),
        Some(seconds) if u64::from(seconds) * 1000 > margin_ms => Ok(seconds),
        Some(seconds) => Err(Refusal::invalid(format!(
            "resend_for_s is {seconds}, but one attempt may take {margin_ms} ms (the lease plus effect_ms_max); \
             lower those, or use on_failure=hold if the provider forgets keys that soon"
        ))),
        None => Err(Refusal::invalid(
            "on_failure=resend needs resend_for_s, the time for which the provider remembers an idempotency key; \
             if that is 24 hours, set resend_for_s=82800 to leave a margin",
        )),
    }
}

/// Changes the policy of a tenant or of one of its operations.
pub(crate) fn set(
    state: &mut impl State,
    set: &PolicySet,
    recovery: &RecoveryPatch,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let tenant = open_tenant(state, &set.tenant)?;
    let known = state.policy(&set.tenant, set.operation);
    let before = effective_of(state, &set.tenant, set.operation);
    let Some(formed) = state.globals().formed.clone() else { return Err(forbidden()) };
    if set.operation.is_some() && known.is_none() && tenant.policies >= formed.limits.policies_per_tenant_max {
        let detail = "the tenant has reached its limit of operation policies (policies_per_tenant_max)";
        return Err(Refusal::new(Code::QuotaExceeded, detail));
    }
    let mut level = known.as_deref().cloned().unwrap_or_default();
    level.overrides = set.patch.on(&level.overrides);
    let after = match set.operation {
        None => Effective::of(&formed.policy, Some(&level), None),
        Some(_) => Effective::of(&formed.policy, state.policy(&set.tenant, None).as_deref(), Some(&level)),
    };
    if after.policy.evidence_s < after.policy.replay_s {
        let detail = "evidence_s would be shorter than replay_s; raise evidence_s or lower replay_s in the same call";
        return Err(Refusal::invalid(detail));
    }
    if after.policy.lease_ms_max < after.policy.lease_ms_default {
        let detail = "lease_ms_default would be longer than lease_ms_max; change both in the same call";
        return Err(Refusal::invalid(detail));
    }
    set_recovery(state, set, recovery, &after, &level)?;
    level.remember(&before, &after, set.operation.is_some(), now);
    if set.operation.is_some() && known.is_none() {
        state.put_tenant(&set.tenant, TenantState { policies: tenant.policies + 1, ..(*tenant).clone() });
    }
    state.put_policy(&set.tenant, set.operation, Some(level));
    let note = audit::Note {
        kind: AuditKind::PolicySet,
        record: set.operation,
        actor: Some(&set.actor),
        detail: Some(&set.detail),
    };
    audit::append(state, Some(&set.tenant), at, now, note);
    Ok(Answer::Policy(Box::new(after)))
}

/// Validates and stores the recovery part of a policy change. `after` and `level` are the rest of the changed policy.
fn set_recovery(
    state: &mut impl State,
    set: &PolicySet,
    patch: &RecoveryPatch,
    after: &Effective,
    level: &PolicyLevel,
) -> Result<(), Refusal> {
    let before = state.recovery_policy(&set.tenant, set.operation);
    let own = RecoveryPolicy {
        on_failure: patch.on_failure.on(before.on_failure),
        resend_for_s: patch.resend_for_s.on(before.resend_for_s),
        attempts_max: patch.attempts_max.on(before.attempts_max),
        key_time: patch.key_time.on(before.key_time),
    };
    if own.on_failure == Some(OnFailure::Receipt) {
        let detail = "a policy cannot set on_failure=receipt, because only the code that writes a receipt can promise \
                      one; use your SDK's receipt helper";
        return Err(Refusal::invalid(detail));
    }
    if own.attempts_max == Some(0) {
        return Err(Refusal::invalid("attempts_max must be at least 1"));
    }
    let inherited = inherit(own, state, &set.tenant, set.operation, || level.overrides.on_lapse.is_some());
    if inherited.on_failure == Some(OnFailure::Resend) {
        resend_window_s(inherited.resend_for_s, after, default_lease_ms(state, after, true))?;
    }
    if own != before {
        state.put_recovery_policy(&set.tenant, set.operation, own);
    }
    Ok(())
}
