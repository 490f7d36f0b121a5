//! Offline verification of a stopped node's whole log.

use std::{path::Path, sync::Arc};

use super::{
    error::{Damage, WalError},
    recovery::{self, RecoveryMode, is_torn},
    scrub::Scrub,
    segment::Identity,
    segment_reader::SegmentReader,
};
use crate::disk::{Disk, Mode};

/// A summary of a verified log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// The node, cluster and disk that the log belongs to.
    pub identity: Identity,
    /// Segments in use.
    pub segments: u64,
    /// The number of bytes read.
    pub bytes: u64,
    /// The index of the first entry, if `first < next`.
    pub first: u64,
    /// One above the last entry.
    pub next: u64,
    /// The offset of a torn tail in the newest segment, if any. The next start copies it aside and removes it.
    pub torn_at: Option<u64>,
}

/// Reads every byte of the log in `dir` that was ever acknowledged. Changes nothing. The log must not be in use.
///
/// # Errors
/// [`WalError::Damaged`] with the damage that opening or reading the log would find, [`WalError::NotCreated`] if there
/// is no log, or a disk error.
pub fn verify(disk: &dyn Disk, dir: &Path) -> Result<Verified, WalError> {
    let not_created = || WalError::NotCreated(dir.to_owned());
    let identity = recovery::identity(disk, dir)?.ok_or_else(not_created)?;
    let survey = recovery::survey(disk, dir, &identity, Mode::Read)?;
    if survey.used.is_empty() {
        return Err(not_created());
    }
    let (replay, newest) = recovery::replay(disk, dir, survey.used, RecoveryMode::ReadOnly)?;
    let extracts = replay.map.extracts();
    let segments = extracts.len() as u64;
    let (mut bytes, mut damages) = (0, Vec::<Damage>::new());
    for step in Scrub::new(extracts) {
        let step = step?;
        bytes += step.bytes;
        damages.extend(step.damage);
    }
    if !damages.is_empty() {
        return Err(WalError::Damaged(Arc::new(damages)));
    }
    let segment = &newest.segment;
    let behind = SegmentReader::new(&*segment.file, segment.bytes()).scan_tail(newest.end, segment.header.salt)?;
    let torn = !newest.sealed && is_torn(segment, newest.end, &behind);
    let bounds = replay.map.bounds;
    let torn_at = torn.then_some(newest.end);
    Ok(Verified { identity, segments, bytes, first: bounds.first, next: bounds.next, torn_at })
}
