//! The `on_failure` setting: in a claim, in a policy, and which of them applies.

use bincode::{
    Decode, Encode,
    de::{BorrowDecode, BorrowDecoder, Decoder},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};

use super::{RESEND_FOR_S_MAX, SHORT_LEASE_MS, Terms};
use crate::{
    id::{KeyedHash, Tenant, Time, hex},
    records::{
        cancel::Cancellation,
        claim::Request,
        codec::{CodecError, tagged_words},
        command::{PolicySet, Sealed},
        extension::{Extension, Slot},
        former::{Identities, NameOwner},
        keys::StoreKey,
        late_report::LostReport,
        policy::{Effective, Patch, PolicyLevel},
        record::Grant,
        search::Term,
        state::State,
        steps::StepOf,
    },
    refusal::Refusal,
};

/// What the names of the meta rows that hold a [`RecoveryPolicy`] start with.
pub const POLICY_PREFIX: &str = "recovery/";

tagged_words! {
    /// How a record recovers after an attempt has failed.
    OnFailure {
        /// It stays indeterminate until it is resolved.
        Hold = 1 "hold",
        /// The next claim runs at once, while the provider remembers the downstream key.
        Resend = 2 "resend",
        /// The next claim runs once the failed attempt has ended.
        Retry = 3 "retry",
        /// The next claim runs at once, and reads the receipt first.
        Receipt = 4 "receipt",
    }
}

/// What a claim adds from feature level 5 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClaimOptions {
    /// The method. None: the policy's, unless the claim sets `on_lapse`.
    pub on_failure: Option<OnFailure>,
    /// How long the provider remembers a key, s. None: the policy's.
    pub resend_for_s: Option<u32>,
    /// The service that the record belongs to.
    pub service: Option<String>,
    /// The request to keep, encrypted like an outcome's body with [`KEPT_REQUEST_FENCE`](super::KEPT_REQUEST_FENCE).
    pub request: Option<Sealed>,
    /// Only `on_failure` lets a begun attempt be repeated, never `on_lapse`.
    pub never_retake: bool,
    /// The request's other names.
    pub identities: Identities,
    /// When the request was created. Only a quarantine reads it.
    pub created_at: Option<Time>,
    /// With a report, the claim asks for no grant: it only says which request the outcome belongs to. Needs level 6.
    pub report: Option<Box<LostReport>>,
    /// The request's effects are steps. Its method is then `retry`. Needs level 6.
    pub has_steps: bool,
    /// The request that this record is a step of. Needs level 6.
    pub step_of: Option<StepOf>,
    /// What is to find the record. Needs level 6.
    pub search: Vec<Term>,
    /// With a cancellation, the claim asks for no grant: it only names the key. Needs level 6.
    pub cancellation: Option<Box<Cancellation>>,
}

impl ClaimOptions {
    pub(in crate::records) fn needs_proof_level(&self) -> bool {
        self.report.is_some()
            || self.has_steps
            || self.step_of.is_some()
            || !self.search.is_empty()
            || self.cancellation.is_some()
            || self.identities.all.iter().any(|one| one.is_renamed || one.owner != NameOwner::Named)
    }

    /// R17: the enclosing attempt's method decides what is repeated, so it must not be one that this claim rules out.
    pub(in crate::records) fn check_enclosing(&self, grant: &Grant) -> Result<(), Refusal> {
        let terms = Terms::of(grant);
        if self.has_steps != terms.steps.is_some() {
            return Err(Refusal::invalid(
                "a request with steps must be claimed in one place only; leave this route out of the proxy or the \
                 other middleware",
            ));
        }
        let outer = terms.recovery.map_or(OnFailure::Hold, |recovery| recovery.on_failure);
        match self.on_failure {
            Some(own) if outer != own && outer != OnFailure::Hold => Err(Refusal::invalid(format!(
                "on_failure is {own} here, but {outer} at the proxy in front; set the same on_failure and resend_for_s in both"
            ))),
            _ => Ok(()),
        }
    }

    /// The `labels` of a claim with these options. Without any, the claim needs no feature level.
    pub fn attach(self, labels: Option<Sealed>) -> Option<Sealed> {
        if self == Self::default() { labels } else { Some(Extension::Claim(self).attach(labels)) }
    }
}

