//! Reads ranges of entries from the log.

use std::ops::Range;

use bytes::Bytes;
use parking_lot::RwLock;
use semel_core::limits::WAL_POINT_BYTES;

use super::{
    WalEntry,
    error::{Damage, Flaw, WalError},
    frame::{Kind, frame_bytes},
    map::{Map, Run},
    segment_reader::SegmentReader,
};

/// Reads entries. The map is locked only for each lookup: a run holds its segment, which keeps that from being
/// recycled.
pub(super) fn read(map: &RwLock<Map>, range: Range<u64>, bytes_max: usize) -> Result<Vec<WalEntry>, WalError> {
    let mut entries = Vec::new();
    let mut bytes_left = bytes_max;
    let mut index = range.start;
    while index < range.end && (entries.is_empty() || bytes_left > 0) {
        let run = {
            let map = map.read();
            match map.run(index) {
                Some(run) => run,
                None if entries.is_empty() => {
                    let bounds = map.bounds;
                    return Err(WalError::NotThere { index, first: bounds.first, next: bounds.next });
                }
                None => break,
            }
        };
        let upto = run.until.min(range.end);
        index = read_run(&run, index..upto, &mut bytes_left, &mut entries)?;
    }
    Ok(entries)
}

/// Reads entries of one run until `bytes_left` is used up. Returns the next index to read.
fn read_run(
    run: &Run,
    range: Range<u64>,
    bytes_left: &mut usize,
    entries: &mut Vec<WalEntry>,
) -> Result<u64, WalError> {
    let chunk = bytes_left.saturating_add(WAL_POINT_BYTES as usize);
    let mut reader = SegmentReader::with_chunk(&*run.segment.file, run.end, chunk);
    let mut offset = run.offset;
    let mut index = range.start;
    let damage = |offset, what| WalError::damaged(Damage { file: run.segment.file.path().to_owned(), offset, what });
    while index < range.end {
        let frame = reader.frame(offset, run.segment.header.salt)?.map_err(|no| damage(offset, Flaw::Frame(no)))?;
        if frame.kind == Kind::Entry && frame.index > index {
            return Err(damage(offset, Flaw::Order));
        }
        if frame.kind == Kind::Entry && frame.index == index {
            if !entries.is_empty() && frame.payload.len() > *bytes_left {
                *bytes_left = 0;
                return Ok(index);
            }
            *bytes_left = bytes_left.saturating_sub(frame.payload.len());
            let payload = Bytes::copy_from_slice(frame.payload);
            entries.push(WalEntry { index, term: frame.term, payload });
            index += 1;
        }
        offset += frame_bytes(frame.payload.len());
    }
    Ok(index)
}
