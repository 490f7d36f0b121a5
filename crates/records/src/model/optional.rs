//! Optional steps that must not run late (R64).

use super::{
    Done, Grant, Model, State,
    steps::{Steps, is_open},
};
use crate::data::RecordRef;

impl Model {
    /// A command has brought a refusal for a record that had no result.
    pub(super) fn supersede(&mut self, of: &RecordRef) {
        let Some(record) = self.records.get(of).filter(|_| (8..10).contains(&self.level) && self.has_result(of)) else {
            return;
        };
        let call = record.grant.step_of.clone().unwrap_or(of.clone());
        let Some(grant) = self.records.get(&call).map(|record| &record.grant) else { return };
        let Some(steps) = grant.steps.as_ref().filter(|_| grant.call().is_some_and(|it| it.attempts.is_some())) else {
            return;
        };
        let may_be_undone = |step: &RecordRef| {
            steps.started.contains(&(step.clone(), true))
                && if call == *of {
                    steps.started.last().is_some_and(|(last, _)| last != step)
                } else {
                    steps.has(of) && !steps.started.contains(&(of.clone(), true))
                }
        };
        let open: Vec<_> = self.unfinished(grant).map(|(step, _)| step.clone()).filter(may_be_undone).collect();
        self.call_mut(&call).expect("it was just read").superseded.extend(open);
    }

    /// The call `of` is about to list a new step.
    pub(super) fn expect_undo(&mut self, of: &RecordRef) {
        let grant = &self.records[of].grant;
        let Some(steps) = grant.steps.as_ref().filter(|_| grant.call().is_some_and(|it| it.attempts.is_some())) else {
            return;
        };
        let is_optional = |step: &RecordRef| steps.started.contains(&(step.clone(), true));
        if self.level < 10 && self.has_declined_step(steps) {
            let open: Vec<_> = self.unfinished(grant).map(|(step, _)| step.clone()).filter(is_optional).collect();
            self.call_mut(of).expect("it was just read").superseded.extend(open);
        }
    }

    fn has_declined_step(&self, steps: &Steps) -> bool {
        steps
            .all()
            .filter(|step| !steps.started.contains(&((*step).clone(), true)) && self.has_result(step))
            .any(|step| matches!(&self.records[step].state, State::Done(done) if done.is_refusal == Some(true)))
    }

    /// The call `of` is about to list a read.
    pub(super) fn expect_undo_by_read(&mut self, of: &RecordRef, read: &RecordRef) {
        let grant = &self.records[of].grant;
        if self.level >= 10 && grant.call().is_some_and(|call| !call.reads.contains(read)) {
            let open = self.open_optional(grant, |_| true);
            self.call_mut(of).expect("it was just read").superseded.extend(open);
        }
    }

    /// The optional steps that a call leaves to a person when it gets this result.
    pub(super) fn in_doubt(&self, grant: &Grant, done: &Done) -> Vec<RecordRef> {
        let Some(steps) = grant.steps.as_ref().filter(|_| self.level >= 10) else { return Vec::new() };
        let is_declined = done.is_refusal == Some(true) || self.has_declined_step(steps);
        self.open_optional(grant, |later| is_declined || later.iter().any(|(_, is_optional)| !is_optional))
    }

    /// A call's open optional steps, chosen by the steps that began after them.
    fn open_optional(&self, grant: &Grant, by_later: impl Fn(&[(RecordRef, bool)]) -> bool) -> Vec<RecordRef> {
        let started = grant.steps.as_ref().map_or(&[][..], |steps| &steps.started);
        let is_chosen = |(at, (step, is_optional)): &(usize, &(RecordRef, bool))| {
            *is_optional && self.read(step).is_some_and(|(word, _)| is_open(&word)) && by_later(&started[at + 1..])
        };
        started.iter().enumerate().filter(is_chosen).map(|(_, (step, _))| step.clone()).collect()
    }

    /// Whether an optional step must wait until its call has a result.
    pub(super) fn is_deferred(&self, step: &RecordRef, grant: &Grant) -> bool {
        let Some((word, call)) = grant.step_of.as_ref().and_then(|call| self.read(call)) else { return false };
        let mut from_it = call.grant.steps.iter().flat_map(|steps| &steps.started).skip_while(|(one, _)| one != step);
        self.level >= 9
            && is_open(&word)
            && call.grant.call().is_some_and(|it| it.attempts.is_some())
            && matches!(from_it.next(), Some((_, true)))
            && (self.level >= 10 || from_it.next().is_some())
    }

    pub(super) fn is_superseded(&self, step: &RecordRef, grant: &Grant) -> bool {
        let call = grant.step_of.as_ref().and_then(|call| self.records.get(call)?.grant.call());
        call.is_some_and(|call| call.superseded.contains(step))
    }
}
