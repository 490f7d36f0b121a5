//! The tree's tables at one moment, read without the tree. Its own reads take a lock that it holds over four syncs whenever a
//! table comes or goes, and every new claim reads: the whole node would stand still meanwhile.
//!
//! What is called here is public in `lsm-tree`, but not documented: so its version is pinned. The type of a version has no
//! name outside of it, which is why a closure holds it.

use std::ops::Bound;

use bytes::Bytes;
use lsm_tree::{
    AbstractTree, AnyTree, InternalValue, SeqNo, Table, Tree, merge::Merger, table::filter::standard_bloom,
};

use super::not_read;
use crate::store::engine::{EngineError, KeyRange, Scan};

/// Reads a range that is not empty.
type Read = dyn Fn(&KeyRange) -> Scan<'static> + Send + Sync;

/// Tables that never change. Their files stay for as long as this does, or a scan of it.
pub(super) struct Tables {
    /// The newest first; the tables of each ascend, and don't overlap.
    runs: Vec<Vec<Table>>,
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
        let runs = levels.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec()).collect();
        let read = move |range: &KeyRange| -> Scan<'static> {
            let end = range.end().cloned().map_or(Bound::Unbounded, Bound::Excluded);
            let bounds = (Bound::Included(range.start().clone()), end);
            let rows = Tree::create_internal_range::<Bytes, _>(whole.clone(), &bounds, SeqNo::MAX, None);
            Box::new(rows.map(|row| row.map(|row| (copied(&row.key.user_key), copied(&row.value))).map_err(not_read)))
        };
        Self { runs, read: Box::new(read), bytes }
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let hash = standard_bloom::Builder::get_hash(key);
        let found = self.runs.iter().find_map(|run| {
            let table = run.get(run.partition_point(|table| **table.metadata.key_range.max() < *key))?;
            table.get(key, SeqNo::MAX, hash).transpose()
        });
        let found = found.transpose().map_err(not_read)?;
        Ok(found.filter(|found| !found.is_tombstone()).map(|found| copied(&found.value)))
    }

    pub fn scan(&self, range: &KeyRange) -> Scan<'static> {
        if range.is_empty() { Box::new(std::iter::empty()) } else { (self.read)(range) }
    }

    /// All rows, read as a merge reads them: file by file and past the cache, which stays with what callers ask for.
    pub fn rows(&self) -> Scan<'static> {
        let runs = self.runs.iter().cloned().map(|run| run.into_iter().flat_map(rows_of));
        let mut last = None;
        // Of the values of a key the newest comes first.
        Box::new(Merger::new(runs.collect()).filter_map(move |row| match row {
            Err(error) => Some(Err(not_read(error))),
            Ok(row) if last.as_ref() == Some(&row.key.user_key) => None,
            Ok(row) => {
                let present = (!row.is_tombstone()).then(|| Ok((copied(&row.key.user_key), copied(&row.value))));
                last = Some(row.key.user_key);
                present
            }
        }))
    }
}

/// With its tombstones. The file is open from here on, whatever becomes of the table.
fn rows_of(table: Table) -> Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + Send> {
    match table.scan() {
        Ok(rows) => Box::new(rows),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}

/// Out of the block it lies in: a slice would keep the whole block in memory for as long as the row is held.
fn copied(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
