//! Errors from starting a node, bootstrapping a cluster and restoring a backup.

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

/// Why a node can't start.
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
        /// The node that owns the directory.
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
    /// The store has applied entries that are missing from the log.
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
    /// The leftovers of an interrupted restore can't be removed.
    #[error("could not remove the files of an interrupted restore from the data directory")]
    Restore(#[from] RestoreError),
    /// Stored Raft state can't be read.
    #[error("could not read the saved consensus state")]
    Kept(#[source] io::Error),
    /// openraft failed to start.
    #[error("consensus can't start: {reason}")]
    Core {
        /// openraft's error message.
        reason: String,
    },
}

impl StartError {
    /// A failed read of the log, which Raft's interface wraps in an I/O error.
    pub(crate) fn of_log_read(error: io::Error) -> Self {
        error.downcast().map_or_else(Self::Kept, Self::Wal)
    }

    /// Whether the disk has lost or corrupted data. A cluster member can recover from that by being rebuilt from the
    /// leader.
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
    /// The cluster already exists, with different members.
    #[error("the cluster is already initialized with different members or addresses")]
    OtherMembers,
    /// This node is not one of the listed members.
    #[error("this is node {node_id}, which is not among the members")]
    NotNamed {
        /// This node.
        node_id: NodeId,
    },
    /// The list exceeds the limit on members.
    #[error("{members} members exceed the cluster's limit of {}", limits::MEMBERS_MAX)]
    TooMany {
        /// The number of listed members.
        members: usize,
    },
    /// The cluster lists this node with a different disk id.
    #[error("this node is a cluster member, but its original disk is missing; run `semel cluster replace`")]
    WaitingForReplace,
    /// A listed node is unreachable.
    #[error("node {node_id} can't be reached: {reason}")]
    Unreachable {
        /// The node.
        node_id: NodeId,
        /// The cause.
        reason: String,
    },
    /// A listed node belongs to another cluster, or is reserved for one.
    #[error("node {node_id} belongs to another cluster or is joining one")]
    Elsewhere {
        /// The node.
        node_id: NodeId,
    },
    /// A listed node refused the join reservation.
    #[error("{reason}")]
    Unwilling {
        /// The node's reason.
        reason: String,
    },
    /// This node failed to start in the new cluster.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cluster's first command was refused.
    #[error("the cluster's first command was refused")]
    Refused(#[source] Refusal),
    /// The backup can't be restored here.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The membership could not be logged.
    #[error("the first membership could not be logged: {reason}")]
    Membership {
        /// openraft's error message.
        reason: String,
    },
}

/// Why a backup can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The data directory already holds a node's data.
    #[error("the data directory is already in use; restore into an empty one")]
    Occupied,
    /// The backup is of a cluster that was never initialized.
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
        /// The time that the clock shows.
        at: Time,
        /// The first position derived from that time.
        first_position: Position,
        /// The lowest first position that would be safe.
        least: Position,
    },
    /// The backup is old, or the clock is ahead.
    #[error("{0}. If they are right, restore with --confirm-time {time}", time = .0.time_text())]
    TimeUnconfirmed(Unconfirmed),
    /// The operator stated that no writes were lost, which only a final backup can guarantee.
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
    /// The log can't be created.
    #[error("could not create the log")]
    Wal(#[from] WalError),
    /// The snapshot can't be created.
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
