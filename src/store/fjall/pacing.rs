//! Tables are synced as they grow, for the reason of [`crate::disk::Pace`]. The tree syncs each only at its end, and doesn't
//! hand out its files: they are found by their numbers.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use lsm_tree::{
    AnyTree, SequenceNumberCounter,
    compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict},
};

use crate::limits;

/// Tables that are written at once: a batch's and a merge's.
const WRITTEN_AT_ONCE: u64 = 2;

/// The tables of one tree. Clones share it.
#[derive(Clone)]
pub(super) struct Pacing(Arc<Shared>);

struct Shared {
    dir: PathBuf,
    next_table: OnceLock<SequenceNumberCounter>,
    is_broken_off: AtomicBool,
}

/// One batch or one merge.
pub(super) struct TablePace {
    of: Arc<Shared>,
    unsynced: u64,
}

impl Pacing {
    /// Of the tree that will be opened at `path`.
    pub fn new(path: &Path) -> Self {
        let dir = path.join(lsm_tree::file::TABLES_FOLDER);
        Self(Arc::new(Shared { dir, next_table: OnceLock::new(), is_broken_off: AtomicBool::new(false) }))
    }

    /// The tree is open.
    pub fn follow(&self, tree: &AnyTree) {
        if let AnyTree::Standard(tree) = tree {
            self.0.next_table.get_or_init(|| tree.table_id_counter.clone());
        }
    }

    /// What is being written fails soon: a node that stops doesn't wait for a merge. The next start deletes what it left.
    pub fn break_off(&self) {
        self.0.is_broken_off.store(true, Ordering::Relaxed);
    }

    pub fn pace(&self) -> TablePace {
        TablePace { of: Arc::clone(&self.0), unsynced: 0 }
    }
}

impl TablePace {
    /// So many bytes more were written.
    pub fn written(&mut self, bytes: usize) -> lsm_tree::Result<()> {
        self.unsynced += bytes as u64;
        if self.unsynced < limits::DISK_UNSYNCED_BYTES_MAX {
            return Ok(());
        }
        self.unsynced = 0;
        if self.of.is_broken_off.load(Ordering::Relaxed) {
            return Err(io::Error::other("the engine is closed").into());
        }
        let next = self.of.next_table.get().map_or(0, SequenceNumberCounter::get);
        for table in next.saturating_sub(WRITTEN_AT_ONCE)..next {
            // One that can't be opened is not there yet, or no more: only the pace hangs on it.
            if let Ok(file) = fs::File::open(self.of.dir.join(table.to_string())) {
                file.sync_data()?;
            }
        }
        Ok(())
    }
}

// A filter that keeps everything is the one way to be called in the middle of a merge.
impl Factory for Pacing {
    fn name(&self) -> &str {
        "pace"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.pace())
    }
}

impl CompactionFilter for TablePace {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.written(item.key().len() + item.value()?.len()).map(|()| Verdict::Keep)
    }
}
