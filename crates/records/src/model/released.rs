//! Verdicts on the released steps of open calls (R69).

use semel_core::{id::Fence, refusal::Code};

use super::{
    Grant, Model, Record, Said, State,
    items::Each,
    record::{Method, Unsettled},
    steps::{Steps, is_open},
};
use crate::data::{Ending, Name, Oversize, ProposedOutcome, ReasonTag, RecordRef, Resolve, StepOf, WHILE_OPEN};

impl Model {
    /// Frees a record that its owner has released.
    pub(super) fn free_released(&mut self, of: &RecordRef, mut record: Record) -> Said {
        let has_begun = record.grant.ever_begun();
        if let Some(Each::Item { is_released, .. }) = &mut record.grant.each {
            *is_released = self.level >= 10 && has_begun;
        }
        let is_kept = self.level >= 9
            && self.is_of_call(of, &record.grant)
            && self.steps_around(&record.grant).is_some_and(|steps| !steps.path.excused.contains(of));
        let fence = record.grant.fence;
        let said = self.free(of, record, Some(fence), false);
        if is_kept && let Some(Record { state: State::Gone { until, .. }, .. }) = self.records.get_mut(of) {
            *until = WHILE_OPEN.0;
            self.released.insert(of.clone());
        }
        said
    }

    fn steps_around(&self, step: &Grant) -> Option<&Steps> {
        let (word, call) = self.read(step.step_of.as_ref()?)?;
        call.grant.steps.as_ref().filter(|steps| is_open(&word) && steps.call.is_some())
    }

    /// After a command, only the history stays of the steps that their calls no longer want.
    pub(super) fn end_released(&mut self) {
        for step in std::mem::take(&mut self.released) {
            let Some(record) = self.records.get(&step) else { continue };
            let is_wanted = self.steps_around(&record.grant).is_some_and(|steps| !steps.is_new(&step));
            let end = self.now + record.grant.evidence_ms;
            match &mut self.records.get_mut(&step).expect("it was just read").state {
                State::Gone { until, .. } if *until == WHILE_OPEN.0 && is_wanted => drop(self.released.insert(step)),
                State::Gone { until, .. } if *until == WHILE_OPEN.0 => *until = end,
                _ => {}
            }
        }
    }

    /// A person gives such a step its outcome.
    pub(super) fn settle_released(&mut self, command: &Resolve, outcome: &ProposedOutcome, is_guess: bool) -> Said {
        let of = &command.record;
        let mut record = self.records[of].clone();
        record.state = State::Unsettled(Unsettled::new(record.grant.since, ReasonTag::Owner));
        record.grant.method = record.grant.method.map(|method| Method { ending: Ending::Released, ..method });
        (record.grant.has_returned, record.grant.point, record.grant.is_waiting) = (true, None, false);
        let policy = self.policy(of);
        if command.version.0 != record.version {
            return Said::Refused(Code::VersionChanged);
        } else if self.holds_an_open_call(of, &record.grant) {
            return Said::Refused(Code::WrongState);
        } else if let Some(refused) = self.may_still_act(of, &record).filter(|_| is_guess) {
            return refused;
        } else if policy.oversize == Oversize::Reject && outcome.body_bytes > policy.outcome_bytes_max {
            return Said::Refused(Code::OutcomeTooLarge);
        }
        let fence = record.grant.fence;
        if let Some(call) = record.grant.step_of.clone().filter(|_| !self.is_needed(of, &record.grant)) {
            self.enlist(of, &StepOf { request: Name::of(&call), fence: Fence(fence), is_optional: false });
        }
        record.note(self.now, "resolved", None);
        self.complete_by_verdict(of, record, outcome)
    }
}
