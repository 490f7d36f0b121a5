//! Puts into the grant of a call what spares its steps a claim. The rules are in [`semel_records::rules::call::replays`].

use semel_core::refusal::Refusal;
use semel_records::{
    data::Name,
    rules::{
        State,
        call::{order, replays},
    },
};

use crate::{
    auth::Caller,
    service::{
        answer::StoredCall,
        identity::step_names::known_step,
        replica::{Replica, Target, log::Log},
        view,
    },
};

/// The most that the results in one grant may have together, bytes. A step whose result doesn't fit is claimed.
const RESULTS_BYTES_MAX: usize = 256 << 10;

/// Adds the results of the steps in the call's order and its open reads, as far as the caller may claim them.
pub(super) fn add(
    replica: &Replica<impl Log>,
    caller: &Caller,
    call: &Target,
    stored: &mut StoredCall,
) -> Result<(), Refusal> {
    let tenant = &call.record.tenant;
    let (results, open_reads) = {
        let state = &*replica.records.read();
        let (Some(head), now) = (state.load(&call.record), state.globals().time) else { return Ok(()) };
        let mut room = RESULTS_BYTES_MAX;
        let result = |step: Name| {
            let replay = replays::result(state, &step.within(tenant), room, now)?;
            room = room.saturating_sub(replay.outcome.meta.len() + replay.sealed_body()?.len());
            Some((step, replay))
        };
        let results: Vec<_> = order::of(state, tenant, &head.terms, now).into_iter().filter_map(result).collect();
        (results, replays::open_reads(state, tenant, &head.terms, now))
    };
    for (step, replay) in results {
        if let Some(id) = known_step(replica, caller, call, step) {
            let outcome = view::outcome(&call.names, &step.within(tenant), &replay.outcome, replay.sealed_body())?;
            stored.results.push((id, outcome));
        }
    }
    stored.open_reads = open_reads.into_iter().filter_map(|step| known_step(replica, caller, call, step)).collect();
    Ok(())
}
