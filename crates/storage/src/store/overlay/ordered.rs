//! Range scans, which merge the overlay's layers with the engine. The newest value of a key wins.

use std::{iter, sync::Arc};

use semel_core::{
    id::{KeyedHash, Position, Tenant, Time},
    limits,
};
use semel_records::{
    codec::keys::{self, StoreKey},
    data::{Head, RecordRef, SinceList},
    rules::State,
};

use super::{Overlay, decoded, decoded_key, lists::LISTS, read};
use crate::store::{
    engine::KeyRange,
    layer::{SincePlace, ascending},
};

/// Merges two sorted iterators. If both have a key, the value from `newer` wins.
pub(super) fn newest<Place: Ord, Value>(
    newer: impl Iterator<Item = (Place, Value)>,
    older: impl Iterator<Item = (Place, Value)>,
) -> impl Iterator<Item = (Place, Value)> {
    let (mut newer, mut older) = (newer.peekable(), older.peekable());
    iter::from_fn(move || {
        let is_first = |(place, _): &(Place, _)| older.peek().is_none_or(|(other, _)| place <= other);
        let next = newer.next_if(is_first).inspect(|(place, _)| drop(older.next_if(|(same, _)| same == place)));
        next.or_else(|| older.next())
    })
}

/// One bounded step of an ordered scan. It is small enough to be read under the lock that blocks the state machine.
#[derive(Debug)]
pub struct ScanChunk<Place, Value> {
    /// The results, in order. A chunk that skipped many tombstones may have few or none, even if more follow.
    pub found: Vec<(Place, Value)>,
    /// The key after which the next chunk starts, or `None` if this is the last chunk.
    pub reached: Option<Place>,
}

impl<Place: Ord + Clone, Value> ScanChunk<Place, Value> {
    /// Merges the layers' changes with the engine's rows, up to `max` (at least 1) results. Both inputs are sorted, and
    /// use `None` for a tombstone.
    pub(super) fn of(
        newer: impl Iterator<Item = (Place, Option<Value>)>,
        stored: impl Iterator<Item = (Place, Option<Value>)>,
        max: usize,
    ) -> Self {
        let (mut found, mut removed) = (Vec::new(), 0);
        for (place, value) in newest(newer, stored) {
            match value {
                Some(value) => found.push((place.clone(), value)),
                None => removed += 1,
            }
            if found.len() >= max || removed >= limits::SCAN_TOMBSTONES_MAX {
                return Self { found, reached: Some(place) };
            }
        }
        Self { found, reached: None }
    }
}

impl Overlay {
    /// Up to `max` heads of a tenant, or of one of its operations, in key order after `after`.
    pub fn scan_heads(
        &self,
        tenant: &Tenant,
        operation: Option<KeyedHash>,
        after: Option<&RecordRef>,
        max: usize,
    ) -> ScanChunk<RecordRef, Arc<Head>> {
        if let Some(list) = operation.filter(|operation| LISTS.contains(operation)) {
            let entries = self.lists.entries(tenant, list, after).map(|entry| (entry.clone(), self.load(&entry)));
            return ScanChunk::of(entries, iter::empty(), max);
        }
        let wanted = |record: &RecordRef| {
            record.tenant == *tenant
                && operation.is_none_or(|operation| record.operation == operation)
                && after.is_none_or(|after| record > after)
        };
        let changed = ascending(self.layers().flat_map(|layer| layer.heads.records()).filter(|record| wanted(record)));
        let newer = changed.map(|record| (record.clone(), self.load(record)));
        let mut range = KeyRange::prefix(keys::tenant_prefix(keys::HEADS, tenant, operation));
        if let Some(after) = after {
            range = range.after(&StoreKey::Head(after.clone()).encode());
        }
        let stored = self.stored_in(&range).map_while(|(key, head)| match key {
            StoreKey::Head(record) => Some((record, head.map(Arc::new))),
            _ => None,
        });
        ScanChunk::of(newer, stored, max)
    }

    /// The keys that follow `place` in a list such as the queue, in order. This reads only memory.
    pub fn entries_after<'a>(&'a self, place: &RecordRef) -> impl Iterator<Item = RecordRef> + use<'a> {
        self.lists.entries(&place.tenant, place.operation, Some(place))
    }

    /// Up to `max` records from one list of the since index, oldest first, after `after`. Each comes with the position
    /// of the sweep that recorded the lapse of its lease.
    pub fn since(
        &self,
        tenant: &Tenant,
        list: SinceList,
        after: Option<&(Time, RecordRef)>,
        max: usize,
    ) -> ScanChunk<(Time, RecordRef), Position> {
        let prefix = keys::since_prefix(tenant, list);
        let mut range = KeyRange::prefix(prefix);
        if let Some((at, record)) = after {
            range = range.after(&StoreKey::Since(list, *at, record.clone()).encode());
        }
        let after = after.map(|(at, record)| SincePlace::new(list, *at, record));
        let own = || self.layers().filter_map(|layer| layer.since.get(tenant));
        let listed = own().flat_map(|own| own.keys()).filter(|place| place.list == list && Some(**place) > after);
        let swept = |place| own().find_map(|own| own.get(place)).and_then(|slot| slot.value);
        let newer = ascending(listed).map(|place| ((place.at, place.of(tenant)), swept(place)));
        let stored = self.stored_in(&range).map_while(|(key, swept)| match key {
            StoreKey::Since(_, at, record) => Some(((at, record), swept)),
            _ => None,
        });
        ScanChunk::of(newer, stored, max)
    }

    pub(super) fn stored_in<T: bincode::Decode<()>>(
        &self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (StoreKey, Option<T>)> {
        let rows = read(self.engine.scan_with_removed(range)).map(read);
        rows.map(|(key, value)| (decoded_key(&key), value.map(|value| decoded(&value))))
    }
}
