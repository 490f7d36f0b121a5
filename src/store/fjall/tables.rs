//! The tree's tables at one moment, read without the tree. Its own reads take a lock that it holds over four syncs whenever a
//! table comes or goes, and every new claim reads: the whole node would stand still meanwhile.
//!
//! What is called here is public in `lsm-tree`, but not documented: so its version is pinned. The types have no names outside of
//! it, which is why closures hold them.

use std::ops::Bound;

use bytes::Bytes;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, SeqNo, Tree, table::filter::standard_bloom};

use super::not_read;
use crate::store::engine::{EngineError, KeyRange, Scan};

/// Finds the newest value or tombstone of a key.
type Find = dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
/// Reads a range that is not empty.
type Read = dyn Fn(&KeyRange) -> Scan<'static> + Send + Sync;

/// Tables that never change. Their files stay for as long as this does, or a scan of it.
pub(super) struct Tables {
    find: Box<Find>,
    read: Box<Read>,
    /// Of their files.
    pub bytes: u64,
}

impl Tables {
    /// Those that the tree has now.
    pub fn of(tree: &AnyTree) -> Self {
        // Both must be of one moment, and the tree hands them out one at a time.
        let (levels, whole) = loop {
            let levels = tree.current_version();
            let whole = tree.get_version_history_lock().latest_version();
            if tree.current_version().id() == levels.id() {
                break (levels, whole);
            }
        };
        let bytes = levels.iter_tables().map(|table| table.metadata.file_size).sum();
        let find = move |key: &[u8]| {
            let hash = standard_bloom::Builder::get_hash(key);
            // The newest run comes first.
            let mut runs = levels.iter_levels().flat_map(|level| level.iter());
            runs.find_map(|run| run.get_for_key(key)?.get(key, SeqNo::MAX, hash).transpose()).transpose()
        };
        let read = move |range: &KeyRange| -> Scan<'static> {
            let end = range.end().cloned().map_or(Bound::Unbounded, Bound::Excluded);
            let bounds = (Bound::Included(range.start().clone()), end);
            let rows = Tree::create_internal_range::<Bytes, _>(whole.clone(), &bounds, SeqNo::MAX, None);
            Box::new(rows.map(|row| row.map(|row| (copied(&row.key.user_key), copied(&row.value))).map_err(not_read)))
        };
        Self { find: Box::new(find), read: Box::new(read), bytes }
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = (self.find)(key).map_err(not_read)?;
        Ok(found.filter(|found| !found.is_tombstone()).map(|found| copied(&found.value)))
    }

    pub fn scan(&self, range: &KeyRange) -> Scan<'static> {
        if range.is_empty() { Box::new(std::iter::empty()) } else { (self.read)(range) }
    }
}

/// Out of the block it lies in: a slice would keep the whole block in memory for as long as the row is held.
fn copied(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
