//! Requests and their steps.

use semel_core::refusal::Code;

use super::{Done, Grant, Model, Record, Said, State, Word, functions::Call, path::Path};
use crate::{
    codec::flat::FlatOptions,
    data::{LINKS_MAX, RecordRef, STEPS_MAX, StepOf, WHILE_OPEN},
};

/// A request's steps, each with whether it is optional.
#[derive(Clone, Debug, Default)]
pub struct Steps {
    pub(super) started: Vec<(RecordRef, bool)>,
    /// An attempt may have been lost, with steps of its own.
    pub(super) follows_loss: bool,
    /// The fence of the first step's attempt that found no receipt, or 0.
    pub(super) no_receipt_before: u64,
    /// The floor of the restore in whose backup it was a call that lacked no step.
    pub(super) backup_of: Option<u64>,
    pub(super) call: Option<Call>,
    pub(super) path: Path,
}

impl Steps {
    pub(super) fn reads(&self) -> impl Iterator<Item = &RecordRef> {
        self.call.iter().flat_map(|call| &call.reads)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &RecordRef> {
        self.started.iter().map(|(one, _)| one).chain(self.reads())
    }

    pub(super) fn has(&self, step: &RecordRef) -> bool {
        self.all().any(|one| one == step)
    }
}

impl Model {
    /// The grant of a step's request, if the claim comes from its running attempt.
    pub(super) fn running_request(&self, step: &RecordRef, of: &StepOf) -> Result<&Grant, Code> {
        let (word, record) = self.read(&of.request.within(&step.tenant)).ok_or(Code::StaleFence)?;
        match word {
            Word::Completed if record.grant.call().is_some() && record.grant.fence == of.fence.0 => Ok(&record.grant),
            _ if record.grant.fence != of.fence.0 || of.fence.0 < self.floor => Err(Code::StaleFence),
            Word::Owned { lapsed: false } if record.grant.steps.is_some() => Ok(&record.grant),
            Word::Owned { lapsed: false } => Err(Code::InvalidArgument),
            Word::Owned { .. } | Word::Unsettled(_) => Err(Code::LeaseLapsed),
            Word::Completed | Word::Expired { .. } => Err(Code::StaleFence),
        }
    }

    pub(super) fn is_listed(&self, step: &RecordRef, of: &StepOf) -> bool {
        self.running_request(step, of).is_ok_and(|grant| grant.steps.iter().any(|steps| steps.has(step)))
    }

    /// Refuses a step that may not start.
    pub(super) fn may_start(&self, step: &RecordRef, options: &FlatOptions) -> Result<(), Said> {
        let Some(of) = &options.step_of else { return Ok(()) };
        let grant = self.running_request(step, of).map_err(Said::Refused)?;
        let is_full = grant.steps.iter().filter(|steps| !steps.has(step)).any(|steps| {
            let counts = |one: &&RecordRef| *one != step && steps.link(one).is_none();
            let has_no_room = match options.call.link {
                Some(_) => {
                    grant.call().is_none_or(|call| call.attempts.is_none())
                        || steps.links().filter(|(one, _)| *one != step && !steps.is_new(one)).count() >= LINKS_MAX
                }
                None => {
                    steps.all().filter(counts).count().max(steps.path.failed.keys().filter(counts).count()) >= STEPS_MAX
                }
            };
            has_no_room || steps.call.as_ref().is_some_and(|call| call.windows_ms.is_some())
        });
        if is_full || (options.each.is_some() && grant.call().is_none()) {
            Err(Said::Refused(Code::InvalidArgument))
        } else {
            Ok(())
        }
    }

