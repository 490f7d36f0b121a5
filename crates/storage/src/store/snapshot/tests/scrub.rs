//! Bit rot: files that are corrupted after they were verified.

use std::path::Path;

use semel_core::limits::{SCRUB_STEP_BYTES, SNAPSHOT_CHUNK_BYTES};

use super::{
    super::{
        SnapshotError,
        scrub::{Which, verify_files},
        store::Condition,
    },
    DIR, OWNER, build, meta, open, rows, write_file,
};
use crate::disk::fault::FaultDisk;

#[test]
fn a_scrub_finds_and_deletes_a_corrupt_file_and_asks_for_a_replacement() {
    let disk = FaultDisk::new();
    let store = open(&disk).expect("opened");
    let older = build(&store, 10).expect("built");
    let newest = build(&store, 20).expect("built");
    assert!(store.scrub(Which::Unread).next().is_none(), "both were read when they were written");
    let read: u64 = store.scrub(Which::All).map(|bytes| bytes.expect("read")).sum();
    assert_eq!((read, store.is_one_lost()), (older.bytes + newest.bytes, false));
    assert!(disk.flip_bit(&newest.path, newest.bytes / 2, 3));
    assert!(store.scrub(Which::All).all(|step| step.is_ok()));
    assert!(store.is_one_lost());
    assert_eq!(store.newest_verified().expect("read"), Some(older.clone()));
    assert_eq!(store.older_verified_index(), None, "one file doesn't allow purging the log");
    assert_eq!(disk.contents(&newest.path), None, "it is deleted, because there is a good one");
    build(&store, 21).expect("built");
    assert!(!store.is_one_lost());
    assert_eq!(store.older_verified_index(), Some(10));
    // If all files are damaged, they are kept for inspection.
    for (path, _) in store.list() {
        assert!(disk.flip_bit(&path, 100, 3));
    }
    assert!(store.scrub(Which::All).all(|step| step.is_ok()));
    assert_eq!(store.newest_verified().expect("read"), None);
    assert!(store.list().iter().all(|(_, condition)| matches!(condition, Condition::Bad(_))));
    assert_eq!(store.list().len(), 2);
}

#[test]
fn the_page_cache_hides_no_damage() {
    let disk = FaultDisk::new();
    let store = open(&disk).expect("opened");
    let built = build(&store, 10).expect("built");
    assert!(disk.flip_bit_beneath_cache(&built.path, built.bytes / 2, 3));
    assert!(store.scrub(Which::All).all(|step| step.is_ok()));
    assert!(store.is_one_lost());
}

#[test]
fn a_start_reads_only_the_file_that_it_may_need() {
    let disk = FaultDisk::new();
    let store = open(&disk).expect("opened");
    let [older, newest] = [10, 20].map(|index| build(&store, index).expect("built"));
    assert!(disk.flip_bit(&newest.path, newest.bytes - 1, 0));
    for applied in [None, Some(19)] {
        let behind = open(&disk.copy()).expect("opened");
        assert_eq!(behind.newest_presumed(applied).expect("read"), Some(older.clone()));
    }
    let store = open(&disk).expect("opened");
    assert_eq!(store.newest_presumed(Some(20)).expect("read"), Some(newest.clone()));
    assert_eq!((store.newest_bytes(), store.older_verified_index()), (newest.bytes, None));
    // A peer that received the file has rejected it.
    store.verify_again(&newest).expect("read");
    assert!(store.is_one_lost());
    assert_eq!(store.newest_presumed(Some(20)).expect("read"), Some(older));
}

#[test]
fn a_large_file_is_scrubbed_in_steps_and_may_be_pruned_meanwhile() {
    let disk = FaultDisk::new();
    let wide: Vec<_> =
        rows(40, 3).into_iter().map(|(key, _)| (key, vec![7; SNAPSHOT_CHUNK_BYTES / 8].into())).collect();
    write_file(&disk, format!("{DIR}/snapshot-{:020}-{:08}.semel", 5, 1), &meta(5), &wide, SNAPSHOT_CHUNK_BYTES);
    let store = open(&disk).expect("opened");
    let steps: Vec<u64> = store.scrub(Which::Unread).map(|bytes| bytes.expect("read")).collect();
    assert!(steps.len() >= 4, "{steps:?}");
    assert!(steps.iter().all(|bytes| *bytes < 2 * SCRUB_STEP_BYTES), "{steps:?}");
    let file = store.newest_verified().expect("read").expect("it is good");
    assert_eq!(steps.iter().sum::<u64>(), file.bytes);
    let mut pass = store.scrub(Which::All);
    pass.next().expect("a step").expect("read");
    for index in [6, 7] {
        build(&store, index).expect("built");
    }
    assert!(pass.all(|step| step.is_ok()), "a file that was deleted meanwhile is not damaged");
    assert!(!store.is_one_lost());
}

#[test]
fn files_of_a_stopped_node_are_verified_separately() {
    let disk = FaultDisk::new();
    let store = open(&disk).expect("opened");
    let older = build(&store, 10).expect("built");
    let newest = build(&store, 20).expect("built");
    drop(store);
    assert!(disk.flip_bit(&older.path, older.bytes - 1, 0));
    let found = verify_files(&disk, Path::new(DIR), OWNER).expect("listed");
    let [first, second] = &found[..] else { panic!("{found:?}") };
    assert_eq!(first.found.as_ref().expect("whole"), &newest);
    assert!(matches!(second.found, Err(SnapshotError::Damaged { .. })), "{second:?}");
    assert!(disk.contents(&older.path).is_some(), "nothing is deleted");
    assert!(verify_files(&disk, Path::new("/elsewhere"), OWNER).expect("nothing there").is_empty());
}
