//! A layer's part of the deadline index: moments in their order, and the records of each moment in none. The commands of an entry
//! share a few moments, and most leases are gone again before anybody asks what is due.

use std::collections::{BTreeMap, btree_map::Entry};

use semel_core::id::Time;
use semel_records::data::{Deadline, RecordRef};

use super::layer::{Map, Slot, ascending, put_slot};

/// A moment that has room for so many times its records gives the rest back: only they are counted as memory.
const SPARSE: usize = 8;

/// No moment in it is without records.
#[derive(Debug, Default)]
pub(super) struct Deadlines(BTreeMap<Time, Map<RecordRef, Slot<Deadline>>>);

impl Deadlines {
    /// None where this place has not changed; then none where its entry was removed.
    pub(crate) fn get(&self, at: Time, record: &RecordRef) -> Option<Option<Deadline>> {
        Some(self.0.get(&at)?.get(record)?.value)
    }

    /// Writes or removes an entry, and keeps count of the memory that they take in `bytes`.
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

    /// What has changed from one moment up to another one, in the order of the keys; none where an entry was removed.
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
    fn leases_that_are_gone_leave_no_room_behind() {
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
