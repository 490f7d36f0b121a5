//! Keeps the active cluster's quarantine over every write of the clusters that it superseded (A8).

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use anyhow::Result;
use semel_core::id::{ClusterId, LineageId, Position, Time};
use semel_raft::{Gate, Wait, restore::POSITION_BITS};
use semel_records::rules::restore::quarantine::Gap;

use super::{
    Catalog, Store,
    catalog::{self, LOG, LogName},
    continuous::Shared,
    lineage::{self, Lineage, Marker},
    revocations::{self, snapshot_before},
    rollback::clock_position,
    segment::{SEGMENT_BYTES_MAX, Segment},
    succession::identity,
};

/// Time between listings of the predecessors' logs. In between only `head` is read, which a crash can leave behind.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// What a cluster has accounted for. It is kept in the backup, so that no node quarantines twice for the same writes.
#[derive(Default)]
struct Covered {
    /// The end of the last gap, which the state forgets when the quarantine ends.
    until: Time,
    /// The last log entry of each predecessor that was examined, or 0.
    indexes: HashMap<ClusterId, u64>,
}

impl Covered {
    fn load(lineage: &Lineage, own: Marker) -> Result<Self> {
        let markers = lineage.covered(own.cluster_id)?;
        let mut indexes: HashMap<_, _> = markers.iter().map(|line| (line.cluster_id, line.position.0)).collect();
        Ok(Self { until: indexes.remove(&own.cluster_id).map_or(restored_at(own), Time), indexes })
    }

    fn store(&self, lineage: &Lineage, own: ClusterId) -> Result<()> {
        let lines = [(own, self.until.0)].into_iter().chain(self.indexes.clone());
        lineage.set_covered(own, lines.map(|(cluster_id, number)| Marker { cluster_id, position: Position(number) }))
    }
}

fn restored_at(own: Marker) -> Time {
    Time(own.position.0 >> POSITION_BITS)
}

fn current_gap(shared: &Shared) -> Option<Gap> {
    Gap::of(&*shared.consensus.records().read())
}

/// Records the lineage's other clusters as predecessors. Call it before this one becomes the active one.
pub(super) fn record(shared: &Shared, root: &Store, lineage_id: LineageId, own: Marker) -> Result<()> {
    let lineage = Lineage::at(root, lineage_id);
    let mut covered = Covered::load(&lineage, own)?;
    covered.until = current_gap(shared).map_or(covered.until, |gap| gap.end);
    let active = lineage.active()?.map(|active| active.cluster_id);
    for id in lineage::members(root, lineage_id)?.into_iter().chain(active).filter(|id| *id != own.cluster_id) {
        covered.indexes.entry(id).or_default();
    }
    covered.store(&lineage, own.cluster_id)
}

/// One node's watch over the predecessors' logs.
#[derive(Default)]
pub(super) struct Predecessors {
    covered: Covered,
    /// None while a check is unfinished.
    listed_at: Option<Instant>,
    /// The position at which writes were found that are not accounted for yet.
    found_at: Option<Position>,
    /// The end of each log for which the gap was last extended. A repair that is tried again must not extend it again.
    extended: HashMap<ClusterId, u64>,
}

impl Predecessors {
    /// Acts on what the predecessors have uploaded. Every node does so before it serves, and the leader from then on.
    /// If there was anything, it closes the gate and returns the position that opens it.
    pub(super) fn check(&mut self, shared: &Shared, root: &Store, is_first: bool) -> Result<Option<Position>> {
        if !is_first && !self.is_due(shared, root)? {
            return Ok(None);
        }
        self.listed_at = None;
        let (lineage_id, own) = identity(shared)?;
        let lineage = Lineage::at(root, lineage_id);
        let mut covered = Covered::load(&lineage, own)?;
        let before = covered.indexes.clone();
        for (&id, index) in &mut covered.indexes {
            if catalog::log_end(&root.child(id))?.is_some_and(|end| end.index > *index) {
                shared.barrier(root)?;
                // Above every position that is accounted for, and the same in each try, so that an override lasts.
                let found_at = *self.found_at.get_or_insert(Position(shared.position().0 + 1));
                let extended = self.extended.entry(id).or_default();
                *index = cover(shared, root, id, *index, covered.until, (found_at, extended))?;
            }
        }
        if covered.indexes != before {
            covered.until = current_gap(shared).map_or(covered.until, |gap| gap.end);
            covered.store(&lineage, own.cluster_id)?;
            tracing::info!("continuous backup: accounted for the log of a superseded cluster");
        }
        (self.covered, self.listed_at) = (covered, Some(Instant::now()));
        Ok(self.found_at.take())
    }

