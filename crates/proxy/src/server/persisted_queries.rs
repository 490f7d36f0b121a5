//! A cache of persisted queries. It only saves round trips: a client sends the text of a hash that is missing here.

use std::{collections::HashMap, sync::LazyLock};

use parking_lot::Mutex;

use crate::protocol::graphql::{
    self,
    keys::{Documents, Known},
};

const CACHE_BYTES_MAX: usize = 8 << 20;
const CACHE_ENTRIES_MAX: usize = 4096;

/// A hash means the same document everywhere, so all routes share it.
pub(super) static CACHE: LazyLock<Cache> = LazyLock::new(Cache::default);

#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_hash: HashMap<String, Known>,
    bytes: usize,
}

impl Documents for Cache {
    fn get(&self, hash: &str) -> Option<Known> {
        self.0.lock().by_hash.get(hash).cloned()
    }

    /// Computes the hash itself, so that no client can pass a mutation off as a query. A full cache starts over.
    fn insert(&self, text: &str, known: Known) {
        let bytes = if known == Known::ReadOnly { 0 } else { text.len() };
        let hash = graphql::hash(text);
        let mut entries = self.0.lock();
        if entries.bytes + bytes > CACHE_BYTES_MAX || entries.by_hash.len() >= CACHE_ENTRIES_MAX {
            *entries = Entries::default();
        }
        if entries.by_hash.insert(hash, known).is_none() {
            entries.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded() {
        let (cache, hash) = (Cache::default(), graphql::hash("{a}"));
        cache.insert("{a}", Known::ReadOnly);
        assert_eq!(cache.get(&hash), Some(Known::ReadOnly));
        (0..CACHE_ENTRIES_MAX).for_each(|number| cache.insert(&number.to_string(), Known::ReadOnly));
        assert_eq!(cache.get(&hash), None);
    }
}
