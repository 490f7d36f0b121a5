//! Policies: leases, windows, methods and quotas.

use semel_core::{
    id::{KeyedHash, Tenant},
    refusal::Code,
};

use super::{
    Model, Said, State,
    record::{Method, Record},
};
use crate::{
    codec::flat::FlatOptions,
    data::{Claim, Ending, OnFailure, Overrides, Policy, PolicySet, RecordRef, RecoveryPatch, RecoveryPolicy},
};

const RESEND_FOR_S_MAX: u32 = 90 * 24 * 3600;
const SHORT_LEASE_MS: u32 = 5_000;

/// What a tenant or one of its operations sets.
#[derive(Clone, Debug, Default)]
pub(super) struct Level {
    overrides: Overrides,
    recovery: RecoveryPolicy,
    /// When the evidence window or its limit was raised, what the window was before, and whether the window grew.
    raises: Vec<(u64, u64, bool)>,
}

/// A method that a claim declares, with the lease that it gets.
pub(super) type Declared = (Method, u32);

impl Model {
    pub(super) fn set_policy(&mut self, set: &PolicySet, patch: &RecoveryPatch, actual: &Said) -> Said {
        let place = (set.tenant.clone(), set.operation);
        let (old, before) = (self.policies.get(&place).cloned(), self.policy_of(&set.tenant, set.operation));
        if old.is_none() && set.operation.is_some() && *actual == Said::Refused(Code::QuotaExceeded) {
            return actual.clone();
        }
        let level = self.policies.entry(place.clone()).or_default();
        level.overrides = set.patch.on(&level.overrides);

        let own = &mut level.recovery;
        (own.on_failure, own.resend_for_s) =
            (patch.on_failure.on(own.on_failure), patch.resend_for_s.on(own.resend_for_s));
        own.attempts_max = patch.attempts_max.on(own.attempts_max);
        let (policy, recovery) =
            (self.policy_of(&set.tenant, set.operation), self.recovery_of(&set.tenant, set.operation));
        let lease_ms = self.default_lease_ms(&policy, true);
        let is_valid = policy.evidence_s >= policy.replay_s
            && policy.lease_ms_max >= policy.lease_ms_default
            && recovery.on_failure != Some(OnFailure::Receipt)
            && recovery.attempts_max != Some(0)
            && (recovery.on_failure != Some(OnFailure::Resend) || fits(recovery.resend_for_s, &policy, lease_ms));
        if !is_valid {
            self.policies.remove(&place);
            self.policies.extend(old.map(|old| (place, old)));
            return Said::Refused(Code::InvalidArgument);
        }
        let has_grown = evidence_ms(&policy) > evidence_ms(&before);
        if has_grown || policy.evidence_s_max > before.evidence_s_max {
            let was_ms = if has_grown { evidence_ms(&before) } else { u64::from(before.evidence_s_max) * 1_000 };
            self.policies.entry(place).or_default().raises.push((self.now, was_ms, has_grown));
        }
        Said::Done
    }

