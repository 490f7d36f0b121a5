//! Read-ahead of the deadline index changes what a sweep costs, but never what it finds.

use std::collections::BTreeMap;

use semel_records::data::{Deadline, DeadlineKind};

use super::*;
use crate::store::directory::{self, EngineKind};

const AHEAD: u64 = limits::DEADLINES_READ_AHEAD as u64;

/// A store's deadline index, and a plain map as its model.
struct Index {
    store: Records,
    plain: BTreeMap<(Time, RecordRef), Deadline>,
}

impl Index {
    fn over(engine: Arc<dyn Engine>) -> Self {
        Self { store: Records::open(engine).unwrap(), plain: BTreeMap::new() }
    }

    /// Writes these entries with the given `bytes`, or removes them for `None`. Three entries share each time.
    fn put(&mut self, entries: impl Iterator<Item = u64>, bytes: Option<u64>) {
        for n in entries {
            let (at, kind) = (Time(n / 3), DeadlineKind::Evidence);
            let deadline = bytes.map(|bytes| Deadline { kind, then: at, since: at, bytes, has_body: false, rows: 0 });
            self.put_one(at, record((n % 3) as u8), deadline);
        }
    }

    fn put_one(&mut self, at: Time, record: RecordRef, deadline: Option<Deadline>) {
        let is_new = self.plain.remove(&(at, record.clone())).is_none();
        self.store.inner.write().overlay.put_deadline(at, &record, deadline, is_new);
        self.plain.extend(deadline.map(|deadline| ((at, record), deadline)));
    }

    fn due(&self, now: u64) -> impl Iterator<Item = (Time, RecordRef, Deadline)> {
        let all = self.plain.iter().map(|((at, record), deadline)| (*at, record.clone(), *deadline));
        all.take_while(move |(at, ..)| at.0 <= now)
    }

    fn sweep(&mut self, now: u64, max: usize) {
        let due = self.store.read().due(Time(now), max);
        assert_eq!(due, self.due(now).take(max).collect::<Vec<_>>());
        due.into_iter().for_each(|(at, record, _)| self.put_one(at, record, None));
    }

    /// Runs the next of a flush's three steps: freeze the layer, write it to the engine, drop it from the overlay.
    fn flush_a_step(&self, is_written: &mut bool) {
        let mut unfinished = self.store.unfinished.lock();
        match &*unfinished {
            None => (*unfinished, *is_written) = (Some(self.store.begin_flush()), false),
            Some(flush) if !std::mem::replace(is_written, true) => self.store.write(flush).unwrap(),
            Some(_) => drop((unfinished.take(), self.store.inner.write().overlay.end_flush())),
        }
    }
}

proptest! {
    #[test]
    fn sweeps_find_what_a_plain_map_holds_also_in_the_middle_of_flushes(
        steps in proptest::collection::vec((0..9, 0..4 * AHEAD, 0..2 * AHEAD), 1..50),
    ) {
        let (mut index, mut is_written) = (Index::over(Arc::new(MemoryEngine::new())), false);
        for (what, from, count) in steps {
            match what {
                0..2 => index.put(from..from + count, Some(count)),
                2 => index.put((from..from + count).step_by(2), None),
                3..5 => index.sweep(from / 2, count as usize),
                5 => assert_eq!(index.store.due_by(Time(from)), index.due(from).next().map(|due| due.0)),
                _ => index.flush_a_step(&mut is_written),
            }
        }
        index.sweep(u64::MAX, usize::MAX);
    }
}

#[test]
fn many_small_sweeps_read_each_entry_once_and_little_that_is_not_due() {
    let engine = Arc::new(OnDisk::new(&Arc::default(), 0));
    let mut index = Index::over(engine.clone());
    index.put(0..12 * AHEAD, Some(1));
    index.store.flush().unwrap();
    (0..AHEAD).for_each(|now| index.sweep(now, 100));
    assert_eq!(engine.rows_read.load(Ordering::Relaxed), 4 * AHEAD);
}

#[test]
fn a_sweep_continues_past_chunks_that_hold_only_tombstones() {
    let (dir, most) = (tempfile::tempdir().unwrap(), limits::SCAN_TOMBSTONES_MAX as u64);
    let mut index = Index::over(directory::open(EngineKind::Fjall, &dir.path().join("engine")).unwrap());
    index.put(0..3 * most + 9, Some(1));
    index.store.flush().unwrap();
    index.put(1..3 * most, None);
    index.store.flush().unwrap();
    [0, 1, most, u64::MAX].into_iter().for_each(|now| index.sweep(now, 100));
}
