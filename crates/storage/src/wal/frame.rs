//! Encoding and decoding of frames, the log's checksummed records. No I/O. FORMAT.md has the layout.

use bytes::Bytes;
use semel_core::{
    id::{DiskId, NodeId},
    limits::WAL_PAYLOAD_BYTES_MAX,
    planted,
};

/// The size of a frame's header.
pub(super) const HEAD_BYTES: usize = 40;
/// Frames start at multiples of this offset.
pub(super) const ALIGN: u64 = 8;
/// The offset of the salt in a frame. Recovery searches for the salt to find frames after an invalid one.
pub(super) const SALT_AT: usize = 36;
/// Bytes of a peer mark's payload before its vote.
const MARK_HEAD_BYTES: usize = 32;
const MARK_HAS_LOG: u8 = 1;
const MARK_FORGOTTEN: u8 = 2;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// One log entry: index, term, payload.
    Entry = 1,
    /// The newest vote: payload.
    Vote = 2,
    /// Entries up to `index` are no longer needed: index, term, payload.
    Purge = 3,
    /// Entries from `index` on are discarded.
    Truncate = 4,
    /// Carries only `durable_upto`, to prove that the previous batch was synced.
    Seal = 5,
    /// A [`PeerMark`]: the index and term of the peer's log, with the other fields in the payload.
    PeerMark = 6,
}

impl Kind {
    fn of(tag: u8) -> Option<Self> {
        [Self::Entry, Self::Vote, Self::Purge, Self::Truncate, Self::Seal, Self::PeerMark]
            .into_iter()
            .find(|kind| *kind as u8 == tag)
    }
}

/// One frame. The payload is borrowed: encoding copies it once, decoding not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) kind: Kind,
    pub(super) index: u64,
    pub(super) term: u64,
    /// Every byte of the segment before this offset was synced before this frame was written.
    pub(super) durable_upto: u64,
    pub(super) payload: &'a [u8],
}

/// Why some bytes are not a valid frame of this segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoFrame {
    /// Fewer bytes than a frame needs.
    Short,
    /// The salt differs: the frame is left over from before recycling, or nothing was written here.
    Salt,
    /// The length exceeds the largest possible payload.
    Length,
    /// The checksum differs.
    Crc,
    /// A valid frame of an unknown kind. A newer version wrote it, so it must never be skipped.
    Kind(u8),
}

/// The encoded size of a frame with a payload of this length, including padding.
pub(super) fn frame_bytes(payload: usize) -> u64 {
    ((HEAD_BYTES + payload) as u64).next_multiple_of(ALIGN)
}

impl Frame<'_> {
    /// Appends the frame's bytes.
    pub(super) fn encode(&self, salt: u32, out: &mut Vec<u8>) {
        debug_assert!(self.payload.len() <= WAL_PAYLOAD_BYTES_MAX);
        let start = out.len();
        let mut head = [0_u8; HEAD_BYTES];
        head[4..8].copy_from_slice(&(self.payload.len() as u32).to_le_bytes());
        head[8..16].copy_from_slice(&self.index.to_le_bytes());
        head[16..24].copy_from_slice(&self.term.to_le_bytes());
        head[24..32].copy_from_slice(&self.durable_upto.to_le_bytes());
        head[32] = self.kind as u8;
        head[SALT_AT..40].copy_from_slice(&salt.to_le_bytes());
        out.extend_from_slice(&head);
        out.extend_from_slice(self.payload);
        out.resize(start + frame_bytes(self.payload.len()) as usize, 0);
        let crc = crc32fast::hash(&out[start + 4..]);
        out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The total size of a frame according to its header. An impossible length is rejected here, so that a corrupt header
/// can't cause a huge read or allocation.
pub(super) fn announced_bytes(head: &[u8], salt: u32) -> Result<u64, NoFrame> {
    if head.len() < HEAD_BYTES {
        return Err(NoFrame::Short);
    }
    if u32_at(head, SALT_AT) != salt {
        return Err(NoFrame::Salt);
    }
    let payload = u32_at(head, 4) as usize;
    if payload > WAL_PAYLOAD_BYTES_MAX {
        return Err(NoFrame::Length);
    }
    Ok(frame_bytes(payload))
}

/// Decodes the frame at the start of `bytes`, and ignores any bytes after it.
pub(super) fn decode(bytes: &[u8], salt: u32) -> Result<Frame<'_>, NoFrame> {
    let whole = announced_bytes(bytes, salt)?;
    let bytes = bytes.get(..whole as usize).ok_or(NoFrame::Short)?;
    if crc32fast::hash(&bytes[4..]) != u32_at(bytes, 0) && !planted!(TornTailAccepted) {
        return Err(NoFrame::Crc);
    }
    Ok(Frame {
        kind: Kind::of(bytes[32]).ok_or(NoFrame::Kind(bytes[32]))?,
        index: u64_at(bytes, 8),
        term: u64_at(bytes, 16),
        durable_upto: u64_at(bytes, 24),
        payload: &bytes[HEAD_BYTES..HEAD_BYTES + u32_at(bytes, 4) as usize],
    })
}

/// The highest vote and log position that a peer is known to have acknowledged. If the peer restarts from an older
/// disk, these marks tell it what it has forgotten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerMark {
    /// The peer.
    pub node_id: NodeId,
    /// The id of the peer's disk when it acknowledged them.
    pub disk_id: DiskId,
    /// The vote, opaque.
    pub vote: Bytes,
    /// The index and term of the last entry that it acknowledged, if any.
    pub log: Option<(u64, u64)>,
}

impl PeerMark {
    /// The payload of the mark's frame. With `forgotten`, the frame deletes the peer's mark.
    pub(super) fn payload(&self, forgotten: bool) -> Vec<u8> {
        let mut out = Vec::with_capacity(MARK_HEAD_BYTES + self.vote.len());
        out.extend_from_slice(&self.node_id.to_le_bytes());
        out.extend_from_slice(&self.disk_id.0);
        let has_log = if self.log.is_some() { MARK_HAS_LOG } else { 0 };
        out.extend_from_slice(&[has_log | if forgotten { MARK_FORGOTTEN } else { 0 }, 0, 0, 0, 0, 0, 0, 0]);
        out.extend_from_slice(&self.vote);
        out
    }

    /// Index and term as the frame carries them.
    pub(super) fn position(&self) -> (u64, u64) {
        self.log.unwrap_or_default()
    }

    /// Decodes a mark and its `forgotten` flag. Returns `None` if the payload is too short or has unknown flags.
    pub(super) fn read(frame: &Frame<'_>) -> Option<(Self, bool)> {
        let (head, vote) = frame.payload.split_at_checked(MARK_HEAD_BYTES)?;
        let flags = head[24];
        if flags & !(MARK_HAS_LOG | MARK_FORGOTTEN) != 0 {
            return None;
        }
        let mark = Self {
            node_id: u64_at(head, 0),
            disk_id: DiskId(head[8..24].try_into().expect("sixteen bytes")),
            vote: Bytes::copy_from_slice(vote),
            log: (flags & MARK_HAS_LOG != 0).then_some((frame.index, frame.term)),
        };
        Some((mark, flags & MARK_FORGOTTEN != 0))
    }
}
