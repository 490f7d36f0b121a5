//! Encoding and decoding of a segment's header and footer. FORMAT.md has the layout.

use std::sync::Arc;

use semel_core::id::{ClusterId, DiskId, LineageId, NodeId};

use super::frame::{u32_at, u64_at};
use crate::disk::File;

/// The size of the header. The first frame follows it.
pub(super) const HEADER_BYTES: usize = 4096;
const HEADER_MAGIC: [u8; 8] = *b"SEMELWAL";
const VERSION: u32 = 1;
const HEADER_CRC_AT: usize = HEADER_BYTES - 4;

const FOOTER_MAGIC: [u8; 8] = *b"SEMELEND";
/// Bytes of a footer before its lists.
const FOOTER_HEAD_BYTES: usize = 64;
/// The last bytes of the file: length, salt, magic, crc.
pub(super) const FOOTER_TAIL_BYTES: usize = 16;
const FOOTER_TAIL_MAGIC: [u8; 4] = *b"DONE";
const PAIR_BYTES: usize = 16;

/// The owner of a log. Every segment's header has it, and a log with another identity is never opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// Generated when the cluster is first created, and preserved by restores.
    pub lineage_id: LineageId,
    /// The cluster. A restore gives it a new id.
    pub cluster_id: ClusterId,
    /// The node.
    pub node_id: NodeId,
    /// The node's data directory.
    pub disk_id: DiskId,
}

impl Identity {
    /// The salt of a segment. It changes with each reuse of a file, so a stale frame is never taken for a current one.
    /// It also depends on the disk id, so that a client can't craft a payload that looks like a valid frame.
    pub(super) fn salt(&self, sequence: u64) -> u32 {
        crc32fast::hash(&self.disk_id.0).wrapping_add(sequence as u32)
    }
}

/// The first 4 KiB of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) identity: Identity,
    pub(super) sequence: u64,
    /// The index of the log's next entry when the segment was started.
    pub(super) first_index: u64,
    /// The term of the entry before that, or 0 if there was none.
    pub(super) previous_term: u64,
    pub(super) salt: u32,
    /// The file's sequence number before it was recycled, or 0 if it was zero-filled.
    pub(super) recycled_from: u64,
    /// The file's length, to detect truncation.
    pub(super) bytes: u64,
}

/// The result of decoding a file's first 4 KiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderRead {
    Sound(Header),
    /// All zeros: never written.
    Blank,
    /// A valid header with an unknown format version.
    Version(u32),
    Damaged,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0_u8; HEADER_BYTES];
        out[0..8].copy_from_slice(&HEADER_MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        out[16..32].copy_from_slice(&self.identity.lineage_id.0);
        out[32..48].copy_from_slice(&self.identity.cluster_id.0);
        out[48..56].copy_from_slice(&self.identity.node_id.to_le_bytes());
        out[56..72].copy_from_slice(&self.identity.disk_id.0);
        out[72..80].copy_from_slice(&self.sequence.to_le_bytes());
        out[80..88].copy_from_slice(&self.first_index.to_le_bytes());
        out[88..96].copy_from_slice(&self.previous_term.to_le_bytes());
        out[96..100].copy_from_slice(&self.salt.to_le_bytes());
        out[104..112].copy_from_slice(&self.recycled_from.to_le_bytes());
        out[112..120].copy_from_slice(&self.bytes.to_le_bytes());
        let crc = crc32fast::hash(&out[..HEADER_CRC_AT]);
        out[HEADER_CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub(super) fn read(bytes: &[u8; HEADER_BYTES]) -> HeaderRead {
        if bytes.iter().all(|byte| *byte == 0) {
            return HeaderRead::Blank;
        }
        if bytes[0..8] != HEADER_MAGIC || crc32fast::hash(&bytes[..HEADER_CRC_AT]) != u32_at(bytes, HEADER_CRC_AT) {
            return HeaderRead::Damaged;
        }
        if u32_at(bytes, 8) != VERSION {
            return HeaderRead::Version(u32_at(bytes, 8));
        }
        let id = |at: usize| -> [u8; 16] { bytes[at..at + 16].try_into().expect("sixteen bytes") };
        HeaderRead::Sound(Self {
            identity: Identity {
                lineage_id: LineageId(id(16)),
                cluster_id: ClusterId(id(32)),
                node_id: u64_at(bytes, 48),
                disk_id: DiskId(id(56)),
            },
            sequence: u64_at(bytes, 72),
            first_index: u64_at(bytes, 80),
            previous_term: u64_at(bytes, 88),
            salt: u32_at(bytes, 96),
            recycled_from: u64_at(bytes, 104),
            bytes: u64_at(bytes, 112),
        })
    }
}

/// An entry of the sparse index: the offset of the entry `index`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) index: u64,
    pub(super) offset: u64,
}

