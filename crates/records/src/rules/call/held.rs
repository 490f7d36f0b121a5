//! Says why a call or an unqueued request needs a person.

use semel_core::id::Time;

use super::{call_schedule, calls};
use crate::{
    data::{Feature, Head, Held, Name, RecordRef, Stored},
    rules::{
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
        Ok(_) => repeat::stuck(state, &record.tenant, &head.terms, now)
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
