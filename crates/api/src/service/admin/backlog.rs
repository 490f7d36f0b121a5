//! Says which functions have calls that hang, and which operations have requests that need a person.
//!
//! A hung call needs nobody by the rules: its process renews its lease. But it takes up a place in a worker for good.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use semel_core::{
    id::{Operation, Tenant, Time},
    limits,
};
use semel_records::{
    data::{Head, RecordRef, SinceList, Standing, Stored},
    rules::State,
};

use crate::service::replica::{Replica, log::Log};

/// The most records in progress that one search reads of a tenant, the oldest first.
const EXAMINED_MAX: usize = 1024;
/// The most operations that are named.
pub const NAMED_MAX: usize = 100;

/// The hung calls of one function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HungCalls {
    /// Their tenant.
    pub tenant: Tenant,
    /// The function.
    pub operation: Operation,
    /// How many were found.
    pub count: u32,
    /// The earliest time at which one of them last made progress.
    pub since: Time,
}

/// The earliest time at which a running call of this tenant last made progress.
pub(crate) fn oldest_progress(replica: &Replica<impl Log>, tenant: &Tenant, now: Time) -> Option<Time> {
    let mut oldest = None;
    search(replica, tenant, now, |_, since| *oldest.insert(since));
    oldest
}

/// The functions with running calls that have made no progress since `before`, those that have hung longest first.
pub(crate) fn hung_calls(replica: &Replica<impl Log>, tenants: &[Tenant], before: Time) -> Vec<HungCalls> {
    let mut groups = BTreeMap::new();
    for tenant in tenants {
        search(replica, tenant, before, |call, since| {
            let (_, count, oldest) = groups.entry((tenant, call.operation)).or_insert((call.clone(), 0, since));
            (*count, *oldest) = (*count + 1, since.min(*oldest));
            before
        });
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|(_, _, since)| *since);
    let named = |(call, count, since): (RecordRef, u32, Time)| {
        Some(HungCalls { operation: operation_of(replica, &call)?, tenant: call.tenant, count, since })
    };
    groups.into_iter().take(NAMED_MAX).filter_map(named).collect()
}

/// The operations with the most requests that need a person, and how many each has.
pub(crate) fn held_by_operation(replica: &Replica<impl Log>) -> Vec<(Tenant, Operation, usize)> {
    let mut groups = replica.attention.by_operation();
    groups.sort_by_key(|(_, count)| Reverse(*count));
    let named = |(one, count): (RecordRef, usize)| Some((one.tenant.clone(), operation_of(replica, &one)?, count));
    groups.into_iter().take(NAMED_MAX).filter_map(named).collect()
}

/// None if the record has gone meanwhile, or if its tenant's keys are missing.
fn operation_of(replica: &Replica<impl Log>, record: &RecordRef) -> Option<Operation> {
    let head = replica.records.read().load(record)?;
    Some(replica.names_of(&record.tenant).ok()??.opened_id(record, &head.id).ok()?.operation)
}

/// Passes `found` each running call whose last progress is earlier than `before`. It returns the bound for the next.
fn search(
    replica: &Replica<impl Log>,
    tenant: &Tenant,
    mut before: Time,
    mut found: impl FnMut(&RecordRef, Time) -> Time,
) {
    let (mut after, mut seen) = (None, BTreeSet::new());
    for _ in 0..EXAMINED_MAX.div_ceil(limits::PAGE_STEP_RECORDS) {
        // Commands are applied between the pages.
        let state = replica.records.read();
        let page = state.since(tenant, SinceList::InProgress, after.as_ref(), limits::PAGE_STEP_RECORDS);
        for ((granted_at, record), _) in page.found {
            // A grant is progress.
            if granted_at >= before {
                return;
            }
            if let Some((call, head)) = running_call(&*state, record).filter(|(call, _)| seen.insert(call.clone()))
                && let Some(since) = last_progress(&*state, tenant, &head).filter(|since| *since < before)
            {
                before = found(&call, since);
            }
        }
        let Some(reached) = page.reached else { return };
        after = Some(reached);
    }
}

/// The call for which a record's lease runs. Once a call has its result, only its optional steps have leases.
fn running_call(state: &impl State, record: RecordRef) -> Option<(RecordRef, Arc<Head>)> {
    let (head, globals) = (state.load(&record)?, state.globals());
    if !matches!(Standing::of(Some(&head), globals.time, globals), Standing::InProgress { lapsed: false, .. }) {
        return None;
    } else if head.terms.is_call() {
        return Some((record, head));
    }
    let call = head.terms.step_of?.within(&record.tenant);
    let head = state.load(&call).filter(|call| call.terms.is_call() && matches!(call.stored, Stored::Completed(..)))?;
    Some((call, head))
}

/// When a call's attempt began, a step of it began or ended, or an item began.
fn last_progress(state: &impl State, tenant: &Tenant, call: &Head) -> Option<Time> {
    let globals = state.globals();
    let changed_at = |head: &Head| {
        Standing::of(Some(head), globals.time, globals).since().max(head.terms.items().map(|items| items.begun_at))
    };
    let steps = call.terms.all_steps().filter_map(|step| state.load(&step.within(tenant)));
    steps.map(|step| changed_at(&step)).chain([changed_at(call)]).max()?
}
