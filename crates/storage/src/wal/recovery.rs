//! Crash recovery: validates the log's files and rebuilds its index before anything is appended.
//!
//! # Torn write or damage?
//!
//! Recovery reads the newest segment until it finds no valid frame. Unless that is simply the end of the log, there are
//! two possible causes, and a checksum can't tell them apart:
//!
//! - A *torn write*: a crash interrupted the last batch before its sync returned. Nothing in that batch was
//!   acknowledged, so it can be removed.
//! - *Damage*: the bytes were synced, perhaps acknowledged, and corrupted later. Removing them would silently lose
//!   data, so the log refuses to open.
//!
//! Valid frames after the invalid one prove nothing by themselves, because a disk may persist the sectors of one write
//! in any order. So every frame carries `durable_upto`, the offset up to which the segment had been synced when the
//! frame was written. Recovery searches the rest of the segment for valid frames. If one has a `durable_upto` past the
//! invalid offset, or if the segment has a footer, that offset had been synced, and it is damage.
//!
//! For example, let a batch start at offset 8,000 and have a bad checksum at 8,200. A later frame with `durable_upto`
//! 8,000 is from the same batch, which may be torn. One with `durable_upto` 9,000 is from a later batch, and proves
//! damage.
//!
//! The last batch has no later batch to prove its sync, so an idle writer appends a seal frame for that purpose. If the
//! node crashes before that, damage to the last batch looks like a torn write. That is why a torn tail is never removed
//! silently: it is copied to a file, recorded in the [`cut`] file, zeroed and reported (W5). One kind of tail is not
//! recorded in that file: a lone seal frame with one flipped bit, whose removal loses no data.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use semel_core::{
    limits::{WAL_READ_CHUNK_BYTES, WAL_TORN_COPIES_MAX},
    planted,
};

use super::{
    Purged, TornTail, cut,
    error::{Damage, Flaw, WalError},
    frame::{Frame, HEAD_BYTES, Kind, NoFrame, PeerMark, frame_bytes},
    map::Map,
    segment::{FOOTER_TAIL_BYTES, Footer, HEADER_BYTES, Header, HeaderRead, Identity, Segment, sequence_of},
    segment_reader::{SegmentReader, TailScan},
    writer::CarriedOver,
};
use crate::disk::{Disk, DiskError, File, Mode};

/// A file that is named like a segment.
pub(super) struct Candidate {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    pub(super) bytes: u64,
    header: HeaderRead,
    /// Whether the file contains its own sequence's salt. Only meaningful for a file that isn't in use.
    salted: bool,
}

/// The segment files of a directory, classified by whether they are in use.
pub(super) struct Survey {
    /// The segments in use, oldest first. Their sequence numbers are consecutive.
    pub(super) used: Vec<Segment>,
    /// Files below a gap in the sequence. Recovery fails unless all their entries were purged.
    pub(super) before: Vec<Candidate>,
    /// Files above the newest segment in use. They were preallocated, and no frame proves that they were started.
    pub(super) unused: Vec<Candidate>,
}

impl Candidate {
    fn own_header(&self) -> Option<&Header> {
        match &self.header {
            HeaderRead::Sound(header) if header.sequence == self.sequence => Some(header),
            _ => None,
        }
    }

    /// The file's header, or a description of why the file isn't in use.
    pub(super) fn begun(&self) -> Result<Header, String> {
        match (&self.header, self.own_header()) {
            (_, Some(header)) => Ok(*header),
            (HeaderRead::Blank, _) => Err("prepared, never in use".into()),
            (HeaderRead::Sound(header), _) => Err(format!("prepared, was segment {}", header.sequence)),
            (HeaderRead::Version(version), _) => Err(format!("of format version {version}")),
            (HeaderRead::Damaged, _) => Err("the header doesn't match its checksum".into()),
        }
    }

    fn damage(&self, what: Flaw) -> Damage {
        Damage { file: self.path.clone(), offset: 0, what }
    }

