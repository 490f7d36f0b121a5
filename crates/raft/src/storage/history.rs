//! Commit history: a summary of the committed log, which members compare to detect a rolled-back disk.
//!
//! In Raft, all committed entries belong to one log: each index has one entry, and terms never decrease along it. Two
//! commit points that break this prove that a quorum forgot something. Uncommitted entries are never recorded, so
//! crashes, partitions and truncation can't cause a false alarm, and losing a point can at worst hide a rollback.
//!
//! Logs can only fork where a leader begins, so the history keeps the first entries and the last entry of each leader. It
//! outlives the log's compaction. A rolled-back node can win the same term twice; the digests tell those logs apart.

mod file;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use file::HistoryFile;
use parking_lot::Mutex;
use semel_core::id::{DiskId, NodeId, Position};
use semel_storage::disk::Disk;

use crate::base::{
    codec::message::{COMMIT_POINTS_MAX, CommitPoint, Endpoint, Hello},
    types::LogId,
};

/// How many of each leader's first entries are kept. The first is blank, and the second may hold only a time.
const FIRST_ENTRIES: usize = 4;
/// Entries before this index are written by `init` or a restore, not by an elected leader.
pub(crate) const FIRST_INDEX: u64 = 3;

/// This node's commit history, and the last one that each member reported.
#[derive(Default)]
pub(crate) struct History {
    state: Mutex<State>,
    /// Whether any member has diverged. Every command reads this.
    any_diverged: AtomicBool,
}

#[derive(Default)]
struct State {
    /// By ascending index. The last is the newest commit.
    points: Vec<CommitPoint>,
    position_bound: Position,
    file: Option<Arc<HistoryFile>>,
    peers: BTreeMap<NodeId, Peer>,
}

struct Peer {
    disk_id: DiskId,
    points: Vec<CommitPoint>,
    position_bound: Position,
    has_diverged: bool,
}

/// Whether no log can hold both `points` and `point`.
fn contradicts(points: &[CommitPoint], point: &CommitPoint) -> bool {
    let (before, after) = points.split_at(points.partition_point(|own| own.id.index < point.id.index));
    let differs =
        |own: &CommitPoint| own.id != point.id || (own.digest != point.digest && own.digest != 0 && point.digest != 0);
    before.last().is_some_and(|own| own.id.leader_id > point.id.leader_id)
        || after.first().is_some_and(|own| {
            if own.id.index == point.id.index { differs(own) } else { own.id.leader_id < point.id.leader_id }
        })
}

/// The highest index up to which two histories are known to describe the same log.
fn last_shared_index(ours: &[CommitPoint], theirs: &[CommitPoint]) -> Option<u64> {
    let of_leader = |own: &[CommitPoint]| {
        let last = own.last()?.id;
        let other: Vec<_> = theirs.iter().filter(|point| point.id.leader_id == last.leader_id).collect();
        // Only digests show that this is not a term that was won twice.
        let is_same = other.iter().any(|point| point.digest != 0 && own.contains(point))
            && !other.iter().any(|point| contradicts(own, point));
        is_same.then_some(last.index.min(other.last()?.id.index))
    };
    ours.chunk_by(|a, b| a.id.leader_id == b.id.leader_id).filter_map(of_leader).max()
}

impl State {
    /// How many of the last points are from the leader of `id`.
    fn points_of_leader(&self, id: LogId) -> usize {
        self.points.iter().rev().take_while(|point| point.id.leader_id == id.leader_id).count()
    }
}

impl History {
    /// Loads the history of this disk. Without a usable file, it is kept in memory only.
    pub(crate) fn open(&self, disk: &dyn Disk, dir: &Path, disk_id: DiskId) {
        self.close();
        match HistoryFile::open(disk, dir, disk_id) {
            Ok((file, points)) => *self.state.lock() = State { points, file: Some(Arc::new(file)), ..State::default() },
            Err(error) => tracing::warn!(%error, "could not open the commit history; a disk rollback may go unnoticed"),
        }
    }

