//! Restore from a backup: writes a data directory with a snapshot file and a log that continues from it, as a
//! long-running node would have. The first entry after the snapshot is the restore's *first command*, which fences off
//! the old cluster's claims, so no client's command can be applied before it.
//!
//! The *gap* is the time between the backup and the end of the old cluster. Writes in it may be lost, so their keys may
//! have run without leaving a record.
//!
//! # Invariants
//!
//! - T1. A restore takes effect with one rename, that of the log, and everything else is durable before it. If it is
//!   interrupted earlier, the node is in no cluster, and the next attempt or start removes the leftovers.
//! - T2. Only what the marker `restoring/begun` attributes to such an attempt is ever removed.
//! - T3. A node that has the restored state but not the first command never leads: a member that has received the
//!   snapshot, but not yet the log after it, requests no votes. Otherwise two such members could elect a leader that
//!   discards the uncommitted command, and the cluster would go on as if nothing had been lost.
//! - T4. Unless the operator gives the gap's end, it is no earlier than any known write or any clock that was
//!   consulted. Otherwise a retry of a lost request could seem to have been first sent after the gap, and run again.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use semel_core::{
    id::{NodeId, Position, Time},
    planted,
};
use semel_records::{
    codec::{Entry, Logged, keys::StoreKey},
    data::{ClusterStopped, Command, Deed, Feature, Globals, Noted, QuarantineEnded, Restored, Sealed},
};
use semel_storage::{
    disk::{Disk, DiskError, Mode},
    store::{
        engine::{EngineError, Row},
        records::{META_MARK, Mark},
        snapshot::{SnapshotMeta, SnapshotOwner, store::SnapshotStore, write::Encoding},
    },
    wal::{self, Identity, Parts, Purged, Step, Wal, WalError},
};

use crate::{
    base::{
        codec,
        error::RestoreError,
        long_stop::{self, confirms},
        types::{
            LeaderId, LogEntry, LogId, Member, Membership, POSITION_BITS, Payload, Proposal, StoredMembership, Vote,
            log_id,
        },
    },
    storage::log_store::LogStore,
};

/// The peer and client addresses of a node that is restored into a data directory, until it starts and lists its own.
pub const UNSTARTED_ADDRESSES: [&str; 2] = ["127.0.0.1:7172", "127.0.0.1:7171"];
/// The log index of the restored snapshot.
const BASE_INDEX: u64 = 1;
/// The term of the restored snapshot, whose leader is the restoring node.
const BASE_TERM: u64 = 1;

/// What is known about the gap between the backup and the end of the old cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// Its end is unknown. The quarantine lasts until an operator ends it.
    Unknown,
    /// The old cluster had certainly stopped by this time.
    EndedBy(Time),
    /// There is no gap, because the old cluster had stopped accepting writes before the backup.
    None,
}

/// By how much the restoring node's clock may be ahead of the others', ms. Their readings are a round trip old.
const CLOCK_LEAD_MS_MAX: u64 = 1_000;

/// The first command of a restored cluster, made for one backup.
#[derive(Clone, Debug)]
pub struct FirstCommand {
    time: Time,
    first_position: Position,
    gap_start: Option<Time>,
    gap_end: Option<Time>,
    /// Whether the gap ends now, and so depends on the clocks.
    ends_now: bool,
    actor: Sealed,
    /// The command that ends the quarantine immediately, if nothing was lost.
    ended: Option<QuarantineEnded>,
    /// Whether nothing was lost, and the backup's feature level can record that.
    is_move: bool,
    /// The operator's statement about receipts.
    statement: Option<Logged>,
    /// The backup's time, from which the cluster counts as stopped (R94). None once the operator has confirmed the time.
    stopped_at: Option<Time>,
    /// Whether the backup's feature level can record a stop.
    logs_stop: bool,
}

