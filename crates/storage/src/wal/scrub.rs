//! Data scrubbing: rereads the whole log, to find latent corruption while the peers still have good copies.

use std::collections::VecDeque;

use semel_core::limits::SCRUB_STEP_BYTES;

use super::{
    error::{Damage, Flaw, WalError},
    frame::{Frame, Kind, frame_bytes},
    map::Extract,
    recovery::read_footer,
    segment::{HEADER_BYTES, Header, HeaderRead, Segment},
    segment_reader::SegmentReader,
};
use crate::disk::DiskError;

/// One pass over the segments that existed when it began, in steps of about [`SCRUB_STEP_BYTES`]. The caller decides
/// how long to pause between steps.
pub struct Scrub {
    left: VecDeque<Extract>,
    /// The offset reached in the first remaining segment.
    at: u64,
    /// The index that the next entry must have, or `None` if any is allowed.
    next: Option<u64>,
}

/// What a step of the scrub has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes read.
    pub bytes: u64,
    /// The first damage in the segment, if any. The pass then continues with the next segment.
    pub damage: Option<Damage>,
}

impl Scrub {
    pub(super) fn new(segments: Vec<Extract>) -> Self {
        Self { left: segments.into(), at: 0, next: None }
    }

    /// Checks the next part of a segment.
    fn read_on(&mut self, segment: &Segment, end: u64, sealed: bool) -> Result<Step, DiskError> {
        if self.at == 0 {
            // Evict the cached pages, which would hide damage on the disk.
            segment.file.uncache(if sealed { segment.bytes() } else { end });
            let mut block = [0_u8; HEADER_BYTES];
            segment.file.read_exact_at(&mut block, 0)?;
            if Header::read(&block) != HeaderRead::Sound(segment.header) {
                return Ok(Step::Damaged(0, Flaw::Header));
            }
            self.at = HEADER_BYTES as u64;
        }
        let mut reader = SegmentReader::new(&*segment.file, end);
        let until = end.min(self.at + SCRUB_STEP_BYTES);
        while self.at < until {
            let frame = match reader.frame(self.at, segment.header.salt)? {
                Ok(frame) => frame,
                Err(no) => return Ok(Step::Damaged(self.at, Flaw::Frame(no))),
            };
            if !follows(&frame, &mut self.next) {
                return Ok(Step::Damaged(self.at, Flaw::Order));
            }
            self.at += frame_bytes(frame.payload.len());
        }
        if self.at < end {
            return Ok(Step::More);
        }
        let sound = !sealed || read_footer(segment)?.is_some_and(|footer| footer.end == end);
        segment.file.uncache(end);
        Ok(if sound { Step::Sound } else { Step::Damaged(segment.bytes(), Flaw::Footer) })
    }
}

/// The result of checking a part of a segment.
enum Step {
    More,
    Sound,
    Damaged(u64, Flaw),
}

impl Iterator for Scrub {
    type Item = Result<Scrubbed, WalError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Extract { segment, end } = self.left.front()?.clone();
        let (before, sealed) = (self.at, self.left.len() > 1);
        let step = match self.read_on(&segment, end, sealed) {
            Ok(step) => step,
            // A read error may be transient. Report it, and continue with the next segment.
            Err(error) => {
                self.left.pop_front();
                (self.at, self.next) = (0, None);
                return Some(Err(error.into()));
            }
        };
        let bytes = self.at - before;
        let damage = match step {
            Step::More => return Some(Ok(Scrubbed { bytes, damage: None })),
            Step::Sound => None,
            Step::Damaged(offset, what) => Some(Damage { file: segment.file.path().to_owned(), offset, what }),
        };
        self.left.pop_front();
        (self.at, self.next) = (0, None);
        Some(Ok(Scrubbed { bytes, damage }))
    }
}

/// Whether an entry has the index that the preceding frames require. Updates `next`, which is `None` if any is allowed.
fn follows(frame: &Frame<'_>, next: &mut Option<u64>) -> bool {
    match frame.kind {
        Kind::Entry => {
            let sound = next.is_none_or(|next| next == frame.index);
            *next = Some(frame.index + 1);
            sound
        }
        Kind::Truncate | Kind::Purge => {
            *next = None;
            true
        }
        Kind::Vote | Kind::Seal | Kind::PeerMark => true,
    }
}
