//! Requests whose effects are steps (feature level 6): invariants R30 to R35.
//!
//! A step is an ordinary record that names its request, and the request lists its steps. The request itself has no
//! effect, so it may run again at once. It is stored under `retry`, and is staged for as long as its list is empty.
//!
//! This module reads those lists and decides. `links` keeps them, and the steps' windows, up to date.

mod links;

use bincode::{Decode, Encode};
pub(super) use links::{adopt, enlist, follow};

use super::{
    command::RecordRef,
    former::Name,
    late_report,
    owner::stale,
    quarantine::Gap,
    record::{Grant, Head, Standing},
    recovery::{self, Terms},
    state::{Globals, State},
};
use crate::{
    id::{Fence, Tenant, Time},
    refusal::{Code, Refusal},
};

/// The most steps of one request. Replicas must agree on it.
pub const STEPS_MAX: usize = 256;
/// The end of both windows of a finished step while its request is open: the start of the year 9999.
pub const WHILE_OPEN: Time = Time(253_370_764_800_000);

/// What a step's claim says of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StepOf {
    /// The request's record.
    pub request: Name,
    /// The fence of the attempt that runs the step.
    pub fence: Fence,
    /// Whether the request may finish without this step.
    pub is_optional: bool,
}

/// An entry of a request's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Started {
    /// The step's record.
    pub name: Name,
    /// Whether the request may finish without it.
    pub is_optional: bool,
}

/// What a request stores of its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Steps {
    /// The steps that may have acted, in the order in which they started. One that is freed leaves the list.
    pub started: Vec<Started>,
    /// R35: a restore may have lost an earlier attempt, and with it steps that are not listed.
    pub is_incomplete: bool,
}

impl Steps {
    /// The steps of a grant's request, if it runs in steps.
    pub fn of(grant: &Grant) -> Option<Self> {
        Terms::of(grant).steps
    }

    /// The steps as the attempt after `grant` gets them.
    pub(super) fn after(self, globals: &Globals, grant: &Grant) -> Self {
        Self { is_incomplete: self.may_lack_some(globals, grant), ..self }
    }

    pub(super) fn may_lack_some(&self, globals: &Globals, grant: &Grant) -> bool {
        self.is_incomplete || grant.attempt == 0 || grant.granted.position < globals.fence_floor
    }

    /// R31: whether the request may have had an effect.
    pub(super) fn may_have_acted(&self, globals: &Globals, grant: &Grant) -> bool {
        !self.started.is_empty() || self.may_lack_some(globals, grant)
    }

    /// The entry of a record, if it is one of the steps.
    pub fn find(&self, step: &RecordRef) -> Option<&Started> {
        self.started.iter().find(|one| one.name == Name::of(step))
    }

    fn required(&self, tenant: &Tenant) -> impl Iterator<Item = RecordRef> {
        self.started.iter().filter(|one| !one.is_optional).map(|one| one.name.within(tenant))
    }

    /// Whether a step is known to have acted. The request was then never freed, so it can't have run under another name.
    pub(super) fn has_finished_one(&self, state: &impl State, tenant: &Tenant, now: Time) -> bool {
        self.started.iter().any(|one| {
            let head = late_report::read(state, &one.name.within(tenant), now);
            matches!(Standing::of(head.as_deref(), now, state.globals()), Standing::Completed { .. })
        })
    }

    /// R33: from when no required step is running or waiting for its next attempt.
    ///
    /// # Errors
    /// The first required step that is held.
    pub(super) fn ready_at(&self, state: &impl State, tenant: &Tenant, now: Time) -> Result<Time, Name> {
        let mut ready_at = Time(0);
        for step in self.required(tenant).filter(|_| !planted!(HeldStepIgnored)) {
            let head = late_report::read(state, &step, now);
            let at = match Standing::of(head.as_deref(), now, state.globals()) {
                Standing::InProgress { grant, lapsed: false, .. } => grant.deadline,
                Standing::Indeterminate { head, .. } => {
                    let runs_at = recovery::outlook(state, &step, head, now).and_then(|outlook| outlook.runs_at);
                    runs_at.ok_or(Name::of(&step))?
                }
                _ => continue,
            };
            ready_at = ready_at.max(at);
        }
        Ok(ready_at)
    }

    /// R34: refuses the request's outcome while a required step is open.
    pub(super) fn check_finished(&self, state: &impl State, tenant: &Tenant, now: Time) -> Result<(), Refusal> {
        let is_open = |step| {
            let head = late_report::read(state, &step, now);
            let standing = Standing::of(head.as_deref(), now, state.globals());
            matches!(standing, Standing::InProgress { .. } | Standing::Indeterminate { .. })
        };
        if self.required(tenant).any(is_open) && !planted!(OpenStepIgnored) {
            let detail = "a required step of this request has no result yet; run the request again, or resolve that \
                          step first";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        Ok(())
    }
}

impl StepOf {
    /// R30: the request's steps, if the claim comes from its running attempt.
    fn steps(&self, state: &impl State, tenant: &Tenant, now: Time) -> Result<Steps, Refusal> {
        let head = late_report::read(state, &self.request.within(tenant), now);
        let standing = Standing::of(head.as_deref(), now, state.globals());
        let is_current = |grant: &Grant| grant.fence() == self.fence && self.fence.0 >= state.globals().fence_floor.0;
        let grant = match standing {
            Standing::InProgress { grant, lapsed: false, .. }
                if is_current(grant) || planted!(StaleOwnerStartsStep) =>
            {
                grant
            }
            Standing::InProgress { grant, .. } | Standing::Indeterminate { grant, .. } if is_current(grant) => {
                let detail = "the request's attempt has ended or lost its lease, so it can't start a step; retry the \
                              request";
                return Err(Refusal::new(Code::LeaseLapsed, detail));
            }
            _ => return Err(stale()),
        };
        Steps::of(grant).ok_or_else(|| Refusal::invalid("step_of names a request that was not claimed with steps"))
    }