impl FirstCommand {
    /// Builds the first command for a restore at the time `wall`.
    ///
    /// # Errors
    /// If `gap` or the clock is inconsistent with the backup, whose cluster-wide state is `globals`.
    pub fn new(globals: &Globals, is_final: bool, wall: Time, gap: Gap, actor: Sealed) -> Result<Self, RestoreError> {
        let formed = globals.formed.as_ref().ok_or(RestoreError::Unformed)?;
        match gap {
            Gap::None if !is_final => return Err(RestoreError::NotFinal),
            Gap::EndedBy(end) if end < globals.time => {
                return Err(RestoreError::GapEndsEarly { cluster_time: globals.time });
            }
            _ => {}
        }
        Self::check_clock(wall, globals.time, gap)?;
        // The entry's sweep and the command itself take two positions.
        let least = globals.position.0.saturating_add(2).saturating_add(formed.limits.restore_position_gap);
        let first_position = match gap {
            // The old cluster was itself restored by a clock that ran ahead.
            Gap::EndedBy(end) if position_at(wall).0 < least => position_at(end),
            _ => position_at(wall),
        };
        if first_position.0 < least {
            return Err(RestoreError::ClockBehind { at: wall, first_position, least: Position(least) });
        }
        let gap_end = match gap {
            Gap::EndedBy(end) => Some(end),
            Gap::None if globals.quarantine.is_some() => Some(globals.time),
            Gap::Unknown | Gap::None => None,
        };
        // A final backup that was taken in quarantine still lacks what was lost before.
        let ended =
            (gap == Gap::None && globals.quarantine.is_none()).then(|| QuarantineEnded { actor: actor.clone() });
        let gap_start = Feature::LostAttempts.is_on(globals).then_some(globals.time);
        let (ends_now, is_move) = (gap == Gap::Unknown, ended.is_some() && Feature::Moves.is_on(globals));
        let (stopped_at, logs_stop) = (Some(globals.time), Feature::Stops.is_on(globals));
        Ok(Self {
            time: wall,
            first_position,
            gap_start,
            gap_end,
            ends_now,
            actor,
            ended,
            is_move,
            statement: None,
            stopped_at,
            logs_stop,
        })
    }

    /// Checks that the clock can date the gap's end (T4). A clock that shows a time before the last write is slow by an
    /// unknown amount, unless the old cluster's time ran ahead. Only the operator can tell which, by giving the gap's
    /// end.
    ///
    /// # Errors
    /// [`RestoreError::ClockBehind`].
    pub fn check_clock(wall: Time, last_write: Time, gap: Gap) -> Result<(), RestoreError> {
        if gap == Gap::Unknown && wall < last_write && !planted!(RestoreClockTrusted) {
            let (first_position, least) = (position_at(wall), position_at(last_write));
            return Err(RestoreError::ClockBehind { at: wall, first_position, least });
        }
        Ok(())
    }

    /// Takes the current time that the operator may have `stated`. Without it, the time since the backup is a stop.
    ///
    /// # Errors
    /// [`RestoreError::TimeUnconfirmed`] if that is a long stop (`base::long_stop`).
    pub fn with_confirmation(self, stated: Option<Time>) -> Result<Self, RestoreError> {
        let stopped_at = self.stopped_at.filter(|_| !stated.is_some_and(|stated| confirms(stated, self.time)));
        long_stop::check(stopped_at.unwrap_or(self.time), self.time).map_err(RestoreError::TimeUnconfirmed)?;
        Ok(Self { stopped_at, ..self })
    }

    /// Extends the gap to what another machine's clock shows (T4). Cluster time stays, because that clock may be the wrong
    /// one, and a jump would expire records.
    #[must_use]
    pub fn with_clock(mut self, clock: Time) -> Self {
        if self.ends_now && clock > self.gap_end.unwrap_or(self.time) && !planted!(RestoreClockTrusted) {
            self.gap_end = Some(clock);
        }
        self
    }

