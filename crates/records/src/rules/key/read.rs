//! Reads records as of a given time.
//!
//! A late report that waits in a record completes it as soon as the running attempt fails (R25). That can happen
//! without a command, so it is derived here, and stored by the next command or sweep.

use std::sync::Arc;

use semel_core::{
    id::{Tenant, Time},
    planted,
};

use crate::{
    data::{
        Completed, Feature, Globals, Head, Holder, Item, Moment, Name, NameOwner, RecordRef, Standing, Stored, Terms,
    },
    rules::state::State,
};

/// A record's head as it reads at `now`.
#[inline]
pub fn head(state: &impl State, record: &RecordRef, now: Time) -> Option<Arc<Head>> {
    Some(as_of(state, &record.tenant, state.load(record)?, now))
}

/// When a record's outcome was recorded, if it has one.
pub(crate) fn completion(state: &impl State, record: &RecordRef, now: Time) -> Option<Moment> {
    match Standing::of(head(state, record, now).as_deref(), now, state.globals()) {
        Standing::Completed { done, .. } => Some(done.completed),
        _ => None,
    }
}

/// Whether a record is in progress or indeterminate.
pub(crate) fn is_open(state: &impl State, record: &RecordRef, now: Time) -> bool {
    Standing::of(head(state, record, now).as_deref(), now, state.globals()).is_open()
}

/// A stored head as it reads at `now`.
pub fn as_of(state: &impl State, tenant: &Tenant, head: Arc<Head>, now: Time) -> Arc<Head> {
    changed_by_time(state, tenant, &head, now).map_or(head, Arc::new)
}

/// The head as it reads at `now`, if that is not how it is stored.
#[inline]
pub(crate) fn changed_by_time(state: &impl State, tenant: &Tenant, head: &Head, now: Time) -> Option<Head> {
    match (&head.stored, head.terms.item()) {
        // R76: its windows end with its step.
        (Stored::Completed(..), Some(item)) if step_of(state, tenant, item, now).is_none() => {
            let mut ended = head.clone();
            ended.edit_completion(|done| {
                (done.replay_until, done.evidence_until) = (done.completed.at, done.completed.at)
            });
            ended.terms.edit(|terms| terms.each = None);
            Some(ended)
        }
        _ => completed_by_time(state.globals(), head, now),
    }
}

/// The head of an item's step, unless that is gone.
pub fn step_of(state: &impl State, tenant: &Tenant, item: &Item, now: Time) -> Option<Arc<Head>> {
    state.load(&item.step.within(tenant)).filter(|step| {
        step.terms.items().is_some_and(|items| items.origin == item.origin)
            && Standing::of(Some(step), now, state.globals()).present().is_some()
    })
}

/// The request that a record is a step of, or whose step it is an item of.
pub fn request_of(state: &impl State, tenant: &Tenant, terms: &Terms, now: Time) -> Option<Name> {
    terms.step_of.or_else(|| step_of(state, tenant, terms.item()?, now)?.terms.step_of)
}

/// The head, completed by its waiting report because the running attempt has failed at `at`. None if no report waits.
/// The report's windows start then.
pub(crate) fn completed_by_waiting(globals: &Globals, head: &Head, Moment { position, at }: Moment) -> Option<Head> {
    let Stored::InProgress(grant) = &head.stored else { return None };
    let done = head.terms.waiting.clone()?;
    let waited_ms = at.since_ms(done.completed.at);
    let done = Completed {
        completed: Moment { position, at },
        lapsed_at: grant.lapsed_by(at),
        replay_until: done.replay_until.plus_ms(waited_ms),
        evidence_until: done.evidence_until.plus_ms(waited_ms),
        ..*done
    };
    Some(head.completed(globals, grant, done))
}

/// The same where the attempt has failed without a command, by a lapse or a restore. It then ends with its lease.
fn completed_by_time(globals: &Globals, head: &Head, now: Time) -> Option<Head> {
    let Stored::InProgress(grant) = &head.stored else { return None };
    let is_restored = globals.quarantine.is_some_and(|quarantine| grant.granted.position < quarantine.first_position);
    if now < grant.deadline && !is_restored {
        return None;
    }
    completed_by_waiting(globals, head, Moment { position: head.version, at: grant.deadline })
}

/// The record that a name is reserved for, if it still exists and is for the same request.
///
/// R40: if that record's key has been cancelled since, the name leads to the cancellation, which may be stored under
/// another spelling of the key.
pub(crate) fn holder(state: &impl State, tenant: &Tenant, holder: &Holder, now: Time) -> Option<(Name, Arc<Head>)> {
    let found = head(state, &holder.name.within(tenant), now)?;
    let grant = |head: &Head| Some(Standing::of(Some(head), now, state.globals()).present()?.1.clone());
    if grant(&found).is_some_and(|grant| holder.is_for(&grant.fingerprints)) {
        return Some((holder.name, found));
    }
    if !Feature::WholeCancellation.is_on(state.globals()) || planted!(DuplicateUncancelled) {
        return None;
    }
    let further = found.holders().unwrap_or_default().iter().filter(|next| next.owner.is_exclusive());
    let further = further.filter_map(|next| Some((next.name, head(state, &next.name.within(tenant), now)?)));
    let is_cancellation = |head: &Head| head.terms.is_barred && grant(head).is_some_and(|grant| grant.attempt == 0);
    further.chain([(holder.name, found.clone())]).find(|(_, head)| is_cancellation(head))
}

/// The records that a head points to at `now`. There are none unless it is that of a reserved name.
pub fn holders(state: &impl State, tenant: &Tenant, head: &Head, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    holders_for(state, tenant, head, NameOwner::Named, now)
}

/// R39: the same, without the records that are certainly not those of a caller who has the name as this `owner`.
pub fn holders_for(
    state: &impl State,
    tenant: &Tenant,
    head: &Head,
    owner: NameOwner,
    now: Time,
) -> Vec<(RecordRef, Arc<Head>)> {
    let found = |one: &Holder| holder(state, tenant, one, now).map(|(name, head)| (name.within(tenant), head));
    head.holders().unwrap_or_default().iter().filter(|one| !owner.disowns(one.owner)).filter_map(found).collect()
}
