//! Cancellation (R36 and R37).

use super::{Done, Grant, Model, Record, Said, State, Word, at_least_zero, claim::OVER_QUOTA, names::names};
use crate::{
    records::{
        command::{Claim, ProposedOutcome, RecordRef},
        former::Identity,
        recovery::ClaimOptions,
    },
    refusal::Code,
};

impl Model {
    pub(super) fn cancel(&mut self, claim: &Claim, options: &ClaimOptions, actual: &Said) -> Said {
        let own = &claim.record;
        let mut all: Vec<_> = names(claim, options).iter().map(|one| one.name.within(&own.tenant)).collect();
        let found: Vec<_> = all.iter().flat_map(|name| self.records_under(name)).collect();
        let mut staged = Vec::new();
        for of in &found {
            match self.read(of) {
                Some((Word::Owned { .. }, record)) if !record.grant.ever_begun() => staged.push(of.clone()),
                Some((_, record)) if record.grant.is_cancelled => {}
                _ => return Said::Done,
            }
        }
        let is_covered = staged.is_empty() && all.iter().all(|name| !self.records_under(name).is_empty());
        let cleared = |name| self.records.get(name).filter(|old| !old.is_over(self.now)).map_or(0, |old| old.cleared);
        if is_covered || (found.is_empty() && all.iter().all(|name| self.may_be_lost(claim, options, cleared(name)))) {
            return Said::Done;
        }
        let evidence_ms = all.iter().map(|name| self.windows_ms(name, None, None).1).max().unwrap_or(0);
        if evidence_ms == 0 {
            return Said::Refused(Code::InvalidArgument);
        }
        if self.read(own).is_none() && self.is_over_quota(own, *actual == OVER_QUOTA) {
            return OVER_QUOTA;
        }
        for of in staged.into_iter().filter(|of| of != own) {
            if self.read(&of).is_some() {
                self.free(&of, self.records[&of].clone(), None);
            }
            all.push(of);
        }
        self.store_cancelled(claim, options, evidence_ms);
        let mut listed = ClaimOptions::default();
        listed.identities.all = all.iter().map(Identity::current).collect();
        self.reserve(claim, &listed, &claim.fingerprints.keyed, self.now + evidence_ms);
        Said::Done
    }

    /// The records that a name has or points to.
    fn records_under(&self, name: &RecordRef) -> Vec<RecordRef> {
        self.linked(name).chain(self.read(name).map(|_| name.clone())).collect()
    }

    fn store_cancelled(&mut self, claim: &Claim, options: &ClaimOptions, evidence_ms: u64) {
        let (now, position) = (self.now, self.position);
        let until = now + at_least_zero(self.leads_now().1.least_ms) + evidence_ms;
        let grant = Grant { attempt: 0, deadline: now, is_cancelled: true, ..self.first_grant(claim, options, None) };
        let (meta, body, digest) = Default::default();
        let done = Done {
            at: now,
            outcome: ProposedOutcome { meta, body, digest, body_bytes: 0 },
            fence: position,
            is_stored: false,
            has_lapsed: false,
            replay_until: until,
            evidence_until: until,
            forgotten: Some(now),
        };
        let (verdicts, events) = self.records.remove(&claim.record).map_or_else(Default::default, |mut old| {
            old.end_attempt(now);
            (old.verdicts, old.events)
        });
        let mut record =
            Record { version: position, cleared: position, grant, state: State::Done(done), verdicts, events };
        record.note(now, "resolved", None);
        self.unreserve(&claim.record);
        self.records.insert(claim.record.clone(), record);
    }
}
