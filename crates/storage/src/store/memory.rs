//! An in-memory engine for the simulation and tests. It is deterministic: it has no files or threads, and never
//! iterates over a hash table.

use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use foldhash::fast::RandomState;
use parking_lot::RwLock;
use semel_core::limits::STORE_SCAN_PAGE_ROWS;

use super::engine::{Ascending, Batch, Engine, EngineError, EngineSnapshot, KeyRange, LoadRows, Row, Scan};

type Map = BTreeMap<Bytes, Bytes>;

/// The engine in memory.
#[derive(Debug, Default)]
pub struct MemoryEngine {
    /// Copy-on-write: the first write after a view was taken copies the whole map.
    map: RwLock<Arc<Map>>,
    /// The same keys in a hash set, which is never iterated. Most lookups are for absent keys, and this answers them
    /// faster.
    keys: RwLock<HashSet<Bytes, RandomState>>,
}

impl MemoryEngine {
    /// An empty engine.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Engine for MemoryEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let map = self.map.read();
        Ok(if self.keys.read().contains(key) { map.get(key).cloned() } else { None })
    }

    fn scan(&self, range: &KeyRange) -> Result<Scan<'_>, EngineError> {
        Ok(pages(range.clone(), |rest, most| rows(&self.map.read(), rest, most)))
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        let mut map = self.map.write();
        let (map, mut keys) = (Arc::make_mut(&mut map), self.keys.write());
        for (key, value) in batch {
            if let Some(value) = value {
                // Copy the bytes, because a slice would keep the batch's whole chunk alive.
                let key = Bytes::copy_from_slice(&key);
                keys.insert(key.clone());
                map.insert(key, Bytes::copy_from_slice(&value));
            } else {
                keys.remove(&key);
                map.remove(&key);
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        Ok(Box::new(MemorySnapshot { map: Arc::clone(&self.map.read()) }))
    }

    fn room_for(&self, _: u64) -> u64 {
        0
    }

    fn load_sorted(&self, rows: LoadRows<'_>, finish: Batch) -> Result<u64, EngineError> {
        if !self.map.read().is_empty() {
            return Err(EngineError::NotEmpty);
        }
        let mut order = Ascending::new();
        let mut loaded = 0;
        for row in rows {
            let (key, value) = row?;
            order.admit(&key)?;
            self.keys.write().insert(key.clone());
            Arc::make_mut(&mut self.map.write()).insert(key, value);
            loaded += 1;
        }
        self.write(finish)?;
        Ok(loaded)
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        Ok(self.map.read().iter().map(|(key, value)| (key.len() + value.len()) as u64).sum())
    }

    fn retire(&self) {}

    fn put_aside(&self, _: &std::path::Path) {}
}

/// A scan that reads a page at a time, because holding a reference to the map would make the next write copy it. Pages
/// start at one row, which is all that most scans need, and double from there.
fn pages<'a>(mut rest: KeyRange, read: impl Fn(&KeyRange, usize) -> Vec<Row> + Send + 'a) -> Scan<'a> {
    let mut most = 1;
    let page = move || {
        let page = read(&rest, most);
        (rest, most) = (rest.after(&page.last()?.0), STORE_SCAN_PAGE_ROWS.min(2 * most));
        Some(page)
    };
    Box::new(std::iter::from_fn(page).flatten().map(Ok))
}

/// The first rows of `range`.
fn rows(map: &Map, range: &KeyRange, most: usize) -> Vec<Row> {
    if range.is_empty() {
        return Vec::new();
    }
    let end = range.end().map_or(Bound::Unbounded, |end| Bound::Excluded(end.clone()));
    let rows = map.range((Bound::Included(range.start().clone()), end)).take(most);
    rows.map(|(key, value)| (key.clone(), value.clone())).collect()
}

struct MemorySnapshot {
    map: Arc<Map>,
}

impl EngineSnapshot for MemorySnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.map.get(key).cloned())
    }

    fn into_scan(self: Box<Self>) -> Result<Scan<'static>, EngineError> {
        Ok(pages(KeyRange::all(), move |rest, most| rows(&self.map, rest, most)))
    }
}