/// The recovery settings of a tenant or of one operation. None: inherited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryPolicy {
    /// The method of claims that name none.
    pub on_failure: Option<OnFailure>,
    /// How long the provider remembers a key, s.
    pub resend_for_s: Option<u32>,
    /// Failed attempts after which a record is held.
    pub attempts_max: Option<u32>,
    /// Whether the time in a UUIDv7 or ULID key counts as [`ClaimOptions::created_at`].
    pub key_time: Option<bool>,
}

impl RecoveryPolicy {
    /// The settings that apply to a tenant or an operation, with inheritance.
    pub fn effective(state: &impl State, tenant: &Tenant, operation: Option<KeyedHash>) -> Self {
        let sets_on_lapse = || state.policy(tenant, operation).is_some_and(|level| level.overrides.on_lapse.is_some());
        state.recovery_policy(tenant, operation).inherit(state, tenant, operation, sets_on_lapse)
    }

    /// An operation's own `on_lapse` is more specific than its tenant's `on_failure`.
    fn inherit(
        self,
        state: &impl State,
        tenant: &Tenant,
        operation: Option<KeyedHash>,
        sets_on_lapse: impl FnOnce() -> bool,
    ) -> Self {
        let base = operation.map(|_| state.recovery_policy(tenant, None)).unwrap_or_default();
        Self {
            on_failure: self.on_failure.or(base.on_failure.filter(|_| !sets_on_lapse())),
            resend_for_s: self.resend_for_s.or(base.resend_for_s),
            attempts_max: self.attempts_max.or(base.attempts_max),
            key_time: self.key_time.or(base.key_time),
        }
    }

    /// The value to store. A level that overrides nothing has no row.
    pub fn stored(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }

    /// The key of a level's row.
    pub fn key(tenant: &Tenant, operation: Option<KeyedHash>) -> StoreKey {
        let operation = operation.map(|operation| hex(&operation.0)).unwrap_or_default();
        StoreKey::Meta(format!("{POLICY_PREFIX}{tenant}/{operation}"))
    }

    /// The level that a meta row belongs to.
    ///
    /// # Errors
    /// [`CodecError::Key`] unless [`key`](Self::key) made this name.
    pub fn level(name: &str) -> Result<(Tenant, Option<KeyedHash>), CodecError> {
        let parts = name.strip_prefix(POLICY_PREFIX).and_then(|rest| rest.split_once('/'));
        let (tenant, operation) = parts.ok_or(CodecError::Key)?;
        let tenant = Tenant::from_stored(tenant.as_bytes()).ok_or(CodecError::Key)?;
        let operation = u128::from_str_radix(operation, 16).ok().map(|hash| KeyedHash(hash.to_be_bytes()));
        let is_canonical = matches!(Self::key(&tenant, operation), StoreKey::Meta(made) if made == name);
        is_canonical.then_some((tenant, operation)).ok_or(CodecError::Key)
    }
}

/// A change of a [`RecoveryPolicy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryPatch {
    /// See [`RecoveryPolicy::on_failure`].
    pub on_failure: Patch<OnFailure>,
    /// See [`RecoveryPolicy::resend_for_s`].
    pub resend_for_s: Patch<u32>,
    /// See [`RecoveryPolicy::attempts_max`].
    pub attempts_max: Patch<u32>,
    /// See [`RecoveryPolicy::key_time`].
    pub key_time: Patch<bool>,
}

impl RecoveryPatch {
    /// The `actor` of a policy change with this patch. If it is empty, the command needs no feature level.
    pub fn attach(self, actor: Sealed) -> Sealed {
        if self == Self::default() { actor } else { Extension::Policy(self).attach(Some(actor)) }
    }
}

