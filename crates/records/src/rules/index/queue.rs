//! The queue of durable functions that nobody is running, by operation and by the time at which they are due (R49).
//!
//! An entry is a reservation under a fixed operation hash, so it is backed up, counted and deleted with its tenant like
//! any other. A call that never fails never gets one.

pub use crate::data::QUEUE;
use semel_core::id::{KeyedHash, Position, Tenant, Time};

use crate::{
    data::{Head, Holder, Name, RecordRef, Sealed, Stored},
    rules::{index, state::State},
};

/// An entry's record hash has the start of the operation's hash, then the time, and then the end of the request's hash.
const TIME: std::ops::Range<usize> = 4..10;

/// Whether a tenant has any entry.
pub fn has_entries(state: &impl State, tenant: &Tenant) -> bool {
    state.counters(tenant, Some(QUEUE)).bytes > 0
}

/// R61: how many of a tenant's calls wait for an outcome.
pub fn waiting_calls(state: &impl State, tenant: &Tenant) -> u64 {
    state.counters(tenant, Some(QUEUE)).records
}

/// The place that all entries of an operation follow.
pub fn start(tenant: &Tenant, operation: KeyedHash) -> RecordRef {
    place(&RecordRef { tenant: tenant.clone(), operation, record: KeyedHash([0; 16]) }, Time(0))
}

/// The place that exactly the operation's entries after this time follow.
pub fn end_at(tenant: &Tenant, operation: KeyedHash, at: Time) -> RecordRef {
    place(&RecordRef { tenant: tenant.clone(), operation, record: KeyedHash([u8::MAX; 16]) }, at)
}

/// Whether an entry lies among those of an operation.
pub fn is_for(entry: &RecordRef, operation: KeyedHash) -> bool {
    entry.record.0[..TIME.start] == operation.0[..TIME.start]
}

/// The time before which an entry's requests are not due.
pub fn time_of(entry: &RecordRef) -> Time {
    Time(entry.record.0[TIME].iter().fold(0, |time, byte| time << 8 | u64::from(*byte)))
}

pub(crate) fn place(request: &RecordRef, at: Time) -> RecordRef {
    let mut hash = request.record.0;
    hash[..TIME.start].copy_from_slice(&request.operation.0[..TIME.start]);
    hash[TIME].copy_from_slice(&at.0.to_be_bytes()[8 - TIME.len()..]);
    RecordRef { tenant: request.tenant.clone(), operation: QUEUE, record: KeyedHash(hash) }
}

/// Adds a request, unless it is there. The sweep looks at it again at `until`.
pub(crate) fn add(state: &mut impl State, request: &RecordRef, at: Time, until: Time, now: Time) {
    let (entry, own) = (place(request, at), Holder::unbound(Name::of(request)));
    let old = state.load(&entry);
    let others = old.as_deref().and_then(Head::holders).unwrap_or_default();
    if !others.contains(&own) {
        let stored = Stored::Reserved { until, holders: [others, &[own]].concat(), is_partial: false };
        let new = Head::new(Sealed::default(), Position(0), Position(0), stored);
        index::write(state, &entry, old.as_ref(), Some(new), now);
    }
}

/// Removes the entry that a request's new head no longer names.
#[inline]
pub(crate) fn follow(state: &mut impl State, request: &RecordRef, old: &Head, new: &Head, now: Time) {
    let Some(at) = old.terms.queued_at().filter(|at| new.terms.queued_at() != Some(*at)) else { return };
    let entry = place(request, at);
    let Some(old) = state.load(&entry) else { return };
    let mut new = (*old).clone();
    let Stored::Reserved { holders, .. } = &mut new.stored else { return };
    holders.retain(|holder| holder.name != Name::of(request));
    let is_shared = !holders.is_empty();
    index::write(state, &entry, Some(&old), is_shared.then_some(new), now);
}
