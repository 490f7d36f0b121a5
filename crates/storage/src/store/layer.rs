//! A layer of the write-behind overlay: what changed since the last flush. Only the last value of each key is written.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, HashMap, hash_map::Entry},
    hash::Hash,
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use foldhash::fast::RandomState;
use semel_core::{
    id::{KeyedHash, Position, Tenant, Time},
    limits,
};
use semel_records::{
    codec::{self, keys::StoreKey},
    data::{Counters, RecordRef, Row, Sealed, SinceList, Token},
};
use semel_runtime::blocking_pool;

use super::{deadlines::Deadlines, engine::Batch, heads::Heads};

pub(super) type Map<K, V> = HashMap<K, V, RandomState>;

/// A change to an entry of an ordered index. `value` is `None` for a removal. `is_new` means that no lower layer has
/// the entry, so removing it again needs no tombstone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot<V> {
    pub value: Option<V>,
    pub is_new: bool,
}

/// A key in one tenant's part of the since index, which lists records by the time at which they entered a state. It
/// sorts like the encoded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SincePlace {
    pub list: SinceList,
    pub at: Time,
    pub operation: KeyedHash,
    pub record: KeyedHash,
}

impl SincePlace {
    pub(crate) fn new(list: SinceList, at: Time, of: &RecordRef) -> Self {
        Self { list, at, operation: of.operation, record: of.record }
    }

    pub(crate) fn of(&self, tenant: &Tenant) -> RecordRef {
        RecordRef { tenant: tenant.clone(), operation: self.operation, record: self.record }
    }
}

/// Keys with their latest values. `None` marks a removal.
pub(super) type Changes = Vec<(Vec<u8>, Option<Bytes>)>;

/// What changed since the last flush.
#[derive(Debug, Default)]
pub(super) struct Layer {
    pub heads: Heads,
    pub bodies: Map<RecordRef, Option<Sealed>>,
    pub rows: Map<(RecordRef, u8), Option<Arc<Row>>>,
    pub counters: Map<Tenant, Map<Option<KeyedHash>, Counters>>,
    pub deadlines: Deadlines,
    /// Unordered, because nearly all entries are removed again before anything lists them.
    pub since: Map<Tenant, Map<SincePlace, Slot<Position>>>,
    pub audit: Map<(Option<Tenant>, u64), Option<Bytes>>,
    pub policies: Map<(Tenant, Option<KeyedHash>), Option<Bytes>>,
    pub tenants: Map<Tenant, ()>,
    pub tokens: BTreeMap<[u8; 10], Option<Arc<Token>>>,
    /// Encoded rows of the key table and the recovery policies, and rarely changed meta values.
    pub keys: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// Whether the `Ended` record, which marks the end of the cluster's writes, has changed.
    pub ended: bool,
    /// The layer's approximate memory usage, in bytes.
    pub bytes: usize,
}

/// The memory overhead of an entry in bytes: its key, map slot and pointers, rounded up.
pub(super) const ENTRY_BYTES: usize = 160;

/// Writes or removes an index entry, and updates the memory usage in `bytes`.
pub(super) fn put_slot<K: Eq + Hash, V>(slots: &mut Map<K, Slot<V>>, place: K, slot: Slot<V>, bytes: &mut usize) {
    let Slot { value, is_new } = slot;
    match slots.entry(place) {
        Entry::Vacant(place) => {
            place.insert(Slot { is_new: is_new && value.is_some(), value });
            *bytes += ENTRY_BYTES;
        }
        Entry::Occupied(place) if value.is_none() && place.get().is_new => {
            place.remove();
            *bytes -= ENTRY_BYTES;
        }
        Entry::Occupied(mut place) => place.get_mut().value = value,
    }
}

/// Sorts and deduplicates lazily. It uses a heap, because a page needs only the first few of tens of thousands of
/// items.
pub(super) fn ascending<T: Ord>(all: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let mut left: BinaryHeap<_> = all.map(Reverse).collect();
    std::iter::from_fn(move || {
        let first = left.pop()?;
        while left.peek() == Some(&first) {
            left.pop();
        }
        Some(first.0)
    })
}

