//! A direct-mapped cache of decoded record heads.
//!
//! The same head is often read several times in a row: a claim before it is proposed and when it is applied, a replay
//! before and after its read barrier, and a record by everyone who waits for it. Only the first read has to search and
//! decode. Each record maps to one slot, which it shares with others, so there is no eviction policy.
//!
//! The most recent *wide* heads, those of requests with many steps, are kept in a separate list. Evaluating such a
//! request reads its head once for each step, and decoding it each time would take quadratic time.

use std::{collections::VecDeque, sync::Arc};

use semel_core::limits;
use semel_records::{
    codec::size,
    data::{Head, RecordRef},
};

/// A cached lookup. `None` means that the record doesn't exist.
type Found = Option<Arc<Head>>;

/// The slots are allocated on the first insertion.
#[derive(Default)]
pub(super) struct HeadCache {
    places: Vec<Option<(RecordRef, Found)>>,
    wide: VecDeque<(RecordRef, Arc<Head>)>,
}

/// A record's slot. Its keyed hash is uniformly distributed, so any of its bits will do.
fn place(record: &RecordRef) -> usize {
    u128::from_le_bytes(record.record.0) as usize % limits::HEAD_CACHE_SLOTS
}

impl HeadCache {
    pub(crate) fn get(&self, record: &RecordRef) -> Option<Found> {
        if let Some((_, head)) = self.wide.iter().find(|(of, _)| of == record) {
            return Some(Some(head.clone()));
        }
        let (of, found) = self.places.get(place(record))?.as_ref()?;
        (of == record).then(|| found.clone())
    }

    /// Whether a head has so many steps that it is cached even while commands are applied.
    pub(crate) fn is_wide(found: &Found) -> bool {
        found.as_ref().is_some_and(|head| head.terms.all_steps().nth(limits::OVERLAY_WIDE_STEPS).is_some())
    }

    pub(crate) fn remember(&mut self, record: &RecordRef, found: &Found) {
        if let Some(head) = found.as_ref().filter(|_| Self::is_wide(found)) {
            self.wide.truncate(limits::OVERLAY_WIDE_MAX - 1);
            return self.wide.push_front((record.clone(), head.clone()));
        }
        let own_bytes = |head: &Head| size::of_head(head) - head.separate_body().map_or(0, u64::from);
        if found.as_deref().map_or(0, own_bytes) <= limits::HEAD_CACHE_HEAD_BYTES_MAX {
            self.places.resize(limits::HEAD_CACHE_SLOTS, None);
            self.places[place(record)] = Some((record.clone(), found.clone()));
        }
    }

    /// Invalidates a record, because its head is changing.
    pub(crate) fn forget(&mut self, record: &RecordRef) {
        self.wide.retain(|(of, _)| of != record);
        if let Some(place) = self.places.get_mut(place(record)) {
            place.take_if(|(of, _)| of == record);
        }
    }
}

#[cfg(test)]
mod tests {
    use semel_core::id::{KeyedHash, Tenant};

    use super::*;

    #[test]
    fn records_that_share_a_slot_are_not_confused() {
        let hash = KeyedHash([7; 16]);
        let [one, other] = ["one", "other"].map(|name| RecordRef {
            tenant: Tenant::parse(name).unwrap(),
            operation: hash,
            record: hash,
        });
        let mut head_cache = HeadCache::default();
        head_cache.remember(&one, &None);
        head_cache.forget(&other);
        assert!(head_cache.get(&one).is_some() && head_cache.get(&other).is_none());
        head_cache.forget(&one);
        assert!(head_cache.get(&one).is_none());
    }
}