    /// Starts cluster time no later than a majority of these members' clocks show, because one that is ahead would expire
    /// records early. The gap still ends by the fastest.
    #[must_use]
    pub(crate) fn with_majority(self, mut clocks: Vec<Time>) -> Self {
        clocks.sort_unstable_by(|a, b| b.cmp(a));
        let own = self.time;
        match clocks.get(clocks.len() / 2) {
            Some(&time) if own.since_ms(time) > CLOCK_LEAD_MS_MAX => Self { time, ..self }.with_clock(own),
            _ => self,
        }
    }

    /// Adds the operator's statement about receipts. The backup must have [`Feature::ReceiptEvidence`].
    #[must_use]
    pub fn trusting_receipts(self, detail: Sealed) -> Self {
        Self { statement: Some(receipts_trusted(self.actor.clone(), detail)), ..self }
    }

    /// The restored cluster's first position. Every fence below it is stale.
    pub fn first_position(&self) -> Position {
        self.first_position
    }

    fn entry(self, identity: &Identity) -> Entry {
        let restored = Restored {
            cluster_id: identity.cluster_id,
            first_position: self.first_position,
            gap_end: self.gap_end,
            actor: self.actor,
        };
        let stop = self.stopped_at.filter(|_| self.logs_stop).map(|at| ClusterStopped { ms: self.time.since_ms(at) });
        let command = if self.is_move { Command::Moved } else { Command::Restored };
        let restored = Logged::from(command(Cow::Owned(restored), self.gap_start));
        let commands = [restored]
            .into_iter()
            .chain(self.ended.map(|ended| Command::QuarantineEnded(&ended).into()))
            .chain(self.statement)
            .chain(stop.map(|stopped| Command::ClusterStopped(&stopped).into()));
        let commands = commands.map(Arc::new).collect();
        Entry { time: self.time, commands }
    }
}

/// The first position of a restore at this time, or 0 if the time is too large to have one.
fn position_at(time: Time) -> Position {
    Position(time.0.checked_mul(1 << POSITION_BITS).unwrap_or(0))
}

/// The audit log's detail for [`receipts_trusted`].
pub const RECEIPTS_TRUSTED: &[u8] = br#"{"receipts_trusted":true}"#;

/// The command that records the operator's statement about receipts.
pub fn receipts_trusted(actor: Sealed, detail: Sealed) -> Logged {
    // `Noted` requires a deed, but this command ignores it.
    Logged::from(Command::ReceiptsTrusted(Cow::Owned(Noted { deed: Deed::BackupMade, actor, detail })))
}

/// What an operator states with [`receipts_trusted`], as a clause.
pub fn receipts_statement(gap_start: Option<Time>) -> String {
    let since = gap_start.map_or_else(|| "the gap's start".to_owned(), |start| start.text());
    format!(
        "no application database has lost or cleaned up a receipt since {since}, and handlers that begin with a \
         transaction did so then too and let its error end them, and each durable function among them always begins with \
         the same transaction, whatever it has read"
    )
}

/// The paths that a restore uses in a data directory.
struct Places {
    dir: PathBuf,
}

impl Places {
    fn staging(&self) -> PathBuf {
        self.dir.join("restoring")
    }

    fn marker(&self) -> PathBuf {
        self.staging().join("begun")
    }

    fn staged_wal(&self) -> PathBuf {
        self.staging().join("wal")
    }

    fn staged_snapshots(&self) -> PathBuf {
        self.staging().join("snapshots")
    }

    fn wal(&self) -> PathBuf {
        self.dir.join("wal")
    }

    fn snapshots(&self) -> PathBuf {
        self.dir.join("snapshots")
    }
}

fn listed(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    match disk.list(dir) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        names => names,
    }
}

fn has_log(disk: &dyn Disk, dir: &Path) -> Result<bool, RestoreError> {
    match Wal::identity(disk, dir) {
        Err(WalError::Disk(error)) if error.is_not_found() => Ok(false),
        identity => Ok(identity?.is_some()),
    }
}

/// The path for a backup that is being uploaded to this data directory. [`clear`] removes it with the attempt's other
/// files.
pub fn incoming(dir: &Path) -> PathBuf {
    Places { dir: dir.to_owned() }.staging().join("incoming")
}

