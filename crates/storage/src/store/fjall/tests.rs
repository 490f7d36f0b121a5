//! Tests that are specific to this engine: compaction, its files, and stores of release 0.1.0.

use std::{collections::BTreeMap, os::unix::fs::FileExt, path::PathBuf, time::Instant};

use semel_fuzz::Target;
use semel_records::{
    codec::{
        self,
        keys::{META_GLOBALS, StoreKey},
    },
    data::{Blob, Formed, Globals, Wrapped},
};

use super::{manifest::RunInfo, *};
use crate::store::engine::Row;

/// A batch whose 64 keys interleave with those of all other batches. Its value does not compress.
fn batch(number: usize, bytes: usize) -> Batch {
    let value: Bytes = (0..bytes / 64).map(|at| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()) as u8).collect();
    let mut batch = Batch::new();
    (0..64).for_each(|row| batch.put(format!("{row:02}-{number:04}"), value.clone()));
    batch
}

fn opened() -> (tempfile::TempDir, FjallEngine) {
    let dir = tempfile::tempdir().unwrap();
    let engine = FjallEngine::open(dir.path()).unwrap();
    (dir, engine)
}

fn set(engine: &FjallEngine, key: &'static str, value: Option<&'static str>) {
    engine.write(vec![(key.into(), value.map(Bytes::from))].into()).unwrap();
}

fn compact(engine: &FjallEngine) {
    engine.compact().unwrap().blocking_recv().unwrap();
}

fn rows(engine: &FjallEngine) -> Vec<Row> {
    engine.scan(&KeyRange::all()).unwrap().map(Result::unwrap).collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    crate::disk::walk(dir, &mut |path, _| files.push(path)).unwrap();
    files
}

fn is_on_disk(dir: &Path, text: &str) -> bool {
    files(dir).iter().flat_map(fs::read).any(|bytes| bytes.windows(text.len()).any(|found| found == text.as_bytes()))
}

#[track_caller]
fn eventually(holds: impl Fn() -> bool) {
    let until = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < until, "timed out");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn deleted_and_overwritten_values_leave_the_disk_after_their_last_reader() {
    let (dir, engine) = opened();
    compact(&engine);
    set(&engine, "deleted", Some("first secret"));
    set(&engine, "overwritten", Some("SECOND SECRET"));
    let (view, scan) = (engine.snapshot().unwrap(), engine.scan(&KeyRange::all()).unwrap());
    set(&engine, "deleted", None);
    set(&engine, "overwritten", Some(""));
    compact(&engine);
    eventually(|| manifest::ids_on_disk(dir.path()).unwrap().len() == 3);
    assert_eq!(view.get(b"deleted").unwrap().unwrap(), "first secret");
    assert_eq!(view.into_scan().unwrap().map(Result::unwrap).count(), 2);
    assert!(is_on_disk(dir.path(), "first secret"));
    assert_eq!(scan.map(Result::unwrap).count(), 2);
    eventually(|| ["deleted", "first secret", "SECOND SECRET"].iter().all(|text| !is_on_disk(dir.path(), text)));
    assert_eq!(rows(&engine), [("overwritten".into(), "".into())]);
}

#[test]
fn a_store_that_is_compacted_to_nothing_opens_again() {
    let (dir, engine) = opened();
    set(&engine, "a", Some("1"));
    set(&engine, "a", None);
    compact(&engine);
    drop(engine);
    for _ in 0..2 {
        assert_eq!(rows(&FjallEngine::open(dir.path()).unwrap()), []);
    }
}

#[test]
fn the_store_shrinks_by_itself_when_large_values_are_replaced_by_small_ones() {
    let (dir, engine) = opened();
    engine.write(batch(0, 2 << 20)).unwrap();
    assert!(engine.disk_bytes().unwrap() > 2 << 20);
    engine.write(batch(0, 64)).unwrap();
    eventually(|| OsDisk.bytes_below(dir.path()).unwrap() < 64 << 10);
    assert_eq!(rows(&engine).len(), 64);
}

#[test]
fn a_batch_is_compressed_when_it_is_first_written() {
    let ((_dir, engine), value) = (opened(), Bytes::from(vec![7; 1 << 20]));
    engine.write(vec![("a".into(), Some(value.clone()))].into()).unwrap();
    assert!(engine.disk_bytes().unwrap() < 64 << 10);
    assert_eq!(engine.get(b"a").unwrap(), Some(value));
}