fn of_all<K, V>(tenants: &Map<Tenant, Map<K, V>>) -> impl Iterator<Item = (&Tenant, &K, &V)> {
    tenants.iter().flat_map(|(tenant, own)| own.iter().map(move |(key, value)| (tenant, key, value)))
}

/// Builds a batch. Keys and small values are packed into shared chunks, to avoid an allocation for each.
struct Packing {
    changes: Vec<(Bytes, Option<Bytes>)>,
    chunk: BytesMut,
    scratch: Vec<u8>,
}

impl Packing {
    fn packed(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        self.scratch.clear();
        encode(&mut self.scratch);
        if self.chunk.capacity() < self.scratch.len() {
            self.chunk = BytesMut::with_capacity(limits::OVERLAY_CHUNK_BYTES.max(self.scratch.len()));
        }
        self.chunk.extend_from_slice(&self.scratch);
        self.chunk.split().freeze()
    }

    fn add_encoded(&mut self, key: StoreKey, value: Option<Bytes>) {
        let key = self.packed(|bytes| key.encode_onto(bytes));
        blocking_pool::give_way(key.len() + value.as_ref().map_or(0, Bytes::len));
        self.changes.push((key, value));
    }

    fn add(&mut self, key: StoreKey, value: Option<&impl bincode::Encode>) {
        let value = value.map(|value| self.packed(|bytes| codec::encode_onto(value, bytes)));
        self.add_encoded(key, value);
    }
}

impl Layer {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn put_since(&mut self, tenant: &Tenant, place: SincePlace, swept: Option<Position>) {
        let own = match self.since.get_mut(tenant) {
            Some(own) => own,
            None => self.since.entry(tenant.clone()).or_default(),
        };
        put_slot(own, place, Slot { value: swept, is_new: true }, &mut self.bytes);
    }

    /// A batch with the latest value of every changed key, plus `others`.
    pub(crate) fn batch(&self, others: &Changes) -> Batch {
        let most = 2 * self.heads.records().len() + others.len() + 1024;
        let mut all = Packing { changes: Vec::with_capacity(most), chunk: BytesMut::new(), scratch: Vec::new() };
        for (record, head) in self.heads.encoded() {
            all.add_encoded(StoreKey::Head(record.clone()), head);
        }
        for (record, body) in &self.bodies {
            all.add_encoded(StoreKey::Body(record.clone()), body.as_ref().map(codec::encode));
        }
        for (at, record, deadline) in self.deadlines.between(Time(0), Time(u64::MAX)) {
            all.add(StoreKey::Deadline(at, record.clone()), deadline.as_ref());
        }
        for (tenant, place, slot) in of_all(&self.since) {
            all.add(StoreKey::Since(place.list, place.at, place.of(tenant)), slot.value.as_ref());
        }
        for (tenant, operation, counters) in of_all(&self.counters) {
            let kept = Some(counters).filter(|counters| **counters != Counters::default());
            all.add(StoreKey::Counters(tenant.clone(), *operation), kept);
        }
        for ((record, slot), row) in &self.rows {
            all.add(StoreKey::Row(record.clone(), *slot), row.as_deref());
        }
        for ((chain, sequence), row) in &self.audit {
            all.add_encoded(StoreKey::Audit(chain.clone(), *sequence), row.clone());
        }
        for ((tenant, operation), level) in &self.policies {
            all.add_encoded(StoreKey::Policy(tenant.clone(), *operation), level.clone());
        }
        for (id, token) in &self.tokens {
            all.add(StoreKey::Token(*id), token.as_deref());
        }
        let encoded = self.keys.iter().chain(others.iter().map(|(key, value)| (key, value)));
        all.changes.extend(encoded.map(|(key, value)| (Bytes::copy_from_slice(key), value.clone())));
        all.changes.into()
    }
}
