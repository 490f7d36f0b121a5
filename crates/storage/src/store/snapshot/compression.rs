//! Snapshot format version 2, in which the rows of each frame are compressed with zstd.

use std::io;

use bytes::Bytes;
use semel_core::limits::SNAPSHOT_FRAME_BYTES_MAX;
use semel_records::data::{Feature, Globals};

use super::format::{self, Damage, FrameKind};

/// The fastest level. What it leaves is mostly hashes, which no level can compress.
const ZSTD_LEVEL: i32 = 1;

/// The format version of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Encoding {
    /// Not compressed.
    Plain = format::VERSION,
    /// Compressed with zstd.
    Zstd = 2,
}

impl Encoding {
    /// The newest version that all nodes of this cluster can read.
    pub fn for_state(globals: &Globals) -> Self {
        if Feature::ZstdSnapshots.is_on(globals) { Self::Zstd } else { Self::Plain }
    }

    pub(super) fn from_version(version: u16) -> Option<Self> {
        [Self::Plain, Self::Zstd].into_iter().find(|encoding| *encoding as u16 == version)
    }
}

/// A frame of these rows, ready for [`format::end_frame`].
pub(super) fn compress(rows: &[u8]) -> io::Result<Vec<u8>> {
    let mut frame = Vec::new();
    format::begin_frame(&mut frame, FrameKind::Rows);
    frame.extend(u32::try_from(rows.len()).expect("a frame is bounded far below 4 GiB").to_le_bytes());
    frame.extend(zstd::bulk::compress(rows, ZSTD_LEVEL)?);
    Ok(frame)
}

/// The rows in a frame's body. Allocates only the declared length, which is bounded, whatever the zstd data says.
pub(super) fn decompress(body: &[u8]) -> Result<Bytes, Damage> {
    let (length, compressed) = body.split_first_chunk().ok_or(Damage::Fields)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > SNAPSHOT_FRAME_BYTES_MAX {
        return Err(Damage::Length(length as u64));
    }
    let rows = zstd::bulk::decompress(compressed, length).ok().filter(|rows| rows.len() == length);
    rows.map(Bytes::from).ok_or(Damage::Fields)
}
