//! What is read in order: the layers and the engine are merged, and the newest decides.

use std::{
    iter::Peekable,
    sync::{Arc, atomic::Ordering},
};

use super::{Overlay, decoded, decoded_key, end, read};
use crate::{
    id::{KeyedHash, Position, Tenant, Time},
    limits,
    records::{
        command::RecordRef,
        keys::{self, StoreKey},
        record::Head,
        state::{Deadline, SinceList, State},
    },
    store::{
        engine::KeyRange,
        layer::{SincePlace, ascending},
    },
};

/// A part of the deadline index, in its order: none where an entry was removed.
type Source<'a> = Box<dyn Iterator<Item = ((Time, RecordRef), Option<Deadline>)> + 'a>;

/// A part of something that is read in order, and small enough to be read while nothing is applied.
#[derive(Debug)]
pub struct Stretch<Place, Value> {
    /// In order. Where much was removed they are few or none, whatever may follow.
    pub found: Vec<(Place, Value)>,
    /// Behind which the next one begins; none where this is the last.
    pub reached: Option<Place>,
}

impl<Place: Ord + Clone, Value> Stretch<Place, Value> {
    /// Up to `max` (at least 1) of what the layers hold, and else the engine. Both ascend, and have no value where it was removed.
    fn of(
        newer: impl Iterator<Item = (Place, Option<Value>)>,
        stored: impl Iterator<Item = (Place, Option<Value>)>,
        max: usize,
    ) -> Self {
        let (mut newer, mut stored) = (newer.peekable(), stored.peekable());
        let (mut found, mut removed) = (Vec::new(), 0);
        loop {
            let is_first = |(place, _): &(Place, _)| stored.peek().is_none_or(|(other, _)| place <= other);
            let next = newer.next_if(is_first).inspect(|(place, _)| drop(stored.next_if(|(same, _)| same == place)));
            let Some((place, value)) = next.or_else(|| stored.next()) else { return Self { found, reached: None } };
            match value {
                Some(value) => found.push((place.clone(), value)),
                None => removed += 1,
            }
            if found.len() >= max || removed >= limits::STRETCH_REMOVED_MAX {
                return Self { found, reached: Some(place) };
            }
        }
    }
}

impl Overlay {
    /// The first time at which something is due, if anything ever is.
    pub fn next_due(&self) -> Option<Time> {
        self.first_due(Time(u64::MAX), 1).into_iter().next().map(|(at, ..)| at)
    }

    /// The entries of the deadline index up to `now`, oldest first, at most `max`.
    pub(super) fn first_due(&self, now: Time, max: usize) -> Vec<(Time, RecordRef, Deadline)> {
        let from = self.due_from.load(Ordering::Relaxed);
        let mut sources: Vec<Peekable<Source<'_>>> = Vec::new();
        for layer in self.layers() {
            let mut entries = layer.deadlines.between(Time(from), now).peekable();
            if entries.peek().is_some() {
                let entries: Source<'_> = Box::new(entries.map(|(at, record, value)| ((at, record.clone()), value)));
                sources.push(entries.peekable());
            }
        }
        let engine_from = self.engine_due_from.load(Ordering::Relaxed).max(from);
        if engine_from <= now.0 {
            let mut entries = self.engine_deadlines(engine_from).peekable();
            let first = entries.peek().map_or(u64::MAX, |((at, _), _)| at.0);
            self.engine_due_from.store(first, Ordering::Relaxed);
            if first <= now.0 {
                sources.push(entries);
            }
        }
        let mut due = Vec::new();
        while due.len() < max {
            let heads = sources.iter_mut().filter_map(|source| source.peek().map(|(key, _)| key));
            let Some(first) = heads.min().filter(|(at, _)| *at <= now).cloned() else { break };
            // The newest layer comes first and decides; the others' entries at this place are older.
            let mut newest = None;
            for source in &mut sources {
                if source.peek().is_some_and(|(key, _)| *key == first) {
                    let entry = source.next().map(|(_, value)| value);
                    newest = newest.or(entry);
                }
            }
            if let Some(deadline) = newest.flatten() {
                due.push((first.0, first.1, deadline));
            }
        }
        due
    }

    fn engine_deadlines(&self, from: u64) -> Source<'_> {
        let mut start = vec![keys::DEADLINES];
        start.extend_from_slice(&from.to_be_bytes());
        let scan = read(self.engine.scan(&KeyRange::new(start, vec![keys::DEADLINES + 1])));
        Box::new(scan.map(|row| {
            let (key, value) = read(row);
            match decoded_key(&key) {
                StoreKey::Deadline(at, record) => ((at, record), Some(decoded(&value))),
                _ => end("the store can't be read", "another key stands in the deadline index"),
            }
        }))
    }

    /// Up to `max` heads of a tenant (of one operation of it) behind `after`, in the order of their keys.
    pub fn heads(
        &self,
        tenant: &Tenant,
        operation: Option<KeyedHash>,
        after: Option<&RecordRef>,
        max: usize,
    ) -> Stretch<RecordRef, Arc<Head>> {
        let wanted = |record: &RecordRef| {
            record.tenant == *tenant
                && operation.is_none_or(|operation| record.operation == operation)
                && after.is_none_or(|after| record > after)
        };
        let changed = self.layers().flat_map(|layer| layer.heads.records()).filter(|record| wanted(record));
        let newer = ascending(changed).map(|record| (record.clone(), self.head(record)));
        let mut range = KeyRange::prefix(keys::tenant_prefix(keys::HEADS, tenant, operation));
        if let Some(after) = after {
            range = range.after(&StoreKey::Head(after.clone()).encode());
        }
        let stored = self.stored_in(&range).map_while(|(key, head)| match key {
            StoreKey::Head(record) => Some((record, head.map(Arc::new))),
            _ => None,
        });
        Stretch::of(newer, stored, max)
    }

    /// Up to `max` records of a list of the since index behind `after`, oldest first, each with the position of the sweep
    /// that wrote down its lapse.
    pub fn since(
        &self,
        tenant: &Tenant,
        list: SinceList,
        after: Option<&(Time, RecordRef)>,
        max: usize,
    ) -> Stretch<(Time, RecordRef), Position> {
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
        Stretch::of(newer, stored, max)
    }

    fn stored_in<T: bincode::Decode<()>>(&self, range: &KeyRange) -> impl Iterator<Item = (StoreKey, Option<T>)> {
        let rows = read(self.engine.scan_with_removed(range)).map(read);
        rows.map(|(key, value)| (decoded_key(&key), value.map(|value| decoded(&value))))
    }
}