#[test]
fn a_run_that_the_manifest_does_not_list_is_ignored_and_deleted() {
    let (dir, engine) = opened();
    set(&engine, "a", Some("committed"));
    let before = manifest::read(dir.path()).unwrap();
    set(&engine, "a", Some("interrupted"));
    drop(engine);
    manifest::write(dir.path(), &before).unwrap();
    let engine = FjallEngine::open(dir.path()).unwrap();
    assert_eq!(engine.get(b"a").unwrap().unwrap(), "committed");
    eventually(|| !is_on_disk(dir.path(), "interrupted"));
}

#[test]
fn a_read_takes_a_few_blocks_and_an_absent_key_none() {
    let (_dir, engine) = opened();
    let mut rows = (0..5000).map(|row| Ok((format!("{:08}", 2 * row).into(), vec![7; 1000].into())));
    engine.load_sorted(&mut rows, Batch::new()).unwrap();
    assert!(engine.get(b"00002001").unwrap().is_none());
    assert_eq!(engine.store.cache.size(), 0);
    assert!(engine.get(b"00002000").unwrap().is_some());
    assert!(engine.store.cache.size() < 16 << 10);
    assert!((0..10_000).all(|row| engine.get(format!("{row:08}").as_bytes()).unwrap().is_some() == (row % 2 == 0)));
}

#[test]
fn the_newest_value_is_found_through_all_tiers_during_compactions_and_after_restarts() {
    let (dir, mut engine) = opened();
    let (mut model, mut number) = (BTreeMap::new(), 0_u64);
    let key = |key: u64| Bytes::from(format!("{key:04}"));
    let mut has_tier_2 = false;
    while !has_tier_2 {
        assert!(number < 1000 && engine.store.runs.load().len() < 4 * limits::FJALL_RUNS_MAX);
        has_tier_2 = engine.store.runs.load().iter().any(|run| run.info.tier == 2);
        let mut batch = Batch::new();
        // The first batch has every key.
        for (row, key) in (number * 7 % 50..1000).step_by(if number == 0 { 1 } else { 47 }).map(key).enumerate() {
            if (number + row as u64).is_multiple_of(3) {
                batch.delete(key.clone());
                model.remove(&key);
            } else {
                batch.put(key.clone(), number.to_string());
                model.insert(key, Bytes::from(number.to_string()));
            }
        }
        engine.write(batch).unwrap();
        if number == 3 {
            drop(engine.compact());
        }
        if number % 23 == 0 || has_tier_2 {
            drop(engine);
            engine = FjallEngine::open(dir.path()).unwrap();
            assert!(rows(&engine).into_iter().eq(model.clone()), "after {number}");
        }
        let (start, end) = (key(number * 5), key(number * 5 + 40));
        let scanned = engine.scan(&KeyRange::new(start.clone(), end.clone())).unwrap().map(Result::unwrap);
        assert!(scanned.eq(model.range(start..end).map(|(key, value)| (key.clone(), value.clone()))), "after {number}");
        for key in (number % 31..1000).step_by(31).map(key) {
            assert_eq!(engine.get(&key).unwrap().as_ref(), model.get(&key), "after {number}");
        }
        number += 1;
    }
}

/// One tree directly in the directory, with plain values and native tombstones.
fn store_of_0_1_0() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let tree = lsm_tree::Config::new(dir.path(), Default::default(), Default::default()).open().unwrap();
    let mut first = tree.ingestion().unwrap();
    [("a", ""), ("b", "2"), ("c", "3")].into_iter().for_each(|(key, value)| first.write(key, value).unwrap());
    first.finish().unwrap();
    let mut second = tree.ingestion().unwrap();
    second.write_tombstone("c").unwrap();
    second.finish().unwrap();
    dir
}

#[test]
fn a_store_of_0_1_0_is_adopted_unless_its_table_list_is_damaged() {
    let dir = store_of_0_1_0();
    assert_eq!(rows(&FjallEngine::open(dir.path()).unwrap()), [("a".into(), "".into()), ("b".into(), "2".into())]);
    assert!(!dir.path().join("current").exists(), "0.1.0 must not write to the adopted tree");
    let engine = FjallEngine::open(dir.path()).unwrap();
    set(&engine, "b", None);
    assert_eq!([b"a", b"b", b"c"].map(|key| engine.get(key).unwrap()), [Some("".into()), None, None]);
    compact(&engine);
    assert_eq!(rows(&engine), [("a".into(), "".into())]);

    let dir = store_of_0_1_0();
    fs::copy(dir.path().join("v1"), dir.path().join("v2")).unwrap();
    assert!(matches!(FjallEngine::open(dir.path()), Err(EngineError::Damaged { .. })));
}

