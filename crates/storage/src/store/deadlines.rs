//! The deadline index's changes in one overlay layer: an ordered map from times to unordered sets of records.
//!
//! That makes writes cheap. The commands of an entry share a few deadlines, and most leases end before any scan has to
//! sort them.

use std::collections::{BTreeMap, btree_map::Entry};

use semel_core::id::Time;
use semel_records::data::{Deadline, RecordRef};

use super::layer::{Map, Slot, ascending, put_slot};

/// A time's map is shrunk once its capacity exceeds this multiple of its length, because only the length is counted as
/// memory.
const SPARSE: usize = 8;

/// The changes by time. No time has an empty map.
#[derive(Debug, Default)]
pub(super) struct Deadlines(BTreeMap<Time, Map<RecordRef, Slot<Deadline>>>);

impl Deadlines {
    /// Returns `None` if this layer hasn't changed the entry, and `Some(None)` if it has removed it.
    pub(crate) fn get(&self, at: Time, record: &RecordRef) -> Option<Option<Deadline>> {
        Some(self.0.get(&at)?.get(record)?.value)
    }

    /// Writes or removes an entry, and updates the memory usage in `bytes`.
    pub(crate) fn put(&mut self, at: Time, record: &RecordRef, slot: Slot<Deadline>, bytes: &mut usize) {
        let mut moment = match self.0.entry(at) {
            Entry::Occupied(moment) => moment,
            Entry::Vacant(moment) => moment.insert_entry(Map::default()),
        };
        let records = moment.get_mut();
        put_slot(records, record.clone(), slot, bytes);
        if records.is_empty() {
            moment.remove();
        } else if records.len() * SPARSE < records.capacity() {
            records.shrink_to_fit();
        }
    }

    /// The changes from `from` to `upto` inclusive, in key order. `None` marks a removed entry.
    pub(crate) fn between(&self, from: Time, upto: Time) -> impl Iterator<Item = (Time, &RecordRef, Option<Deadline>)> {
        let moments = self.0.range(from..).take_while(move |(at, _)| **at <= upto);
        moments.flat_map(|(at, records)| ascending(records.keys()).map(|record| (*at, record, records[record].value)))
    }
}

#[cfg(test)]
mod tests {
    use semel_core::id::{KeyedHash, Tenant};
    use semel_records::data::DeadlineKind;

    use super::*;

    #[test]
    fn ended_leases_release_their_memory() {
        let (at, tenant) = (Time(7), Tenant::parse("acme").unwrap());
        let record =
            |n| RecordRef { tenant: tenant.clone(), operation: KeyedHash([0; 16]), record: KeyedHash([n; 16]) };
        let lease = Deadline { kind: DeadlineKind::LeaseHold, then: at, since: at, bytes: 0, has_body: false, rows: 0 };
        let (set, ended) = (Slot { value: Some(lease), is_new: true }, Slot { value: None, is_new: false });
        let (mut deadlines, mut bytes) = (Deadlines::default(), 0);
        (0..200).for_each(|n| deadlines.put(at, &record(n), set, &mut bytes));
        (1..200).for_each(|n| deadlines.put(at, &record(n), ended, &mut bytes));
        assert!(deadlines.0[&at].capacity() <= SPARSE);
        deadlines.put(at, &record(0), ended, &mut bytes);
        assert_eq!((deadlines.0.len(), bytes), (0, 0));
    }
}
