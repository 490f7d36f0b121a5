//! An in-memory index of lists, such as the queue of calls. A list's entries are stored as heads under a fixed
//! operation hash.
//!
//! Lists are read from their start several times a second, and that is where the engine's tombstones pile up until a
//! compaction. So the keys of the live entries are held in memory, at about 35 bytes each. The quotas on open records
//! bound their number.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use semel_core::id::{KeyedHash, Tenant};
use semel_records::{
    codec::keys::{self, StoreKey},
    data::{QUEUE, RecordRef},
};

use crate::store::{
    StoreError,
    engine::{Engine, KeyRange},
};

/// The operation hashes of the lists.
pub(super) const LISTS: &[KeyedHash] = &[QUEUE];

#[derive(Default)]
pub(super) struct Lists(BTreeMap<(Tenant, KeyedHash), BTreeSet<KeyedHash>>);

impl Lists {
    /// Builds the index from an engine.
    pub(crate) fn read<'a>(engine: &dyn Engine, tenants: impl Iterator<Item = &'a Tenant>) -> Result<Self, StoreError> {
        let mut lists = Self::default();
        for (tenant, &list) in tenants.flat_map(|tenant| LISTS.iter().map(move |list| (tenant, list))) {
            // An empty list has no counters (R8), and looking those up is far cheaper than a scan.
            if engine.get(&StoreKey::Counters(tenant.clone(), Some(list)).encode())?.is_none() {
                continue;
            }
            for row in engine.scan(&KeyRange::prefix(keys::tenant_prefix(keys::HEADS, tenant, Some(list))))? {
                if let StoreKey::Head(entry) = StoreKey::decode(&row?.0)? {
                    lists.follow(&entry, true);
                }
            }
        }
        Ok(lists)
    }

    /// Updates the index for a head that was written or removed.
    #[inline]
    pub(crate) fn follow(&mut self, record: &RecordRef, is_present: bool) {
        if LISTS.contains(&record.operation) {
            let list = self.0.entry((record.tenant.clone(), record.operation)).or_default();
            let _ = if is_present { list.insert(record.record) } else { list.remove(&record.record) };
        }
    }

    /// The entries of a list after `after`, in order.
    pub(crate) fn entries<'a>(
        &'a self,
        tenant: &Tenant,
        list: KeyedHash,
        after: Option<&RecordRef>,
    ) -> impl Iterator<Item = RecordRef> + use<'a> {
        let is_behind = after.is_some_and(|after| (&after.tenant, after.operation) > (tenant, list));
        let inside = after.filter(|after| (&after.tenant, after.operation) == (tenant, list));
        let start = inside.map_or(Bound::Unbounded, |after| Bound::Excluded(after.record));
        let own = self.0.get_key_value(&(tenant.clone(), list)).filter(|_| !is_behind);
        own.into_iter().flat_map(move |((tenant, _), names)| {
            let entry =
                move |record: &KeyedHash| RecordRef { tenant: tenant.clone(), operation: list, record: *record };
            names.range((start, Bound::Unbounded)).map(entry)
        })
    }
}
