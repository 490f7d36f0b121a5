//! Deletion markers stay in the engine until compaction. Tests that no scan crosses all of them while it blocks
//! `apply`.

use super::*;
use crate::store::directory::{self, EngineKind};

pub(super) fn with_one_claim(engine: Arc<dyn Engine>) -> Records {
    let store = Records::open(engine).unwrap();
    let claim = Entry { time: Time(1_000_001), commands: vec![Arc::new(claim_of(record(1), 1, Some(1000)))] };
    for (index, entry) in (1..).zip([opening(), claim]) {
        store.apply(Mark { index, ..Mark::default() }, Some(&entry));
    }
    store
}

#[test]
fn a_scan_chunk_can_end_among_tombstones_and_the_next_resumes_there() {
    let (dir, most) = (tempfile::tempdir().unwrap(), limits::SCAN_TOMBSTONES_MAX);
    let store = with_one_claim(directory::open(EngineKind::Fjall, &dir.path().join("engine")).unwrap());
    // Enough live data that the deletions below don't trigger a compaction.
    store.read().engine.write(vec![(vec![u8::MAX].into(), Some(vec![0; 12 << 20].into()))].into()).unwrap();
    let head = store.read().load(&record(1));
    let nth = |n: usize| RecordRef { record: KeyedHash((n as u128).to_be_bytes()), ..record(0) };
    let (tenant, kept) = (nth(0).tenant, [most + 5, 4 * most, 4 * most + 1]);
    let all = || 0..5 * most;
    all().for_each(|n| store.inner.write().overlay.save(&nth(n), head.clone()));
    store.flush().unwrap();
    all().filter(|n| !kept.contains(n)).for_each(|n| store.inner.write().overlay.save(&nth(n), None));
    for is_flushed in [false, true] {
        let (mut stretches, mut after) = (Vec::new(), None);
        while stretches.is_empty() || after.is_some() {
            let stretch = store.read().scan_heads(&tenant, None, after.as_ref(), 100);
            stretches.push(stretch.found.into_iter().map(|(record, _)| record).collect::<Vec<_>>());
            after = stretch.reached;
        }
        assert!(stretches.len() == 5 && stretches[0].is_empty(), "flushed: {is_flushed}");
        assert_eq!(stretches.concat(), kept.map(nth));
        store.flush().unwrap();
    }
    let emptied = |max| store.inner.write().overlay.records_of(&tenant, max).into_iter().map(|(record, _)| record);
    assert!(
        emptied(2).eq(kept[..2].iter().copied().map(nth)),
        "the result is the same as on a replica without the tombstones"
    );
    assert!(emptied(2).eq([nth(kept[2])]));
}

#[test]
fn the_first_deadline_is_found_at_startup_and_not_by_the_first_entry() {
    let engine = Arc::new(OnDisk::new(&Arc::default(), 0));
    with_one_claim(engine.clone()).flush().unwrap();
    let store = Records::open(engine.clone()).unwrap();
    let before = engine.rows_read.load(Ordering::Relaxed);
    store.apply(Mark { index: 3, ..Mark::default() }, Some(&Entry { time: Time(1_000_002), commands: Vec::new() }));
    assert_eq!(engine.rows_read.load(Ordering::Relaxed), before);
    assert_eq!(store.due_by(Time(u64::MAX)), Some(Time(1_001_001)));
}