    /// Forgets everything, because the log was moved aside.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        *state = State::default();
        self.publish(&state);
    }

    /// Starts again with an empty history, on disk too.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        state.points.clear();
        state.file.iter().for_each(|file| file.clear());
    }

    /// Makes the history durable. Blocks on the disk.
    pub(crate) fn sync(&self) {
        let file = self.state.lock().file.clone();
        file.iter().for_each(|file| file.sync());
    }

    /// The newest entry known to be committed.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.state.lock().points.last().map(|point| point.id)
    }

    /// Whether the first entries of the leader of `id` are recorded, so that only its last one is of interest.
    pub(crate) fn knows_leader(&self, id: LogId) -> bool {
        self.state.lock().points_of_leader(id) >= FIRST_ENTRIES
    }

    /// Records a commit. On return it survives a crash of the process; it survives a power loss after [`Self::sync`].
    pub(crate) fn record(&self, point: CommitPoint) {
        let mut state = self.state.lock();
        if point.id.index < state.points.last().map_or(FIRST_INDEX, |last| last.id.index + 1) {
            return;
        }
        let replaces_last = state.points_of_leader(point.id) > FIRST_ENTRIES;
        if replaces_last {
            state.points.pop();
        } else if state.points.len() == COMMIT_POINTS_MAX {
            state.points.remove(0);
        }
        state.points.push(point);
        for peer in state.peers.values_mut() {
            peer.has_diverged |= contradicts(&peer.points, &point);
        }
        self.publish(&state);
        let file = state.file.clone();
        drop(state);
        file.iter().for_each(|file| file.write(&point, replaces_last));
    }

    /// Sets the highest position that the log held at start-up, applied or not.
    pub(crate) fn set_position_bound(&self, position: Position) {
        self.state.lock().position_bound = position;
    }

    /// Adds this node's history to its status message.
    pub(crate) fn report(&self, hello: &mut Hello) {
        let state = self.state.lock();
        hello.history.clone_from(&state.points);
        hello.position_bound = state.position_bound.max(hello.position);
    }

    /// Notes a member's history, and returns whether it contradicts this node's.
    pub(crate) fn compare(&self, member: Endpoint, hello: &Hello) -> bool {
        let mut state = self.state.lock();
        let has_diverged = hello.history.iter().any(|point| contradicts(&state.points, point));
        let (points, position_bound) = (hello.history.clone(), hello.position_bound);
        state.peers.insert(member.node_id, Peer { disk_id: member.disk_id, points, position_bound, has_diverged });
        self.publish(&state);
        has_diverged
    }

    /// Forgets the disks that are no longer members.
    pub(crate) fn retain(&self, is_member: impl Fn(Endpoint) -> bool) {
        let mut state = self.state.lock();
        state.peers.retain(|&node_id, peer| is_member(Endpoint { node_id, disk_id: peer.disk_id }));
        self.publish(&state);
    }

    fn publish(&self, state: &State) {
        self.any_diverged.store(state.peers.values().any(|peer| peer.has_diverged), Ordering::Release);
    }

    /// The members whose history contradicts this node's, each with an upper bound on its positions.
    pub(crate) fn diverged(&self) -> Vec<(Endpoint, Position)> {
        if !self.any_diverged.load(Ordering::Acquire) {
            return Vec::new();
        }
        let state = self.state.lock();
        let diverged = state.peers.iter().filter(|(_, peer)| peer.has_diverged);
        diverged.map(|(&node_id, peer)| (Endpoint { node_id, disk_id: peer.disk_id }, peer.position_bound)).collect()
    }

    /// The highest index that every diverged member is known to share with this node.
    pub(crate) fn last_shared_index(&self) -> Option<u64> {
        let state = self.state.lock();
        let diverged = state.peers.values().filter(|peer| peer.has_diverged);
        diverged.map(|peer| last_shared_index(&state.points, &peer.points)).min()?
    }

    pub(crate) fn has_diverged(&self, member: Endpoint) -> bool {
        self.diverged().iter().any(|(diverged, _)| *diverged == member)
    }

    /// Whether a log with these entries lacks something that was committed here.
    pub(crate) fn contradicts(&self, ids: impl IntoIterator<Item = LogId>) -> bool {
        let state = self.state.lock();
        ids.into_iter().any(|id| id.index >= FIRST_INDEX && contradicts(&state.points, &id.into()))
    }

    /// The newest commit that this node or a member on the same log knows of.
    pub(crate) fn newest_known(&self) -> Option<LogId> {
        let state = self.state.lock();
        let peers = state.peers.values().filter(|peer| !peer.has_diverged).map(|peer| &peer.points);
        peers.chain([&state.points]).filter_map(|points| points.last()).map(|point| point.id).max()
    }
}
