//! Disks that lose or change what was durable. The model has a minority of such nodes: here one at a time, until it is
//! healed.

use std::{path::PathBuf, rc::Rc};

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use semel_raft::{MembershipState, NodeRole, Status};
use semel_storage::{disk::fault::FaultDisk, wal::inspect};

use super::{
    faults::Asked,
    host::{Slot, name},
    members,
};
use crate::{fault::FaultKind, options::Options};

/// How many bytes are looked at to find one that was written.
const LOOKS: usize = 200;
/// Bytes of a log frame before its payload.
const FRAME_HEAD_BYTES: usize = 40;
/// How long an operator waits before asking again, ms.
const AGAIN_MS: u64 = 2_000;
/// How old a disk's copy is at least, ms.
const OLD_MS: u64 = 2_000;
/// For how long a node must be well until a call that was to fail is known to have left no damage, ms.
const WELL_MS: u64 = 5_000;

/// What is wrong with one node.
#[derive(Clone, Debug)]
enum Wound {
    /// It has another disk than its cluster knows.
    Disk { node: u64, is_lost: bool },
    /// A byte of this file is another one.
    Byte { node: u64, path: PathBuf, offset: usize, is: u8 },
    /// One of its next calls fails, perhaps a read: what can't be read is damage.
    Call { node: u64, well_since: u64 },
}

/// The wound that there is, if any, and copies of disks as they were.
pub struct Wounds {
    wound: Option<Wound>,
    /// Whether an old disk may come back in this run.
    keeps_copies: bool,
    old: Option<(u64, u64, FaultDisk)>,
}

impl Wounds {
    /// None yet.
    pub fn new(options: &Options) -> Self {
        Self { wound: None, keeps_copies: options.has(FaultKind::OldDisk), old: None }
    }

    /// Whether a node can be wounded: none is.
    pub fn is_open(&self) -> bool {
        self.wound.is_none()
    }

    /// No disk is left of which there was a copy.
    pub fn forget(&mut self) {
        (self.wound, self.old) = (None, None);
    }

    /// The node of whose disk there is a copy that is old enough.
    pub fn old_of(&self, now: u64) -> Option<u64> {
        self.old.as_ref().filter(|(_, at, _)| now > at + OLD_MS).map(|(node, ..)| *node)
    }

    /// What takes the place of this node's disk: an empty one, or one as it was a while ago.
    pub fn other_disk(&mut self, slot: &Slot, kind: FaultKind) -> Option<FaultDisk> {
        let disk = match kind {
            FaultKind::LostDisk => FaultDisk::new(),
            _ => self.old.take_if(|(node, ..)| *node == slot.id)?.2,
        };
        slot.is_wounded.set(true);
        slot.is_old.set(kind == FaultKind::OldDisk);
        self.wound = Some(Wound::Disk { node: slot.id, is_lost: kind == FaultKind::LostDisk });
        Some(disk)
    }

    /// One of the next calls to this node's disk fails, whichever it is.
    pub fn any_call(&mut self, node: u64, now: u64) {
        self.wound = Some(Wound::Call { node, well_since: now });
    }

    /// Turns over a bit of a file of this kind; false where there is none.
    pub fn flip(&mut self, slot: &Slot, kind: FaultKind, rng: &mut SmallRng) -> bool {
        let disk = slot.disk.borrow();
        let is_wanted = |path: &PathBuf| {
            let dir = path.iter().nth(2).and_then(|part| part.to_str()).unwrap_or_default();
            match kind {
                FaultKind::BitFlipLog => dir == "wal",
                FaultKind::BitFlipSnapshot => dir == "snapshots",
                // A node refuses to start until an operator has moved a damaged one away.
                _ if dir == "seal.json" => false,
                _ => dir != "wal" && dir != "snapshots" && dir != "lock" && !dir.starts_with("quarantine"),
            }
        };
        let paths: Vec<PathBuf> = disk.inner().paths().into_iter().filter(is_wanted).collect();
        let Some(path) = paths.choose(rng).cloned() else { return false };
        let Some(bytes) = disk.inner().contents(&path).filter(|bytes| !bytes.is_empty()) else { return false };
        // What was never written is read by nobody.
        let written = (0..LOOKS).map(|_| rng.random_range(0..bytes.len())).find(|at| bytes[*at] != 0);
        let Some(offset) = written else { return false };
        self.turn(slot, path, offset, bytes[offset], rng);
        true
    }

    /// Flips a bit in a frame of the segment that a dead node wrote last, often in the last frame. False if there is none.
    pub fn rot(&mut self, slot: &Slot, rng: &mut SmallRng) -> bool {
        let disk = slot.disk.borrow().inner().clone();
        let Some((path, frames, _)) = last_frames(&disk, slot) else {
            return false;
        };
        let frame = if rng.random_ratio(1, 3) { frames.last() } else { frames.choose(rng) };
        let Some(offset) = frame.map(|at| at + rng.random_range(0..FRAME_HEAD_BYTES)) else { return false };
        let Some(was) = disk.contents(&path).and_then(|bytes| bytes.get(offset).copied()) else { return false };
        self.turn(slot, path, offset, was, rng);
        true
    }

    fn turn(&mut self, slot: &Slot, path: PathBuf, offset: usize, was: u8, rng: &mut SmallRng) {
        let bit = rng.random_range(0..8);
        let disk = slot.disk.borrow();
        let last = last_frames(&disk.inner().copy(), slot);
        slot.has_damaged_tail.set(last.is_some_and(|(segment, _, proven)| segment == path && offset >= proven));
        disk.inner().flip_bit(&path, offset as u64, bit);
        disk.will_fail();
        slot.is_wounded.set(true);
        self.wound = Some(Wound::Byte { node: slot.id, path, offset, is: was ^ 1 << bit });
    }

