//! Buffered segment reader: reads frames in order, and searches for valid frames after an invalid one.

use semel_core::limits::{WAL_READ_CHUNK_BYTES, WAL_SEARCHED_BYTES};

use super::frame::{ALIGN, Frame, HEAD_BYTES, NoFrame, SALT_AT, announced_bytes, decode, frame_bytes, u32_at};
use crate::disk::{DiskError, File, set_bytes};

/// A sliding window over a file. Frames borrow from it.
pub(super) struct SegmentReader<'f> {
    file: &'f dyn File,
    /// Nothing is read at or beyond this offset.
    limit: u64,
    chunk_bytes: usize,
    window: Vec<u8>,
    window_at: u64,
}

/// What the rest of a segment contains, from the first offset without a valid frame.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct TailScan {
    /// The largest `durable_upto` of the valid frames found.
    pub(super) durable_upto: u64,
    /// The number of valid frames found.
    pub(super) frames: u64,
    /// Whether the current salt was found at a frame's salt position, or the first frame is valid except for its salt.
    pub(super) salted: bool,
    /// The offset after the last non-zero byte, or 0 if all are zero.
    pub(super) data_end: u64,
}

impl<'f> SegmentReader<'f> {
    pub(super) fn new(file: &'f dyn File, limit: u64) -> Self {
        Self::with_chunk(file, limit, WAL_READ_CHUNK_BYTES)
    }

    /// A reader with a smaller buffer, for short reads.
    pub(super) fn with_chunk(file: &'f dyn File, limit: u64, chunk_bytes: usize) -> Self {
        let chunk_bytes = chunk_bytes.clamp(HEAD_BYTES, WAL_READ_CHUNK_BYTES);
        Self { file, limit, chunk_bytes, window: Vec::new(), window_at: 0 }
    }

    /// Returns the bytes from `offset` on: at least `bytes`, unless the limit or the end of the file comes first.
    pub(super) fn view(&mut self, offset: u64, bytes: usize) -> Result<&[u8], DiskError> {
        let wanted_end = self.limit.min(offset + bytes as u64);
        let window_end = self.window_at + self.window.len() as u64;
        if offset < self.window_at || wanted_end > window_end {
            let length = (self.limit.saturating_sub(offset) as usize).min(bytes.max(self.chunk_bytes));
            // Taking the buffer leaves the window empty if a read fails.
            let mut window = std::mem::take(&mut self.window);
            if window.len() < length {
                window = vec![0; length];
            }
            let mut done = 0;
            while done < length {
                let read = self.file.read_at(&mut window[done..length], offset + done as u64)?;
                if read == 0 {
                    break;
                }
                done += read;
            }
            window.truncate(done);
            (self.window, self.window_at) = (window, offset);
        }
        let from = (offset - self.window_at) as usize;
        Ok(self.window.get(from..).unwrap_or_default())
    }