/// Removes the leftovers of any earlier attempt, and marks the directory as being restored.
///
/// # Errors
/// [`RestoreError::Occupied`] if the directory holds a log or snapshots, or a disk error.
pub fn begin(disk: &dyn Disk, dir: &Path) -> Result<(), RestoreError> {
    let places = Places { dir: dir.to_owned() };
    clear(disk, dir)?;
    if !listed(disk, &places.wal())?.is_empty() || !listed(disk, &places.snapshots())?.is_empty() {
        return Err(RestoreError::Occupied);
    }
    disk.create_dir_all(&places.staging())?;
    disk.open(&places.marker(), Mode::CreateNew)?.sync_data()?;
    Ok(disk.sync_dir(&places.staging())?)
}

/// Removes the leftovers of an interrupted restore (T2). After a finished one, only its staging files are removed.
///
/// # Errors
/// Any disk error.
pub fn clear(disk: &dyn Disk, dir: &Path) -> Result<(), RestoreError> {
    let places = Places { dir: dir.to_owned() };
    let marker = places.marker();
    if !listed(disk, &places.staging())?.iter().any(|name| marker.ends_with(name)) {
        return Ok(());
    }
    let mut doomed = vec![places.staged_wal(), places.staged_snapshots()];
    if !has_log(disk, &places.wal())? {
        doomed.push(places.snapshots());
    }
    for dir in doomed {
        for name in listed(disk, &dir)? {
            disk.remove(&dir.join(name))?;
        }
        // Sync even an empty directory. A process may have died after unsynced removals, and a power loss would bring
        // those files back when the marker is gone.
        match disk.sync_dir(&dir) {
            Err(error) if error.is_not_found() => {}
            synced => synced?,
        }
    }
    // Likewise sync a rename of the log that such a process made, so that a power loss can't undo it.
    disk.sync_dir(dir)?;
    // Remove the marker last, because it identifies the other files as leftovers.
    for name in listed(disk, &places.staging())?.iter().filter(|name| !marker.ends_with(name)) {
        disk.remove(&places.staging().join(name))?;
    }
    disk.remove(&marker)?;
    Ok(disk.sync_dir(&places.staging())?)
}

/// Whether a log that ends at `last` holds only what a restore wrote.
pub(crate) fn is_laid_out(last: &LogId) -> bool {
    last.leader_id.term == BASE_TERM && last.index == BASE_INDEX + 1
}

/// Whether a node whose last log id is `last` has received a restored snapshot, but not the first command (T3). A newly
/// bootstrapped cluster passes through the same log id, but has that entry in its log instead of in a snapshot.
pub(crate) fn is_without_first_command(last: Option<LogId>, log: &LogStore) -> bool {
    let is_base = |id: LogId| id.leader_id.term == BASE_TERM && id.index == BASE_INDEX;
    last.is_some_and(is_base) && (log.last() < last || log.purged() == last)
}

/// The inputs for writing a restored node's data directory.
pub struct Restoring {
    /// The identity for the new log.
    pub identity: Identity,
    /// The members of the new cluster, this node among them.
    pub members: BTreeMap<NodeId, Member>,
    /// The backup's cluster-wide state.
    pub globals: Globals,
    /// The first command.
    pub first: FirstCommand,
}

