//! Shows what a call or a step waits for, and until when (R61).

use std::sync::Arc;

use semel_core::{
    id::{RecordId, Time},
    refusal::Refusal,
};
use semel_records::{
    data::{Head, RecordRef, Sealed, Standing, WAIT_DATA_FENCE, WHILE_OPEN},
    rules::{
        State,
        call::{call_schedule, held, links},
        key::read,
    },
};
use semel_storage::encryption::{Field, Subject};

use crate::{
    auth::Caller,
    service::{
        answer::Waiting,
        held::known::Known,
        identity::step_names::known_step,
        replica::{Replica, Target, log::Log, names::Names},
        request::Payload,
    },
};

/// How many calls inside calls are read to find the end of a wait.
const INNER_CALLS_MAX: usize = 16;

/// A wait with its data decrypted, and without its steps.
pub(super) fn opened(names: &Names, of: &RecordRef, until: Time, data: Option<&Sealed>) -> Result<Waiting, Refusal> {
    let open = |sealed| names.open_fenced(Field::OutcomeBody, of, WAIT_DATA_FENCE, sealed).map(Payload);
    Ok(Waiting { until, steps: Vec::new(), data: data.map(open).transpose()? })
}

/// The data of a call's wait, encrypted.
pub(crate) fn sealed_data(call: &Target, data: Payload) -> Sealed {
    call.names.cipher().seal_fenced(Field::OutcomeBody, Subject::Record(call.record.record), WAIT_DATA_FENCE, data.0)
}

/// The stored data of a call's wait.
pub(crate) fn data_of(call: &Head) -> Option<&Sealed> {
    call.terms.progress()?.waits.data.as_ref()
}

/// The end of a record's wait. None if it doesn't wait, or if its call is held.
pub(crate) fn until(state: &impl State, known: &Known, record: &RecordRef, head: &Head, now: Time) -> Option<Time> {
    let own = head.terms.waits_until?;
    if !matches!(Standing::of(Some(head), now, state.globals()), Standing::Indeterminate { .. }) {
        return None;
    }
    let call = head.terms.step_of.map_or_else(|| record.clone(), |call| call.within(&record.tenant));
    let unless_held = || {
        let stored = read::head(state, &call, now).filter(|it| held::reason(state, &call, it, now).is_none())?;
        Some(goes_on_at(state, call.clone(), stored, now))
    };
    if !head.terms.is_step() {
        return unless_held();
    }
    known.goes_on_at.of(&call, unless_held).map(|at| if own < WHILE_OPEN { own } else { at })
}

/// When a call's next attempt is due. One that waits only for inner calls goes on when the first of those does.
pub(super) fn goes_on_at(state: &impl State, call: RecordRef, stored: Arc<Head>, now: Time) -> Time {
    let (mut left, mut ends) = (vec![(call, stored)], Vec::new());
    for _ in 0..INNER_CALLS_MAX {
        let Some((call, stored)) = left.pop() else { break };
        match call_schedule::due_at(state, &call, &stored, now) {
            Some(WHILE_OPEN) => left.extend(links::awaited(state, &call.tenant, &stored.terms, now)),
            at => ends.push(at.unwrap_or(now)),
        }
    }
    ends.into_iter().min().unwrap_or(now)
}

/// What a call waits for, as its own callers see it.
pub(crate) fn waiting(replica: &Replica<impl Log>, caller: &Caller, call: &Target) -> Option<Box<Waiting>> {
    let state = replica.records.read();
    let head = state.load(&call.record).filter(|head| head.terms.is_call())?;
    let until = until(&*state, &Known::default(), &call.record, &head, state.globals().time)?;
    drop(state);
    let waiting = opened(&call.names, &call.record, until, data_of(&head)).ok()?;
    Some(Box::new(Waiting { steps: waiting_steps(replica, caller, call, &head), ..waiting }))
}

/// The steps of a call that wait, if the caller may see them.
pub(crate) fn waiting_steps(replica: &Replica<impl Log>, caller: &Caller, call: &Target, head: &Head) -> Vec<RecordId> {
    let waiting = head.terms.progress().into_iter().flat_map(|progress| progress.waits.waiting());
    waiting.filter_map(|one| known_step(replica, caller, call, one.step)).collect()
}
