//! Says why a call or an unqueued request needs a person, and stores that a step has asked for one.
//!
//! # Rules
//!
//! - R80 A step can ask for a person, for example when it finds that the bank has booked another amount. It is then
//!   neither granted again nor freed by a resolver, because it would only ask again. That ends with a person's verdict
//!   or an operator's `continue`. Its call is never freed, and is held unless the step is optional. A due call is also
//!   listed for a person when a worker's SDK lacks a feature that it needs (R52), until an attempt begins. That call
//!   stays due, because another worker may be able to run it.

use semel_core::id::{Tenant, Time};

use super::{call_schedule, calls, waits};
use crate::{
    data::{Each, Feature, Head, Held, Name, RecordRef, Stored, Terms},
    rules::{
        index::change::{amend, amend_progress},
        key::{read, repeat},
        replay::request_path,
        state::State,
    },
};

/// None for a record without steps, while an attempt runs, and if further attempts are likely to finish it.
pub fn reason(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Held> {
    if !head.terms.has_steps() {
        return None;
    }
    if head.terms.is_call() {
        return call_schedule::held(state, record, head, now);
    }
    match repeat::next_attempt(state, record, head, now)? {
        Ok(_) => calls::stuck(state, &record.tenant, &head.terms, now)
            .or_else(|| request_path::has_ended_short(state, &record.tenant, head, now).then_some(Held::Diverged)),
        Err(held) => Some(held),
    }
}

/// R64: whether `continue` would let the superseded steps of a call run again. It does so only when nothing else is left,
/// so that a person who ends a stop, or accepts other code, doesn't decide this too.
pub fn awaits_optional_steps(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> bool {
    let is_open = |step: &Name| read::is_open(state, &step.within(&record.tenant), now);
    matches!(head.stored, Stored::Completed(..))
        && head.terms.function.as_ref().is_some_and(|it| it.progress.superseded.iter().any(is_open))
        && matches!(reason(state, record, head, now), Some(Held::Step(_)))
        && Feature::LastSteps.is_on(state.globals())
}

/// The reason that people are shown. Workers keep trying some held calls, and such an attempt doesn't hide the reason.
pub fn shown(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Held> {
    reason(state, record, head, now).or_else(|| calls::held_while_tried(state, head))
}

/// Takes note that the owner of a step has just suspended it for a person.
pub(crate) fn note_question(state: &mut impl State, call: &RecordRef, step: &RecordRef, now: Time) {
    let is_open = state.load(step).is_some_and(|head| {
        matches!(head.stored, Stored::Indeterminate(..)) && calls::is_step_of_call(state, step, &head.terms, now)
    });
    if is_open {
        amend(state, step, now, |head| {
            head.terms.edit(|terms| (terms.needs_person, terms.waits_until) = (true, None));
        });
        amend_progress(state, call, now, |progress| progress.is_promised = true);
    }
}

/// Takes note that a worker lacks what a due call needs.
pub(crate) fn note_unsupported(state: &mut impl State, call: &RecordRef, now: Time) {
    amend(state, call, now, |head| head.terms.edit(|terms| terms.needs_person = true));
    waits::end_quiet(state, call, now);
}

/// Lets the steps of a call run again by their usual rules.
pub(crate) fn dismiss(state: &mut impl State, tenant: &Tenant, call: &Terms, now: Time) {
    for step in call.all_steps().map(|step| step.within(tenant)) {
        if state.load(&step).is_some_and(|head| head.terms.needs_person) {
            let accepts = Feature::ItemsAsSteps.is_on(state.globals());
            amend(state, &step, now, |head| {
                head.terms.edit(|terms| {
                    terms.needs_person = false;
                    // R96
                    if let Some(Each::Step(items)) = &mut terms.each {
                        items.is_accepted = accepts;
                    }
                })
            });
        }
    }
}
