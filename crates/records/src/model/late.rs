//! Outcomes that come after a verdict, a cancellation or another attempt's effect (R40 and R41).

use semel_core::id::Fence;

use super::{Grant, Model, Record, Said, State, Word, record::Unsettled, steps::is_open};
use crate::data::{Claim, Ending, Name, OnFailure, ProposedOutcome, ReasonTag, RecordRef, STEPS_MAX, StepOf};

impl Model {
    /// Whether an attempt after the one with this fence may have done more than its outcome says.
    pub(super) fn is_outdated(&self, of: &RecordRef, grant: &Grant, fence: u64) -> bool {
        let may_precede_lost_one = self.level >= 8 && self.is_refusal && fence < self.loss.floor;
        if grant.call().is_some() || (grant.steps.is_some() && may_precede_lost_one) {
            return true;
        }
        let later = grant.earlier.iter().chain([&grant.fence]).filter(|other| **other > fence).min();
        let Some(later) = later.filter(|_| self.level >= 7) else { return false };
        let Some(steps) = &grant.steps else {
            let has_sent = grant.attempt > 0
                && (*later != grant.fence || grant.method.is_none_or(|method| method.ending != Ending::Released));
            let is_resend = grant.method.is_some_and(|method| method.on_failure == OnFailure::Resend);
            return has_sent
                && (self.is_refusal
                    || (is_resend && (grant.step_of.is_some() || grant.is_item()) && !self.is_optional(of, grant)));
        };
        steps.started.iter().any(|(step, is_optional)| {
            let counts = self.is_refusal || (!is_optional && fence >= self.loss.floor);
            self.read(step).is_some_and(|(_, step)| {
                let is_settled = matches!(&step.state, State::Done(done) if done.is_by_other);
                (counts && step.grant.attempt > 0 && step.grant.fence > *later)
                    || (self.is_refusal && !is_optional && is_settled)
            })
        })
    }

    /// A freed record as it was before, if a late success may bring it back.
    pub(super) fn returned(&self, of: &RecordRef) -> Option<Record> {
        let mut record = self.records.get(of).filter(|record| !record.is_over(self.now))?.clone();
        let State::Gone { may_return: true, .. } = record.state else { return None };
        (record.grant.has_returned, record.grant.point, record.grant.is_waiting) = (true, None, false);
        record.grant.asks_for_person = false;
        Some(Record { state: State::Unsettled(Unsettled::new(self.now, ReasonTag::Owner)), ..record })
    }

    /// The success of an attempt that a verdict has freed.
    pub(super) fn overrule(&mut self, of: &RecordRef, fence: u64, outcome: &ProposedOutcome) -> Option<Said> {
        let record = self.returned(of).filter(|Record { grant, .. }| {
            !self.is_refusal
                && grant.steps.is_none()
                && (grant.fence == fence || grant.earlier.contains(&fence))
                && !self.reads_old_value(of, grant, fence)
        })?;
        let request = record.grant.step_of.as_ref().map(Name::of);
        let said = self.complete(of, record, fence, outcome);
        if let (Said::Changed { .. }, Some(request)) = (&said, request) {
            self.return_step(of, fence, &StepOf { request, fence: Fence(fence), is_optional: false }, None);
        }
        Some(said)
    }

    /// Lists a step that a late success has completed, and brings its request back if need be.
    pub(super) fn return_step(&mut self, step: &RecordRef, fence: u64, of: &StepOf, lost: Option<&Claim>) {
        let named = of.request.within(&step.tenant);
        let mut cancellation = self.cancellation(&named);
        let pending = cancellation.take_if(|one| {
            lost.is_some() && !self.records[one].grant.is_cancelled && !self.records[one].grant.is_inferred
        });
        pending.iter().filter(|one| **one != named).for_each(|one| self.redirect(one, &named));
        match (&cancellation, lost) {
            (Some(cancellation), _) => {
                self.reopen(cancellation);
                let grant = &mut self.records.get_mut(cancellation).expect("it was found").grant;
                grant.steps.get_or_insert_default();
                grant.is_inferred = true;
            }
            _ if pending.is_none() && self.read(&named).is_some() => {}
            (None, Some(claim)) => self.infer(claim, self.records[step].grant.service.clone()),
            (None, None) => {
                if let Some(record) = self.returned(&named).filter(|record| record.grant.steps.is_some()) {
                    self.put(&named, record);
                }
            }
        }
        let request = cancellation.unwrap_or(named);
        let Some((_, Record { grant, .. })) = self.read(&request).filter(|(word, _)| is_open(word)) else { return };
        let is_same = grant.is_inferred
            || grant.earlier.iter().chain([&grant.fence]).any(|attempt| *attempt < fence)
            || grant.prints.iter().any(|print| self.records[step].grant.prints.contains(print));
        if is_same
            && grant
                .steps
                .iter()
                .any(|steps| steps.started.iter().filter(|(one, _)| steps.link(one).is_none()).count() < STEPS_MAX)
        {
            let is_news = (fence + 1..=grant.fence).contains(&self.loss.floor)
                && (self.quarantine.is_none() || grant.attempt > 0);
            let has_acted_in_gap = self.loss.intact_from.is_some()
                && grant.call().is_some()
                && grant.attempt > 0
                && (self.loss.kept + 1..self.loss.floor).contains(&fence);
            self.adopt(step, &StepOf { request: Name::of(&request), ..*of });
            if is_news {
                self.learn_of_loss(&request, fence);
            } else if has_acted_in_gap {
                self.steps_mut(&request).follows_loss = true;
            }
        }
    }

    pub(super) fn cancellation(&self, name: &RecordRef) -> Option<RecordRef> {
        self.records_under(name).into_iter().find(|one| {
            self.read(one).is_some_and(|(word, Record { grant, .. })| {
                grant.is_cancelled || (grant.is_barred && grant.method.is_none() && matches!(word, Word::Unsettled(_)))
            })
        })
    }

    pub(super) fn reopen(&mut self, of: &RecordRef) {
        let mut record = self.records[of].clone();
        if record.grant.is_cancelled {
            record.state = State::Unsettled(Unsettled::new(self.now, ReasonTag::Owner));
            let (lease_ms, deadline) = (self.lease_ms(&self.policy(of), None), self.now);
            let (replay_asked, evidence_asked, replay_ms, evidence_ms, is_cancelled) = Default::default();
            record.grant = Grant {
                lease_ms,
                deadline,
                replay_asked,
                evidence_asked,
                replay_ms,
                evidence_ms,
                is_cancelled,
                ..record.grant
            };
            (record.grant.is_inferred, record.grant.has_other_names) = (true, true);
            record.note(self.now, "suspended", None);
            self.put(of, record);
        }
    }
}