    /// Whether a frame proves that the header and the carried-over frames were synced. Until then nothing in the
    /// segment was acknowledged, and it may lack the vote, so the previous segment counts as the newest.
    fn was_begun(&mut self, identity: &Identity) -> Result<bool, DiskError> {
        let mut reader = SegmentReader::new(&*self.file, self.bytes);
        let tail = reader.scan_tail(HEADER_BYTES as u64, identity.salt(self.sequence))?;
        self.salted = tail.salted;
        Ok(tail.durable_upto >= HEADER_BYTES as u64)
    }

    /// The file's previous sequence number, if it can be reused as the next segment without being zeroed. For that, it
    /// must not already contain the salt that it is going to get.
    pub(super) fn recycled_from(&self) -> Option<u64> {
        match &self.header {
            HeaderRead::Sound(header) if header.sequence < self.sequence && !self.salted => Some(header.sequence),
            _ => None,
        }
    }
}

fn read_header(file: &dyn File, bytes: u64) -> Result<HeaderRead, DiskError> {
    let mut block = [0_u8; HEADER_BYTES];
    let there = (bytes as usize).min(HEADER_BYTES);
    file.read_exact_at(&mut block[..there], 0)?;
    Ok(Header::read(&block))
}

/// The files named like segments, by sequence.
pub(super) fn candidates(disk: &dyn Disk, dir: &Path, mode: Mode) -> Result<Vec<Candidate>, WalError> {
    let names = match disk.list(dir) {
        Err(error) if error.is_not_found() => Vec::new(),
        other => other?,
    };
    let mut found = Vec::new();
    for name in names {
        let Some(sequence) = sequence_of(&name) else { continue };
        let path = dir.join(name);
        let file = disk.open(&path, mode)?;
        let bytes = file.len()?;
        let header = read_header(&*file, bytes)?;
        found.push(Candidate { sequence, path, file, bytes, header, salted: false });
    }
    Ok(found)
}

/// The identity in the newest valid header, or `None` if there is no log. A header without any frames is an interrupted
/// creation, and counts as no log.
pub(super) fn identity(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, WalError> {
    let found = candidates(disk, dir, Mode::Read)?;
    let Some(identity) = found.iter().rev().find_map(Candidate::own_header).map(|header| header.identity) else {
        return Ok(None);
    };
    // A damaged log still has an identity. Opening it reports the damage.
    match survey(disk, dir, &identity, Mode::Read) {
        Ok(survey) if survey.used.is_empty() => Ok(None),
        _ => Ok(Some(identity)),
    }
}

/// Classifies the segment files. `used` is empty if no log was created.
pub(super) fn survey(disk: &dyn Disk, dir: &Path, expected: &Identity, mode: Mode) -> Result<Survey, WalError> {
    let mut found = candidates(disk, dir, mode)?;
    for candidate in &found {
        if let HeaderRead::Version(version) = candidate.header {
            return Err(WalError::damaged(candidate.damage(Flaw::Version(version))));
        }
        if let HeaderRead::Sound(header) = &candidate.header
            && header.identity != *expected
        {
            return Err(WalError::Identity {
                dir: dir.to_owned(),
                expected: Box::new(*expected),
                found: Box::new(header.identity),
            });
        }
    }
    let mut unused = Vec::new();
    while let Some(mut candidate) = found.pop() {
        let begun = candidate.was_begun(expected)?;
        match (begun, candidate.own_header()) {
            (true, Some(_)) => {
                found.push(candidate);
                break;
            }
            // The header is invalid, but frames prove that it was synced. This must not be mistaken for an unused file.
            (true, None) => return Err(WalError::damaged(candidate.damage(Flaw::Header))),
            // A file is allocated in full before its header is written, so this one has been truncated.
            (false, Some(header)) if candidate.bytes < header.bytes => {
                return Err(WalError::damaged(candidate.damage(Flaw::Header)));
            }
            (false, _) => unused.push(candidate),
        }
    }
    unused.reverse();
    let mut used = Vec::new();
    while let Some(candidate) = found.pop() {
        let follows = used.last().is_none_or(|next: &Segment| next.header.sequence == candidate.sequence + 1);
        let Some(header) = candidate.own_header().copied().filter(|_| follows) else {
            found.push(candidate);
            break;
        };
        if candidate.bytes < header.bytes || header.salt != expected.salt(header.sequence) {
            return Err(WalError::damaged(candidate.damage(Flaw::Header)));
        }
        used.push(Segment { file: candidate.file, header });
    }
    used.reverse();
    Ok(Survey { used, before: found, unused })
}

/// The state that recovery rebuilds from footers and frames.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) map: Map,
    pub(super) repeated: CarriedOver,
}

