//! Compares the node's log with its backup, and starts the quarantine if the cluster has lost writes (A7).

use anyhow::Result;
use semel_core::id::{ClusterId, Position, Time};
use semel_raft::Wait;
use semel_records::rules::State;
use semel_runtime::clock::{Clock, SystemClock};

use super::{
    Catalog, Store,
    catalog::{self, DIVERGED_MARKER},
    continuous::Shared,
    lineage::{MARKER_BYTES_MAX, Marker},
    revocations,
    segment::EntryId,
};

pub(super) const DIVERGED: &str = "the backup has log entries that this cluster does not have, so its disks were rolled \
     back or copied; nothing is uploaded. Restore from the backup, or give this cluster another `backup.url` and \
     `backup.keyring_url`";

/// How the node's log relates to the end of the backup.
pub(super) enum Comparison {
    /// The log contains this entry.
    Continues(EntryId),
    /// The backup is empty, or ends with this entry, which was purged from the log.
    Unknown(Option<EntryId>),
    Diverged,
}

/// The first position of a cluster that is restored now. No earlier history has reached it.
pub(super) fn clock_position() -> Position {
    Position(SystemClock::default().wall().0 << semel_raft::restore::POSITION_BITS)
}

/// Whether the log has this entry; none if that part of it was purged.
fn contains(shared: &Shared, id: EntryId) -> Result<Option<bool>> {
    if id.index > shared.consensus.records().mark().index {
        return Ok(Some(false));
    }
    Ok(shared.entry_id(id.index)?.map(|own| own == id))
}

fn compare(shared: &Shared, root: &Store, cluster_id: ClusterId) -> Result<Comparison> {
    let store = root.child(cluster_id);
    let with = |end: Option<EntryId>| {
        // After the listing: whatever a leader had uploaded by then is now applied here.
        shared.barrier(root)?;
        let Some(end) = end else { return Ok(Comparison::Unknown(None)) };
        anyhow::Ok(match contains(shared, end)? {
            Some(true) => Comparison::Continues(end),
            None if store.find(DIVERGED_MARKER, MARKER_BYTES_MAX)?.is_none() => Comparison::Unknown(Some(end)),
            _ => Comparison::Diverged,
        })
    };
    let snapshot = catalog::snapshot_end(&store)?;
    match with(catalog::log_end(&store)?)? {
        // `head` has no checksum, so the name of an object has to confirm it.
        Comparison::Diverged => {
            let catalog = Catalog::read_recent(root, cluster_id)?;
            with(catalog.log.last().map(|name| name.last).max(catalog.snapshots.last().map(|name| name.last)))
        }
        // The newest segments may be missing, and `head` lags behind them.
        _ if snapshot.map(|end| contains(shared, end)).transpose()? == Some(Some(false)) => Ok(Comparison::Diverged),
        found => Ok(found),
    }
}

/// What this node knows about a rollback of its cluster.
#[derive(Default)]
pub(super) struct Rollback {
    /// Set once one is found: a bound of the lost positions.
    lost: Option<Marker>,
    is_handled: bool,
}

impl Rollback {
    /// Whether the response to a rollback has to be tried again.
    pub(super) fn is_pending(&self) -> bool {
        self.lost.is_some() && !self.is_handled
    }

    /// Closes the gate if it finds one, and returns `Diverged` only once the lost revocations are repeated.
    pub(super) fn check(&mut self, shared: &Shared, root: &Store, cluster_id: ClusterId) -> Result<Comparison> {
        let lost = match self.lost.filter(|lost| lost.cluster_id == cluster_id) {
            Some(lost) => lost,
            None => match compare(shared, root, cluster_id)? {
                Comparison::Diverged => self.record(shared, root, cluster_id),
                found => {
                    shared.metrics.backup_diverged.set(0);
                    return Ok(found);
                }
            },
        };
        if !self.is_handled {
            respond(shared, root, lost)?;
            self.is_handled = true;
        }
        Ok(Comparison::Diverged)
    }

    /// The marker keeps a restart from starting the quarantine again. Without it, the node errs towards another one.
    fn record(&mut self, shared: &Shared, root: &Store, cluster_id: ClusterId) -> Marker {
        shared.consensus.gate().begin_wait(Wait::Quarantine);
        shared.metrics.backup_diverged.set(1);
        tracing::error!("continuous backup: {DIVERGED}");
        let store = root.child(cluster_id);
        // Before the marker is read: another node writes it first, and then starts the quarantine.
        let position = clock_position().max(shared.consensus.records().read().globals().position);
        let stored = store.find(DIVERGED_MARKER, MARKER_BYTES_MAX).ok().flatten();
        let lost = stored.and_then(|bytes| Marker::decode(&bytes)).unwrap_or_else(|| {
            let lost = Marker { cluster_id, position };
            if let Err(error) = store.put(DIVERGED_MARKER, lost.encode()) {
                tracing::warn!("continuous backup: {error:#}");
            }
            lost
        });
        *self = Self { lost: Some(lost), is_handled: false };
        lost
    }
}

fn respond(shared: &Shared, root: &Store, lost: Marker) -> Result<()> {
    let globals = || shared.consensus.records().read().globals().clone();
    let catalog = Catalog::read(root, lost.cluster_id);
    let fork = catalog.as_ref().ok().and_then(|catalog| find_fork(shared, catalog).ok()?);
    if globals().fence_floor <= lost.position {
        // The clock, because the same disks may be rolled back again, after an earlier quarantine.
        shared.quarantine(root, lost.position.max(clock_position()), fork.map(|(_, time)| time))?;
    }
    let (floor, is_in_quarantine) = (globals().fence_floor, globals().quarantine.is_some());
    // A quarantine alone lets a resend run although its key was cancelled in a lost write.
    shared.consensus.gate().begin_wait(Wait::Repair(floor));
    if !is_in_quarantine {
        return Ok(());
    }
    let (index, time) = fork.unwrap_or_default();
    revocations::repeat(shared, &catalog?, (index, time), lost.position)
}

/// The index of an entry that both histories have, and a time that no lost write precedes. None if the backup or the
/// log no longer reaches back that far.
fn find_fork(shared: &Shared, catalog: &Catalog) -> Result<Option<(u64, Time)>> {
    let common = catalog.log.partition_point(|name| matches!(contains(shared, name.last), Ok(Some(true) | None)));
    let Some(name) = catalog.log.get(common) else { return Ok(None) };
    let segment = catalog.segment(*name)?;
    if contains(shared, segment.previous)? != Some(true) {
        return Ok(None);
    }
    let mut time = None;
    for entry in &segment.entries {
        time = time.max(entry.decode()?.map(|entry| entry.time));
        if time.is_some() && contains(shared, entry.id())? != Some(true) {
            break;
        }
    }
    Ok(time.map(|time| (segment.previous.index, time)))
}