/// The last bytes of a sealed segment. It holds the segment's index, so that recovery need not read the frames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) sequence: u64,
    pub(super) salt: u32,
    /// The lowest index that this segment appended or truncated. Entries from there on in earlier segments are
    /// obsolete.
    pub(super) first: u64,
    /// One above the last entry when the segment was sealed.
    pub(super) next: u64,
    /// The term of the log's last entry, which may be in an earlier segment; 0 if there is none.
    pub(super) last_term: u64,
    /// Offset where the frames end.
    pub(super) end: u64,
    /// First index and term of each run of entries of one term.
    pub(super) terms: Vec<(u64, u64)>,
    pub(super) points: Vec<Point>,
}

/// The size of a footer with these numbers of terms and points.
pub(super) fn footer_bytes(terms: usize, points: usize) -> u64 {
    (FOOTER_HEAD_BYTES + (terms + points) * PAIR_BYTES + FOOTER_TAIL_BYTES) as u64
}

impl Footer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(footer_bytes(self.terms.len(), self.points.len()) as usize);
        out.extend_from_slice(&FOOTER_MAGIC);
        for word in [self.sequence, self.first, self.next, self.last_term, self.end] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&(self.terms.len() as u64).to_le_bytes());
        out.extend_from_slice(&(self.points.len() as u64).to_le_bytes());
        let points = self.points.iter().map(|point| (point.index, point.offset));
        for (index, other) in self.terms.iter().copied().chain(points) {
            out.extend_from_slice(&index.to_le_bytes());
            out.extend_from_slice(&other.to_le_bytes());
        }
        let bytes = (out.len() + FOOTER_TAIL_BYTES) as u32;
        out.extend_from_slice(&bytes.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&FOOTER_TAIL_MAGIC);
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// The footer's size according to the file's last bytes, or `None` if they aren't the end of a footer with this
    /// salt.
    pub(super) fn announced_bytes(tail: &[u8], salt: u32, file_bytes: u64) -> Option<u64> {
        let bytes = u64::from(u32_at(tail, 0));
        let fits = bytes >= footer_bytes(0, 0) && bytes + HEADER_BYTES as u64 <= file_bytes;
        (fits && u32_at(tail, 4) == salt && tail[8..12] == FOOTER_TAIL_MAGIC).then_some(bytes)
    }

    /// Reads a whole footer.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let crc_at = bytes.len().checked_sub(4)?;
        if bytes.len() < FOOTER_HEAD_BYTES + FOOTER_TAIL_BYTES
            || bytes[0..8] != FOOTER_MAGIC
            || crc32fast::hash(&bytes[..crc_at]) != u32_at(bytes, crc_at)
        {
            return None;
        }
        let (terms, points) = (u64_at(bytes, 48) as usize, u64_at(bytes, 56) as usize);
        let pairs = &bytes[FOOTER_HEAD_BYTES..bytes.len() - FOOTER_TAIL_BYTES];
        if terms.checked_add(points)?.checked_mul(PAIR_BYTES)? != pairs.len() {
            return None;
        }
        let mut pairs = pairs.as_chunks::<PAIR_BYTES>().0.iter().map(|pair| (u64_at(pair, 0), u64_at(pair, 8)));
        Some(Self {
            sequence: u64_at(bytes, 8),
            salt: u32_at(bytes, bytes.len() - 12),
            first: u64_at(bytes, 16),
            next: u64_at(bytes, 24),
            last_term: u64_at(bytes, 32),
            end: u64_at(bytes, 40),
            terms: pairs.by_ref().take(terms).collect(),
            points: pairs.map(|(index, offset)| Point { index, offset }).collect(),
        })
    }
}

/// An open segment. Readers and the writer share the handle.
pub(super) struct Segment {
    pub(super) file: Arc<dyn File>,
    pub(super) header: Header,
}

impl Segment {
    /// The file's length, which includes the space for the footer.
    pub(super) fn bytes(&self) -> u64 {
        self.header.bytes
    }
}

/// The file name for a sequence number. Names sort in the order of the numbers.
pub(super) fn file_name(sequence: u64) -> String {
    format!("{sequence:020}.wal")
}

/// The sequence number in a file name, or `None` if it isn't a segment's name.
pub(super) fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit())).then(|| digits.parse().ok())?
}
