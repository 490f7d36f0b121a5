//! Reads a segment's frames in order, a piece of the file at a time, and searches behind a hole.

use semel_core::limits::{WAL_READ_CHUNK_BYTES, WAL_SEARCHED_BYTES};

use super::frame::{ALIGN, Frame, HEAD_BYTES, NoFrame, SALT_AT, announced_bytes, decode, frame_bytes, u32_at};
use crate::disk::{DiskError, File, set_bytes};

/// A window on a file that slides forward. Frames are borrowed from it.
pub(super) struct SegmentReader<'f> {
    file: &'f dyn File,
    /// Nothing is read at or beyond this offset.
    limit: u64,
    chunk_bytes: usize,
    window: Vec<u8>,
    window_at: u64,
}

/// What lies behind a place where no frame is.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct TailScan {
    /// The largest `durable_upto` of the valid frames there.
    pub(super) durable_upto: u64,
    /// Valid frames there.
    pub(super) frames: u64,
    /// Something carries this life's salt where a frame's salt would be, or did before it was damaged.
    pub(super) salted: bool,
    /// One behind the last byte that isn't zero, 0 where all are.
    pub(super) data_end: u64,
}

impl<'f> SegmentReader<'f> {
    pub(super) fn new(file: &'f dyn File, limit: u64) -> Self {
        Self::with_chunk(file, limit, WAL_READ_CHUNK_BYTES)
    }

    /// For reads that want little: begins with so many bytes at a time.
    pub(super) fn with_chunk(file: &'f dyn File, limit: u64, chunk_bytes: usize) -> Self {
        let chunk_bytes = chunk_bytes.clamp(HEAD_BYTES, WAL_READ_CHUNK_BYTES);
        Self { file, limit, chunk_bytes, window: Vec::new(), window_at: 0 }
    }

    /// At least `bytes` bytes from `offset` on, fewer at the limit or the end of the file, more where they are at hand.
    pub(super) fn view(&mut self, offset: u64, bytes: usize) -> Result<&[u8], DiskError> {
        let wanted_end = self.limit.min(offset + bytes as u64);
        let window_end = self.window_at + self.window.len() as u64;
        if offset < self.window_at || wanted_end > window_end {
            let length = (self.limit.saturating_sub(offset) as usize).min(bytes.max(self.chunk_bytes));
            // Where a read fails, the window is empty.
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

    /// Looks at every place behind the hole at `hole` where a frame could begin.
    pub(super) fn scan_tail(&mut self, hole: u64, salt: u32) -> Result<TailScan, DiskError> {
        let mut behind = TailScan { salted: self.has_damaged_salt(hole, salt)?, ..TailScan::default() };
        let mut at = hole;
        while at < self.limit {
            // A stretch that is looked through for the salt before any frame is tried.
            let stretch = self.view(at, HEAD_BYTES)?;
            let stretch = &stretch[..stretch.len().min(WAL_SEARCHED_BYTES)];
            let places = stretch.len().saturating_sub(HEAD_BYTES) / ALIGN as usize + 1;
            let looked = if stretch.len() < HEAD_BYTES { stretch.len() } else { places * ALIGN as usize };
            if looked == 0 {
                break;
            }
            // Zeros hold no salt, unless that is zero.
            let salted = if salt == 0 { places } else { places.min(set_bytes(stretch).div_ceil(ALIGN as usize)) };
            let found = (0..salted)
                .map(|place| place * ALIGN as usize)
                .find(|place| stretch.len() >= place + HEAD_BYTES && u32_at(stretch, place + SALT_AT) == salt);
            // Each byte is looked at once: what is behind a find is looked at again from there.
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
                // Nothing is known of it but that a newer version wrote it: it counts as if it covered everything.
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
    fn a_frame_behind_a_hole_is_found_wherever_a_stretch_ends() {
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
