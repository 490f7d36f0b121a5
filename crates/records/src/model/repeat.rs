//! When a request may be sent again, and how long what was sent may still take effect.

use semel_core::{id::KeyedHash, services};

use super::{
    Grant, Model, Quarantine, Record, Said, Word, at_least_zero, names::names, policy::Declared, record::Method,
};
use crate::{
    codec::flat::{EachClaim, FlatOptions},
    data::{Claim, Ending, LapseRule, OnFailure, ReasonTag, RecordRef, Runner, Turn},
};

const ATTEMPTS_MAX_DEFAULT: u32 = 50;

/// Who would send a request again.
struct Sender {
    runner: Option<Runner>,
    has_other_names: bool,
    has_check: bool,
}

impl Model {
    /// The method of a claim on a record whose attempt has failed, and from when it may run. None: it is held.
    pub(super) fn takeover(
        &self,
        claim: &Claim,
        options: &FlatOptions,
        word: &Word,
        record: &Record,
    ) -> Result<(Option<Declared>, Option<u64>), Said> {
        let (of, grant, names) = (&claim.record, &record.grant, names(claim, options));
        let (mut declared, mut operations) = (self.declared(claim, options, of.operation)?, vec![of.operation]);
        let mut may_retake = matches!(word, Word::Owned { .. }) && !options.never_retake;
        let called = names[0].name.within(&of.tenant);
        if self.level >= 6 && called.operation != of.operation {
            // R26: the policy of the claim's own name must allow the repeat too.
            let own = self.declared(claim, options, called.operation)?.map(|(method, _)| method);
            let retakes = claim.on_lapse.unwrap_or(self.policy(&called).on_lapse) == LapseRule::Retake;
            may_retake &= own.map_or(retakes, |own| own.on_failure != OnFailure::Hold);
            if let Some((method, _)) = &mut declared {
                let Some(own) = own.filter(|own| own.on_failure == method.on_failure) else { return Ok((None, None)) };
                method.window_ms = method.window_ms.min(own.window_ms);
            }
            operations.push(called.operation);
        }
        if (grant.is_barred && (grant.is_inferred || !self.has_finished_step(grant)))
            || grant.needs_more_than(options)
            || self.is_superseded(of, grant)
            || grant.asks_for_person
        {
            return Ok((None, None));
        }
        if self.was_never_lost(of, grant) || may_retake && (declared.is_none() || self.level < 6) {
            return Ok((declared, Some(0)));
        }
        let Some((new, lease_ms)) = declared else { return Ok((None, None)) };
        let adopted = may_retake.then_some(Method { first_at: grant.since, has_own_window: true, ..new });
        let Some(old) = grant.method.or(adopted) else { return Ok((None, None)) };

        let is_used = |operation| operation != of.operation && self.counters(&of.tenant, Some(operation))[0] > 0;
        let has_other_names = names.iter().any(|name| {
            let is_upgraded =
                self.quarantine.is_some() && name.reserve && is_used(name.name.within(&of.tenant).operation);
            name.is_renamed || name.window_s.is_some() || is_upgraded
        });
        if new.on_failure != old.on_failure
            || options.has_steps != grant.steps.is_some()
            || (options.each == Some(EachClaim::Step)) != grant.has_items()
            || services::differ(options.service.as_deref(), grant.service.as_deref())
        {
            return Ok((None, None));
        }
        let method = Method { window_ms: old.window_ms.min(new.window_ms), ..old };
        let has_check = self.declared_lag_ms(of, options).is_some();
        let sender = Sender { runner: options.runner, has_other_names, has_check };
        Ok((declared, self.runs_at(of, word, (method, lease_ms), &operations, sender)))
    }

    /// From when a claim like the last one may take an indeterminate record over. None: it is held.
    pub(super) fn next_attempt_at(&self, of: &RecordRef, word: &Word) -> Option<u64> {
        let grant = &self.records[of].grant;
        let inherited = self.recovery_of(&of.tenant, Some(of.operation)).on_failure;
        let method = grant.method.filter(|method| !method.from_policy || inherited == Some(method.on_failure))?;
        if self.is_superseded(of, grant) || grant.asks_for_person {
            return None;
        }
        if self.was_never_lost(of, grant) && !grant.is_barred {
            return Some(0);
        }
        let sender = Sender { runner: Some(Runner::Worker), has_other_names: false, has_check: grant.lag_ms.is_some() };
        self.runs_at(of, word, (method, grant.lease_ms), &[of.operation], sender)
    }

