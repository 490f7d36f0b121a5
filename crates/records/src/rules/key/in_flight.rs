//! How long a failed attempt's request may still be on its way to the provider (R19), and when a check is sure to see it (R60).
//!
//! # Rules
//!
//! - R19 The verdict `no_effect` is refused until `effect_ms_max` after the last time at which an attempt, or a
//!   resolver's resend, may have sent something. That holds even if the handler has ended. Example: a request times
//!   out, and a person looks at once and finds no charge. The provider processes it a second later, so freeing the key
//!   would charge twice. A person who declines a step of a call waits as long, because the function may answer with a
//!   fallback.

use semel_core::{id::Time, planted};

use crate::{
    data::{Feature, Globals, Grant, Head, Quarantine, ReasonTag, RecordRef, Standing, Turn},
    rules::{
        admin::{clocks::Clocks, policy::effective},
        restore::quarantine::{of_lost_owners, restored_at},
        state::State,
    },
};

/// How long the owner of this head may still cause an effect. `no_effect` is accepted only at 0.
pub fn owner_may_act_ms(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> u64 {
    // R19: earlier attempts and a resolver's resend count too.
    let last_sent = last_sent(state, head, now).max(last_sent_by_others(state, head));
    // R60: an operator or a resolver queries the same provider as the check, so the same lag applies.
    let lag_ms = head.terms.check.map_or(0, |check| check.settles_after_ms);
    let effect_ms = effective(state, record).policy.effect_ms_max.max(lag_ms);
    last_sent.map_or(0, |at| at.plus_ms(effect_ms.into()).since_ms(now))
}

/// R60: by how much the current attempt at a step began too early for its check's "no" to count.
pub fn settles_in_ms(state: &impl State, head: &Head) -> u64 {
    let Some((check, grant)) = head.terms.check.zip(head.grant()) else { return 0 };
    let last_sent = last_sent_by_others(state, head).filter(|_| !planted!(CheckCountsEarly));
    last_sent.map_or(0, |at| at.plus_ms(check.settles_after_ms.into()).since_ms(grant.granted.at))
}

fn last_sent_by_others(state: &impl State, head: &Head) -> Option<Time> {
    Some(at_the_latest(state, head.grant()?, head.terms.recovery?.sent_until?))
}

/// The last time at which the owner of this head may have sent something. None: nothing of it is in flight.
pub(crate) fn last_sent(state: &impl State, head: &Head, now: Time) -> Option<Time> {
    let (globals, quarantine) = (state.globals(), of_lost_owners(state, head));
    // Whatever the backup says of a record, the lost cluster may have freed it and run it again.
    let restored_at = restored_at(globals, quarantine, head);
    let last_sent = match Standing::of(Some(head), now, globals) {
        Standing::Absent { .. } | Standing::Completed { .. } | Standing::Cancelled { .. } => return None,
        _ if head.terms.turn() == Turn::Ask && restored_at.is_none() && !planted!(CheckCountsAsSent) => return None,
        Standing::InProgress { grant, .. } => grant.deadline,
        Standing::Indeterminate { grant, since, tag, .. } => match tag {
            ReasonTag::Owner if restored_at.is_none() => return None,
            ReasonTag::Owner | ReasonTag::InFlight => since,
            ReasonTag::LeaseLapsed => grant.deadline,
            ReasonTag::Restored if grant.attempt == 0 && Feature::LostAttempts.is_on(globals) => grant.deadline,
            ReasonTag::Restored if grant.attempt == 0 => since,
            // The lease may have been renewed after the backup, up to the restore.
            ReasonTag::Restored => grant.deadline.max(globals.quarantine.map_or(since, |quarantine| quarantine.since)),
        },
    };
    let last_sent = Some(last_sent).max(restored_at).max(lost_lease_end(globals, quarantine, head))?;
    Some(at_the_latest(state, head.grant()?, last_sent))
}

/// R21: when the lease of an owner in the lost cluster ends, if this head may have had one. Its lease is taken to be as
/// long as this one's, and renewed just before the loss.
fn lost_lease_end(globals: &Globals, quarantine: Option<Quarantine>, head: &Head) -> Option<Time> {
    let (quarantine, grant) = (quarantine?, head.grant()?);
    let may_be_lost = grant.attempt == 0 || grant.granted.position < quarantine.first_position;
    let lease_end = quarantine.gap_end.unwrap_or(quarantine.since).plus_ms(u64::from(grant.lease_ms));
    (may_be_lost && Feature::LostAttempts.is_on(globals)).then_some(lease_end)
}

/// R27 and R94: the end of a lease, or a time within it, moved by what cluster time may have gained since the lease began.
fn at_the_latest(state: &impl State, grant: &Grant, sent: Time) -> Time {
    let began = Time(sent.0.saturating_sub(grant.lease_ms.into()));
    sent.plus_ms(Clocks::of(state).overcounted_ms(&state.globals().stops, began))
}
