//! Measures how long due calls of durable functions wait for a worker.

use semel_core::{
    id::{KeyedHash, Tenant, Time},
    limits,
};
use semel_records::{
    data::RecordRef,
    rules::{
        call::call_schedule,
        index::queue::{self, QUEUE},
        key::read,
    },
};
use semel_storage::store::records::Records;

/// The most reads of a tenant's queue for one measurement. A function usually takes one.
const SEEKS_MAX: usize = 4096;

/// The open tenants that metrics tell of. Each is looked at by itself: nothing is applied during a look.
pub(super) fn examined_tenants(records: &Records) -> Vec<Tenant> {
    let state = records.read();
    let open = state.tenants().filter(|(_, tenant)| !tenant.closed).take(limits::OLDEST_TENANTS_EXAMINED);
    open.map(|(tenant, _)| tenant.clone()).collect()
}

/// Since when the tenant's oldest due call has been waiting. Commands are applied between the reads.
pub(super) fn oldest_due(records: &Records, tenant: &Tenant, now: Time) -> Option<Time> {
    let (mut after, mut oldest) = (None, None);
    for _ in (0..SEEKS_MAX).take_while(|_| queue::has_entries(&*records.read(), tenant)) {
        let state = records.read();
        let next = state.scan_heads(tenant, Some(QUEUE), after.as_ref(), 1);
        let Some(entry) = next.reached else { break };
        let calls = next.found.iter().flat_map(|(_, head)| read::holders(&*state, tenant, head, now));
        let times = calls.filter_map(|(record, head)| {
            // The time for which it was held doesn't count.
            Some(call_schedule::due_at(&*state, &record, &head, now)?.max(head.terms.function.as_ref()?.since))
        });
        let due = times.filter(|at| *at <= now).min();
        oldest = oldest.into_iter().chain(due).min();
        after = Some(if due.is_some() || queue::time_of(&entry) > now { end_of_function(entry) } else { entry });
    }
    oldest
}

/// The last place among the entries of this entry's function.
fn end_of_function(entry: RecordRef) -> RecordRef {
    let function_bits = u128::from_be_bytes(queue::start(&entry.tenant, KeyedHash([u8::MAX; 16])).record.0);
    RecordRef { record: KeyedHash((u128::from_be_bytes(entry.record.0) | !function_bits).to_be_bytes()), ..entry }
}
