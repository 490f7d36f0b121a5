//! The path of a request's attempts (R44, R45 and R47).

use std::collections::{BTreeMap, BTreeSet};

use semel_core::refusal::Code;

use super::{
    Grant, Model, Said, Word,
    links::Link,
    steps::{Steps, is_open},
};
use crate::{
    codec::flat::FlatOptions,
    data::{OnFailure, RecordRef, StepOf},
};

pub(super) const WRONG_STATE: Said = Said::Refused(Code::WrongState);

#[derive(Clone, Debug, Default)]
pub(super) struct Path {
    /// What the attempt has yet to claim.
    pub owed: BTreeSet<RecordRef>,
    /// The steps that have failed, each with those that may have taken its place.
    pub failed: BTreeMap<RecordRef, Option<BTreeSet<RecordRef>>>,
    /// The listed steps of which the attempt has only seen an error.
    pub errors: BTreeSet<RecordRef>,
    pub excused: BTreeSet<RecordRef>,
    /// The reads that the attempt has run without a claim, and whose results have not come.
    pub unrecorded: BTreeSet<RecordRef>,
    pub missed: BTreeSet<RecordRef>,
    pub waits_until: Option<u64>,
    pub has_strayed: bool,
    pub has_freed: bool,
}

impl Steps {
    pub(super) fn missing(&self) -> BTreeSet<RecordRef> {
        let counts = |step: &RecordRef| self.call.is_some() || self.started.contains(&(step.clone(), false));
        self.path.owed.iter().filter(|step| counts(step)).cloned().collect()
    }

    pub(super) fn is_new(&self, step: &RecordRef) -> bool {
        !self.has(step) && !self.path.failed.contains_key(step)
    }

    pub(super) fn substitutes(&self, step: &RecordRef) -> BTreeSet<RecordRef> {
        self.path.failed.get(step).cloned().flatten().unwrap_or_default()
    }

    /// What the attempt has yet to claim before the required steps that it has claimed can run.
    pub(super) fn blockers(&self) -> BTreeSet<RecordRef> {
        let counts =
            |step: &&RecordRef| !self.path.owed.contains(step) && !self.started.contains(&((*step).clone(), true));
        self.path.failed.keys().filter(counts).flat_map(|step| &self.substitutes(step) & &self.path.owed).collect()
    }

    /// A new attempt begins.
    pub(super) fn restart(&mut self) {
        self.path.errors.clear();
        self.path.unrecorded.clear();
        let failed = self.path.failed.keys();
        self.path.owed = self.all().chain(failed).filter(|step| !self.path.excused.contains(step)).cloned().collect();
        (self.path.waits_until, self.path.has_strayed, self.path.has_freed) = (None, false, false);
    }

    /// A listed step has had no effect.
    pub(super) fn remember(&mut self, step: &RecordRef) {
        let path = &mut self.path;
        path.errors.remove(step);
        path.failed.values_mut().flatten().for_each(|substitutes| substitutes.retain(|one| one != step));
        let substitutes = path.failed.remove(step).flatten().unwrap_or_default();
        if !path.excused.remove(step) && self.started.contains(&(step.clone(), false)) {
            path.failed.insert(step.clone(), self.call.is_none().then_some(substitutes));
            path.has_freed = true;
        }
        path.owed.retain(|one| one != step || self.call.is_some());
    }
}

impl Model {
    pub(super) fn steps_mut(&mut self, request: &RecordRef) -> &mut Steps {
        self.records.get_mut(request).and_then(|record| record.grant.steps.as_mut()).expect("it has steps")
    }

    pub(super) fn owed(&self, steps: &Steps) -> BTreeSet<RecordRef> {
        steps.missing().into_iter().filter(|step| !self.may_omit(steps, step)).collect()
    }

    /// The running attempt claims a step. Returns whether that would leave the path.
    pub(super) fn reach(&mut self, step: &RecordRef, of: &StepOf, options: &FlatOptions) -> bool {
        let Ok(Grant { steps: Some(steps), .. }) = self.running_request(step, of) else { return false };
        let link = Link::of(step, options);
        let mut missing = self.owed(steps);
        missing.remove(step);
        let has_run = steps.links().any(|(_, link)| link.inside.as_ref() == Some(step))
            || link.iter().any(|link| self.inner_call(link).is_some());
        let leaves = steps.is_new(step)
            && !has_run
            && !missing.is_empty()
            && (steps.call.is_some() || !steps.path.missed.is_empty());
        let is_busy = steps
            .all()
            .filter(|other| link.iter().all(|link| link.inside.as_ref() != Some(other)))
            .filter_map(|other| self.read(other))
            .any(|(word, other)| matches!(word, Word::Owned { .. }) && other.grant.fence > of.fence.0);
        let (now, steps) = (self.now, self.steps_mut(&of.request.within(&step.tenant)));
        steps.path.errors.remove(step);
        if steps.path.owed.is_empty() && steps.path.excused.is_empty() && steps.path.unrecorded.is_empty() {
            return false;
        }
        steps.path.unrecorded.remove(step);
        steps.path.excused.remove(step);
        let is_first_claim = steps.path.owed.remove(step);
        let is_passed = !steps.substitutes(step).is_disjoint(&steps.path.owed);
        if is_first_claim {
            steps.path.waits_until.take_if(|until| steps.call.is_some() || now < *until || is_passed);
        }
        if leaves || is_passed {
            steps.path.waits_until = steps.path.waits_until.or(Some(now + 2_000)).filter(|_| !is_busy);
        }
        if missing.is_empty() || (leaves && steps.path.waits_until.is_some_and(|until| until <= now)) {
            steps.path.missed = missing;
        }
        leaves
    }

