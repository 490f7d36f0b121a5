//! Damage to acknowledged frames with no seal frame after them: the log is refused, loses nothing, or records the cut.

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    disk::fault::{Crash, Failure},
    wal::{cut, frame::HEAD_BYTES},
};

const SECTOR: usize = 512;

fn is_recorded(disk: &FaultDisk) -> bool {
    cut::is_recorded(disk, Path::new(DIR)).unwrap()
}

/// A log whose last batch is acknowledged and has no seal.
struct Unsealed {
    disk: FaultDisk,
    /// The newest segment, and the offsets of its frames.
    path: String,
    frames: Vec<usize>,
    /// The bytes of the last batch.
    batch: std::ops::Range<usize>,
    held: Recovered,
}

impl Unsealed {
    /// `earlier` entries come first, which fill and recycle segments. In `batch`, a size is an entry and `None` a vote.
    fn new(earlier: u64, batch: &[Option<usize>]) -> Self {
        let mut rig = Rig::new();
        for index in 0..earlier {
            rig.append(vec![entry(index, 1, 300)]).unwrap();
            rig.purge(index, 1).unwrap();
            rig.parts.preparer.step();
        }
        let mut indexes = earlier..;
        for (number, size) in batch.iter().enumerate() {
            match size {
                Some(size) => rig.wal().append(vec![entry(indexes.next().unwrap(), 2, *size)], Result::unwrap),
                None => rig.wal().save_vote_then(format!("vote {number}").into(), Result::unwrap),
            }
        }
        rig.settle();
        let disk = rig.disk.copy();
        let survey = crate::wal::recovery::survey(&disk, Path::new(DIR), &identity(), crate::disk::Mode::Read);
        let header = survey.unwrap().used.pop().unwrap().header;
        let path = path_of(header.sequence);
        let bytes = disk.contents(&path).unwrap();
        let (mut frames, mut batch) = (Vec::new(), 0..crate::wal::segment::HEADER_BYTES);
        while let Ok(frame) = crate::wal::frame::decode(&bytes[batch.end..], header.salt) {
            frames.push(batch.end);
            batch = frame.durable_upto as usize..batch.end + (HEAD_BYTES + frame.payload.len()).next_multiple_of(8);
        }
        let held = Rig::open(&disk.copy(), SMALL).unwrap().recovered().clone();
        Self { disk, path, frames, batch, held }
    }

    fn flipped(&self, offset: usize, bit: u8) -> FaultDisk {
        let disk = self.disk.copy();
        assert!(disk.flip_bit(&self.path, offset as u64, bit));
        disk
    }

    fn loses_silently(&self, disk: &FaultDisk) -> bool {
        match Rig::open(disk, SMALL) {
            // A log that has lost every frame is reported as missing, which is not a silent loss.
            Err(WalError::Damaged(_) | WalError::NotCreated(_)) => false,
            opened => {
                let found = Recovered { torn: None, ..opened.unwrap().recovered().clone() };
                found != self.held && !is_recorded(&disk.crashed(Crash::LoseUnsynced))
            }
        }
    }
}

fn batches() -> impl Strategy<Value = Vec<Option<usize>>> {
    vec(proptest::option::weighted(0.7, 0..200_usize), 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_flipped_bit_loses_a_frame_silently(earlier in 0..30_u64, batch in batches(), bit in 0..8_u8) {
        let log = Unsealed::new(earlier, &batch);
        for offset in log.batch.clone() {
            prop_assert!(!log.loses_silently(&log.flipped(offset, bit)), "offset {offset}");
        }
    }

    #[test]
    fn no_damaged_sector_loses_a_frame_silently_if_it_leaves_a_trace(
        earlier in 0..30_u64,
        batch in batches(),
        noise in vec(any::<u8>(), SECTOR),
    ) {
        let log = Unsealed::new(earlier, &batch);
        for start in (log.batch.start / SECTOR * SECTOR..log.batch.end).step_by(SECTOR) {
            let first_lost = log.frames.iter().rposition(|at| *at <= start).unwrap();
            let keeps_a_head = log.frames[first_lost..].iter().any(|at| at + HEAD_BYTES <= start || *at >= start + SECTOR);
            // Random bytes are themselves evidence of damage in a zero-filled file, such as the first segment.
            for (content, is_trace) in [(&[0; SECTOR][..], false), (&noise[..], log.path == path_of(1))] {
                let disk = log.disk.copy();
                disk.overwrite(&log.path, start as u64, content);
                // If the damage begins in a frame's padding, that frame stays valid, so its header is no evidence of a
                // loss.
                let end = log.frames.get(first_lost + 1).map_or(log.batch.end, |end| *end).min(start + SECTOR);
                let is_hit = log.disk.contents(&log.path).unwrap()[start..end] != content[..end - start];
                prop_assert!(!(is_hit && (keeps_a_head || is_trace) && log.loses_silently(&disk)), "sector {start}");
            }
        }
    }

    #[test]
    fn a_crash_at_any_point_of_recovery_keeps_the_record(earlier in 0..30_u64, batch in batches(), seed: u64) {
        let log = Unsealed::new(earlier, &batch);
        for call in 0.. {
            let disk = log.flipped(log.batch.end - 1, 0);
            disk.fail_any(call, Failure::Eio);
            drop(Rig::open(&disk, SMALL));
            for crash in [Crash::LoseUnsynced, Crash::KeepUnsynced, Crash::Tear(seed)] {
                prop_assert!(!log.loses_silently(&disk.crashed(crash)), "call {call}");
            }
            if disk.fired() == 0 {
                break;
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_the_last_seal_is_no_cut() {
    let mut rig = Rig::new();
    rig.append(entries(0..2, 1)).unwrap();
    let seal = rig.wal().end();
    rig.rest();
    for offset in seal..rig.wal().end() {
        let disk = rig.disk.copy();
        disk.flip_bit(path_of(1), offset, 2);
        assert_eq!(Rig::open(&disk, SMALL).unwrap().recovered().next, 2);
        assert!(!is_recorded(&disk), "offset {offset}");
    }
}