    /// From when the record's method allows an attempt with this lease, under the policies of these operations.
    fn runs_at(
        &self,
        of: &RecordRef,
        word: &Word,
        (method, lease_ms): Declared,
        operations: &[KeyedHash],
        Sender { runner, has_other_names, has_check }: Sender,
    ) -> Option<u64> {
        let record @ Record { grant, .. } = &self.records[of];
        let failures = method.failures + u32::from(method.ending != Ending::Released);
        let limit =
            |operation| self.recovery_of(&of.tenant, Some(operation)).attempts_max.unwrap_or(ATTEMPTS_MAX_DEFAULT);
        let is_job = method.on_failure == OnFailure::Retry && grant.steps.is_none();
        let has_finished_step = self.has_finished_step(grant);
        let is_of_call = self.is_of_call(of, grant) || grant.is_item();
        let asks = has_check && is_of_call;
        if (method.on_failure == OnFailure::Hold && !asks && !(self.never_ran(record) && self.is_needed(of, grant)))
            || (grant.is_barred && (grant.is_inferred || !has_finished_step))
            || (!is_job && !self.has_run_here(record) && self.may_have_run_elsewhere(of, has_other_names))
            || (grant.steps.is_none()
                && !is_of_call
                && operations.iter().any(|operation| failures >= limit(*operation)))
        {
            return None;
        }

        let (mut at, is_restored) = match word {
            Word::Unsettled(unsettled) => (unsettled.since, unsettled.tag == ReasonTag::Restored),
            _ => (grant.deadline, false),
        };
        let may_be_running = method.ending == Ending::Unknown || is_restored || self.lost_owners(record).0.is_some();
        if is_job && !is_of_call && may_be_running {
            at = self.last_sent(record).map_or(at, |sent| sent + self.effect_ms(of, operations));
        }
        at = at.max(self.steps_ready_at(grant)?);
        if let Some(call) = grant.call() {
            return self.call_runs_at(of, call, runner, at);
        }
        if failures > 3 && !is_of_call && method.ending != Ending::Released {
            at = at.max(grant.since + (250 << (failures - 4).min(8)).min(60_000));
        }
        let closes = self.window_closes(of, operations, method).filter(|_| !asks && !self.is_unsent(of, record));
        closes.is_none_or(|closes| at.max(self.now) + u64::from(lease_ms) < closes).then_some(at)
    }

    pub(super) fn has_finished_step(&self, grant: &Grant) -> bool {
        self.steps_of(grant).any(|(step, _, word)| {
            (matches!(word, Word::Completed | Word::Expired { .. }) || self.finished_items(step) > 0)
                && (self.level < 7 || !self.records[step].grant.is_cancelled)
        })
    }

    /// Whether a resolver may send the request again now.
    pub(super) fn may_resend(&self, of: &RecordRef, grant: &Grant) -> bool {
        let Some(method) = grant.method else { return false };
        let inherited = self.recovery_of(&of.tenant, Some(of.operation)).on_failure;
        let closes = self.window_closes(of, &[of.operation], method);
        closes.is_some_and(|closes| self.now + u64::from(grant.lease_ms) < closes)
            && (!method.from_policy || inherited == Some(OnFailure::Resend))
            && !self.may_have_run_elsewhere(of, false)
            && !self.was_never_lost(of, grant)
            && !self.is_superseded(of, grant)
            && !grant.asks_for_person
            && !self.is_unsent(of, &self.records[of])
            && (!grant.is_barred || self.has_finished_step(grant))
    }

    /// Under `resend`: the time from which a request might arrive after the provider has forgotten its key.
    pub(super) fn window_closes(&self, of: &RecordRef, operations: &[KeyedHash], method: Method) -> Option<u64> {
        if method.on_failure != OnFailure::Resend {
            return None;
        }
        let follows_policy = self.level >= 6 && !method.has_own_window;
        let set = operations.iter().filter_map(|one| self.recovery_of(&of.tenant, Some(*one)).resend_for_s);
        let window_ms = set.filter(|_| follows_policy).fold(method.window_ms, |ms, s| ms.min(u64::from(s) * 1_000));
        // R27: the fastest clock now, or what all clocks have shown, against the slowest since the first attempt.
        let agreed =
            self.readings.iter().filter(|(since, _)| *since > method.first_at).map(|(_, leads)| leads.least_ms);
        let latest_ms = agreed.chain([self.leads_now().1.most_ms]).max().unwrap_or(0);
        let uncounted_ms = at_least_zero(latest_ms - self.leads_since(method.first_at).least_ms);
        Some((method.first_at + window_ms).saturating_sub(uncounted_ms + self.effect_ms(of, operations)))
    }

    pub(super) fn effect_ms(&self, of: &RecordRef, operations: &[KeyedHash]) -> u64 {
        operations.iter().map(|one| self.policy_of(&of.tenant, Some(*one)).effect_ms_max.into()).max().unwrap_or(0)
    }

