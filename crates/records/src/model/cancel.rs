//! Cancellation (R36 and R37).

use semel_core::refusal::Code;

use super::{Done, Grant, Model, Record, Said, State, Word, claim::OVER_QUOTA, names::names, record::Unsettled};
use crate::{
    codec::flat::FlatOptions,
    data::{Claim, Identity, NameOwner, ProposedOutcome, ReasonTag, RecordRef},
};

fn owner_of(options: &FlatOptions, name: &RecordRef) -> NameOwner {
    let listed = options.identities.all.iter().find(|one| one.name.within(&name.tenant) == *name);
    listed.map_or(NameOwner::Named, |one| one.owner)
}

fn stored_owner(options: &FlatOptions, name: &RecordRef) -> NameOwner {
    if owner_of(options, name) == NameOwner::Hashed { NameOwner::Hashed } else { NameOwner::Named }
}

impl Model {
    pub(super) fn cancel(&mut self, claim: &Claim, options: &FlatOptions, actual: &Said) -> Said {
        let own = &claim.record;
        let mut all: Vec<_> = names(claim, options).iter().map(|one| one.name.within(&own.tenant)).collect();
        let is_id = |name: &RecordRef| owner_of(options, name) == NameOwner::Readable;
        let under = |name| if is_id(name) { self.records_under_id(name) } else { self.records_under(name) };
        let found: Vec<_> = all.iter().flat_map(under).collect();
        let tells_hashes =
            options.identities.all.iter().any(|one| matches!(one.owner, NameOwner::Hashed | NameOwner::Rehashed));
        let is_blocked = |name: &RecordRef| !(tells_hashes && is_id(name) && name != own);
        if self.level >= 7 && all.iter().flat_map(|name| self.linked_for_others(name)).any(|of| !all.contains(&of)) {
            return Said::Done;
        }
        let mut staged = Vec::new();
        for of in &found {
            match self.read(of) {
                Some((Word::Owned { .. }, record)) if !record.grant.ever_begun() => staged.push(of.clone()),
                Some((Word::Owned { .. } | Word::Unsettled(_), Record { grant, .. }))
                    if grant.call().is_some_and(|call| !call.has_waited) && !self.has_acted(grant) =>
                {
                    staged.push(of.clone())
                }
                Some((_, record)) if record.grant.is_cancelled => {}
                _ => {
                    found.iter().for_each(|of| self.bar(of));
                    return Said::Done;
                }
            }
        }
        let is_covered = !found.is_empty()
            && staged.is_empty()
            && all.iter().all(|name| !is_blocked(name) || !self.records_under(name).is_empty());
        let cleared = |name| self.records.get(name).filter(|old| !old.is_over(self.now)).map_or(0, |old| old.cleared);
        let is_lost = found.is_empty() && all.iter().all(|name| self.may_be_lost(claim, options, cleared(name)));
        if is_covered || all.iter().any(|name| self.is_crowded(name)) {
            return Said::Done;
        }
        let longest_ms = |asked| all.iter().map(|name| self.windows_ms(name, None, asked).1).max().unwrap_or(0);
        if longest_ms(None) == 0 {
            return Said::Refused(Code::InvalidArgument);
        }
        let evidence_ms = longest_ms(None).max(longest_ms(claim.evidence_s.filter(|_| self.level >= 8)));
        if self.read(own).is_none() && self.is_over_quota(own, false, *actual == OVER_QUOTA) {
            return OVER_QUOTA;
        }
        let freed =
            all.iter().filter_map(|name| self.returned(name)).find(|record| record.grant.steps.is_none() && !is_lost);
        all.retain(is_blocked);
        for of in staged.into_iter().filter(|of| of != own) {
            if self.read(&of).is_some() {
                self.free(&of, self.records[&of].clone(), None, false);
            }
            all.push(of);
        }
        let until = self.store_cancelled(claim, options, evidence_ms, is_lost);
        if let Some((freed, record)) = freed.zip(self.records.get_mut(own)) {
            record.grant.earlier = freed.grant.earlier.into_iter().chain([freed.grant.fence]).collect();
        }
        let mut listed = FlatOptions::default();
        listed.identities.all =
            all.iter().map(|name| Identity { owner: stored_owner(options, name), ..Identity::current(name) }).collect();
        self.reserve(claim, &listed, &claim.fingerprints.keyed, until);
        Said::Done
    }