    /// Refuses a new step of an attempt in which a required step has failed.
    pub(super) fn may_go_on(&self, step: &RecordRef, of: Option<&StepOf>) -> Result<(), Said> {
        let Some(of) = of.filter(|of| !self.is_listed(step, of)) else { return Ok(()) };
        let grant = self.running_request(step, of).map_err(Said::Refused)?;
        let has_failed = self.steps_of(grant).any(|(other, is_optional, word)| {
            !is_optional
                && matches!(word, Word::Unsettled(_))
                && self.records[other].grant.fence > grant.fence
                && !grant.steps.iter().any(|steps| self.may_omit(steps, other))
        });
        let has_error = grant.steps.iter().any(|steps| !steps.path.errors.is_empty());
        if has_failed || has_error { Err(Said::Refused(Code::WrongState)) } else { Ok(()) }
    }

    /// If a restore may have lost an attempt at this step: the earliest time at which that began.
    pub(super) fn lost_since(&self, step: &RecordRef, of: &StepOf) -> Option<u64> {
        let grant = self.running_request(step, of).ok()?;
        let is_known = self.records.get(step).is_some_and(|record| record.cleared >= self.loss.floor);
        let steps = grant.steps.as_ref()?;
        let since = grant.method?.first_at;
        (steps.follows_loss && !is_known && !self.is_new(grant) && !self.stood_still(grant)).then_some(since)
    }

    pub(super) fn enlist(&mut self, step: &RecordRef, of: &StepOf) {
        let request = of.request.within(&step.tenant);
        self.note_start(step, &request);
        if self.steps_mut(&request).started.iter().all(|(one, _)| one != step) {
            self.expect_undo(&request);
        }
        let mut record = self.records[&request].clone();
        let Steps { started, no_receipt_before, call, path, .. } =
            record.grant.steps.as_mut().expect("it may start steps");
        match started.iter_mut().find(|(one, _)| one == step) {
            Some((_, is_optional)) if *is_optional == of.is_optional => return,
            Some((_, is_optional)) => *is_optional = of.is_optional,
            None => {
                started.push((step.clone(), of.is_optional));
                path.failed.values_mut().flatten().for_each(|substitutes| substitutes.extend([step.clone()]));
                call.iter_mut().for_each(|call| call.reads.retain(|one| one != step));
            }
        }
        if started.len() == 1 {
            *no_receipt_before = 0;
        }
        if let State::Owned(_) = record.state {
            record.grant.begun_at.get_or_insert(self.now);
        }
        self.mark_concurrent(&record.grant);
        self.put(&request, record);
    }

    /// A record that exists becomes a step.
    pub(super) fn adopt(&mut self, step: &RecordRef, of: &StepOf) {
        let (now, record) = (self.now, self.records.get_mut(step).expect("it exists"));
        record.grant.step_of = Some(of.request.within(&step.tenant));
        if let Some(done) = result(record).filter(|done| done.forgotten.is_none() && now < done.replay_until) {
            (done.replay_until, done.evidence_until) = (WHILE_OPEN.0, WHILE_OPEN.0);
        }
        self.enlist(step, of);
        if self.has_result(step) {
            self.place(&of.request.within(&step.tenant), step, true);
        }
    }

    /// Whether this is a step of a request that can still run.
    pub(super) fn is_needed(&self, step: &RecordRef, grant: &Grant) -> bool {
        let request = grant.step_of.as_ref().and_then(|request| self.read(request));
        request.is_some_and(|(word, record)| {
            (is_open(&word) || record.grant.call().is_some()) && record.grant.steps.iter().any(|steps| steps.has(step))
        })
    }

    pub(super) fn is_optional(&self, step: &RecordRef, grant: &Grant) -> bool {
        let request = grant.step_of.as_ref().and_then(|request| self.read(request));
        let Some((_, record)) = request.filter(|(word, record)| is_open(word) || record.grant.call().is_some()) else {
            return grant.step_of.is_some();
        };
        record.grant.steps.iter().any(|steps| steps.started.contains(&(step.clone(), true)))
    }

    /// Whether a restore may have lost steps of this request.
    pub(super) fn follows_loss(&self, grant: &Grant) -> bool {
        grant.steps.iter().any(|steps| steps.follows_loss) || grant.attempt == 0 || grant.fence < self.loss.floor
    }

    /// Whether a request with steps may have had an effect.
    pub(super) fn has_acted(&self, grant: &Grant) -> bool {
        self.follows_loss(grant) || grant.steps.iter().any(|steps| !steps.started.is_empty())
    }

