//! Offline log replay: reconstructs a stopped node's state at a given position. It loads the newest good snapshot
//! before that position, and applies the committed log as the node would. The data directory is not modified.

use std::{io, path::Path, sync::Arc};

use semel_core::{
    id::{NodeId, Position},
    limits,
};
use semel_records::{codec::Entry, data::Command, rules::State};
use semel_storage::{
    disk::Disk,
    store::{
        StoreError,
        engine::{Engine, EngineCause, EngineError},
        records::{self, Mark, Records},
        snapshot::{SnapshotError, read::SnapshotRows, store::found},
    },
    wal::{Wal, WalError, WalView},
};

use crate::{
    base::{
        codec,
        types::{LogEntry, Membership, Payload, StoredMembership},
    },
    storage::state_machine::stored_membership,
};

/// Why the state can't be reconstructed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The directory holds no log.
    #[error("no log found; this is not the data directory of an initialized node")]
    NoLog,
    /// The log can't be read.
    #[error("the log can't be read")]
    Wal(#[from] WalError),
    /// The snapshots can't be read.
    #[error("the snapshots can't be read")]
    Snapshot(#[from] SnapshotError),
    /// The state can't be built.
    #[error("the state can't be built")]
    Store(#[from] StoreError),
    /// An entry can't be read.
    #[error("the log contains an entry that cannot be decoded")]
    Entry(#[source] io::Error),
    /// The entries that lead to the position were purged.
    #[error("position {position} was purged: the log starts at entry {first}, and no valid snapshot is old enough")]
    Purged {
        /// The position.
        position: Position,
        /// The first entry of the log.
        first: u64,
    },
    /// There is a gap between the newest good snapshot and the log.
    #[error("the log starts at entry {first}, and no valid snapshot covers the entries before it")]
    NoSnapshot {
        /// The first entry of the log.
        first: u64,
    },
    /// The position is not known to be committed.
    #[error(
        "position {position} is not known to be committed on this node; the highest committed \
         position is {highest}"
    )]
    NotCommitted {
        /// The position.
        position: Position,
        /// The highest position known to be committed.
        highest: Position,
    },
    /// A restore jumped over the position.
    #[error("position {position} does not exist because a restore skipped it")]
    Skipped {
        /// The position.
        position: Position,
    },
}

impl From<EngineError> for ReplayError {
    fn from(error: EngineError) -> Self {
        Self::Store(error.into())
    }
}

/// Creates an empty storage engine for a state of about this many bytes.
pub type MakeEngine<'a> = &'a dyn Fn(u64) -> Result<Arc<dyn Engine>, EngineError>;

/// The state of the stopped node in `dir` at `position`, or at the highest position known to be committed.
///
/// An entry is known to be committed if it is at or before `applied` (the store's applied index) or in a snapshot. If
/// the node is the only voter, every durable entry is.
///
/// # Errors
/// [`ReplayError`], for example if the position was purged.
pub fn state_at(
    disk: &dyn Disk,
    dir: &Path,
    position: Option<Position>,
    applied: Option<u64>,
    engine: MakeEngine<'_>,
) -> Result<Records, ReplayError> {
    open(disk, dir, position, applied, engine)?.run()
}

/// The state of a stopped node after its whole log, for a backup.
///
/// The last entries may have been acknowledged to clients without this node learning that they were committed, so they
/// are applied too. That is the history the cluster would have had with this node as its next leader, and the
/// quarantine after a restore covers whatever happened instead. The exception is a `WritesEnded` command, which would
/// allow a restore without quarantine: the replay stops before one that is not known to be committed.
pub fn salvage(disk: &dyn Disk, dir: &Path, engine: MakeEngine<'_>) -> Result<Records, ReplayError> {
    Replay { includes_tail: true, ..open(disk, dir, None, None, engine)? }.run()
}

fn open(
    disk: &dyn Disk,
    dir: &Path,
    position: Option<Position>,
    applied: Option<u64>,
    engine: MakeEngine<'_>,
) -> Result<Replay, ReplayError> {
    let (wal, snapshots) = (dir.join("wal"), dir.join("snapshots"));
    let identity = match Wal::identity(disk, &wal) {
        Err(WalError::Disk(error)) if error.is_not_found() => None,
        identity => identity?,
    };
    let identity = identity.ok_or(ReplayError::NoLog)?;
    let log = WalView::open(disk, &wal, identity)?;
    let first = log.recovered().purged.as_ref().map_or(0, |purged| purged.index + 1);
    let files = found(disk, &snapshots)?;
    for (_, path) in &files {
        if SnapshotRows::open(disk, path).is_ok_and(|rows| rows.meta().cluster != identity.cluster_id.0) {
            return Err(SnapshotError::Foreign { path: path.clone() }.into());
        }
    }
    let known = files.iter().map(|(index, _)| *index).chain(applied).max();
    let base = base(disk, &files, position, log.recovered().next.saturating_sub(first), engine)?;
    let next = state_next(&base);
    if next < first {
        return Err(match position {
            Some(position) => ReplayError::Purged { position, first },
            None => ReplayError::NoSnapshot { first },
        });
    }
    Ok(Replay { log, node_id: identity.node_id, known, includes_tail: false, wanted: position, records: base })
}

fn state_next(records: &Records) -> u64 {
    crate::storage::state_machine::applied(&records.mark()).map_or(0, |id| id.index + 1)
}

/// Loads the newest good snapshot at or before `position`, or else an empty state.
fn base(
    disk: &dyn Disk,
    files: &[(u64, std::path::PathBuf)],
    position: Option<Position>,
    entries: u64,
    engine: MakeEngine<'_>,
) -> Result<Records, ReplayError> {
    let log_bytes = entries.saturating_mul(limits::REPLAYED_ENTRY_BYTES);
    for (_, path) in files {
        let mut rows = match SnapshotRows::open(disk, path) {
            Err(SnapshotError::Damaged { .. }) => continue,
            rows => rows?,
        };
        if position.is_some_and(|position| rows.meta().position > position.0) {
            continue;
        }
        let engine = engine(log_bytes.saturating_add(rows.uncompressed_bytes()))?;
        let mut damaged = false;
        let mut rows = std::iter::from_fn(|| {
            rows.next().map(|row| {
                row.map_err(|error| {
                    damaged |= matches!(error, SnapshotError::Damaged { .. });
                    EngineError::Source(EngineCause::new(error))
                })
            })
        });
        // Damage may show only at the end of the file, so the state is valid only once every row has loaded.
        match records::loaded(Arc::clone(&engine), &mut rows) {
            Ok(records) => return Ok(records),
            Err(error) if damaged => {
                tracing::warn!(path = %path.display(), %error, "skipping a damaged snapshot");
                engine.retire();
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Records::open(engine(log_bytes)?)?)
}

struct Replay {
    log: WalView,
    node_id: NodeId,
    /// The last index that a snapshot or the store shows to be committed.
    known: Option<u64>,
    /// Whether entries that are not known to be committed are applied.
    includes_tail: bool,
    wanted: Option<Position>,
    records: Records,
}

impl Replay {
    fn run(self) -> Result<Records, ReplayError> {
        let mut next = state_next(&self.records);
        let end = self.log.recovered().next;
        let mark = stored_membership(&self.records.mark().membership).map_err(ReplayError::Entry)?;
        let mut members = mark.membership().clone();
        while next < end && !self.is_there() {
            let entries = self.log.read(next..end, limits::LOG_READ_BYTES_MAX)?;
            for entry in entries {
                let entry = codec::decode_entry(entry.index, entry.term, &entry.payload);
                let entry = entry.map_err(|error| ReplayError::Entry(io::Error::other(error)))?;
                if self.is_there() {
                    return self.ended();
                }
                if !self.is_committed(&entry, &members) && !self.continues_with(&entry) {
                    return self.ended();
                }
                self.apply(&entry, &mut members)?;
                next = entry.log_id.index + 1;
            }
        }
        self.ended()
    }

    fn position(&self) -> Position {
        self.records.read().globals().position
    }

    fn is_there(&self) -> bool {
        self.wanted.is_some_and(|wanted| self.position() >= wanted)
    }

    /// Whether an entry is known to be committed. If this node is the only voter, every durable entry is, including the
    /// first membership.
    fn is_committed(&self, entry: &LogEntry, members: &Membership) -> bool {
        let alone = |members: &Membership| members.voter_ids().all(|node| node == self.node_id);
        let is_known = self.known.is_some_and(|known| entry.log_id.index <= known);
        is_known
            || match &entry.payload {
                Payload::Membership(next) => alone(members) && alone(next),
                Payload::Blank | Payload::Normal(_) => members.voter_ids().next().is_some() && alone(members),
            }
    }

    /// Whether the replay continues with an entry that may not be committed. If the entry contains `WritesEnded`, this
    /// applies the commands before that, and returns false.
    fn continues_with(&self, entry: &LogEntry) -> bool {
        let mark = self.records.mark();
        // An entry of an older leader than the snapshot's was superseded when the snapshot was installed.
        if !self.includes_tail || Some(entry.log_id) < crate::storage::state_machine::applied(&mark) {
            return false;
        }
        let Payload::Normal(proposal) = &entry.payload else { return true };
        let entry = proposal.take_entry();
        let end =
            entry.commands.iter().position(|command| matches!(command.admin_command(), Some(Command::WritesEnded(_))));
        if let Some(count) = end {
            self.records.apply(mark, Some(&first_commands(&entry, count)));
        }
        end.is_none()
    }

    fn ended(self) -> Result<Records, ReplayError> {
        let highest = self.position();
        match self.wanted {
            Some(position) if highest < position => Err(ReplayError::NotCommitted { position, highest }),
            Some(position) if highest > position => Err(ReplayError::Skipped { position }),
            _ => Ok(self.records),
        }
    }

    fn apply(&self, entry: &LogEntry, members: &mut Membership) -> Result<(), ReplayError> {
        let id = entry.log_id;
        let mut membership = self.records.mark().membership;
        if let Payload::Membership(next) = &entry.payload {
            *members = next.clone();
            membership = codec::encode_stored_membership(&StoredMembership::new(Some(id), next.clone()));
        }
        if membership.is_empty() {
            membership = codec::encode_stored_membership(&StoredMembership::default());
        }
        let mark = Mark { index: id.index, term: id.leader_id.term, node: id.leader_id.node_id, membership };
        match &entry.payload {
            Payload::Blank | Payload::Membership(_) => self.records.apply(mark, None),
            Payload::Normal(proposal) => {
                let entry = proposal.take_entry();
                let taken = self.taken(&entry)?;
                match taken < entry.commands.len() {
                    true => self.records.apply(mark, Some(&first_commands(&entry, taken))),
                    false => self.records.apply(mark, Some(&entry)),
                }
            }
        };
        if !self.records.has_room() {
            self.records.flush()?;
        }
        Ok(())
    }

    /// How many of the entry's commands to apply to reach the wanted position. An entry's first position belongs to its
    /// sweep of expired deadlines, and each command takes the next one. A restore command jumps to its own first
    /// position.
    fn taken(&self, entry: &Entry) -> Result<usize, ReplayError> {
        let all = entry.commands.len();
        let Some(wanted) = self.wanted else { return Ok(all) };
        let sweep = self.position().0 + 1;
        let within = usize::try_from(wanted.0.saturating_sub(sweep)).unwrap_or(usize::MAX);
        let restored = entry
            .commands
            .iter()
            .enumerate()
            .find_map(|(at, command)| Some((at, command.admin_command()?.restored()?.first_position)));
        match restored {
            Some((at, first_position)) if within > at && wanted < first_position => {
                Err(ReplayError::Skipped { position: wanted })
            }
            // After the restore command, positions count from its first position.
            Some((at, first_position)) if within > at => {
                let behind = usize::try_from(wanted.0 - first_position.0).unwrap_or(usize::MAX);
                Ok(all.min(behind.saturating_add(at + 1)))
            }
            _ => Ok(all.min(within)),
        }
    }
}

fn first_commands(entry: &Entry, count: usize) -> Entry {
    Entry { time: entry.time, commands: entry.commands[..count].to_vec() }
}