#[test]
fn a_store_that_0_1_0_wrote_above_its_feature_level_is_not_adopted() {
    let opens = [2, 4].map(|feature_level| {
        let formed = Formed {
            lineage_id: Default::default(),
            cluster_id: Default::default(),
            cluster_name: String::new(),
            downstream_secret: Wrapped { wrapping_id: 0, bytes: Blob(vec![0; 32].into()) },
            feature_level,
            limits: Default::default(),
            policy: Default::default(),
        };
        let globals = codec::encode(&Globals { formed: Some(Arc::new(formed)), ..Globals::default() });
        let dir = store_of_0_1_0();
        let tree = lsm_tree::Config::new(dir.path(), Default::default(), Default::default()).open().unwrap();
        let mut batch = tree.ingestion().unwrap();
        batch.write(&StoreKey::Meta(META_GLOBALS.into()).encode()[..], &globals[..]).unwrap();
        batch.finish().unwrap();
        drop(tree);
        FjallEngine::open(dir.path()).is_ok()
    });
    assert_eq!(opens, [true, false]);
}

#[test]
fn a_wrong_bit_in_any_byte_of_any_file_is_damage_or_changes_nothing() {
    let (dir, engine) = opened();
    set(&engine, "a", Some("1"));
    set(&engine, "b", Some("2"));
    compact(&engine);
    set(&engine, "b", None);
    eventually(|| manifest::ids_on_disk(dir.path()).unwrap().len() == 2);
    drop(engine);
    let read = || {
        crate::store::watched::caught(NAME, || {
            let store = Store::open(dir.path(), OsDisk.try_lock(&dir.path().join(LOCK)).map_err(not_opened)?);
            let runs = store.map_err(not_opened)?.runs.load_full();
            // Check each read separately, so that one that fails can't hide another that returns wrong data.
            let scanned = scan::live(&runs, &KeyRange::all()).collect::<Result<Vec<_>, _>>();
            Ok([
                scanned.ok().map(|rows| rows == [("a".into(), "1".into())]),
                scan::get(&runs, b"a").ok().map(|value| value == Some("1".into())),
                scan::get(&runs, b"b").ok().map(|value| value.is_none()),
            ])
        })
    };
    for path in files(dir.path()) {
        let file = fs::File::options().write(true).open(&path).unwrap();
        for (at, byte) in (0..).zip(fs::read(&path).unwrap()) {
            file.write_all_at(&[byte ^ 1], at).unwrap();
            assert!(!read().is_ok_and(|right| right.contains(&Some(false))), "byte {at} of {}", path.display());
            file.write_all_at(&[byte], at).unwrap();
        }
    }
    eventually(|| read().is_ok_and(|right| right == [Some(true); 3]));
}

#[test]
fn a_compaction_that_fails_stops_the_writer() {
    let (dir, engine) = opened();
    engine.write(batch(0, 64 << 10)).unwrap();
    let table = files(dir.path()).into_iter().max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    fs::File::options().write(true).open(table).unwrap().write_all_at(b"damage", 1000).unwrap();
    let mut writes = (1..3 * limits::FJALL_RUNS_MAX).map(|number| engine.write(batch(number, 640)));
    assert!(writes.any(|written| written.is_err()));
    assert!(writes.all(|written| written.is_err()));
    assert!(engine.compact().unwrap().blocking_recv().is_err());
}

/// If the filter's hash or an encoding changed, keys in existing stores would no longer be found.
#[test]
fn layout_2_is_read_as_it_was_released() {
    let (golden, dir) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/store-v2"), tempfile::tempdir().unwrap());
    for path in files(&golden) {
        let copy = dir.path().join(path.strip_prefix(&golden).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(path, copy).unwrap();
    }
    let engine = FjallEngine::open(dir.path()).unwrap();
    assert_eq!([b"a", b"b"].map(|key| engine.get(key).unwrap()), [Some("1".into()), None]);
}

#[test]
fn fuzz_store_manifest() {
    let run = RunInfo { id: 7, tier: 1, is_adopted: false, checksum: 9 };
    let good = manifest::encode(&[run; 3]);
    // libFuzzer learns the checksum from the comparison, so it finds other valid manifests.
    let is_intact = |bytes: &[u8]| {
        bytes.split_last_chunk().is_some_and(|(body, checksum)| crc32fast::hash(body).to_le_bytes() == *checksum)
    };
    Target { name: "store-manifest", good: vec![good], words: &[], cases: 1000 }.run(
        |_| {},
        |bytes| manifest::decode(bytes).inspect(|runs| assert!(*runs == [run; 3] || is_intact(bytes))).is_some(),
    );
}