    /// Refuses a step that would run, for the reasons of level 7.
    pub(super) fn may_run(&self, step: &RecordRef, options: &FlatOptions) -> Result<(), Said> {
        let Some(of) = &options.step_of else { return Ok(()) };
        let steps = self.running_request(step, of).map_err(Said::Refused)?.steps.as_ref().expect("it has steps");
        if options.call.link.is_some()
            && steps.call.as_ref().is_none_or(|call| call.attempts.is_none() && call.windows_ms.is_none())
        {
            return Err(Said::Refused(Code::InvalidArgument));
        }
        let lacks_result = options.after.is_some_and(|(other, fence)| {
            !self.read(&other.within(&step.tenant)).is_some_and(|(word, other)| {
                matches!((word, &other.state), (Word::Completed, super::State::Done(done)) if done.fence == fence.0)
            })
        });
        let is_harmless = self.is_read(step, options)
            || (self.loss.is_trusted && steps.started.is_empty() && options.on_failure == Some(OnFailure::Receipt));
        let is_over = steps.call.as_ref().is_some_and(|call| {
            call.is_stopped
                || (call.is_unsure && self.may_lack(steps) && !steps.has(step) && !is_harmless)
                || (call.windows_ms.is_some() && !(of.is_optional && steps.has(step)))
                || (steps.is_new(step) && self.has_error(steps))
        });
        let is_passed = !steps.substitutes(step).is_disjoint(&steps.path.owed);
        if lacks_result || is_over || is_passed { Err(WRONG_STATE) } else { Ok(()) }
    }

    /// Whether a required step has failed in this attempt.
    pub(super) fn has_error(&self, steps: &Steps) -> bool {
        if !steps.path.errors.is_empty() {
            return true;
        }
        steps.all().chain(steps.path.failed.keys().filter(|_| steps.call.is_some() || steps.path.has_freed)).any(
            |step| {
                !steps.started.contains(&(step.clone(), true))
                    && !steps.path.owed.contains(step)
                    && !steps.path.excused.contains(step)
                    && !steps.path.unrecorded.contains(step)
                    && !self.may_omit(steps, step)
                    && matches!(self.read(step), None | Some((Word::Unsettled(_), _)))
            },
        )
    }

    /// The attempt with this fence has reported that it failed.
    pub(super) fn note_error(&mut self, step: &RecordRef, fence: u64) {
        let Some((word, record)) = self.read(step).filter(|_| self.level >= 7) else { return };
        let Some(request) = record.grant.step_of.clone().filter(|_| record.grant.fence == fence) else { return };
        let requires_it = |steps: &Steps| steps.call.is_none() && steps.started.contains(&(step.clone(), false));
        let counts = self.read(&request).is_some_and(|(word, record)| {
            is_open(&word) && record.grant.fence < fence && record.grant.steps.iter().any(requires_it)
        });
        if counts && !matches!(word, Word::Owned { .. }) {
            self.steps_mut(&request).path.errors.insert(step.clone());
        }
    }

    /// A step is about to run or to be listed.
    pub(super) fn note_start(&mut self, step: &RecordRef, request: &RecordRef) {
        let indeterminate: Vec<_> = self
            .steps_of(&self.records[request].grant)
            .filter(|(_, is_optional, word)| self.level >= 7 && *is_optional && matches!(word, Word::Unsettled(_)))
            .map(|(other, ..)| other.clone())
            .collect();
        let steps = self.steps_mut(request);
        if steps.call.is_none() && !steps.has(step) {
            steps.path.has_strayed |= steps.is_new(step) && !steps.missing().is_empty();
            for other in indeterminate.into_iter().filter(|other| !steps.path.owed.contains(other)) {
                steps.path.failed.entry(other).or_insert(Some(BTreeSet::new()));
            }
        }
        if steps.substitutes(step).iter().all(|other| other == step) {
            steps.path.failed.remove(step);
        }
    }

    /// Whether the owner of a request may record its result.
    pub(super) fn may_end(&mut self, request: &RecordRef) -> bool {
        let Some(steps) = &self.records[request].grant.steps else { return true };
        if self.is_refusal && steps.call.is_none() && steps.path.errors.is_empty() && !steps.blockers().is_empty() {
            if steps.path.missed.is_empty() {
                self.steps_mut(request).path.missed = &steps.missing() | &steps.blockers();
            }
            return false;
        }
        let Some(call) = &steps.call else { return steps.path.errors.is_empty() };
        if call.is_stopped || self.has_error(steps) || !steps.path.unrecorded.is_empty() {
            return false;
        }
        if !self.owed(steps).is_empty() {
            self.steps_mut(request).path.missed = self.owed(steps);
            return false;
        }
        let is_unsure = self.may_lack(steps)
            && (call.is_unsure || (self.is_refusal && steps.started.is_empty() && !call.is_accepted));
        self.steps_mut(request).call.iter_mut().for_each(|call| call.is_unsure |= is_unsure);
        !is_unsure
    }

    fn may_lack(&self, steps: &Steps) -> bool {
        steps.follows_loss && !(self.loss.is_trusted && steps.no_receipt_before >= self.loss.floor)
    }
}
