//! Formats, names and retention. `tests/recovery/backup` covers the rest against real nodes and an S3 server.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use proptest::prelude::*;
use semel_core::id::{ClusterId, LineageId, Position, Time};
use semel_fuzz::Target;
use semel_raft::CommittedEntry;
use semel_records::{
    codec::{self, Entry, Logged},
    data::{Blob, Command, OuterKey, Rewrapped, RootsRewrapped, Sealed, SealingEnabled, Wrapped},
};
use semel_storage::backup::ring::Ring;
use sha2::{Digest, Sha256};

use super::{
    Catalog, Location, Store,
    catalog::{LOG, LogName, SnapshotName},
    keyring,
    lineage::Marker,
    s3,
    segment::{ArchivedEntry, EntryId, Segment},
    snapshotter::prune,
};

const CLUSTER: ClusterId = ClusterId([0x22; 16]);

fn entry(index: u64) -> ArchivedEntry {
    ArchivedEntry { index, term: 3, payload: Bytes::from(vec![7; index as usize % 3]) }
}

fn segment(first: u64, last: u64) -> Segment {
    Segment { previous: entry(first - 1).id(), entries: (first..=last).map(entry).collect() }
}

#[test]
fn segment_format_1_stays_readable() {
    let golden = include_bytes!("../../../tests/golden/continuous-backup-v1/segment.log");
    assert_eq!(Segment::decode(golden).unwrap(), segment(5, 7));
    assert_eq!(LogName::of(&segment(5, 7)).to_string(), "00000000000000000007-652e72a9ab10ce9f_5.log");
    for at in 0..golden.len() {
        let mut flipped = golden.to_vec();
        flipped[at] ^= 1;
        assert!(Segment::decode(&flipped).is_err() && Segment::decode(&golden[..at]).is_err(), "byte {at}");
    }
}

#[test]
fn fuzz_backup_segment() {
    let good = [segment(5, 7), segment(1, 1), segment(1, 40)].map(|segment| segment.encode().unwrap()).to_vec();
    let mend = |bytes: &mut Vec<u8>| {
        if let Some((content, checksum)) = bytes.split_last_chunk_mut::<32>() {
            checksum.copy_from_slice(&Sha256::digest(&*content));
        }
    };
    Target { name: "backup-segment", good, words: &["semellog"], cases: 2000 }.run(mend, |bytes| {
        let Ok(segment) = Segment::decode(bytes) else { return false };
        assert_eq!(Segment::decode(&segment.encode().unwrap()).unwrap(), segment);
        true
    });
}

#[test]
fn marker_format_stays_readable() {
    let marker = Marker::decode(b"22222222222222222222222222222222 7 1493476f7482884f\n");
    assert_eq!(marker, Some(Marker { cluster_id: CLUSTER, position: Position(7) }));
}

proptest! {
    #[test]
    fn a_marker_with_a_flipped_bit_is_rejected(id: [u8; 16], position: u64, at: prop::sample::Index, bit in 0..8_u8) {
        let marker = Marker { cluster_id: ClusterId(id), position: Position(position) };
        let mut bytes = marker.encode();
        prop_assert_eq!(Marker::decode(&bytes), Some(marker));
        *at.get_mut(&mut bytes) ^= 1_u8 << bit;
        prop_assert_eq!(Marker::decode(&bytes), None);
    }

    #[test]
    fn names_round_trip(index in 1..u64::MAX, digest: u64, time: u64, nonce: u32, is_gap: bool, junk in "[^0-9]{1,3}") {
        let last = EntryId { index, digest };
        let log = LogName { last, first: index / 2 + 1, is_gap };
        let snapshot = SnapshotName { last, time: Time(time / 2), taken: Time(time), nonce };
        prop_assert_eq!(LogName::parse(&log.to_string()), Some(log));
        prop_assert_eq!(SnapshotName::parse(&snapshot.to_string()), Some(snapshot));
        prop_assert_eq!(LogName::parse(&format!("{log}{junk}")), None);
        prop_assert_eq!(SnapshotName::parse(&format!("{snapshot}{junk}")), None);
    }
}

#[test]
fn a_segment_continues_only_its_own_history() {
    let segment = segment(5, 7);
    assert_eq!(segment.following(entry(4).id()).unwrap().len(), 3);
    assert_eq!(segment.following(entry(6).id()).unwrap(), [entry(7)]);
    for other in [entry(3), entry(8), ArchivedEntry { term: 4, ..entry(4) }, ArchivedEntry { term: 4, ..entry(6) }] {
        assert!(segment.following(other.id()).is_none(), "{other:?}");
    }
}

#[test]
fn redaction_removes_root_keys_and_nothing_else() {
    let wrapped = |bytes: &'static [u8]| Wrapped { wrapping_id: 2, bytes: Blob(bytes.into()) };
    let with_root = |root| {
        let enabled = SealingEnabled {
            outer: OuterKey { id: 2, check: [1; 8] },
            root: wrapped(root),
            data_key: wrapped(b"data"),
            downstream_secret: wrapped(b"secret"),
            actor: Sealed::default(),
            detail: Sealed::default(),
        };
        let rewrapped = RootsRewrapped { roots: vec![Rewrapped { of: None, root: wrapped(root) }] };
        let commands =
            [Logged::from(Command::SealingEnabled(&enabled)), Logged::from(Command::RootsRewrapped(&rewrapped))];
        Entry { time: Time(9), commands: commands.map(Arc::new).to_vec() }
    };
    let entry = with_root(b"root");
    let committed = CommittedEntry { index: 1, term: 1, payload: codec::encode(&entry), entry: Some(entry) };
    assert_eq!(ArchivedEntry::redacted(committed).decode().unwrap(), Some(with_root(b"")));
}

