//! Why a node could not start, form a cluster or restore a backup.

use std::io;

use semel_core::{
    id::{NodeId, Position, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_storage::{
    ErrorChain,
    disk::DiskError,
    store::{StoreError, engine::EngineError, snapshot::SnapshotError},
    wal::WalError,
};

use super::{long_stop::Unconfirmed, types::POSITION_BITS};

/// Why a node can't take part.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log can't be opened.
    #[error("the log can't be opened")]
    Wal(#[from] WalError),
    /// A snapshot can't be used.
    #[error("the snapshots can't be used")]
    Snapshot(#[from] SnapshotError),
    /// The store can't be opened or rebuilt.
    #[error("the store can't be used")]
    Store(#[from] StoreError),
    /// The data directory is another node's.
    #[error(
        "the data directory belongs to node {found}, but this is node {expected}; use node \
             {found}'s configuration or a different directory"
    )]
    Node {
        /// The node whose it is.
        found: NodeId,
        /// This node.
        expected: NodeId,
    },
    /// The store holds the records of another cluster.
    #[error(
        "the store and the log in the data directory belong to different clusters; remove \
         `store/` to rebuild it"
    )]
    ForeignStore,
    /// The store remembers what the log does not.
    #[error(
        "the log has lost acknowledged entries: the store is at entry {applied}, the log ends \
             at {last} and no valid snapshot covers the gap; this node must not serve. Restore a \
             backup, or the log directory"
    )]
    LogLost {
        /// The last entry that the store holds.
        applied: u64,
        /// The last entry of the log, 0 for none.
        last: u64,
    },
    /// Neither the store nor a snapshot reaches the log's first entry.
    #[error(
        "the store is missing or damaged and can't be rebuilt: the log starts at entry \
             {first}, and no valid snapshot covers the entries before it. Restore a backup, or \
             the snapshot directory"
    )]
    NoSnapshot {
        /// The first entry of the log.
        first: u64,
    },
    /// The disk failed.
    #[error("the data directory can't be used")]
    Disk(#[from] DiskError),
    /// What a broken-off restore has left can't be cleared away.
    #[error("could not remove the files of an interrupted restore from the data directory")]
    Restore(#[from] RestoreError),
    /// Something kept by consensus can't be read.
    #[error("could not read the saved consensus state")]
    Kept(#[source] io::Error),
    /// The consensus core refuses to start.
    #[error("consensus can't start: {reason}")]
    Core {
        /// What it said.
        reason: String,
    },
}

impl StartError {
    /// A failed read of the log, which Raft's interface wraps in an I/O error.
    pub(crate) fn of_log_read(error: io::Error) -> Self {
        error.downcast().map_or_else(Self::Kept, Self::Wal)
    }

    /// Whether the disk has lost or changed what was written: what members can heal.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            StartError::Wal(error) => matches!(error, WalError::Damaged(_)) && !error.is_of_newer_version(),
            StartError::LogLost { .. } | StartError::NoSnapshot { .. } => true,
            _ => false,
        }
    }
}

impl From<EngineError> for StartError {
    fn from(error: EngineError) -> Self {
        Self::Store(error.into())
    }
}

/// Why the cluster could not be formed.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// It was formed before, with other members.
    #[error("the cluster is already initialized with different members or addresses")]
    OtherMembers,
    /// This node is none of the members.
    #[error("this is node {node_id}, which is not among the members")]
    NotNamed {
        /// This node.
        node_id: NodeId,
    },
    /// More members than a cluster has.
    #[error("{members} members exceed the cluster's limit of {}", limits::MEMBERS_MAX)]
    TooMany {
        /// How many.
        members: usize,
    },
    /// A member knows this node by another disk.
    #[error("this node is a cluster member, but its original disk is missing; run `semel cluster replace`")]
    WaitingForReplace,
    /// A named node can't be asked.
    #[error("node {node_id} can't be reached: {reason}")]
    Unreachable {
        /// The node.
        node_id: NodeId,
        /// Why.
        reason: String,
    },
    /// A named node is in a cluster, or promised to one.
    #[error("node {node_id} belongs to another cluster or is joining one")]
    Elsewhere {
        /// The node.
        node_id: NodeId,
    },
    /// A named node does not promise itself.
    #[error("{reason}")]
    Unwilling {
        /// What it said.
        reason: String,
    },
    /// The node could not be started in it.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Its first command was refused.
    #[error("the cluster's first command was refused")]
    Refused(#[source] Refusal),
    /// The backup can't be restored here.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The membership could not be logged.
    #[error("the first membership could not be logged: {reason}")]
    Membership {
        /// What the core said.
        reason: String,
    },
}

/// Why a backup can't become a node's state.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory is a node's already.
    #[error("the data directory is already in use; restore into an empty one")]
    Occupied,
    /// The state was never formed.
    #[error("the backup does not contain an initialized cluster")]
    Unformed,
    /// The clock is behind.
    #[error(
        "the restoring machine's clock is behind: it shows {}, but the old cluster had reached {}; correct the clock. If it \
         is right and the old cluster's time ran ahead, pass --gap-end with a time by which that cluster had stopped, \
         by its own clock",
        at.text(),
        Time(least.0.div_ceil(1 << POSITION_BITS)).text()
    )]
    ClockBehind {
        /// The time it shows.
        at: Time,
        /// The position that it makes.
        first_position: Position,
        /// The lowest position there may be.
        least: Position,
    },
    /// The backup is old, or the clock is ahead.
    #[error("{0}. If they are right, restore with --confirm-time {time}", time = .0.time_text())]
    TimeUnconfirmed(Unconfirmed),
    /// Nothing is missing only where nothing could be written any more.
    #[error("the backup was not made with --final, so it may be missing operations and a gap cannot be ruled out")]
    NotFinal,
    /// The gap ends before the backup.
    #[error("the gap ends before the backup was made, at {}", cluster_time.text())]
    GapEndsEarly {
        /// The backup's cluster time.
        cluster_time: Time,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The log can't be made.
    #[error("could not create the log")]
    Wal(#[from] WalError),
    /// The snapshot can't be made.
    #[error("could not create the snapshot")]
    Snapshot(#[from] SnapshotError),
}

impl From<RestoreError> for Refusal {
    fn from(error: RestoreError) -> Self {
        match &error {
            RestoreError::Occupied
            | RestoreError::ClockBehind { .. }
            | RestoreError::TimeUnconfirmed(_)
            | RestoreError::NotFinal => Refusal::new(Code::WrongState, error.to_string()),
            RestoreError::GapEndsEarly { .. } | RestoreError::Unformed => Refusal::invalid(error.to_string()),
            _ => failed(&error),
        }
    }
}

/// Logs why a restore failed, and returns the error for its caller.
pub fn failed(error: &dyn std::error::Error) -> Refusal {
    tracing::error!(error = %ErrorChain(error), "a backup could not be restored");
    Refusal::new(Code::Internal, "the backup could not be restored; the node's log says why")
}
