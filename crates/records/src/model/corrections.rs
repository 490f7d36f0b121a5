//! Corrections of the values that verdicts gave to steps (R90 and R91).

use semel_core::refusal::Code;

use super::{Done, Grant, Model, Record, Said, State, Word, path::WRONG_STATE, steps::is_open};
use crate::data::{OnFailure, Oversize, RecordRef, Resolve, ResolverOptions, Verdict};

impl Model {
    /// Whether the value of a verdict on this record could be corrected later.
    pub(super) fn takes_given_value(&self, of: &RecordRef, by: &ResolverOptions) -> bool {
        let Some(Record { grant, .. }) = self.records.get(of) else { return false };
        let has_receipts = grant.method.is_some_and(|method| method.on_failure == OnFailure::Receipt);
        self.level >= 9
            && grant.steps.is_none()
            && (self.is_of_call(of, grant) || self.released.contains(of))
            && (by.services.is_empty() || !has_receipts)
    }

    pub(super) fn note_given_value(&mut self, of: &RecordRef) {
        if let Some(Record { state: State::Done(done), .. }) = self.records.get_mut(of) {
            done.given_at = Some(self.position);
        }
    }

    /// The call of a step whose value nothing rests on.
    fn correctable_in(&self, of: &RecordRef) -> Option<&RecordRef> {
        let (_, Record { grant, state: State::Done(done), .. }) = self.read(of)? else { return None };
        let (given_at, call) = done.given_at.zip(grant.step_of.as_ref())?;
        let (word, Record { grant, .. }) = self.read(call)?;
        let (steps, function) = grant.steps.as_ref().zip(grant.call())?;
        let began_at = |step: &RecordRef| {
            let placed = function.attempts.as_ref().and_then(|attempts| {
                attempts.unplaced.contains(step).then_some(0).or(attempts.ends.get(step).map(|(_, at)| *at))
            });
            placed.or(self.records.get(step).filter(|one| !one.is_over(self.now)).map(|one| one.grant.fence))
        };
        let is_open_read = |step: &RecordRef| {
            let state = self.records.get(step).filter(|one| !one.is_over(self.now)).map(|one| &one.state);
            self.level >= 10
                && function.reads.contains(step)
                && !matches!(state, Some(State::Done(_) | State::Owned(Some(_))))
        };
        let mut others = steps.all().chain(steps.path.failed.keys()).filter(|step| *step != of && !is_open_read(step));
        let is_whole = !self.follows_loss(grant) || self.stood_still(grant);
        (is_open(&word)
            && steps.has(of)
            && is_whole
            && others.all(|step| began_at(step).is_some_and(|at| at < given_at)))
        .then_some(call)
    }

    /// Whether a record's value can be corrected once no attempt runs.
    pub fn is_correctable(&self, of: &RecordRef) -> bool {
        self.correctable_in(of).is_some()
    }

    pub(super) fn correct(&mut self, command: &Resolve) -> Said {
        let of = &command.record;
        let Verdict::Completed(outcome) = &command.verdict else { return Said::Refused(Code::InvalidArgument) };
        let Some(mut record) = self.read(of).map(|(_, record)| record.clone()) else {
            return Said::Refused(Code::NotFound);
        };
        let (Some(call), State::Done(done)) = (self.correctable_in(of).cloned(), record.state.clone()) else {
            return WRONG_STATE;
        };
        let policy = self.policy(of);
        let is_stored = outcome.body_bytes <= policy.outcome_bytes_max;
        if command.version.0 != record.version {
            return Said::Refused(Code::VersionChanged);
        } else if done.is_refusal != Some(self.is_refusal)
            || matches!(self.read(&call), Some((Word::Owned { lapsed: false }, _)))
        {
            return WRONG_STATE;
        } else if !is_stored && policy.oversize == Oversize::Reject {
            return Said::Refused(Code::OutcomeTooLarge);
        }
        let now = self.now;
        self.call_mut(&call).into_iter().for_each(|call| call.start_over(now));
        self.wake(&call);
        record.note(now, "resolved", None);
        let done = Done { outcome: outcome.clone(), is_stored, corrected_at: Some(self.position), ..done };
        self.put(of, Record { cleared: self.position, state: State::Done(done), ..record })
    }

    /// Whether this attempt at a read began between a verdict on a step of its call and the correction of that verdict.
    pub(super) fn reads_old_value(&self, of: &RecordRef, grant: &Grant, fence: u64) -> bool {
        let steps = grant.step_of.as_ref().and_then(|call| self.records.get(call)?.grant.steps.as_ref());
        steps.filter(|steps| steps.reads().any(|read| read == of)).into_iter().flat_map(|steps| steps.all()).any(
            |step| {
                matches!(self.records.get(step), Some(Record { state: State::Done(done), .. })
                if done.given_at < Some(fence) && done.corrected_at > Some(fence))
            },
        )
    }

    /// Whether a step of a call was corrected after this attempt at it began.
    pub(super) fn is_corrected_since(&self, call: &Grant) -> bool {
        let mut steps = call.steps.iter().filter(|steps| steps.call.is_some()).flat_map(|steps| steps.all());
        steps.any(|step| {
            matches!(self.records.get(step), Some(Record { state: State::Done(done), .. }) if done.corrected_at > Some(call.fence))
        })
    }
}
