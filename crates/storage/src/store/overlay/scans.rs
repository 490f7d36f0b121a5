//! Scans over all tenants for `apply`. Where a [`ScanChunk`] ends differs between replicas, so these read on until they
//! have `max` results or reach the end.

use std::{ops::Bound, sync::Arc};

use semel_core::id::Time;
use semel_records::{
    data::{Head, RecordRef, SinceList},
    rules::State,
};

use super::{Overlay, ScanChunk};

/// See [`State::heads_after`].
pub(super) fn heads_after(state: &Overlay, cursor: Option<&RecordRef>, max: usize) -> Vec<(RecordRef, Arc<Head>)> {
    let first = cursor.map_or(Bound::Unbounded, |cursor| Bound::Included(&cursor.tenant));
    let tenants = state.tenants.range((first, Bound::Unbounded)).map(|(tenant, _)| tenant);
    let mut heads = Vec::new();
    for tenant in tenants.filter(|tenant| state.counters(tenant, None).bytes > 0) {
        let mut after = cursor.filter(|cursor| cursor.tenant == *tenant).cloned();
        loop {
            if heads.len() == max {
                return heads;
            }
            let ScanChunk { found, reached } = state.scan_heads(tenant, None, after.as_ref(), max - heads.len());
            heads.extend(found);
            after = reached;
            if after.is_none() {
                break;
            }
        }
    }
    heads
}

/// See [`State::in_progress_until`].
pub(super) fn in_progress_until(state: &Overlay, until: Time, max: usize) -> Vec<RecordRef> {
    let mut records = Vec::new();
    for tenant in state.tenants.keys().filter(|tenant| state.counters(tenant, None).in_progress > 0) {
        let mut after = None;
        while records.len() < max {
            let ScanChunk { found, reached } =
                state.since(tenant, SinceList::InProgress, after.as_ref(), max - records.len());
            records.extend(found.into_iter().filter_map(|((at, record), _)| (at <= until).then_some(record)));
            after = reached.filter(|(at, _)| *at <= until);
            if after.is_none() {
                break;
            }
        }
    }
    records
}
