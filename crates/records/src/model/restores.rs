//! What waits for its first effect after a restore, what outlasts a quarantine, and which calls of the backup
//! go on (R65, R66, R86 and R87).

use super::{
    Grant, Model, Quarantine,
    names::{mark, names},
    steps::Steps,
};
use crate::{
    codec::flat::FlatOptions,
    data::{Claim, OnFailure, RecordRef},
};

pub(super) const RETRIED_MS: u64 = 86_400_000;

impl Model {
    /// From level 8: the last quarantine and the end of its gap, once it has ended.
    pub(super) fn ended_gap(&self) -> Option<(Quarantine, u64)> {
        let ended = self.loss.ended.filter(|_| self.level >= 8 && self.quarantine.is_none())?;
        Some((ended, ended.gap_end.unwrap_or(ended.since)))
    }

    /// Whether a request is being renamed, so that a lost attempt may be unknown under all the names that it lists.
    pub(super) fn may_lack_a_name(&self, claim: &Claim, options: &FlatOptions) -> bool {
        let of = &claim.record;
        if names(claim, options).iter().any(|name| name.is_renamed) {
            return !self.loss.is_all_recorded;
        }
        self.renamed.get(&(of.tenant.clone(), of.operation)).is_some_and(|until| self.now < *until)
    }

    /// Whether a call was in the last backup, and has certainly lost nothing but what the gap may have had.
    pub(super) fn is_of_backup(&self, grant: &Grant) -> bool {
        let Some((from, steps)) = self.loss.intact_from.zip(grant.steps.as_ref()).filter(|_| grant.call().is_some())
        else {
            return false;
        };
        if grant.fence >= self.loss.floor {
            steps.backup_of == Some(self.loss.floor)
        } else {
            grant.fence >= from && grant.attempt > 0 && !steps.follows_loss
        }
    }

    /// Whether the operator has stated that this call did nothing in the gap.
    pub(super) fn stood_still(&self, grant: &Grant) -> bool {
        self.loss.are_calls_trusted && self.is_of_backup(grant)
    }

    fn is_vouched_for(&self, steps: &Steps) -> bool {
        self.loss.are_calls_trusted && steps.backup_of == Some(self.loss.floor)
    }

    fn is_held_halfway(&self, call: &RecordRef) -> bool {
        self.held_halfway.get(&(call.tenant.clone(), call.operation)).is_some_and(|until| self.now < *until)
    }

    /// A step is about to get a grant or to be held.
    pub(super) fn learn_from_step(&mut self, step: &RecordRef, options: &FlatOptions) {
        let of = options.step_of.or(self.call_of_item(step, options).ok().flatten());
        let Some(of) = of.filter(|of| self.level >= 8 && !of.is_optional) else { return };
        let call = of.request.within(&step.tenant);
        let holds = match (&options.call.link, options.on_failure) {
            (Some(link), _) => link.call.is_some_and(|inner| self.is_held_halfway(&inner.within(&step.tenant))),
            (None, None | Some(OnFailure::Hold)) => options.call.settles_after_ms.is_none(),
            (None, _) => self.is_read(step, options),
        };
        if holds && self.records[&call].grant.call().is_some() {
            mark(self.held_halfway.entry((call.tenant, call.operation)).or_default(), self.now);
        }
    }

    /// Whether no attempt at a call could start an effect before the operator has made a statement.
    pub(super) fn awaits_statement(&self, steps: &Steps) -> bool {
        let waits = steps.call.as_ref().is_some_and(|call| call.is_unsure && call.continued < self.loss.floor);
        self.level >= 8
            && waits
            && steps.follows_loss
            && steps.started.is_empty()
            && !(self.loss.is_trusted || self.loss.is_all_recorded || self.is_vouched_for(steps))
    }

    /// A further attempt at a call begins with these steps.
    pub(super) fn before_first_effect(&self, of: &RecordRef, steps: &mut Steps) {
        if steps.follows_loss && self.is_vouched_for(steps) {
            steps.follows_loss = false;
            steps.call.iter_mut().for_each(|call| (call.is_unsure, call.is_accepted) = (false, false));
        }
        let has_not_begun = self.level >= 8 && steps.follows_loss && steps.started.is_empty();
        let Some(call) =
            steps.call.as_mut().filter(|call| has_not_begun && !call.is_accepted && call.continued < self.loss.floor)
        else {
            return;
        };
        steps.follows_loss = !self.loss.is_all_recorded;
        call.is_unsure = steps.follows_loss && (call.is_unsure || self.is_held_halfway(of));
    }
}