    /// The records that a name has or points to.
    pub(super) fn records_under(&self, name: &RecordRef) -> Vec<RecordRef> {
        self.linked(name).chain(self.read(name).map(|_| name.clone())).collect()
    }

    /// Makes a record that a restore has left indeterminate pending.
    fn bar(&mut self, of: &RecordRef) {
        let Some((Word::Unsettled(unsettled), record)) = self.read(of) else { return };
        let grant = &record.grant;
        let is_uncertain = self.may_hide_writes(of) || (grant.steps.is_some() && self.follows_loss(grant));
        if is_uncertain && !self.has_finished_step(grant) && grant.step_of.is_none() && !grant.is_barred {
            let mut record = Record { state: State::Unsettled(unsettled), ..record.clone() };
            record.grant.is_barred = true;
            record.note(self.now, "resolved", None);
            self.put(of, record);
        }
    }

    pub(super) fn finish_cancellation(&mut self, of: &RecordRef, mut record: Record) -> Said {
        self.drop_call(&mut record.grant);
        record.grant.steps.iter_mut().for_each(|steps| steps.path = Default::default());
        record.end_attempt(self.now);
        let (fence, since, state) = (self.position, self.now, self.tombstone(record.grant.evidence_ms));
        let grant = Grant {
            fence,
            since,
            attempt: 0,
            begun_at: None,
            is_cancelled: true,
            is_inferred: false,
            has_returned: false,
            method: None,
            earlier: Vec::new(),
            has_other_names: false,
            ..record.grant
        };
        self.put(of, Record { grant, state, cleared: self.position, ..record })
    }

    fn tombstone(&self, evidence_ms: u64) -> State {
        let until = self.now + self.evidence_lag_ms() + evidence_ms;
        let (meta, body, digest) = Default::default();
        State::Done(Done {
            is_by_other: false,
            is_refusal: None,
            given_at: None,
            corrected_at: None,
            at: self.now,
            outcome: ProposedOutcome { meta, body, digest, body_bytes: 0 },
            fence: self.position,
            is_stored: false,
            has_lapsed: false,
            replay_until: until,
            evidence_until: until,
            stopped_ms: 0,
            forgotten: Some(self.now),
        })
    }

    fn store_cancelled(&mut self, claim: &Claim, options: &FlatOptions, evidence_ms: u64, is_lost: bool) -> u64 {
        let (now, position, first) = (self.now, self.position, self.first_grant(claim, options, None));
        let lease_ms = self.lease_ms(&self.policy(&claim.record), None);
        let deadline = if is_lost { self.gap_end().unwrap_or(now) + u64::from(lease_ms) } else { now };
        let grant = Grant {
            attempt: 0,
            lease_ms,
            deadline,
            begun_at: None,
            replay_asked: None,
            evidence_asked: None,
            replay_ms: evidence_ms,
            evidence_ms,
            service: None,
            owner: stored_owner(options, &claim.record),
            has_other_names: is_lost,
            steps: None,
            step_of: None,
            is_barred: true,
            is_cancelled: !is_lost,
            ..first
        };
        let (verdicts, events) = self.records.remove(&claim.record).map_or_else(Default::default, |mut old| {
            self.drop_call(&mut old.grant);
            old.end_attempt(now);
            (old.verdicts, old.events)
        });
        let (cleared, state) = if is_lost {
            (0, State::Unsettled(Unsettled::new(now, ReasonTag::Restored)))
        } else {
            (position, self.tombstone(evidence_ms))
        };
        let mut record = Record { version: position, cleared, grant, state, verdicts, events };
        record.note(now, "resolved", None);
        self.unreserve(&claim.record);
        self.records.insert(claim.record.clone(), record);
        deadline + evidence_ms
    }
}
