//! Tests of scrubbing a running log and of verifying a stopped one.

use semel_core::limits::SCRUB_STEP_BYTES;

use super::*;
use crate::wal::{Flaw, Verified, verify};

/// Segments that take several steps to read, the first of them sealed.
fn large() -> Rig {
    let mut rig = Rig::create(&FaultDisk::new(), 3 * SCRUB_STEP_BYTES).expect("a log can be created on an empty disk");
    for index in 0..9 {
        rig.append(vec![entry(index, 1, 600 << 10)]).expect("appended");
    }
    rig.rest();
    rig
}

#[test]
fn a_scrub_reads_the_whole_log_in_bounded_steps() {
    let rig = large();
    assert_eq!(rig.segments().len(), 2);
    let steps: Vec<u64> = rig.wal().scrub().map(|step| step.expect("the disk is readable").bytes).collect();
    assert!(steps.len() >= 5, "{steps:?}");
    assert!(steps.iter().all(|bytes| *bytes <= SCRUB_STEP_BYTES + (700 << 10)), "{steps:?}");
    assert!(steps.iter().sum::<u64>() > 9 * (600 << 10), "{steps:?}");
}

#[test]
fn a_scrub_reports_damage_and_continues_with_the_next_segment() {
    let rig = large();
    // In the third entry of the first segment, and in the second segment's first.
    assert!(rig.disk.flip_bit(path_of(1), 4096 + 2 * (600 << 10) + 5000, 1));
    assert!(rig.disk.flip_bit(path_of(2), 4096 + 5000, 1));
    let found = rig.damage();
    let files: Vec<_> = found.iter().map(|damage| damage.file.display().to_string()).collect();
    assert_eq!(files, [path_of(1), path_of(2)]);
    assert!(found[0].offset > SCRUB_STEP_BYTES && matches!(found[0].what, Flaw::Frame(_)), "{found:?}");
}

#[test]
fn the_page_cache_hides_no_damage() {
    let rig = large();
    let sealed = rig.disk.contents(path_of(1)).expect("the segment exists").len() as u64;
    // In a footer, and in a frame of the segment in use.
    assert!(rig.disk.flip_bit_beneath_cache(path_of(1), sealed - 20, 1));
    assert!(rig.disk.flip_bit_beneath_cache(path_of(2), 4096 + 5000, 1));
    let found: Vec<_> = rig.damage().into_iter().map(|damage| damage.what).collect();
    assert!(matches!(found[..], [Flaw::Footer, Flaw::Frame(_)]), "{found:?}");
}

#[test]
fn a_stopped_log_is_verified_without_a_change() {
    let mut rig = Rig::new();
    for index in 0..30 {
        rig.append(vec![entry(index, 1, 400)]).unwrap();
    }
    // No file has been recycled yet, so any data after the last frame counts as a torn tail.
    rig.purge(11, 1).unwrap();
    rig.rest();
    let disk = rig.disk.copy();
    let bounds = rig.wal().bounds();
    let before: Vec<_> = disk.paths().into_iter().map(|path| (disk.contents(&path), path)).collect();
    let Verified { first, next, torn_at, segments, bytes, identity: of } = verify(&disk, Path::new(DIR)).unwrap();
    assert_eq!((first..next, torn_at, of), (bounds, None, identity()));
    assert!(segments >= 3 && bytes > 18 * 400, "{segments} {bytes}");
    // A torn tail in the newest segment is not damage, and is left in place.
    let newest = disk.paths().into_iter().next_back().expect("a segment");
    let end = rig.wal().end();
    assert!(disk.overwrite(&newest, end, b"half a frame that no sync ever covered"));
    assert_eq!(verify(&disk, Path::new(DIR)).unwrap().torn_at, Some(end));
    assert!(disk.overwrite(&newest, end, &[0; 38]));
    let after: Vec<_> = disk.paths().into_iter().map(|path| (disk.contents(&path), path)).collect();
    assert!(before == after, "verifying changes nothing");
    assert!(matches!(verify(&disk, Path::new("/elsewhere")), Err(WalError::NotCreated(_))));
}