    /// Whether the running attempt already has this step. It is then the same request, whatever its fingerprints are.
    pub(super) fn is_listed(&self, state: &impl State, step: &RecordRef, now: Time) -> bool {
        self.steps(state, &step.tenant, now).is_ok_and(|steps| steps.find(step).is_some())
    }

    /// Whether a record that exists under the step's name has yet to be listed, and can be.
    pub(super) fn must_adopt(&self, state: &impl State, step: &RecordRef, now: Time) -> bool {
        let steps = self.steps(state, &step.tenant, now);
        steps.is_ok_and(|steps| steps.find(step).is_none() && steps.started.len() < STEPS_MAX)
    }

    /// Refuses a step that may not start.
    pub(super) fn check(&self, state: &impl State, step: &RecordRef, now: Time) -> Result<(), Refusal> {
        let steps = self.steps(state, &step.tenant, now)?;
        if steps.find(step).is_some() {
            return Ok(());
        }
        // R33: the new step may be a substitute for the failed one, such as a charge at a second provider.
        let has_failed = |other| {
            let head = late_report::read(state, &other, now);
            let standing = Standing::of(head.as_deref(), now, state.globals());
            matches!(standing, Standing::Indeterminate { grant, .. } if grant.fence().0 > self.fence.0)
        };
        if steps.required(&step.tenant).any(has_failed) {
            let detail = "a required step of this request has failed and may have taken effect, so no other step can \
                          start; let its error propagate";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        if steps.started.len() >= STEPS_MAX {
            return Err(Refusal::invalid(format!(
                "a request may have at most {STEPS_MAX} steps; put several items into one step, or use an import"
            )));
        }
        Ok(())
    }

    /// R35: the period in which an attempt at this step may have been lost. `head` is the step's.
    pub(super) fn gap(&self, state: &impl State, tenant: &Tenant, head: Option<&Head>, now: Time) -> Option<Gap> {
        let globals = state.globals();
        let is_known = !matches!(Standing::of(head, now, globals), Standing::Absent { trace: None })
            && head.is_some_and(|head| head.cleared >= globals.fence_floor);
        let terms = Terms::of(state.head(&self.request.within(tenant))?.grant()?);
        let (quarantine, start) = (Gap::of(state), terms.recovery.map(|recovery| recovery.first_at));
        let is_remembered = quarantine.is_some() || !planted!(LostStepsForgotten);
        let gap = Gap { start, end: quarantine.map_or(now, |gap| gap.end), new_after: None };
        (terms.steps?.is_incomplete && !is_known && is_remembered).then_some(gap)
    }
}

/// Whether a record is a step of a request that is open.
pub(super) fn is_needed(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let request = terms.step_of.and_then(|request| state.head(&request.within(&step.tenant)));
    match Standing::of(request.as_deref(), now, state.globals()) {
        Standing::InProgress { grant, .. } | Standing::Indeterminate { grant, .. } => {
            Steps::of(grant).is_some_and(|steps| steps.find(step).is_some())
        }
        Standing::Absent { .. } | Standing::Completed { .. } => false,
    }
}

/// R34: whether a step is still wanted and has only been released, so that running it repeats nothing, even under `hold`.
/// A release from a backup doesn't count, because the lost cluster may have run the step afterwards.
pub(super) fn awaits_first_run(state: &impl State, step: &RecordRef, grant: &Grant, now: Time) -> bool {
    let terms = Terms::of(grant);
    terms.recovery.is_some_and(|recovery| !recovery.may_have_acted())
        && grant.granted.position >= state.globals().fence_floor
        && is_needed(state, step, &terms, now)
}

/// Whether a record is a step that its request may finish without.
pub fn is_optional(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let request = terms.step_of.and_then(|request| state.head(&request.within(&step.tenant)));
    let steps = match Standing::of(request.as_deref(), now, state.globals()) {
        // A request that has finished left only optional steps open.
        Standing::Absent { .. } | Standing::Completed { .. } => return terms.step_of.is_some(),
        Standing::InProgress { grant, .. } | Standing::Indeterminate { grant, .. } => Steps::of(grant),
    };
    steps.is_some_and(|steps| steps.find(step).is_some_and(|one| one.is_optional))
}

/// Refuses to free an optional step that no attempt would run again, because its effect would silently be lost.
pub(super) fn check_runs_again(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> Result<(), Refusal> {
    let request = terms.step_of.and_then(|request| state.head(&request.within(&step.tenant)));
    let awaits_retry = matches!(Standing::of(request.as_deref(), now, state.globals()), Standing::Indeterminate { .. });
    if awaits_retry || !is_optional(state, step, terms, now) {
        return Ok(());
    }
    let detail = "this step's request has gone on without it, so nothing would run it again; perform it yourself if it is \
                  still wanted, and resolve it as completed";
    Err(Refusal::new(Code::WrongState, detail))
}