/// Writes the data directory `dir` from the rows of a backup, after [`begin`]. The node can then start like any other
/// member of the new cluster (T1).
///
/// # Errors
/// An error from the rows or the disk. The node is then still in no cluster.
pub fn lay_out(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    layout: &wal::Options,
    restoring: Restoring,
    rows: &mut dyn Iterator<Item = Result<Row, EngineError>>,
) -> Result<(), RestoreError> {
    let places = Places { dir: dir.to_owned() };
    let Restoring { identity, members, globals, first } = restoring;
    let base = log_id(BASE_TERM, identity.node_id, BASE_INDEX);
    let voters = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], members).map_err(|_| RestoreError::Unformed)?;
    let membership = codec::encode_stored_membership(&StoredMembership::new(Some(base), membership));
    let mark = Mark { index: BASE_INDEX, term: BASE_TERM, node: identity.node_id, membership: membership.clone() };
    let meta = SnapshotMeta {
        lineage: identity.lineage_id.0,
        cluster: identity.cluster_id.0,
        index: BASE_INDEX,
        term: BASE_TERM,
        position: globals.position.0,
        cluster_time_ms: globals.time.0,
        log_id: codec::encode_log_id(&base),
        membership,
    };
    let owner = SnapshotOwner { lineage: meta.lineage, cluster: meta.cluster };
    let snapshots = SnapshotStore::open(Arc::clone(disk), places.staged_snapshots(), owner, [])?;
    snapshots.build_as(&meta, &mut with_mark(mark.encode(), rows), Encoding::for_state(&globals))?;
    write_log(disk, &places.staged_wal(), layout, identity, base, first.entry(&identity))?;
    disk.rename(&places.staged_snapshots(), &places.snapshots())?;
    disk.sync_dir(&places.dir)?;
    disk.rename(&places.staged_wal(), &places.wal())?;
    disk.sync_dir(&places.dir)?;
    // Only the marker remains, which the next start would otherwise remove.
    clear(&**disk, dir)
}

/// Inserts the row for the applied-index mark into `rows`, in key order.
fn with_mark(
    mark: Bytes,
    rows: &mut dyn Iterator<Item = Result<Row, EngineError>>,
) -> impl Iterator<Item = Result<Row, EngineError>> {
    let key = Bytes::from(StoreKey::Meta(META_MARK.into()).encode());
    let mut mark = Some((key, mark));
    let mut waiting = None;
    std::iter::from_fn(move || {
        if let Some(row) = waiting.take() {
            return Some(row);
        }
        let next = rows.next();
        let is_behind = match &next {
            Some(Ok((key, _))) => mark.as_ref().is_some_and(|(own, _)| key > own),
            Some(Err(_)) => false,
            None => true,
        };
        match is_behind.then(|| mark.take()).flatten() {
            Some(mark) => {
                waiting = next;
                Some(Ok(mark))
            }
            None => next,
        }
    })
}

/// Writes a log that is purged up to `base`, has a vote for its own node in that term, and holds `entry`.
fn write_log(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    layout: &wal::Options,
    identity: Identity,
    base: LogId,
    entry: Entry,
) -> Result<(), RestoreError> {
    let Parts { wal, mut writer, .. } = Wal::create_parts(Arc::clone(disk), dir, identity, layout)?;
    let (sender, written) = mpsc::channel();
    let told = || {
        let sender = sender.clone();
        move |result| {
            // The receiver is read below.
            let _ = sender.send(result);
        }
    };
    let leader_id = LeaderId { term: BASE_TERM, node_id: identity.node_id };
    wal.save_vote_then(codec::encode_vote(&Vote { leader_id, committed: true }), told());
    let purged = Purged { index: base.index, term: BASE_TERM, payload: codec::encode_log_id(&base) };
    wal.purge(purged, told());
    let log_id = log_id(BASE_TERM, identity.node_id, base.index + 1);
    let entry = LogEntry { log_id, payload: Payload::Normal(Proposal::new(entry)) };
    wal.append(vec![crate::storage::log_store::frame(&entry)], told());
    while writer.step() == Step::Again {}
    // Seal the log, which records that all these writes are complete, so that damage to them isn't taken for a torn
    // write.
    writer.seal();
    drop((writer, sender));
    let mut durable = 0;
    for result in written {
        result?;
        durable += 1;
    }
    if durable < 3 { Err(WalError::Closed.into()) } else { Ok(()) }
}

#[cfg(test)]
impl FirstCommand {
    pub(crate) fn time_and_gap_end(&self) -> (Time, Time) {
        (self.time, self.gap_end.unwrap_or(self.time))
    }
}