impl Replay {
    /// Applies the next frame of the newest segment.
    pub(super) fn apply(&mut self, frame: &Frame<'_>, offset: u64) -> Result<(), Flaw> {
        match frame.kind {
            Kind::Entry => {
                if !self.map.bounds.accepts(frame.index) {
                    return Err(Flaw::Order);
                }
                self.map.entry(frame.index, frame.term, offset);
            }
            Kind::Vote => self.repeated.vote = Some(Bytes::copy_from_slice(frame.payload)),
            Kind::Purge => {
                self.map.purge(frame.index, frame.term);
                if self.repeated.purged.as_ref().is_none_or(|last| last.index < frame.index) {
                    let payload = Bytes::copy_from_slice(frame.payload);
                    self.repeated.purged = Some(Purged { index: frame.index, term: frame.term, payload });
                }
            }
            Kind::Truncate => self.map.truncate(frame.index),
            Kind::Seal => {}
            Kind::PeerMark => {
                let (mark, forgotten) = PeerMark::read(frame).ok_or(Flaw::Frame(NoFrame::Kind(frame.kind as u8)))?;
                match forgotten {
                    true => self.repeated.marks.remove(&mark.node_id),
                    false => self.repeated.marks.insert(mark.node_id, mark),
                };
            }
        }
        Ok(())
    }
}

/// Handles a torn first batch in a segment that doesn't count as started: copies it aside and reports it.
pub(super) fn torn_beginning(disk: &dyn Disk, dir: &Path, unused: &[Candidate]) -> Result<Option<TornTail>, WalError> {
    let Some((candidate, header)) = unused.first().and_then(|first| Some((first, *first.own_header()?))) else {
        return Ok(None);
    };
    let segment = Segment { file: candidate.file.clone(), header };
    let mut reader = SegmentReader::new(&*segment.file, header.bytes);
    let mut at = HEADER_BYTES as u64;
    while let Ok(frame) = reader.frame(at, header.salt)? {
        at += frame_bytes(frame.payload.len());
    }
    let tail = reader.scan_tail(at, header.salt)?;
    cut_torn_tail(disk, dir, &segment, at, &tail)
}

/// Reads a segment's footer. Returns `None` if it is missing, invalid or left over from before recycling.
pub(super) fn read_footer(segment: &Segment) -> Result<Option<Footer>, DiskError> {
    let (file, salt, length) = (&*segment.file, segment.header.salt, segment.bytes());
    let mut tail = [0_u8; FOOTER_TAIL_BYTES];
    file.read_exact_at(&mut tail, length - FOOTER_TAIL_BYTES as u64)?;
    let Some(bytes) = Footer::announced_bytes(&tail, salt, length) else { return Ok(None) };
    let mut whole = vec![0_u8; bytes as usize];
    file.read_exact_at(&mut whole, length - bytes)?;
    Ok(Footer::decode(&whole).filter(|footer| {
        let frames = HEADER_BYTES as u64..=length - bytes;
        footer.sequence == segment.header.sequence && footer.salt == salt && frames.contains(&footer.end)
    }))
}

/// The newest segment, read to its end.
pub(super) struct Newest {
    pub(super) segment: Arc<Segment>,
    /// Where its frames end.
    pub(super) end: u64,
    pub(super) sealed: bool,
    /// Whether its last frame is a seal frame.
    pub(super) ends_in_seal: bool,
    pub(super) torn: Option<TornTail>,
}

/// Whether recovery prepares the log for appending, or only reads it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoveryMode {
    /// The newest segment is made durable, and its torn tail is cut.
    Repair,
    /// Nothing is written.
    ReadOnly,
}