    /// The frame that begins at `offset`.
    pub(super) fn frame(&mut self, offset: u64, salt: u32) -> Result<Result<Frame<'_>, NoFrame>, DiskError> {
        let whole = match announced_bytes(self.view(offset, HEAD_BYTES)?, salt) {
            Ok(whole) => whole,
            Err(no) => return Ok(Err(no)),
        };
        if offset + whole > self.limit {
            return Ok(Err(NoFrame::Short));
        }
        Ok(decode(self.view(offset, whole as usize)?, salt))
    }

    /// Whether the bytes at `offset` are a frame with a damaged salt. In a recycled file, only the checksum tells such
    /// a frame from an old one.
    fn has_damaged_salt(&mut self, offset: u64, salt: u32) -> Result<bool, DiskError> {
        let Some(head) = self.view(offset, HEAD_BYTES)?.get(..HEAD_BYTES) else { return Ok(false) };
        let found = u32_at(head, SALT_AT);
        let Some(whole) = announced_bytes(head, found).ok().filter(|_| found != salt) else { return Ok(false) };
        let Some(frame) = self.view(offset, whole as usize)?.get(..whole as usize) else { return Ok(false) };
        let mut crc = crc32fast::Hasher::new();
        for part in [&frame[4..SALT_AT], &salt.to_le_bytes(), &frame[HEAD_BYTES..]] {
            crc.update(part);
        }
        Ok(crc.finalize() == u32_at(frame, 0))
    }

    /// Searches every aligned offset from `hole`, where no valid frame is, to the limit.
    pub(super) fn scan_tail(&mut self, hole: u64, salt: u32) -> Result<TailScan, DiskError> {
        let mut behind = TailScan { salted: self.has_damaged_salt(hole, salt)?, ..TailScan::default() };
        let mut at = hole;
        while at < self.limit {
            // Search a chunk for the salt first, which is much cheaper than decoding at every offset.
            let stretch = self.view(at, HEAD_BYTES)?;
            let stretch = &stretch[..stretch.len().min(WAL_SEARCHED_BYTES)];
            let places = stretch.len().saturating_sub(HEAD_BYTES) / ALIGN as usize + 1;
            let looked = if stretch.len() < HEAD_BYTES { stretch.len() } else { places * ALIGN as usize };
            if looked == 0 {
                break;
            }
            // Trailing zeros can't match the salt, unless the salt is zero.
            let salted = if salt == 0 { places } else { places.min(set_bytes(stretch).div_ceil(ALIGN as usize)) };
            let found = (0..salted)
                .map(|place| place * ALIGN as usize)
                .find(|place| stretch.len() >= place + HEAD_BYTES && u32_at(stretch, place + SALT_AT) == salt);
            // Stop at the match. The next iteration continues after it, so each byte is examined once.
            let passed = found.map_or(looked, |found| found + ALIGN as usize).min(stretch.len());
            if let set @ 1.. = set_bytes(&stretch[..passed]) {
                behind.data_end = behind.data_end.max(at + set as u64);
            }
            let Some(found) = found else {
                at += looked as u64;
                continue;
            };
            let place = at + found as u64;
            behind.salted = true;
            at = place + ALIGN;
            match self.frame(place, salt)? {
                Ok(frame) => {
                    let last = HEAD_BYTES + set_bytes(frame.payload);
                    behind.data_end = behind.data_end.max(place + last as u64);
                    behind.frames += 1;
                    behind.durable_upto = behind.durable_upto.max(frame.durable_upto);
                    at = place + frame_bytes(frame.payload.len());
                }
                // A newer version wrote this frame, so its fields can't be interpreted. Assume that everything was
                // synced.
                Err(NoFrame::Kind(_)) => behind.durable_upto = u64::MAX,
                Err(_) => {}
            }
        }
        Ok(behind)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        disk::{Disk, Mode, fault::FaultDisk},
        wal::frame::Kind,
    };

    #[test]
    fn a_frame_after_a_hole_is_found_across_chunk_boundaries() {
        let (mut frame, salt, length) = (Vec::new(), 7, 3 * WAL_SEARCHED_BYTES as u64);
        Frame { kind: Kind::Entry, index: 1, term: 1, durable_upto: 99, payload: b"8 bytes." }.encode(salt, &mut frame);
        for at in (WAL_SEARCHED_BYTES - 2 * HEAD_BYTES..WAL_SEARCHED_BYTES + HEAD_BYTES).step_by(ALIGN as usize) {
            let disk = FaultDisk::new();
            disk.create_dir_all(Path::new("/log")).unwrap();
            let file = disk.open(Path::new("/log/segment"), Mode::CreateNew).unwrap();
            file.zero_fill(0, length).and_then(|()| file.write_at(&frame, at as u64)).unwrap();
            let found = TailScan { durable_upto: 99, frames: 1, salted: true, data_end: (at + frame.len()) as u64 };
            assert_eq!(SegmentReader::new(&*file, length).scan_tail(0, salt).unwrap(), found, "at {at}");
        }
    }
}
