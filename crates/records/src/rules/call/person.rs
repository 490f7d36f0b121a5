//! Holds a step that has asked for a person, and lists a call that its worker can't run (R80).
//!
//! # Rules
//!
//! From feature level 9:
//!
//! - R80 a step that asks for a person is not granted again, nor freed by a resolver, until a verdict or an operator's
//!   `continue`. Its call is never freed, and is held unless the step is optional. A due call that a worker can't run
//!   is listed for a person until an attempt begins, and stays due

use semel_core::id::{Tenant, Time};

use super::{calls, wait_events};
use crate::{
    data::{Each, Feature, RecordRef, Stored, Terms},
    rules::{
        index::change::{amend, amend_progress},
        state::State,
    },
};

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
    wait_events::end_quiet(state, call, now);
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