/// Validates and stores the recovery part of a policy change. `after` and `level` are the rest of the changed policy.
pub(in crate::records) fn set_policy(
    state: &mut impl State,
    set: &PolicySet,
    slot: &Slot,
    after: &Effective,
    level: &PolicyLevel,
) -> Result<(), Refusal> {
    let before = state.recovery_policy(&set.tenant, set.operation);
    let own = match slot.extension() {
        Some(Extension::Policy(patch)) => RecoveryPolicy {
            on_failure: patch.on_failure.on(before.on_failure),
            resend_for_s: patch.resend_for_s.on(before.resend_for_s),
            attempts_max: patch.attempts_max.on(before.attempts_max),
            key_time: patch.key_time.on(before.key_time),
        },
        _ => before,
    };
    if own.on_failure == Some(OnFailure::Receipt) {
        let detail = "a policy cannot set on_failure=receipt, because only the code that writes a receipt can promise \
                      one; use your SDK's receipt helper";
        return Err(Refusal::invalid(detail));
    }
    if own.attempts_max == Some(0) {
        return Err(Refusal::invalid("attempts_max must be at least 1"));
    }
    let inherited = own.inherit(state, &set.tenant, set.operation, || level.overrides.on_lapse.is_some());
    if inherited.on_failure == Some(OnFailure::Resend) {
        resend_window_s(inherited.resend_for_s, after, default_lease_ms(state, after, true))?;
    }
    if own != before {
        state.put_recovery_policy(&set.tenant, set.operation, own);
    }
    Ok(())
}

/// The method that applies to a claim.
#[derive(Clone, Copy, Debug)]
pub(in crate::records) struct Declared {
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
    pub(in crate::records) fn of(
        state: &impl State,
        Request { claim, options }: Request<'_>,
        operation: KeyedHash,
        policy: &Effective,
    ) -> Result<Option<Self>, Refusal> {
        if options.on_failure.is_some() && claim.on_lapse.is_some() {
            return Err(Refusal::invalid("on_failure replaces on_lapse; remove on_lapse"));
        }
        let defaults = RecoveryPolicy::effective(state, &claim.record.tenant, Some(operation));
        let on_failure = options.on_failure.or(defaults.on_failure.filter(|_| claim.on_lapse.is_none()));
        if options.resend_for_s.is_some() && on_failure != Some(OnFailure::Resend) {
            return Err(Refusal::invalid("resend_for_s needs on_failure=resend; set both, or remove resend_for_s"));
        }
        let (Some(on_failure), Some(formed)) = (on_failure, &state.globals().formed) else { return Ok(None) };
        // A request waits for its step, so that step's lease is short too.
        let may_overlap = matches!(on_failure, OnFailure::Resend | OnFailure::Receipt);
        let is_short = may_overlap || options.has_steps || options.step_of.is_some();
        let wanted = claim.lease_ms.filter(|ms| *ms > 0).unwrap_or_else(|| default_lease_ms(state, policy, is_short));
        let lease_ms = policy.lease_ms(Some(wanted), &formed.limits);
        let resend_for_s = match on_failure {
            OnFailure::Resend => resend_window_s(options.resend_for_s.or(defaults.resend_for_s), policy, lease_ms)?,
            _ => 0,
        };
        let (from_policy, has_own_window) = (options.on_failure.is_none(), options.resend_for_s.is_some());
        Ok(Some(Self { on_failure, resend_for_s, lease_ms, from_policy, has_own_window, has_steps: options.has_steps }))
    }

    /// What both this and another operation's method allow.
    pub(super) fn stricter(self, other: Option<Self>) -> Self {
        match other.filter(|other| other.on_failure == self.on_failure) {
            Some(other) => Self { resend_for_s: self.resend_for_s.min(other.resend_for_s), ..self },
            None => Self { on_failure: OnFailure::Hold, resend_for_s: 0, ..self },
        }
    }
}

/// A short lease is safe where attempts may overlap. A policy that changes the default lease wins.
fn default_lease_ms(state: &impl State, policy: &Effective, is_short: bool) -> u32 {
    let lease_ms = policy.policy.lease_ms_default;
    let is_unchanged = state.globals().formed.as_ref().is_some_and(|formed| formed.policy.lease_ms_default == lease_ms);
    if is_short && is_unchanged { lease_ms.min(SHORT_LEASE_MS) } else { lease_ms }
}

/// Rejects a resend window that is missing, or too short for any attempt to fit into it.
fn resend_window_s(resend_for_s: Option<u32>, policy: &Effective, lease_ms: u32) -> Result<u32, Refusal> {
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