    fn is_due(&self, shared: &Shared, root: &Store) -> Result<bool> {
        let Some(listed_at) = self.listed_at else { return Ok(true) };
        if !shared.consensus.leads() {
            return Ok(false);
        }
        for (id, index) in &self.covered.indexes {
            if catalog::head(&root.child(id))?.is_some_and(|head| head.index > *index) {
                return Ok(true);
            }
        }
        Ok(listed_at.elapsed() >= LIST_INTERVAL)
    }
}

/// Accounts for a predecessor's log after entry `examined`, and returns the index of its end.
fn cover(
    shared: &Shared,
    root: &Store,
    id: ClusterId,
    examined: u64,
    last_gap_end: Time,
    (found_at, extended): (Position, &mut u64),
) -> Result<u64> {
    let gate = shared.consensus.gate();
    gate.begin_wait(Wait::Repair(found_at));
    let gap = current_gap(shared);
    let (start, end) = gap.map_or((Some(last_gap_end), last_gap_end), |gap| (gap.start, gap.end));
    let mut catalog = Catalog::read_recent(root, id)?;
    if catalog.snapshots.last().is_some_and(|name| Some(name.time) > start && name.last.index > examined) {
        catalog = Catalog::read(root, id)?;
    }
    // Another node may have been faster.
    if may_have_served(&catalog, examined.max(*extended), end)? && current_gap(shared).is_none_or(|now| now.end <= end)
    {
        gate.begin_wait(Wait::Quarantine);
        tracing::error!(
            predecessor = %id,
            "continuous backup: a superseded cluster served after {}; extending the quarantine to now. A request that \
             both clusters have answered may have run twice",
            end.text()
        );
        shared.quarantine(root, clock_position().max(identity(shared)?.1.position), start)?;
    }
    *extended = catalog.end();
    let (floor, start) = (identity(shared)?.1.position, start.unwrap_or_default());
    gate.begin_wait(Wait::Repair(found_at.max(floor)));
    let index = if examined == 0 { index_before(&catalog, start) } else { examined };
    revocations::repeat(shared, &catalog, (index, start), floor)?;
    Ok(catalog.end())
}

/// A recent entry that is not later than `time`, or 0.
fn index_before(catalog: &Catalog, time: Time) -> u64 {
    let last_time = |name: &LogName| {
        let segment = catalog.segment(*name).ok()?;
        segment.entries.iter().rev().find_map(|entry| Some(entry.decode().ok()??.time))
    };
    let count = catalog.log.partition_point(|name| last_time(name).is_some_and(|last| last <= time));
    catalog.log[..count].last().map_or(0, |name| name.last.index).max(snapshot_before(catalog, time))
}

/// Whether an entry after index `examined` and after `time` can start or settle an effect. Missing entries may have.
fn may_have_served(catalog: &Catalog, examined: u64, time: Time) -> Result<bool> {
    let examined = examined.max(snapshot_before(catalog, time));
    let mut unread = catalog.log.last().map(|name| name.last).max(catalog.head).map_or(0, |end| end.index);
    for name in catalog.log.iter().rev().filter(|name| !name.is_gap) {
        if unread <= examined || name.last.index < unread {
            break;
        }
        let bytes = catalog.store.child(LOG).find(&name.to_string(), SEGMENT_BYTES_MAX)?;
        let Some(segment) = bytes.and_then(|bytes| Segment::decode(&bytes).ok()) else { continue };
        for archived in segment.entries.iter().rev().take_while(|archived| archived.index > examined) {
            let Some(entry) = archived.decode()? else { continue };
            if entry.time <= time || entry.commands.iter().any(|command| Gate::guards(command)) {
                return Ok(entry.time > time);
            }
        }
        unread = unread.min(segment.previous.index);
    }
    Ok(unread > examined)
}
