//! A sorted run: a tree in a separate directory, written once by ingestion and then only read.

use std::{
    fs,
    io::{self, BufRead, BufReader, BufWriter},
    ops::Bound,
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, CompressionType, Config, DescriptorTable, Guard, SeqNo, Slice,
    config::{BlockSizePolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy},
};
use semel_core::limits;
use semel_records::{
    codec::{
        self,
        keys::{META_GLOBALS, StoreKey},
    },
    data::Globals,
};
use semel_runtime::blocking_pool;

use super::{
    filter::{self, Filter, FilterBuilder, Probe, Sample},
    manifest::{self, ENCODING, RunInfo},
    not_written,
};
use crate::{
    disk::{self, Disk, OsDisk},
    store::engine::{EngineError, KeyRange},
};

const FILTER: &str = "filter";
/// The highest feature level of release 0.1.0.
const ADOPTED_LEVEL_MAX: u32 = 2;
const BLOCK_BYTES: u32 = 8 << 10;
/// The most table files that one run keeps open. A table has 64 MiB.
const OPEN_FILES_MAX: usize = 64;

/// A key with its value or its deletion. Deletions are stored as ordinary values, because the tree's reads would hide
/// its own tombstones.
pub(super) struct Entry {
    pub key: Slice,
    /// Empty for a deletion; otherwise the byte 1 and the value.
    pub stored: Slice,
}

pub(super) type Entries = Box<dyn Iterator<Item = lsm_tree::Result<Entry>> + Send>;
pub(super) type Source<'a> = &'a mut dyn Iterator<Item = Result<Entry, EngineError>>;

impl Entry {
    pub(super) fn new(key: &[u8], value: Option<&[u8]>) -> Self {
        Self { key: key.into(), stored: value.map_or_else(Vec::new, |value| [&[1], value].concat()).into() }
    }

    pub(super) fn is_deletion(&self) -> bool {
        self.stored.is_empty()
    }

    /// A copy, because a slice would keep its whole block in memory.
    pub(super) fn value(&self) -> Option<Bytes> {
        self.stored.get(1..).map(Bytes::copy_from_slice)
    }
}

pub(super) struct Run {
    pub info: RunInfo,
    /// Size of its tables.
    pub bytes: u64,
    tree: AnyTree,
    /// `None` for a tree adopted from release 0.1.0, which has its own filters.
    filter: Option<Filter>,
}

impl Run {
    pub(super) fn open(root: &Path, info: RunInfo, cache: &Arc<Cache>) -> lsm_tree::Result<Self> {
        let dir = manifest::run_dir(root, info.id);
        if checksum(&dir)? != info.checksum {
            return Err(io::Error::other(format!("checksum mismatch in {}", dir.display())).into());
        }
        let read_filter = || {
            let mut file = BufReader::new(fs::File::open(dir.join(FILTER))?);
            bincode::decode_from_std_read(&mut file, ENCODING).map_err(io::Error::other)
        };
        let filter = (!info.is_adopted).then(read_filter).transpose()?;
        let tree = config(&dir, cache).open()?;
        // If release 0.1.0 was started after the feature level rose, it may have applied newer entries by its old
        // rules.
        if info.is_adopted
            && let Some(globals) = tree.get(StoreKey::Meta(META_GLOBALS.into()).encode(), SeqNo::MAX)?
        {
            let formed = codec::decode::<Globals>(&globals).ok().and_then(|globals| globals.formed);
            if formed.is_some_and(|formed| formed.feature_level > ADOPTED_LEVEL_MAX) {
                return Err(
                    io::Error::other("release 0.1.0 wrote it at a feature level that it does not support").into()
                );
            }
        }
        Ok(Self { info, bytes: tree.disk_space(), tree, filter })
    }

