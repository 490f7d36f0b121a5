//! The names of a continuous backup's objects, and what a listing of them says.

use std::{collections::BTreeMap, fmt};

use anyhow::{Context, Result, bail, ensure};
use semel_core::id::{ClusterId, Time};
use semel_storage::backup::manifest::{MANIFEST, time_text};

use super::{
    Store,
    lineage::{self, Lineage},
    segment::{EntryId, SEGMENT_BYTES_MAX, Segment},
};

pub(super) const HEAD: &str = "head";
pub(super) const LOG: &str = "log";
pub(super) const SNAPSHOTS: &str = "snapshots";
/// In a snapshot: the directory that is an ordinary backup.
pub(super) const DATA: &str = "data";
/// In a snapshot: the key ring without its keys.
pub(super) const TENANTS: &str = "tenants";
/// Records that two histories exist. A node whose log is purged can no longer find that out by comparing.
pub(super) const DIVERGED_MARKER: &str = "diverged";
const HEAD_BYTES_MAX: u64 = 1024;

/// The name of a log segment, or of a marker for entries that were purged before they could be uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogName {
    pub last: EntryId,
    pub first: u64,
    pub is_gap: bool,
}

impl LogName {
    pub(super) fn of(segment: &Segment) -> Self {
        Self { last: segment.last(), first: segment.previous.index + 1, is_gap: false }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (stem, extension) = text.split_once('.')?;
        let (last, first) = stem.split_once('_')?;
        let name = Self { last: EntryId::parse(last)?, first: first.parse().ok()?, is_gap: extension == "gap" };
        ((1..=name.last.index).contains(&name.first) && name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}.{}", self.last, self.first, if self.is_gap { "gap" } else { "log" })
    }
}

/// The name of a snapshot's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotName {
    pub last: EntryId,
    /// Cluster time of the state.
    pub time: Time,
    /// Cluster time at which the upload began. Later than `time` in an idle cluster.
    pub taken: Time,
    /// Random, so that two uploads never share a directory.
    pub nonce: u32,
}

impl SnapshotName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('_');
        let name = Self {
            last: EntryId::parse(parts.next()?)?,
            time: Time(parts.next()?.parse().ok()?),
            taken: Time(parts.next()?.parse().ok()?),
            nonce: parts.next()?.parse().ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}_{}", self.last, self.time.0, self.taken.0, self.nonce)
    }
}

/// The clusters that have a backup at a URL.
pub fn clusters(root: &Store) -> Result<Vec<ClusterId>> {
    Ok(root.children()?.iter().filter_map(|name| ClusterId::parse(name)).collect())
}

/// A recent end of the log; none if the object is missing or damaged.
pub(super) fn head(store: &Store) -> Result<Option<EntryId>> {
    Ok(store.find(HEAD, HEAD_BYTES_MAX)?.and_then(|bytes| EntryId::parse(String::from_utf8_lossy(&bytes).trim())))
}

/// The segments and gap markers in order: all, or those from `from` on.
pub(super) fn log_names(store: &Store, from: Option<EntryId>) -> Result<Vec<LogName>> {
    Ok(log_sizes(store, from)?.into_iter().map(|(name, _)| name).collect())
}

/// [`log_names`], with the size of each object.
fn log_sizes(store: &Store, from: Option<EntryId>) -> Result<Vec<(LogName, u64)>> {
    let after = from.map(|id| id.to_string());
    let mut log =
        store.child(LOG).list(after.as_deref(), |object| Some((LogName::parse(&object.name)?, object.bytes)))?;
    log.sort();
    Ok(log)
}

/// The last entry that `head` or a later segment names.
pub(super) fn log_end(store: &Store) -> Result<Option<EntryId>> {
    let head = head(store)?;
    Ok(log_names(store, head)?.last().map(|name| name.last).max(head))
}

/// The last entry of the newest snapshot, even if its upload is unfinished.
pub(super) fn snapshot_end(store: &Store) -> Result<Option<EntryId>> {
    Ok(store.child(SNAPSHOTS).children()?.iter().filter_map(|name| Some(SnapshotName::parse(name)?.last)).max())
}

/// A listing of one cluster's continuous backup. All lists are oldest first.
pub struct Catalog {
    /// The cluster that wrote the backup.
    pub cluster_id: ClusterId,
    pub(super) root: Store,
    pub(super) store: Store,
    pub(super) head: Option<EntryId>,
    pub(super) snapshots: Vec<SnapshotName>,
    /// Snapshots without a manifest, and when each last changed.
    pub(super) unfinished: BTreeMap<SnapshotName, Time>,
    pub(super) log: Vec<LogName>,
    /// The size of the newest snapshot, and of the log after it.
    pub(super) snapshot_bytes: u64,
    pub(super) recent_log_bytes: u64,
}

impl Catalog {
    /// The backup of the wanted cluster, else of the active or the only one. It never guesses between lineages.
    pub fn select(root: &Store, wanted: Option<ClusterId>) -> Result<Self> {
        let found = clusters(root)?;
        let wanted = if wanted.is_some() { wanted } else { lineage::only_active(root)? };
        match (wanted, &found[..]) {
            (_, []) => bail!("there is no backup at {root}"),
            (None, [only]) => return Self::read(root, *only),
            (Some(id), _) if found.contains(&id) => return Self::read(root, id),
            _ => {}
        }
        let mut text = format!("choose one of the clusters at {root} with --cluster ID:");
        if let Some(id) = wanted {
            text = format!("cluster {id} has no backup; {text}");
        }
        for id in found {
            let catalog = Self::read(root, id)?;
            text += &match catalog.snapshots.first() {
                Some(first) => format!("\n  {id}  {} to {}", time_text(first.time), time_text(catalog.last_time())),
                None => format!("\n  {id}  no snapshot"),
            };
        }
        bail!(text)
    }