/// Replays the footers of the sealed segments and all frames of the newest one, which it repairs if `mode` says so.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    used: Vec<Segment>,
    mode: RecoveryMode,
) -> Result<(Replay, Newest), WalError> {
    let mut replay = Replay::default();
    let mut used: Vec<Arc<Segment>> = used.into_iter().map(Arc::new).collect();
    let newest = used.pop().expect("the caller has seen a segment in use");
    let first = used.first().unwrap_or(&newest).header;
    replay.map.bounds.first = first.first_index;
    replay.map.bounds.next = first.first_index;
    let mut previous_term = first.previous_term;
    for segment in used {
        check_link(&replay.map, previous_term, &segment)?;
        let footer = read_footer(&segment)?.ok_or_else(|| damage(&segment, segment.bytes(), Flaw::Footer))?;
        previous_term = footer.last_term;
        replay.map.sealed(segment, &footer);
    }
    check_link(&replay.map, previous_term, &newest)?;
    let newest = replay_newest(&mut replay, disk, dir, newest, mode)?;
    let needed = replay.map.purged.map_or(0, |(index, _)| index + 1);
    if first.sequence > 1 && first.first_index > needed {
        let file = dir.join(super::segment::file_name(first.sequence - 1));
        return Err(WalError::damaged(Damage { file, offset: 0, what: Flaw::Chain }));
    }
    Ok((replay, newest))
}

fn damage(segment: &Segment, offset: u64, what: Flaw) -> WalError {
    WalError::damaged(Damage { file: segment.file.path().to_owned(), offset, what })
}

fn check_link(map: &Map, previous_term: u64, segment: &Segment) -> Result<(), WalError> {
    let header = &segment.header;
    let follows = header.first_index == map.bounds.next && header.previous_term == previous_term;
    if follows { Ok(()) } else { Err(damage(segment, 0, Flaw::Chain)) }
}

fn replay_newest(
    replay: &mut Replay,
    disk: &dyn Disk,
    dir: &Path,
    segment: Arc<Segment>,
    mode: RecoveryMode,
) -> Result<Newest, WalError> {
    let salt = segment.header.salt;
    let footer = read_footer(&segment)?;
    replay.map.begin(segment.clone(), HEADER_BYTES as u64);
    let mut reader = SegmentReader::new(&*segment.file, segment.bytes());
    let (mut at, mut durable, mut ends_in_seal) = (HEADER_BYTES as u64, 0, false);
    let stop = loop {
        if footer.as_ref().is_some_and(|footer| footer.end == at) {
            break None;
        }
        let frame = match reader.frame(at, salt)? {
            Ok(frame) => frame,
            Err(no) => break Some(no),
        };
        replay.apply(&frame, at).map_err(|flaw| damage(&segment, at, flaw))?;
        durable = frame.durable_upto.max(durable);
        ends_in_seal = frame.kind == Kind::Seal;
        at += frame_bytes(frame.payload.len());
    };
    replay.map.synced(at);
    let torn = match stop {
        None => None,
        Some(no @ NoFrame::Kind(_)) => return Err(damage(&segment, at, Flaw::Frame(no))),
        Some(no) => {
            let tail = reader.scan_tail(at, salt)?;
            // It is damage if this offset had been synced. A frame's `durable_upto` can prove that, and so can a
            // footer, which is written only after all frames are synced.
            if (tail.durable_upto > at || durable > at || footer.is_some()) && !planted!(DamageCut) {
                return Err(damage(&segment, at, Flaw::Frame(no)));
            }
            match mode {
                RecoveryMode::Repair => cut_torn_tail(disk, dir, &segment, at, &tail)?,
                RecoveryMode::ReadOnly => None,
            }
        }
    };
    if mode == RecoveryMode::Repair {
        let rewrite_end = if footer.is_some() { segment.bytes() } else { at };
        make_durable(&segment, durable, rewrite_end)?;
    }
    Ok(Newest { segment, end: at, sealed: footer.is_some(), ends_in_seal, torn })
}