    /// Writes ascending entries as a new, synced run.
    pub(super) fn write(
        root: &Path,
        id: u64,
        tier: u8,
        cache: &Arc<Cache>,
        entries: Source<'_>,
    ) -> Result<Self, EngineError> {
        let dir = manifest::run_dir(root, id);
        let writable = config(&dir, cache).data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4));
        let tree = writable.open().map_err(not_written)?;
        let mut ingestion = tree.ingestion().map_err(not_written)?;
        let (mut filter, mut syncer) = (FilterBuilder::default(), IncrementalSync::default());
        for entry in entries {
            let entry = entry?;
            let bytes = entry.key.len() + entry.stored.len();
            filter.add(&entry.key, bytes, entry.is_deletion());
            ingestion.write(entry.key, entry.stored).map_err(not_written)?;
            syncer.wrote(&dir, bytes).map_err(not_written)?;
            blocking_pool::give_way(bytes);
        }
        let filter = filter.finish();
        write_filter(&dir, &filter).map_err(not_written)?;
        ingestion.finish().map_err(not_written)?;
        drop(tree);
        // Opening a tree may tidy its directory, so the checksum is taken after that.
        let tree = config(&dir, cache).open().map_err(not_written)?;
        manifest::sync_dir(&dir).map_err(not_written)?;
        let info = RunInfo { id, tier, is_adopted: false, checksum: checksum(&dir).map_err(not_written)? };
        Ok(Self { info, bytes: tree.disk_space(), tree, filter: Some(filter) })
    }

    pub(super) fn may_contain(&self, probe: &Probe<'_>) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.may_contain(probe))
    }

    pub(super) fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Entry>> {
        Ok(self.tree.get(key, SeqNo::MAX)?.map(|stored| self.entry(key.into(), stored)))
    }

    /// The entries in `range`. The iterator holds the run, which keeps its files from being deleted.
    pub(super) fn range(self: &Arc<Self>, range: &KeyRange) -> Entries {
        let start = if range.start().is_empty() { Bound::Unbounded } else { Bound::Included(range.start()) };
        let end = range.end().map_or(Bound::Unbounded, Bound::Excluded);
        let (run, rows) = (Arc::clone(self), self.tree.range::<Bytes, _>((start, end), SeqNo::MAX, None));
        Box::new(rows.map(move |row| row.into_inner().map(|(key, stored)| run.entry(key, stored))))
    }

    fn entry(&self, key: Slice, stored: Slice) -> Entry {
        if self.info.is_adopted { Entry::new(&key, Some(&stored)) } else { Entry { key, stored } }
    }

    /// Estimates how many of its bytes a full compaction would drop: deletions, and entries that `newer` runs replace.
    pub(super) fn garbage_bytes(&self, newer: &[Arc<Self>]) -> u64 {
        // An adopted tree has no samples. Counting all of it as garbage gets it rewritten.
        let Some(Filter { samples, .. }) = &self.filter else { return self.bytes };
        let shares = samples.iter().map(|Sample { key, is_deletion }| {
            let probe = Probe::new(key);
            match filter::is_filtered(key) {
                true => u64::from(*is_deletion || newer.iter().any(|run| run.may_contain(&probe))),
                // This key is in no filter, so the entry that a deletion hides can't be found. Count the deletion twice
                // instead.
                false => 2 * u64::from(*is_deletion),
            }
        });
        self.bytes * shares.sum::<u64>() / samples.len().max(1) as u64
    }
}

fn config(dir: &Path, cache: &Arc<Cache>) -> Config {
    Config::new(dir, Default::default(), Default::default())
        .use_cache(Arc::clone(cache))
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES_MAX))))
        .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
        // Split each table's index into blocks, because whole indexes of large tables would evict each other from the
        // cache.
        .index_block_partitioning_policy(PinningPolicy::all(true))
        .filter_policy(FilterPolicy::all(FilterPolicyEntry::None))
        // New runs keep their filter in a separate file. Only a tree that was adopted from release 0.1.0 has filter
        // blocks, and this keeps those in memory.
        .filter_block_pinning_policy(PinningPolicy::all(true))
}

fn write_filter(dir: &Path, filter: &Filter) -> io::Result<()> {
    let mut file = BufWriter::new(fs::File::create(dir.join(FILTER))?);
    bincode::encode_into_std_write(filter, &mut file, ENCODING).map_err(io::Error::other)?;
    file.into_inner()?.sync_data()
}

/// CRC-32 of the files directly in `dir`: the filter and the tree's metadata. The tree checks its blocks but not its
/// list of tables, where one wrong bit could lose completed keys and let them run again.
pub(super) fn checksum(dir: &Path) -> io::Result<u32> {
    let mut crc = crc32fast::Hasher::new();
    for name in OsDisk.list(dir).map_err(io::Error::other)?.iter().filter(|name| !name.starts_with('.')) {
        let mut file = BufReader::new(fs::File::open(dir.join(name))?);
        while let read @ 1.. = file.fill_buf()?.len() {
            crc.update(file.buffer());
            file.consume(read);
        }
    }
    Ok(crc.finalize())
}

/// Syncs a run's files as they grow. Syncs of the log would otherwise wait behind a whole table.
#[derive(Default)]
struct IncrementalSync {
    unsynced: u64,
    /// The file that is being written, and its length at the last sync.
    growing: Option<(fs::File, u64)>,
}

impl IncrementalSync {
    fn wrote(&mut self, dir: &Path, bytes: usize) -> io::Result<()> {
        self.unsynced += bytes as u64;
        if self.unsynced < limits::DISK_UNSYNCED_BYTES_MAX {
            return Ok(());
        }
        self.unsynced = 0;
        let file = match self.growing.take() {
            Some((file, length)) if file.metadata()?.len() > length => file,
            _ => {
                let mut newest = None;
                disk::walk(dir, &mut |path, file| newest = newest.take().max(Some((file.modified().ok(), path))))?;
                let Some((_, path)) = newest else { return Ok(()) };
                fs::File::open(path)?
            }
        };
        file.sync_data()?;
        let length = file.metadata()?.len();
        self.growing = Some((file, length));
        Ok(())
    }
}