#[test]
fn a_late_export_does_not_bring_back_an_older_ring() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::local(directory.path()).unwrap();
    for position in [5, 10, 9] {
        let ring = Ring { lineage_id: LineageId([1; 16]), position: Position(position), entries: Vec::new() };
        keyring::export(&store, &ring).unwrap();
        keyring::delete_older(&store).unwrap();
    }
    assert_eq!(store.children().unwrap(), ["00000000000000000010.ring"]);
}

#[test]
fn retention_keeps_what_the_cutoff_needs_and_chains_allow_overlaps() {
    let directory = tempfile::tempdir().unwrap();
    let root = Store::local(directory.path()).unwrap();
    let read = || Catalog::read(&root, CLUSTER).unwrap();
    for (index, file) in [(2, "manifest.json"), (6, "manifest.json"), (9, "manifest.json"), (10, "part-000000")] {
        let name = SnapshotName { last: entry(index).id(), time: Time(index), taken: Time(index), nonce: 0 };
        read().snapshot(name).put(&format!("data/{file}"), vec![1]).unwrap();
    }
    for (first, last) in [(3, 4), (5, 7), (6, 6), (7, 10), (12, 13)] {
        read().store.child(LOG).put(&LogName::of(&segment(first, last)).to_string(), vec![1]).unwrap();
    }
    assert_eq!((read().reach(1), read().reach(2), read().reach(11), read().end()), (1, 10, 13, 13));
    for (cutoff, wall, left) in [(5, 0, (3, 5, 1)), (8, 0, (2, 3, 1)), (99, u64::MAX, (1, 2, 0))] {
        prune(&read(), Time(cutoff), Time(wall), &mut None).unwrap();
        let catalog = read();
        assert_eq!((catalog.snapshots.len(), catalog.log.len(), catalog.unfinished.len()), left, "at {cutoff}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// One segment for each entry, and a snapshot at some. An entry's index is also its time.
    #[test]
    fn retention_deletes_exactly_the_log_that_an_expired_snapshot_covers(
        snapshots in prop::collection::btree_set(1..8_u64, 1..3),
        cutoffs in prop::collection::btree_set(0..9_u64, 1..4),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let root = Store::local(directory.path()).unwrap();
        let read = || Catalog::read(&root, CLUSTER).unwrap();
        let log = read().store.child(LOG);
        let upload = |index| log.put(&LogName::of(&segment(index, index)).to_string(), vec![1]).unwrap();
        let left = || read().log.iter().map(|name| name.last.index).collect::<Vec<_>>();
        (1..=8).for_each(upload);
        for &index in &snapshots {
            let name = SnapshotName { last: entry(index).id(), time: Time(index), taken: Time(index), nonce: 0 };
            read().snapshot(name).put("data/manifest.json", vec![1]).unwrap();
        }
        let mut pruned = None;
        for (cutoff, is_after_late_upload) in cutoffs.into_iter().map(|at| (at, false)).chain([(9, false), (9, true)]) {
            if is_after_late_upload {
                upload(1);
            }
            prune(&read(), Time(cutoff), Time(0), &mut pruned).unwrap();
            let covered = snapshots.range(..=cutoff).next_back().copied().unwrap_or(0);
            prop_assert_eq!(left(), (covered + 1..=8).collect::<Vec<_>>(), "at {}", cutoff);
        }
    }
}

#[test]
fn urls_are_parsed_as_typed_and_never_taken_for_paths() {
    let parse = |text: &str| Location::parse(Path::new(text));
    let good = [("S3://b/x/\n", "s3://b/x"), ("s3://b", "s3://b"), ("file:///a%20b", "/a b"), ("at-09:30", "at-09:30")];
    for (text, shown) in good {
        assert_eq!(parse(text).unwrap().to_string(), shown);
    }
    for bad in ["", "gs://b", "s3:/b", "s3:b", "s3://", "s3://h:9000/b", "s3://k:s@b", "s3://b/../c", "file://host/a"] {
        assert!(parse(bad).is_err(), "{bad}");
    }
    for (inner, outer, is) in
        [("s3://b/x/y", "s3://b/x", true), ("s3://b/xy", "s3://b/x", false), ("a/../b", "a", false)]
    {
        assert_eq!(parse(inner).unwrap().is_within(&parse(outer).unwrap()), is, "{inner}");
    }
}

#[test]
fn errors_do_not_repeat_signed_requests() {
    let describe = |text: &str| s3::describe(&std::io::Error::other(text));
    let echoed = describe("<Error><Code>SignatureDoesNotMatch</Code><CanonicalRequest>hunter2</CanonicalRequest>");
    assert!(echoed.contains("SignatureDoesNotMatch") && !echoed.contains("hunter2"), "{echoed}");
    assert_eq!(describe("POST https://sts.example/?Token=hunter2\nfailed\x1b"), "POST https://sts.example/ failed");
}