    fn level(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Option<&Level> {
        self.policies.get(&(tenant.clone(), operation))
    }

    pub(super) fn policy_of(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> Policy {
        let levels = [self.level(tenant, None), self.level(tenant, operation)].into_iter().flatten();
        levels.fold(self.default_policy.clone(), |policy, level| policy.under(&level.overrides))
    }

    pub(super) fn policy(&self, of: &RecordRef) -> Policy {
        self.policy_of(&of.tenant, Some(of.operation))
    }

    pub(super) fn recovery_of(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> RecoveryPolicy {
        let base = self.level(tenant, None).map(|level| level.recovery).unwrap_or_default();
        let Some(Level { recovery: own, overrides, .. }) = operation.and_then(|_| self.level(tenant, operation)) else {
            return base;
        };
        RecoveryPolicy {
            on_failure: if overrides.on_lapse.is_some() { own.on_failure } else { own.on_failure.or(base.on_failure) },
            resend_for_s: own.resend_for_s.or(base.resend_for_s),
            attempts_max: own.attempts_max.or(base.attempts_max),
            key_time: None,
        }
    }

    /// A lease as granted, ms.
    pub(super) fn lease_ms(&self, policy: &Policy, wanted: Option<u32>) -> u32 {
        let wanted = wanted.filter(|ms| *ms > 0).unwrap_or(policy.lease_ms_default);
        wanted.min(policy.lease_ms_max).max(self.limits.lease_ms_min)
    }

    fn default_lease_ms(&self, policy: &Policy, is_brief: bool) -> u32 {
        let is_short = is_brief && policy.lease_ms_default == self.default_policy.lease_ms_default;
        if is_short { policy.lease_ms_default.min(SHORT_LEASE_MS) } else { policy.lease_ms_default }
    }

    /// The method that a claim gets under an operation's policy, as of a first attempt now.
    pub(super) fn declared(
        &self,
        claim: &Claim,
        options: &FlatOptions,
        operation: KeyedHash,
    ) -> Result<Option<Declared>, Said> {
        let (tenant, invalid) = (&claim.record.tenant, Err(Said::Refused(Code::InvalidArgument)));
        let (policy, recovery) = (self.policy_of(tenant, Some(operation)), self.recovery_of(tenant, Some(operation)));
        let on_failure = match (options.on_failure, claim.on_lapse) {
            (Some(_), Some(_)) => return invalid,
            (None, None) => recovery.on_failure,
            (own, _) => own,
        };
        let is_resend = on_failure == Some(OnFailure::Resend);
        if options.resend_for_s.is_some() && !is_resend {
            return invalid;
        }
        let Some(on_failure) = on_failure else { return Ok(None) };
        let is_brief = is_resend || on_failure == OnFailure::Receipt || options.has_steps || options.step_of.is_some();
        let wanted = claim.lease_ms.filter(|ms| *ms > 0).unwrap_or(self.default_lease_ms(&policy, is_brief));
        let (lease_ms, window_s) =
            (self.lease_ms(&policy, Some(wanted)), options.resend_for_s.or(recovery.resend_for_s));
        if is_resend && !fits(window_s, &policy, lease_ms) {
            return invalid;
        }
        let method = Method {
            on_failure,
            from_policy: options.on_failure.is_none(),
            window_ms: u64::from(window_s.unwrap_or(0)) * 1_000,
            has_own_window: options.resend_for_s.is_some() && self.level >= 6,
            first_at: self.now,
            failures: 0,
            others_sent_until: None,
            ending: Ending::Unknown,
        };
        Ok(Some((method, lease_ms)))
    }

    /// The replay and the evidence window as fixed now, ms.
    pub(super) fn windows_ms(&self, of: &RecordRef, replay_s: Option<u32>, evidence_s: Option<u32>) -> (u64, u64) {
        let policy = self.policy(of);
        let replay_s = replay_s.unwrap_or(policy.replay_s).min(policy.replay_s_max);
        let evidence_s = evidence_s.unwrap_or(policy.evidence_s).min(policy.evidence_s_max).max(replay_s);
        (u64::from(replay_s) * 1_000, u64::from(evidence_s) * 1_000)
    }

    /// Whether the request is older than the evidence window that was in force when it was first sent. The core
    /// remembers several raises of the window as one, so it may refuse more.
    pub(super) fn is_too_old(&self, claim: &Claim, is_refused: bool) -> bool {
        let (Some(sent), of) = (claim.first_sent_at.map(|at| at.0), &claim.record) else { return false };
        let asked = claim.evidence_s.map(|_| self.windows_ms(of, claim.replay_s, claim.evidence_s).1);
        let window_ms = asked.unwrap_or(u64::MAX).min(evidence_ms(&self.policy(of)));
        let (tenant, own) = (self.level(&of.tenant, None), self.level(&of.tenant, Some(of.operation)));
        let inherits = own.is_none_or(|own| own.overrides.evidence_s.is_none());
        let raises = |levels: [Option<&Level>; 2]| {
            levels.into_iter().flatten().flat_map(|level| level.raises.clone()).collect::<Vec<_>>()
        };
        let certain =
            raises([own, tenant.filter(|_| inherits)]).into_iter().filter(|(at, _, grew)| *grew && sent < *at);
        let possible = Some(raises([own, tenant])).filter(|all| is_refused && all.iter().any(|(at, ..)| sent < *at));
        let window_ms =
            certain.chain(possible.into_iter().flatten()).fold(window_ms, |least, (_, ms, _)| least.min(ms));
        let ahead_ms = if self.level >= 10 { super::at_least_zero(-self.leads_now().1.most_ms) } else { 0 };
        sent + window_ms + ahead_ms < self.now
    }

    /// Whether a quota refuses a new record. `is_refused` decides if the sweep may be behind, or bytes are limited.
    pub(super) fn is_over_quota(&self, of: &RecordRef, is_step: bool, is_refused: bool) -> bool {
        let tenant = self.policy_of(&of.tenant, None);
        let own = self.level(&of.tenant, Some(of.operation)).map(|level| level.overrides.clone()).unwrap_or_default();
        let levels = [
            (None, tenant.records_max, tenant.indeterminate_max),
            (Some(of.operation), own.records_max, own.indeterminate_max),
        ];
        let is_lenient = is_refused && !self.counts_exactly();
        let is_full = levels.into_iter().any(|(operation, records_max, indeterminate_max)| {
            let (mut records, mut indeterminate) = (0, 0);
            for record in self.records_in(&of.tenant, operation) {
                records += u64::from(is_lenient || !record.is_over(self.now));
                let is_stored = matches!(record.state, State::Unsettled(_)) && !record.grant.is_waiting;
                indeterminate += u64::from(is_stored || ((is_lenient || self.is_always_swept) && self.is_held(record)));
            }
            records_max.is_some_and(|max| records >= max)
                || indeterminate_max.is_some_and(|max| indeterminate >= max && !(is_step && self.level >= 7))
        });
        is_full || (is_refused && self.policy(of).bytes_max.is_some())
    }

    /// Whether the core's counters are up to date. After a restore, a record that its waiting report has completed is
    /// counted as in progress until its lease ends.
    pub fn counts_exactly(&self) -> bool {
        let is_early = |record: &Record| matches!(&record.state, State::Done(done) if done.at > self.now);
        self.is_always_swept && !self.has_ended_items && !self.records.values().any(is_early)
    }

    /// The records, those in progress and the indeterminate ones, once everything that is due is swept.
    pub fn counters(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> [u64; 3] {
        let mut counts = [0; 3];
        for record in self.records_in(tenant, operation).filter(|record| !record.is_over(self.now)) {
            counts[0] += 1;
            match record.state {
                State::Owned(_) if !self.is_held(record) => counts[1] += 1,
                State::Owned(_) | State::Unsettled(_) => counts[2] += u64::from(!record.grant.is_waiting),
                State::Done(_) | State::Gone { .. } => {}
            }
        }
        counts
    }

    fn records_in(&self, tenant: &Tenant, operation: Option<KeyedHash>) -> impl Iterator<Item = &Record> {
        let is_in = move |of: &RecordRef| of.tenant == *tenant && operation.is_none_or(|one| one == of.operation);
        let all = self.records.iter().filter(move |(of, _)| is_in(of)).map(|(_, record)| record);
        all.filter(|record| !matches!(record.state, State::Gone { .. }))
    }

    /// Whether a record is indeterminate because its lease has lapsed.
    fn is_held(&self, Record { state, grant, .. }: &Record) -> bool {
        matches!(state, State::Owned(_)) && grant.hold && grant.begun_at.is_some() && self.now >= grant.deadline
    }
}

fn evidence_ms(policy: &Policy) -> u64 {
    u64::from(policy.evidence_s.min(policy.evidence_s_max)) * 1_000
}

/// Whether a resend window is given, and an attempt fits into it.
fn fits(window_s: Option<u32>, policy: &Policy, lease_ms: u32) -> bool {
    let attempt_ms = u64::from(policy.effect_ms_max) + u64::from(lease_ms);
    window_s.is_some_and(|seconds| seconds <= RESEND_FOR_S_MAX && u64::from(seconds) * 1_000 > attempt_ms)
}