    /// Whether a request with steps outlasts a failed attempt.
    pub(super) fn goes_on(&self, grant: &Grant) -> bool {
        self.has_acted(grant)
            || grant.call().is_some_and(|call| call.is_stopped || call.is_promised || !call.has_caller)
    }

    /// The steps of a request that exist, each with whether it is optional.
    pub(super) fn steps_of<'a>(&'a self, grant: &'a Grant) -> impl Iterator<Item = (&'a RecordRef, bool, Word)> {
        let started = grant.steps.iter().flat_map(|steps| &steps.started);
        started.filter_map(|(step, is_optional)| Some((step, *is_optional, self.read(step)?.0)))
    }

    pub(super) fn has_open_step(&self, grant: &Grant) -> bool {
        self.steps_of(grant).any(|(step, is_optional, word)| {
            !is_optional && is_open(&word) && !grant.steps.iter().any(|steps| self.may_omit(steps, step))
        })
    }

    /// From when the required steps let their request run. None: one of them is held.
    pub(super) fn steps_ready_at(&self, grant: &Grant) -> Option<u64> {
        let mut required = self.steps_of(grant).filter(|(_, is_optional, _)| !is_optional);
        required.try_fold(0, |ready_at, (step, _, word)| match word {
            Word::Owned { lapsed: false } => Some(ready_at.max(self.records[step].grant.deadline)),
            Word::Unsettled(_) => Some(ready_at.max(self.next_attempt_at(step, &word)?)),
            _ => Some(ready_at),
        })
    }

    /// The results of a request's steps end at this time.
    pub(super) fn end_steps(&mut self, grant: &Grant, until: u64) {
        let links = grant.steps.iter().flat_map(|steps| steps.all().filter(|step| steps.link(step).is_some()));
        for step in grant.steps.iter().flat_map(Steps::reads).chain(links) {
            if let Some(mut record) =
                self.read(step).filter(|(word, _)| is_open(word)).map(|(_, record)| record.clone())
            {
                let fence = record.grant.fence;
                record.note(self.now, "released", None);
                self.free(step, record, Some(fence), false);
            }
        }
        for step in grant.steps.iter().flat_map(Steps::all) {
            if let Some(done) = self
                .records
                .get_mut(step)
                .filter(|record| self.level < 7 || !record.grant.is_cancelled)
                .and_then(result)
            {
                (done.replay_until, done.evidence_until) =
                    (done.replay_until.min(until), done.evidence_until.min(until));
            }
        }
    }

    /// A step was freed. Its request is as if that step had never started.
    pub(super) fn strike(&mut self, step: &RecordRef, grant: &Grant, may_return: bool) {
        let Some(request) = grant.step_of.as_ref().filter(|_| self.is_needed(step, grant)) else { return };
        if self.records[request].grant.steps.iter().flat_map(Steps::reads).any(|one| one == step) {
            return;
        }
        self.place(request, step, false);
        let mut record = self.records[request].clone();
        let Some(steps) = &mut record.grant.steps else { return };
        if self.level >= 7 {
            steps.remember(step);
        }
        steps.started.retain(|(one, _)| one != step);
        if self.has_acted(&record.grant) || record.grant.call().is_some() {
            self.put(request, record);
        } else if matches!(record.state, State::Owned(_)) {
            (record.grant.begun_at, record.grant.begun_before) = (None, false);
            self.put(request, record);
        } else {
            let fence = record.grant.fence;
            record.note(self.now, "released", None);
            self.free(request, record, Some(fence), may_return);
        }
    }
}

pub(super) fn is_open(word: &Word) -> bool {
    matches!(word, Word::Owned { .. } | Word::Unsettled(_))
}

/// A step's result, whether it is recorded or waits.
fn result(record: &mut Record) -> Option<&mut Done> {
    match &mut record.state {
        State::Done(done) | State::Owned(Some(done)) => Some(done),
        _ => None,
    }
}
