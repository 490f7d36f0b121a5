//! How an outcome is recorded, whether an owner, an earlier attempt or a verdict brings it.
//!
//! # Rules
//!
//! - R4 A recorded outcome never changes, because a caller may already have acted on it. Completing a record again with
//!   the same outcome succeeds, and with another one is refused. The exception is the correction of a verdict's value
//!   (R90).
//! - R13 A window that a claim was promised is never shortened, because its caller may plan its retries by it. Example:
//!   a key is claimed under a replay window of a day, and the policy is lowered to an hour while it runs. Its outcome
//!   is still replayed for a day.
//! - R89 A completed record keeps whether its outcome is a refusal, even after the outcome itself is deleted. The rules
//!   can't read an encrypted outcome, and need to know this for R64 and R90.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Time},
    planted,
    refusal::{Code, Refusal},
};

use crate::{
    data::{
        BodyPlace, Completed, Effective, Feature, Grant, Head, Moment, Outcome, OutcomeKind, Oversize, ProposedOutcome,
        RecordRef, Role, WHILE_OPEN,
    },
    rules::{
        admin::{
            clocks::{Clocks, evidence_start},
            policy::effective,
        },
        call::hooks,
        state::State,
    },
};

/// An outcome on its way into a record.
#[derive(Clone, Copy)]
pub(crate) struct Completion<'a> {
    pub record: &'a RecordRef,
    pub head: &'a Head,
    pub grant: &'a Arc<Grant>,
    pub outcome: &'a ProposedOutcome,
    pub is_refusal: bool,
    /// The fence that the outcome is encrypted with.
    pub fence: Fence,
    pub moment: Moment,
    /// Whether it comes from an earlier attempt or a verdict, not from the grant's owner.
    pub is_by_other: bool,
}

impl Completion<'_> {
    /// The completed head. A large body is stored under its own key.
    pub(crate) fn store(self, state: &mut impl State) -> Result<Head, Refusal> {
        let mut done = self.prepare(state)?;
        let inline_max = state.globals().formed.as_ref().map_or(0, |formed| formed.limits.inline_body_bytes_max);
        if let Some(Outcome { body: place @ BodyPlace::Inline(_), .. }) = &mut done.outcome
            && self.outcome.body.len() > inline_max as usize
        {
            let bytes = u32::try_from(self.outcome.body.len()).expect("a body fits a request, which limits bound");
            state.put_body(self.record, Some(self.outcome.body.clone()));
            *place = BodyPlace::Separate(bytes);
        }
        let mut head = self.head.completed(state.globals(), self.grant, done);
        if let Role::Call(function) = self.head.terms.role() {
            hooks::complete_call(state, &self.record.tenant, &self.head.terms, function, &mut head, self.moment.at);
        }
        Ok(head)
    }

    /// Refuses an outcome that is too large, unless the policy records it without its body.
    pub(crate) fn check_size(policy: &Effective, outcome: &ProposedOutcome) -> Result<(), Refusal> {
        let (bytes, max) = (outcome.body_bytes, policy.policy.outcome_bytes_max);
        if bytes > max && policy.policy.oversize == Oversize::Reject {
            let detail = format!("the outcome's body is {bytes} bytes; the policy allows {max} (outcome_bytes_max)");
            return Err(Refusal::new(Code::OutcomeTooLarge, detail));
        }
        Ok(())
    }

    /// What the record keeps of the outcome, with the body inline. Both windows are fixed anew, never shorter.
    pub(crate) fn prepare(self, state: &impl State) -> Result<Completed, Refusal> {
        let Self { grant, outcome, moment, .. } = self;
        if self.head.terms.has_steps() {
            hooks::check_steps_finished(state, &self.record.tenant, &self.head.terms, moment.at)?;
        }
        // R77
        if let Some(items) = self.head.terms.items().filter(|items| items.open > 0) {
            let detail = format!("{} of this step's items have no outcome yet; resolve those first", items.open);
            return Err(Refusal::new(Code::WrongState, detail));
        }
        let policy = effective(state, self.record);
        Self::check_size(&policy, outcome)?;
        let too_large = outcome.body_bytes > policy.policy.outcome_bytes_max;
        let body = if too_large { BodyPlace::NotStored(()) } else { BodyPlace::Inline(outcome.body.clone()) };
        let (replay_s, evidence_s) = policy.windows_s(grant.replay_s_wanted, grant.evidence_s_wanted);
        let kept = if planted!(WindowShortened) { (0, 0) } else { (grant.replay_s, grant.evidence_s) };
        let (replay_s, evidence_s) = (replay_s.max(kept.0), evidence_s.max(kept.1));
        let evidence_s = if planted!(EvidenceDroppedEarly) { replay_s } else { evidence_s };
        // R27: both windows must last even if a late cluster time catches up meanwhile.
        let latest = moment.at.plus_ms(Clocks::of(state).certain_lag_ms());
        // R32 and R76: the windows of a step are set when its request finishes, and those of an item when its step is gone.
        let is_needed =
            hooks::is_needed_step(state, self.record, &self.head.terms, moment.at) || self.head.terms.item().is_some();
        let end = |start: Time, window_s| {
            if is_needed && !planted!(StepExpires) { WHILE_OPEN } else { start.plus_s(window_s) }
        };
        let has_kind = Feature::OutcomeKinds.is_on(state.globals());
        Ok(Completed {
            completed: moment,
            lapsed_at: self.head.lapsed_at(moment.at),
            by_verdict: self.is_by_other,
            kind: if has_kind { OutcomeKind::of(self.is_refusal) } else { OutcomeKind::Unknown },
            is_given: false,
            outcome: Some(Outcome { meta: outcome.meta.clone(), body, fence: self.fence }),
            digest: outcome.digest,
            body_bytes: outcome.body_bytes,
            replay_until: end(latest, replay_s),
            evidence_until: end(evidence_start(state, moment.at), evidence_s),
            forgotten: None,
        })
    }
}
