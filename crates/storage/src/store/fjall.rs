//! The default engine: size-tiered sorted runs, each an immutable tree of fjall's `lsm-tree` crate.
//!
//! The Raft log is the journal and the overlay the memtable, so each batch is ingested as a new run. A manifest lists the
//! runs, and replacing it commits a batch or a compaction. Readers take no lock that is held during a sync.
//! Only the documented API of `lsm-tree` is used. `FORMAT.md` describes the files.

mod filter;
mod manifest;
mod run;
mod scan;
mod store;
#[cfg(test)]
mod tests;
mod tiers;

use std::{
    fs, io,
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use run::{Entry, Run};
use semel_core::limits;
use store::Store;
use tokio::sync::oneshot;

use super::engine::{
    Ascending, Batch, Engine, EngineCause, EngineError, EngineSnapshot, FlushAt, KeyRange, LoadRows, Scan,
};
use crate::disk::{Disk, OsDisk};

/// The engine's name in errors, options and directory names.
pub(super) const NAME: &str = "fjall";
/// The file that is locked while the engine is in use.
const LOCK: &str = "lock";

/// The engine built on fjall's `lsm-tree` crate.
pub struct FjallEngine {
    store: Arc<Store>,
    threads: Vec<JoinHandle<()>>,
}

impl FjallEngine {
    /// Opens or creates the engine at `path`.
    ///
    /// # Errors
    /// [`EngineError::Locked`], or [`EngineError::Damaged`] for everything else that keeps it from opening.
    ///
    /// # Panics
    /// On some kinds of damage. Callers go through [`super::directory::open`], which reports the panic as damage.
    pub fn open(path: &Path) -> Result<Self, EngineError> {
        fs::create_dir_all(path).map_err(not_opened)?;
        let lock = OsDisk.try_lock(&path.join(LOCK)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => EngineError::Locked { engine: NAME },
            _ => not_opened(error),
        })?;
        let mut engine = Self { store: Arc::new(Store::open(path, lock).map_err(not_opened)?), threads: Vec::new() };
        for lane in tiers::LANES {
            engine.spawn("store-merge", move |store| store.compact_until_closed(lane))?;
        }
        engine.spawn("store-delete", Store::delete_until_closed)?;
        Ok(engine)
    }

    fn spawn(&mut self, name: &str, body: impl FnOnce(&Store) + Send + 'static) -> Result<(), EngineError> {
        let store = Arc::clone(&self.store);
        self.threads
            .push(thread::Builder::new().name(name.to_owned()).spawn(move || body(&store)).map_err(not_opened)?);
        Ok(())
    }
}

impl Drop for FjallEngine {
    fn drop(&mut self) {
        self.store.close();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Engine for FjallEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        scan::get(&self.store.runs.load(), key)
    }

    fn scan(&self, range: &KeyRange) -> Result<Scan<'_>, EngineError> {
        Ok(scan::live(&self.store.runs.load(), range))
    }

    fn scan_with_removed(&self, range: &KeyRange) -> Result<Scan<'_, Option<Bytes>>, EngineError> {
        let entries = scan::merged(&self.store.runs.load(), range);
        Ok(Box::new(entries.map(|entry| entry.map(|entry| (Bytes::copy_from_slice(&entry.key), entry.value())))))
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.store.append(0, &mut batch.into_iter().map(|(key, value)| Ok(Entry::new(&key, value.as_deref()))))
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        Ok(Box::new(FjallSnapshot { runs: self.store.runs.load_full(), store: Arc::clone(&self.store) }))
    }

    fn load_sorted(&self, rows: LoadRows<'_>, finish: Batch) -> Result<u64, EngineError> {
        if self.scan(&KeyRange::all())?.next().transpose()?.is_some() {
            return Err(EngineError::NotEmpty);
        }
        let (mut order, mut loaded) = (Ascending::new(), 0);
        let mut entries = rows.map(|row| {
            let (key, value) = row?;
            order.admit(&key)?;
            loaded += 1;
            Ok(Entry::new(&key, Some(&value)))
        });
        self.store.append(tiers::BASE, &mut entries)?;
        self.write(finish)?;
        Ok(loaded)
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        Ok(self.store.bytes())
    }

    /// A large store is flushed less often, so that it has fewer small runs.
    fn flush_at(&self) -> FlushAt {
        let age_ms = self.store.bytes() / limits::FJALL_BYTES_PER_FLUSH_MS;
        let age = Duration::from_millis(age_ms.clamp(limits::OVERLAY_FLUSH_MS, limits::FJALL_FLUSH_MS_MAX));
        FlushAt { bytes: limits::FJALL_FLUSH_BYTES, age }
    }

    fn compact(&self) -> Option<oneshot::Receiver<()>> {
        Some(self.store.request_full_compaction())
    }

    fn retire(&self) {
        self.store.place.retire();
    }

    fn put_aside(&self, to: &Path) {
        self.store.place.put_aside(to);
    }
}

struct FjallSnapshot {
    runs: Arc<Vec<Arc<Run>>>,
    store: Arc<Store>,
}

impl EngineSnapshot for FjallSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        scan::get(&self.runs, key)
    }

    fn into_scan(self: Box<Self>) -> Result<Scan<'static>, EngineError> {
        // The scan holds its runs open. Hold the store too, so that their directory isn't deleted first.
        let store = self.store;
        Ok(Box::new(scan::live(&self.runs, &KeyRange::all()).inspect(move |_| {
            let _held = &store;
        })))
    }
}

fn not_opened(error: impl std::fmt::Display) -> EngineError {
    EngineError::Damaged { engine: NAME, reason: error.to_string() }
}

fn not_read(error: lsm_tree::Error) -> EngineError {
    EngineError::Read { engine: NAME, source: EngineCause::new(error) }
}

fn not_written(error: impl Into<lsm_tree::Error>) -> EngineError {
    EngineError::Write { engine: NAME, source: EngineCause::new(error.into()) }
}
