//! Counts the requests that need a person.

use std::collections::BTreeSet;

use semel_api::service::triage::{self, MEASURED_RECORDS_MAX};
use semel_core::{
    id::{Tenant, Time},
    records::{data::SinceList, rules::State},
};
use semel_storage::store::records::Records;

/// Records that are read at once. Commands are applied between the reads.
const PAGE_RECORDS: usize = 16;

/// How many requests need a person, and since when the oldest does.
///
/// It reads each tenant's oldest indeterminate records. Every attempt makes a record young again, so those that workers
/// keep trying don't hide the held ones.
pub(super) fn measure(records: &Records, tenants: &[Tenant], now: Time) -> (usize, Option<Time>) {
    let count = |tenant| usize::try_from(records.read().counters(tenant, None).indeterminate).unwrap_or(usize::MAX);
    let mut tenants: Vec<_> = tenants.iter().map(|tenant| (count(tenant), tenant)).filter(|one| one.0 > 0).collect();
    // The small ones come first, and leave the rest of their shares to the others.
    tenants.sort_unstable();
    let (mut held, mut times, mut left) = (BTreeSet::new(), Vec::new(), MEASURED_RECORDS_MAX);
    for (place, (count, tenant)) in tenants.iter().enumerate() {
        let share = (left / (tenants.len() - place)).min(*count);
        left -= share;
        let (mut after, mut unread) = (None, share);
        while unread > 0 {
            let state = records.read();
            let page = state.since(tenant, SinceList::Indeterminate, after.as_ref(), unread.min(PAGE_RECORDS));
            for ((_, record), _) in &page.found {
                if let Some((request, since)) = triage::held_request(&*state, record, now) {
                    held.insert(request);
                    times.push(since);
                }
            }
            after = page.reached;
            unread = if after.is_some() { unread.saturating_sub(page.found.len()) } else { 0 };
        }
        // A record that was not read may be held.
        times.extend(after.filter(|_| share < *count).map(|(since, _)| since));
    }
    (held.len(), times.into_iter().min())
}