    /// Looks whether the wounded node is healed, and says what an operator should do for it. Keeps a copy of a disk now and
    /// then.
    pub fn look(&mut self, slots: &[Rc<Slot>], now: u64) -> Option<Asked> {
        if self.keeps_copies
            && self.old.as_ref().is_none_or(|(_, at, _)| now > at + 5 * OLD_MS)
            && let Some(slot) = slots.get((now / 500) as usize % slots.len())
            && slot.status().is_some_and(|status| votes(status.role))
        {
            self.old = Some((slot.id, now, slot.disk.borrow().inner().copy()));
        }
        let wound = self.wound.clone()?;
        match wound {
            Wound::Disk { node, is_lost } => {
                if is_healed(slots, node) {
                    self.wound = None;
                    slot(slots, node).is_old.set(false);
                    return None;
                }
                // One with an old disk heals by itself, unless the cluster has replaced that very disk since.
                let waits = slot(slots, node).status().is_some_and(|status| match is_lost {
                    true => !votes(status.role),
                    false => status.role == NodeRole::WaitingForReplace,
                });
                let other = slots.iter().find(|slot| slot.id != node && slot.node.borrow().is_some())?;
                (waits && now.is_multiple_of(AGAIN_MS)).then(|| {
                    let at = slot(slots, node);
                    let body = format!(
                        "{{\"id\":{node},\"node\":{{\"id\":{node},\"peer\":\"{}\",\"client\":\"{}\"}}}}",
                        at.peer_address(),
                        at.client_address()
                    );
                    Asked::of(other.id, "POST /v1/admin/replace", body)
                })
            }
            Wound::Call { node, well_since } => {
                let well_since = if is_healed(slots, node) { well_since } else { now };
                self.wound = (now < well_since + WELL_MS).then_some(Wound::Call { node, well_since });
                None
            }
            Wound::Byte { node, path, offset, is } => {
                let contents = slot(slots, node).disk.borrow().inner().contents(&path);
                let is_there = contents.is_some_and(|bytes| bytes.get(offset) == Some(&is));
                if !is_there && !slot(slots, node).remembers_cut() && is_healed(slots, node) {
                    self.wound = None;
                    slot(slots, node).has_damaged_tail.set(false);
                }
                None
            }
        }
    }
}

/// Appends the remains of a frame to a stopped node's log.
pub fn tear(disk: &FaultDisk, slot: &Slot) {
    let (path, frames, _) = last_frames(disk, slot).expect("a member has a log");
    let (bytes, at) = (disk.contents(&path).expect("it was just read"), frames[frames.len() - 1]);
    let mut head = bytes[at..at + FRAME_HEAD_BYTES].to_vec();
    let payload = u32::from_le_bytes(head[4..8].try_into().expect("four bytes")) as usize;
    head[0] ^= 0xff;
    disk.overwrite(&path, (at + FRAME_HEAD_BYTES + payload).next_multiple_of(8) as u64, &head);
}

/// The segment that was written last, the offsets of its frames, and up to where later frames prove that it was synced.
fn last_frames(disk: &FaultDisk, slot: &Slot) -> Option<(PathBuf, Vec<usize>, usize)> {
    // Of each segment its frames, and up to where they were synced. One that was made ready and not begun has none.
    let mut segments: Vec<(PathBuf, Vec<usize>, usize)> = Vec::new();
    let looked = inspect(disk, format!("/{}/wal", name(slot.id)).as_ref(), &|_, _| String::new(), &mut |line| {
        if let Some(name) = line.strip_prefix("segment ").and_then(|rest| rest.split(':').next()) {
            segments.push((name.into(), Vec::new(), 0));
        }
        let at: Option<usize> = line.split_whitespace().next().and_then(|word| word.parse().ok());
        let synced: Option<usize> =
            line.split("durable up to ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
        if let (Some(at), Some(synced), Some((_, frames, proven))) = (at, synced, segments.last_mut()) {
            frames.push(at);
            *proven = synced.max(*proven);
        }
    });
    let (path, frames, proven) = segments.into_iter().rfind(|(_, frames, _)| !frames.is_empty())?;
    looked.ok().map(|()| (path, frames, proven))
}

fn slot(slots: &[Rc<Slot>], node: u64) -> &Slot {
    slots.iter().find(|slot| slot.id == node).unwrap_or_else(|| panic!("{} is a node", name(node)))
}

fn votes(role: NodeRole) -> bool {
    matches!(role, NodeRole::Leader | NodeRole::Follower | NodeRole::Candidate)
}

/// Whether its cluster knows this node by the disk it has, as a voter, and it has caught up.
fn is_healed(slots: &[Rc<Slot>], node: u64) -> bool {
    let Some(own) = slot(slots, node).status() else { return false };
    let Some(leader) = members::leader(slots) else { return false };
    // What only one has logged may yet be undone.
    let knows = |status: &Status| {
        status.members.iter().any(|member| {
            let is_it = member.node_id == node && Some(member.member.disk_id) == own.disk_id;
            is_it && member.standing == MembershipState::Voter
        })
    };
    let know = slots.iter().filter_map(|slot| slot.status()).filter(knows).count();
    know > leader.members.len() / 2
        && votes(own.role)
        && own.applied.is_some()
        && own.applied >= leader.applied.map(|at| at.saturating_sub(5))
}