    /// Reasons why another source may have newer writes than this backup.
    pub fn warnings(&self) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        let active = lineage::of(self).map(|id| Lineage::at(&self.root, id).active()).transpose()?.flatten();
        if let Some(active) = active.filter(|active| active.cluster_id != self.cluster_id) {
            warnings.push(format!("cluster {} was superseded by cluster {}", self.cluster_id, active.cluster_id));
        }
        if self.store.find(DIVERGED_MARKER, HEAD_BYTES_MAX)?.is_some() {
            warnings
                .push("the cluster was started on rolled-back or copied disks; their writes are not here".to_owned());
        }
        Ok(warnings)
    }

    pub(super) fn read(root: &Store, cluster_id: ClusterId) -> Result<Self> {
        Self::list(root, cluster_id, false)
    }

    /// Without the log before the newest snapshot, so that the cost does not grow with the retention.
    pub(super) fn read_recent(root: &Store, cluster_id: ClusterId) -> Result<Self> {
        Self::list(root, cluster_id, true)
    }

    fn list(root: &Store, cluster_id: ClusterId, only_recent: bool) -> Result<Self> {
        let store = root.child(cluster_id);
        // Before the listing, which therefore includes everything up to it.
        let head = head(&store)?;
        let (mut snapshots, mut unfinished) = (Vec::new(), BTreeMap::new());
        let mut sizes = BTreeMap::new();
        for object in store.child(SNAPSHOTS).list(None, Some)? {
            let Some((directory, file)) = object.name.split_once('/') else { continue };
            let Some(name) = SnapshotName::parse(directory) else { continue };
            *sizes.entry(name).or_insert(0) += object.bytes;
            let modified = unfinished.entry(name).or_insert(object.modified);
            *modified = object.modified.max(*modified);
            if file.split_once('/') == Some((DATA, MANIFEST)) {
                snapshots.push(name);
            }
        }
        snapshots.sort();
        unfinished.retain(|name, _| snapshots.binary_search(name).is_err());
        let (base, snapshot_bytes) = snapshots.last().map_or((None, 0), |name| (Some(name.last), sizes[name]));
        let log = log_sizes(&store, base.filter(|_| only_recent))?;
        let recent_log_bytes = log.iter().filter(|(name, _)| Some(name.last) > base).map(|(_, bytes)| bytes).sum();
        let mut log: Vec<_> = log.into_iter().map(|(name, _)| name).collect();
        // A directory listing can include one new file and miss an earlier one. A second look finds that one.
        let newest = log.last().copied();
        log.extend(log_names(&store, head)?.into_iter().filter(|name| Some(*name) < newest));
        log.sort();
        log.dedup();
        Ok(Self {
            cluster_id,
            root: root.clone(),
            store,
            head,
            snapshots,
            unfinished,
            log,
            snapshot_bytes,
            recent_log_bytes,
        })
    }

    pub(super) fn snapshot(&self, name: SnapshotName) -> Store {
        self.store.child(SNAPSHOTS).child(name)
    }

    pub(super) fn segment(&self, name: LogName) -> Result<Segment> {
        let log = self.store.child(LOG);
        let bytes = log.get(&name.to_string(), SEGMENT_BYTES_MAX)?;
        let segment = Segment::decode(&bytes).with_context(|| format!("{log}/{name} is damaged"))?;
        ensure!(LogName::of(&segment) == name, "{log}/{name} is damaged: its contents do not match its name");
        Ok(segment)
    }

    /// The highest index that the backup is known to have reached.
    pub(super) fn end(&self) -> u64 {
        let ends = [self.head, self.log.last().map(|name| name.last), self.snapshots.last().map(|name| name.last)];
        ends.into_iter().flatten().map(|id| id.index).max().unwrap_or(0)
    }

    /// The segments that continue entry `index` without a gap. They may overlap.
    pub(super) fn chain(&self, mut index: u64) -> Vec<LogName> {
        let mut chain = Vec::new();
        for name in &self.log {
            if !name.is_gap && (name.first..=name.last.index).contains(&(index + 1)) {
                index = name.last.index;
                chain.push(*name);
            }
        }
        chain
    }

    /// The index at which [`Self::chain`] ends.
    pub(super) fn reach(&self, index: u64) -> u64 {
        self.chain(index).last().map_or(index, |name| name.last.index)
    }

    /// The time of the newest entry that can still be read. The cluster ran at least until then.
    pub fn last_time(&self) -> Time {
        let snapshot = self.snapshots.last();
        let newer = self.log.iter().rev().take_while(|name| Some(name.last) > snapshot.map(|name| name.last));
        let mut entries = newer.flat_map(|name| self.segment(*name)).flat_map(|found| found.entries.into_iter().rev());
        let logged = entries.find_map(|entry| Some(entry.decode().ok()??.time));
        logged.or(snapshot.map(|name| name.time)).unwrap_or_default()
    }
}
