//! What waits for its first effect after a restore, and what outlasts a quarantine (R65 and R66).

use super::{
    Model, Quarantine,
    names::{mark, names},
    steps::Steps,
};
use crate::data::{Claim, ClaimOptions, OnFailure, RecordRef};

pub(super) const RETRIED_MS: u64 = 86_400_000;

impl Model {
    /// From level 8: the last quarantine and the end of its gap, once it has ended.
    pub(super) fn ended_gap(&self) -> Option<(Quarantine, u64)> {
        let ended = self.loss.ended.filter(|_| self.level >= 8 && self.quarantine.is_none())?;
        Some((ended, ended.gap_end.unwrap_or(ended.since)))
    }

    /// Whether a request is being renamed, so that a lost attempt may be unknown under all the names that it lists.
    pub(super) fn may_lack_a_name(&self, claim: &Claim, options: &ClaimOptions) -> bool {
        let of = &claim.record;
        if names(claim, options).iter().any(|name| name.is_renamed) {
            return !self.loss.is_all_recorded;
        }
        self.renamed.get(&(of.tenant.clone(), of.operation)).is_some_and(|until| self.now < *until)
    }

    fn is_held_halfway(&self, call: &RecordRef) -> bool {
        self.held_halfway.get(&(call.tenant.clone(), call.operation)).is_some_and(|until| self.now < *until)
    }

    /// A step is about to get a grant or to be held.
    pub(super) fn learn_from_step(&mut self, step: &RecordRef, options: &ClaimOptions) {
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
            && !(self.loss.is_trusted || self.loss.is_all_recorded)
    }

    /// A further attempt at a call begins with these steps.
    pub(super) fn before_first_effect(&self, of: &RecordRef, steps: &mut Steps) {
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
