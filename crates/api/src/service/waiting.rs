//! Shows what a call or a step waits for, and until when (R61).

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
use semel_storage::seal::{Field, Subject};

use super::{
    Log,
    names::Names,
    replica::{Replica, Target},
    request::Payload,
};
use crate::auth::Caller;

/// The longest data of a wait, bytes.
pub(crate) const DATA_BYTES_MAX: usize = 16 << 10;
/// How many calls inside calls are read to find the end of a wait.
const INNER_CALLS_MAX: usize = 16;

/// The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// When it runs again without a wake.
    pub until: Time,
    /// The steps that wait, where the call shows them.
    pub steps: Vec<RecordId>,
    /// What the attempt has left for callers.
    pub data: Option<Payload>,
}

impl Waiting {
    /// Without its steps.
    pub(super) fn new(names: &Names, of: &RecordRef, until: Time, data: Option<&Sealed>) -> Result<Self, Refusal> {
        let open = |sealed| names.open_fenced(Field::OutcomeBody, of, WAIT_DATA_FENCE, sealed).map(Payload);
        Ok(Self { until, steps: Vec::new(), data: data.map(open).transpose()? })
    }
}

/// The data of a call's wait, encrypted.
pub(super) fn sealed_data(call: &Target, data: Payload) -> Sealed {
    call.names.cipher().seal_fenced(Field::OutcomeBody, Subject::Record(call.record.record), WAIT_DATA_FENCE, data.0)
}

/// The stored data of a call's wait.
pub(super) fn data_of(call: &Head) -> Option<&Sealed> {
    call.terms.progress()?.waits.data.as_ref()
}

/// The end of a record's wait. None if it doesn't wait, or if its call is held.
pub(super) fn until(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Time> {
    let own = head.terms.waits_until?;
    if !matches!(Standing::of(Some(head), now, state.globals()), Standing::Indeterminate { .. }) {
        return None;
    }
    let call = head.terms.step_of.map_or_else(|| record.clone(), |call| call.within(&record.tenant));
    let stored = read::head(state, &call, now).filter(|it| held::reason(state, &call, it, now).is_none())?;
    if head.terms.is_step() && own < WHILE_OPEN {
        return Some(own);
    }
    // A call that waits only for inner ones goes on when the first of those does.
    let (mut left, mut ends) = (vec![(call, stored)], Vec::new());
    for _ in 0..INNER_CALLS_MAX {
        let Some((call, stored)) = left.pop() else { break };
        match call_schedule::due_at(state, &call, &stored, now) {
            Some(WHILE_OPEN) => left.extend(links::awaited(state, &call.tenant, &stored.terms, now)),
            at => ends.push(at.unwrap_or(now)),
        }
    }
    Some(ends.into_iter().min().unwrap_or(now))
}

impl<L: Log> Replica<L> {
    /// What a call waits for, as its own callers see it.
    pub(super) fn waiting(&self, caller: &Caller, call: &Target) -> Option<Box<Waiting>> {
        let state = self.records.read();
        let head = state.load(&call.record).filter(|head| head.terms.is_call())?;
        let until = until(&*state, &call.record, &head, state.globals().time)?;
        drop(state);
        let waiting = Waiting::new(&call.names, &call.record, until, data_of(&head)).ok()?;
        Some(Box::new(Waiting { steps: self.waiting_steps(caller, call, &head), ..waiting }))
    }

    /// The steps of a call that wait, if the caller may see them.
    pub(super) fn waiting_steps(&self, caller: &Caller, call: &Target, head: &Head) -> Vec<RecordId> {
        let waiting = head.terms.progress().into_iter().flat_map(|progress| progress.waits.waiting());
        waiting.filter_map(|one| self.known_step(caller, call, one.step)).collect()
    }
}