    /// R29: whether a lost attempt may have had another downstream key.
    pub(super) fn may_have_run_elsewhere(&self, of: &RecordRef, has_other_names: bool) -> bool {
        let Some((Word::Unsettled(_), Record { grant, cleared, .. })) = self.read(of) else { return false };
        let is_uncertain = self.may_hide_writes(of) || (self.level >= 7 && *cleared < self.loss.floor);
        let is_renamed = self.renamed.get(&(of.tenant.clone(), of.operation)).is_some_and(|until| self.now < *until);
        let is_held =
            |request| self.may_have_run_elsewhere(request, false) && !self.has_run_here(&self.records[request]);
        (self.level >= 6 && is_uncertain && (has_other_names || grant.has_other_names || is_renamed))
            || (self.level >= 7 && self.is_needed(of, grant) && grant.step_of.iter().any(is_held))
    }

    pub(super) fn holds_an_open_step(&self, of: &RecordRef, request: &Record) -> bool {
        self.level >= 7
            && self.may_have_run_elsewhere(of, false)
            && !self.has_run_here(request)
            && self.steps_of(&request.grant).any(|(_, _, word)| super::steps::is_open(&word))
    }

    fn has_run_here(&self, request: &Record) -> bool {
        if self.level < 7 || request.cleared >= self.loss.floor {
            return self.has_finished_step(&request.grant);
        }
        let is_reported = |step: &Record| !step.grant.is_cancelled && step.cleared <= step.grant.fence;
        self.steps_of(&request.grant).any(|(step, _, word)| {
            matches!(word, Word::Completed | Word::Expired { .. }) && is_reported(&self.records[step])
        })
    }

    pub(super) fn may_hide_writes(&self, of: &RecordRef) -> bool {
        let Some((Word::Unsettled(unsettled), Record { grant, .. })) = self.read(of) else { return false };
        grant.attempt == 0 || unsettled.tag == ReasonTag::Restored || self.restored_at(grant).is_some()
    }

    /// From level 4: the time of the restore, if the grant is from its backup. The lost cluster may have run it again.
    fn restored_at(&self, grant: &Grant) -> Option<u64> {
        self.quarantine
            .filter(|quarantine| self.level >= 4 && grant.fence < quarantine.first)
            .map(|quarantine| quarantine.since)
    }

    /// The times from which a record waits for lost owners: the restore, and the end of the gap.
    fn lost_owners(&self, record: &Record) -> (Option<u64>, Option<u64>) {
        match self.loss.ended.filter(|ended| self.quarantine.is_none() && record.cleared < ended.first) {
            Some(Quarantine { first, since, gap_end, .. }) => {
                ((record.grant.fence < first).then_some(since), gap_end.or(Some(since)))
            }
            None => (self.restored_at(&record.grant), self.gap_end()),
        }
    }

    /// The last time at which the record's owner may have sent something. None if it has said that nothing is in flight.
    pub(super) fn last_sent(&self, record: &Record) -> Option<u64> {
        let (grant, (restored_at, gap_end)) = (&record.grant, self.lost_owners(record));
        let last = match record.word(self.now, self.quarantine)? {
            _ if grant.turn == Turn::Ask && restored_at.is_none() => return None,
            Word::Unsettled(unsettled) => match unsettled.tag {
                ReasonTag::Owner if restored_at.is_none() => return None,
                ReasonTag::Owner | ReasonTag::InFlight => unsettled.since,
                ReasonTag::LeaseLapsed => grant.deadline,
                ReasonTag::Restored if grant.attempt == 0 && self.level >= 5 => grant.deadline,
                ReasonTag::Restored if grant.attempt == 0 => unsettled.since,
                ReasonTag::Restored => {
                    grant.deadline.max(self.quarantine.map_or(unsettled.since, |quarantine| quarantine.since))
                }
            },
            _ => grant.deadline,
        };
        // From level 5, a lost owner may have renewed its lease until the gap's end.
        let renewed = gap_end.filter(|_| restored_at.is_some() || grant.attempt == 0);
        let last = last.max(renewed.map_or(0, |at| at + u64::from(grant.lease_ms))).max(restored_at.unwrap_or(0));
        Some(self.at_the_latest(grant, last))
    }

    /// R27: a time within a lease, plus what cluster time may have gained on the real time since that lease began.
    pub(super) fn at_the_latest(&self, grant: &Grant, time: u64) -> u64 {
        let (began, (changed, now)) = (time.saturating_sub(grant.lease_ms.into()), self.leads_now());
        let gained_ms =
            at_least_zero(self.leads_since(began).most_ms - now.least_ms).min(changed.saturating_sub(began));
        let restarted = self.stops.last().map_or(0, |(_, end)| *end);
        time + (gained_ms + super::stopped_ms(&self.stops, began)).min(changed.max(restarted).saturating_sub(began))
    }
}
