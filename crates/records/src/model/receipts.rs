//! Receipts as evidence of lost attempts (R42 and R43).

use super::{Grant, Model, Quarantine, Record, State, names::mark, restores::RETRIED_MS, steps::is_open};
use crate::data::{EARLIER_FENCES_MAX, OnFailure, RecordRef};

/// The last restore with a gap. It may have lost the positions between `kept` and `floor`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Loss {
    pub kept: u64,
    pub floor: u64,
    pub start: Option<u64>,
    pub is_trusted: bool,
    pub is_all_recorded: bool,
    /// From level 9: no call with a fence from here on has lost anything in an earlier gap.
    pub intact_from: Option<u64>,
    pub are_calls_trusted: bool,
    /// From level 7: its quarantine, once that has ended.
    pub ended: Option<Quarantine>,
}

fn is_transaction(grant: &Grant) -> bool {
    grant.method.is_some_and(|method| method.on_failure == OnFailure::Receipt)
}

impl Model {
    /// A command has named the receipt of a record, which was `before` until then.
    pub(super) fn read_receipt(&mut self, step: &RecordRef, before: &Record, fence: u64) {
        let has_outcome = |record: &Record| {
            !record.grant.is_cancelled && matches!(record.state, State::Done(_) | State::Owned(Some(_)))
        };
        let grant = &before.grant;
        if has_outcome(before) || !has_outcome(&self.records[step]) {
            return;
        }
        if (grant.fence == fence && grant.attempt > 0) || grant.earlier.contains(&fence) {
            self.find_no_receipt(step, grant, fence);
        } else if let Some(request) = self.request_of_transaction(step, grant)
            && (grant.earlier.len() < EARLIER_FENCES_MAX || fence < self.loss.floor)
        {
            self.learn_of_loss(&request, fence);
        }
    }

    fn request_of_transaction(&self, step: &RecordRef, grant: &Grant) -> Option<RecordRef> {
        grant.step_of.clone().filter(|_| self.level >= 7 && is_transaction(grant) && self.is_needed(step, grant))
    }

    pub(super) fn find_no_receipt(&mut self, step: &RecordRef, grant: &Grant, fence: u64) {
        let Some(request) = self.request_of_transaction(step, grant) else { return };
        let is_alone =
            self.concurrent.get(&(step.tenant.clone(), step.operation)).is_none_or(|until| *until <= self.now);
        let is_recent =
            self.quarantine.is_some() || self.ended_gap().is_some_and(|(_, end)| self.now < end + RETRIED_MS);
        let Grant { steps: Some(steps), attempt, .. } = &mut self.records.get_mut(&request).expect("it is open").grant
        else {
            return;
        };
        if is_alone && steps.follows_loss && steps.started.len() == 1 && (is_recent || *attempt == 1) {
            steps.no_receipt_before = fence;
        }
    }

    /// An attempt at the request was lost, in which a step had this fence.
    pub(super) fn learn_of_loss(&mut self, request: &RecordRef, fence: u64) {
        let Grant { steps: Some(steps), method, .. } = &mut self.records.get_mut(request).expect("it is open").grant
        else {
            return;
        };
        (steps.no_receipt_before, steps.backup_of) = (0, None);
        if let Some(method) = method.as_mut().filter(|_| !steps.follows_loss) {
            let is_in_gap = (self.loss.kept + 1..self.loss.floor).contains(&fence);
            method.first_at = if is_in_gap { method.first_at.min(self.loss.start.unwrap_or(0)) } else { 0 };
            steps.follows_loss = true;
            steps.call.iter_mut().for_each(|call| call.is_unsure |= !call.reads.is_empty());
        }
    }

    pub(super) fn is_new(&self, request: &Grant) -> bool {
        self.loss.is_trusted
            && request.steps.iter().any(|steps| steps.no_receipt_before >= self.loss.floor && !steps.started.is_empty())
    }

    /// Whether a step stands for a lost attempt at a request that has turned out to be new.
    pub(super) fn was_never_lost(&self, step: &RecordRef, grant: &Grant) -> bool {
        grant.attempt == 0
            && grant.method.is_some_and(|method| method.others_sent_until.is_none())
            && self.is_needed(step, grant)
            && grant
                .step_of
                .iter()
                .map(|request| &self.records[request].grant)
                .any(|it| self.is_new(it) || self.stood_still(it))
    }

    pub(super) fn mark_concurrent(&mut self, request: &Grant) {
        let open: Vec<_> =
            self.steps_of(request).filter(|(.., word)| is_open(word)).map(|(step, ..)| step.clone()).collect();
        if self.level >= 7 && open.len() == 2 && request.steps.iter().any(|steps| steps.started.len() == 2) {
            for step in open.into_iter().filter(|step| is_transaction(&self.records[step].grant)) {
                mark(self.concurrent.entry((step.tenant, step.operation)).or_default(), self.now);
            }
        }
    }
}
