//! What an attempt reports in place of claims (R92 and R93).

use semel_core::{id::Fence, refusal::Code};

use super::{Model, Request, Said, path::WRONG_STATE, steps::is_open};
use crate::data::{Delay, Name, OwnerAction, OwnerCommand, OwnerOption, RecordRef, StepOf};

impl Model {
    /// An attempt says which steps it has reached.
    pub(super) fn report_reached(&mut self, command: &OwnerCommand, names: &[Name]) -> Said {
        let (of, fence) = (&command.record, command.fence.0);
        let found = self.read(of).map(|(_, record)| record.clone());
        let Some(record) = found.filter(|it| it.grant.fence == fence && it.grant.attempt > 0 && fence >= self.floor)
        else {
            return Said::Refused(Code::StaleFence);
        };
        if let Some(call) = record.grant.call() {
            for step in names.iter().map(|name| name.within(&of.tenant)) {
                let has_result = self.has_result(&step);
                let path = &mut self.steps_mut(of).path;
                if has_result || call.reads.contains(&step) {
                    let was_owed = path.owed.remove(&step);
                    path.waits_until.take_if(|_| was_owed);
                    if (path.excused.remove(&step) || was_owed) && !has_result {
                        path.unrecorded.insert(step);
                    }
                }
            }
            if self.records[of].grant.steps.iter().all(|steps| self.owed(steps).is_empty()) {
                self.steps_mut(of).path.missed.clear();
            }
        }
        self.changed(&record)
    }

    /// Refuses a read that should have been claimed.
    pub(super) fn may_bring(&self, read: &Request<'_>, of: &StepOf) -> Result<(), Said> {
        let step = &read.claim.record;
        let grant = self.running_request(step, of).map_err(Said::Refused)?;
        let is_on_path = grant.steps.iter().any(|steps| {
            let is_around = steps.links().any(|(_, link)| link.inside.as_ref() == Some(step));
            !steps.follows_loss && (!steps.is_new(step) || is_around || self.owed(steps).is_empty())
        });
        let is_taken = grant.call().is_some_and(|call| call.windows_ms.is_none())
            && (!grant.begun_before || (self.level >= 9 && is_on_path))
            && self.is_read(step, &read.options);
        if is_taken { Ok(()) } else { Err(WRONG_STATE) }
    }

    /// The result that came with a read has been refused.
    pub(super) fn note_unrecorded(&mut self, step: &RecordRef, of: &StepOf) {
        let request = of.request.within(&step.tenant);
        let is_later = self.read(&request).is_some_and(|(word, it)| {
            let is_listed = it.grant.call().is_some_and(|call| call.reads.contains(step));
            is_open(&word) && it.grant.fence == of.fence.0 && it.grant.begun_before && is_listed
        });
        let has_own = self
            .read(step)
            .is_some_and(|(_, it)| matches!(&it.state, super::State::Done(done) if done.fence == of.fence.0));
        if self.level >= 9 && is_later && !has_own {
            let path = &mut self.steps_mut(&request).path;
            path.owed.remove(step);
            path.unrecorded.insert(step.clone());
        }
    }

    /// A read comes with its wait.
    pub(super) fn bring_wait(&mut self, read: &Request<'_>, ms: u32, actual: &Said) -> Said {
        let (step, Some(of)) = (&read.claim.record, read.options.step_of) else { return WRONG_STATE };
        if let Err(code) = self.running_request(step, &of) {
            return Said::Refused(code);
        }
        let said = match self.may_bring(read, &of).map(|()| self.noted_claim(read, actual)) {
            Ok(Said::New { fence, .. }) => {
                let (action, actor) = (OwnerAction::Release(None), Default::default());
                let release = OwnerCommand { record: step.clone(), fence: Fence(fence), action, actor };
                return self.owner(&release, Some(&OwnerOption::Delayed(Delay { ms, is_wait: true }, false)), actual);
            }
            Ok(refused @ (Said::Refused(_) | Said::Moved)) | Err(refused) => refused,
            Ok(_) => WRONG_STATE,
        };
        self.note_report(&of.request.within(&step.tenant), of.fence.0, None, &Said::Done);
        said
    }
}
