//! Decides whether an attempt that a restore has lost may have run a request under another name (R29).
//!
//! # Rules
//!
//! - R29 After a restore, a request with several names may have run under any of them, and each name has its own
//!   downstream key. So such a request is neither sent again nor freed on evidence that goes by its current downstream
//!   key. Example: the lost cluster ran it as `pay`, and it is now claimed as `charge`. The provider would take a
//!   resend for a new request, and a look-up would find nothing. A person must search by the request's content.

use semel_core::{id::Time, planted};

use super::{losses::loss, marks::Mark, quarantine::may_hide_writes};
use crate::{
    data::{Feature, Head, Name, RecordRef, Standing},
    rules::{call::steps, key::read, state::State},
};

/// Whether a lost attempt may have run this request or step under another downstream key. Then neither a resend
/// nor a look-up by the record's own key proves anything. `has_other_names` is what a retry says of the request.
pub fn may_have_run_elsewhere(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    has_other_names: bool,
    now: Time,
) -> bool {
    let is_held_by = |name: Name| {
        let name = name.within(&record.tenant);
        matches!(Standing::of(Some(head), now, state.globals()), Standing::Indeterminate { .. })
            && state.load(&name).is_some_and(|request| {
                request.terms.has_step(Name::of(record)) && holds_its_steps(state, &name, &request, now)
            })
    };
    is_uncertain(state, record, head, has_other_names, now) || head.terms.step_of.is_some_and(is_held_by)
}

/// Whether a request holds a step that is still open. Completing the request would release that step for a resend.
pub fn holds_an_open_step(state: &impl State, record: &RecordRef, request: &Head, now: Time) -> bool {
    holds_its_steps(state, record, request, now)
        && !steps::open_ones(state, &record.tenant, &request.terms, now).is_empty()
}

fn holds_its_steps(state: &impl State, record: &RecordRef, request: &Head, now: Time) -> bool {
    Feature::KeptOtherNames.is_on(state.globals())
        && is_uncertain(state, record, request, false, now)
        && !has_run_here(state, record, request, now)
}

/// Whether a step has acted under this request's name, which was then never freed. A verdict may rest on the effect
/// of another name, so it counts only once an operator has continued the request.
pub(crate) fn has_run_here(state: &impl State, record: &RecordRef, request: &Head, now: Time) -> bool {
    if !Feature::KeptOtherNames.is_on(state.globals()) || request.cleared >= loss(state).floor {
        return steps::has_finished_one(state, &record.tenant, &request.terms, now);
    }
    request.terms.steps.iter().flat_map(|steps| &steps.started).any(|one| {
        let step = read::head(state, &one.name.within(&record.tenant), now);
        // Only a verdict moves `cleared` beyond the grant.
        matches!(Standing::of(step.as_deref(), now, state.globals()),
            Standing::Completed { head, grant, .. } if head.cleared <= grant.granted.position)
    })
}

fn is_uncertain(state: &impl State, record: &RecordRef, head: &Head, has_other_names: bool, now: Time) -> bool {
    let globals = state.globals();
    // The end of a quarantine says nothing about what became of the backup's open records.
    let predates_loss = || {
        Feature::KeptOtherNames.is_on(globals)
            && matches!(Standing::of(Some(head), now, globals), Standing::Indeterminate { .. })
            && head.cleared < loss(state).floor
    };
    (may_hide_writes(globals, head, now) || predates_loss())
        && Feature::OtherNames.is_on(globals)
        && (has_other_names || head.terms.has_other_names || Mark::Renamed.is_set(state, record, now))
        && !planted!(OtherNameIgnored)
}
