//! Stores and prolongs reservations: names that point to the records of other names (R23).

use std::sync::Arc;

use semel_core::{
    id::{Position, Time},
    planted,
};

use super::{
    change::{change, rewrite},
    history, linked,
};
use crate::{
    codec::size,
    data::{Feature, Head, Holder, KeyedDigest, Moment, Name, NameOwner, RecordRef, Sealed, Stored, WHILE_OPEN},
    rules::{key::read, state::State},
};

// Replicas must agree on these numbers.

/// Most records that one name points to. Beyond that one is dropped, and the name stays blocked for it.
const HOLDERS_MAX: usize = 16;

/// How long the sweep waits before it looks at the reservation of an open record again, s.
const RECHECK_S: u32 = 3600;

/// R28: a pointer to the record of this name, for as long as it has one of these fingerprints.
pub(crate) fn holder(state: &impl State, name: Name, request: &[(u32, KeyedDigest)], owner: NameOwner) -> Holder {
    let is_bound = Feature::NameOwners.is_on(state.globals()) && !planted!(ReservationOutlivesRequest);
    Holder::new(name, if is_bound { request } else { &[] }, owner)
}

/// The most bytes that it takes to point a name, whose head is `old`, to `holder`.
pub(crate) fn growth(old: Option<&Head>, holder: Holder) -> u64 {
    let before = old.and_then(Head::holders);
    let mut after = before.unwrap_or_default().to_vec();
    after.retain(|known| known.name != holder.name);
    after.push(holder);
    size::of_reservation(&after).saturating_sub(before.map_or(0, size::of_reservation))
}

/// Stores a reservation in the place of `old`, whose history stays unless it has expired.
pub(crate) fn store(
    state: &mut impl State,
    record: &RecordRef,
    old: Option<&Arc<Head>>,
    mut holders: Vec<Holder>,
    until: Time,
    Moment { position: version, at: now }: Moment,
) {
    let globals = state.globals();
    let mut blocked_until =
        old.filter(|old| old.has_unlisted_holders(now, globals)).and_then(|old| old.blocks_until(globals));
    if holders.len() > HOLDERS_MAX && Feature::CrowdedNames.is_on(state.globals()) && !planted!(FullNameForgets) {
        // The record that ends first goes. Nobody knows when an open one ends, so that blocks the name for good.
        let end = |holder| read::holder(state, &record.tenant, holder, now)?.1.blocks_until(globals);
        let ends = holders[..HOLDERS_MAX].iter().map(|holder| end(holder).unwrap_or(WHILE_OPEN));
        let (end, place) = ends.zip(0..).min().expect("the list is full");
        holders.remove(place);
        blocked_until = blocked_until.max(Some(end));
    }
    holders.drain(..holders.len().saturating_sub(HOLDERS_MAX));
    let until = blocked_until.unwrap_or(until).max(now.plus_ms(1));
    let stored = Stored::Reserved { until, holders, is_partial: blocked_until.is_some() };
    let mut new = Head::new(Sealed::default(), version, Position(0), stored);
    if let Some(past) = history::inherit(state, record, old.map(|old| &**old), &mut new, now) {
        new.cleared = past.cleared;
    }
    change(state, record, old, Some(new), now);
}

/// For the sweep: postpones the end of a reservation that still has a holder. Returns whether it did.
pub(crate) fn prolong(state: &mut impl State, record: &RecordRef, now: Time) -> bool {
    let Some(head) = state.load(record) else { return false };
    let Some(holders) = head.holders() else { return false };
    let existing = read::holders(state, &record.tenant, &head, now);
    let ends = existing.iter().map(|(_, holder)| {
        let is_end_known = !holder.terms.is_call() && !linked::is_kept(holder);
        holder.blocks_until(state.globals()).filter(|_| is_end_known).unwrap_or(now.plus_s(RECHECK_S))
    });
    let Some(until) = ends.max().filter(|_| !planted!(ReservationExpires)) else { return false };
    // The history under this name has expired all the same.
    history::delete(state, record, &head);
    let stored = Stored::Reserved { until, holders: holders.to_vec(), is_partial: false };
    rewrite(state, record, &head, Head::new(Sealed::default(), head.version, Position(0), stored), now);
    true
}