/// Writes the bytes from `durable_upto` to `end` again, and syncs them. The previous process may have died of a failed
/// sync. That leaves pages marked clean in the page cache although the disk lacks them, and a sync alone would skip
/// them.
fn make_durable(segment: &Segment, durable_upto: u64, end: u64) -> Result<(), WalError> {
    let mut at = if durable_upto < HEADER_BYTES as u64 { 0 } else { durable_upto };
    let mut piece = Vec::new();
    while at < end {
        piece.resize((end - at).min(WAL_READ_CHUNK_BYTES as u64) as usize, 0);
        segment.file.read_exact_at(&mut piece, at)?;
        segment.file.write_at(&piece, at)?;
        at += piece.len() as u64;
    }
    Ok(segment.file.sync_data()?)
}

/// Whether there is a partial write after the last valid frame, which ends at `at`. In a zero-filled file, any non-zero
/// byte is one. A recycled file is full of stale bytes, so only the current salt counts there.
pub(super) fn is_torn(segment: &Segment, at: u64, tail: &TailScan) -> bool {
    tail.salted || (segment.header.recycled_from == 0 && tail.data_end > at)
}

/// Copies the torn tail at `at` to a file, records the cut, and zeroes the tail. Returns `None` if there is no torn
/// tail.
fn cut_torn_tail(
    disk: &dyn Disk,
    dir: &Path,
    segment: &Segment,
    at: u64,
    tail: &TailScan,
) -> Result<Option<TornTail>, WalError> {
    if !is_torn(segment, at, tail) {
        return Ok(None);
    }
    let end = tail.data_end.max(at + HEAD_BYTES as u64).min(segment.bytes());
    let names = disk.list(dir)?;
    let mut copies: Vec<(u64, &String)> = names.iter().filter_map(|name| Some((copy_number(name)?, name))).collect();
    copies.sort_unstable();
    let number = copies.last().map_or(1, |(number, _)| number + 1);
    let copy = dir.join(format!("torn-{number:06}-{:020}-{at}.bin", segment.header.sequence));
    let file = disk.open(&copy, Mode::CreateNew)?;
    let mut offset = at;
    let mut piece = Vec::new();
    while offset < end {
        piece.resize((end - offset).min(WAL_READ_CHUNK_BYTES as u64) as usize, 0);
        segment.file.read_exact_at(&mut piece, offset)?;
        file.write_at(&piece, offset - at)?;
        offset += piece.len() as u64;
    }
    file.sync_data()?;
    let excess = (copies.len() + 1).saturating_sub(WAL_TORN_COPIES_MAX);
    for (_, name) in &copies[..excess] {
        disk.remove(&dir.join(name))?;
    }
    if !is_only_a_seal(segment, at)? {
        cut::record(disk, dir)?;
    }
    disk.sync_dir(dir)?;
    segment.file.zero_fill(at, segment.bytes())?;
    let file = segment.file.path().to_owned();
    Ok(Some(TornTail { file, offset: at, bytes: end - at, frames: tail.frames, copy }))
}

/// Whether the tail at `at` is a seal frame with one flipped bit and nothing after it. Removing that loses no data.
fn is_only_a_seal(segment: &Segment, at: u64) -> Result<bool, DiskError> {
    let (mut seal, salt, end) = (Vec::new(), segment.header.salt, at + HEAD_BYTES as u64);
    Frame { kind: Kind::Seal, index: 0, term: 0, durable_upto: at, payload: &[] }.encode(salt, &mut seal);
    let mut reader = SegmentReader::new(&*segment.file, segment.bytes());
    let flipped: u32 = reader.view(at, HEAD_BYTES)?.iter().zip(&seal).map(|(is, was)| (is ^ was).count_ones()).sum();
    Ok(flipped == 1 && !is_torn(segment, end, &reader.scan_tail(end, salt)?))
}

fn copy_number(name: &str) -> Option<u64> {
    name.strip_prefix("torn-")?.strip_suffix(".bin")?.split('-').next()?.parse().ok()
}

/// Removes unused segment files durably.
pub(super) fn remove_all(disk: &dyn Disk, dir: &Path, files: &[Candidate]) -> Result<(), DiskError> {
    for candidate in files {
        disk.remove(&candidate.path)?;
    }
    if files.is_empty() { Ok(()) } else { disk.sync_dir(dir) }
}
