//! Tests that a list's entries read like any other heads, and that its deleted entries don't slow a scan.

use std::collections::BTreeSet;

use semel_records::data::{Counters, Head, QUEUE};

use super::{removed::with_one_claim, *};
use crate::store::directory::{self, EngineKind};

fn entry(of: u8, n: usize) -> RecordRef {
    RecordRef { operation: QUEUE, record: KeyedHash((n as u128).to_be_bytes()), ..record(of) }
}

/// Adds or removes an entry, and counts it as the rules do.
fn put(store: &Records, entry: &RecordRef, is_present: bool) {
    let counted = |head: &Option<Arc<Head>>| Counters { bytes: head.is_some().into(), ..Counters::default() };
    store.edit(|state| {
        let (old, new) = (state.load(entry), state.load(&record(1)).filter(|_| is_present));
        state.count(entry, counted(&new), counted(&old));
        state.save(entry, new);
    });
}

fn first(store: &Records, tenant: &Tenant, after: Option<&RecordRef>, max: usize) -> Vec<RecordRef> {
    store.read().scan_heads(tenant, Some(QUEUE), after, max).found.into_iter().map(|(entry, _)| entry).collect()
}

#[test]
fn one_read_gets_past_all_removed_entries_also_after_a_restart() {
    let (dir, count) = (tempfile::tempdir().unwrap(), 2 * limits::SCAN_TOMBSTONES_MAX);
    let store = with_one_claim(directory::open(EngineKind::Fjall, &dir.path().join("engine")).unwrap());
    let is_found = |store: &Records| first(store, &record(1).tenant, None, 1) == [entry(1, count)];
    (0..=count).for_each(|n| put(&store, &entry(1, n), true));
    store.flush().unwrap();
    (0..count).for_each(|n| put(&store, &entry(1, n), false));
    assert!(is_found(&store));
    store.flush().unwrap();
    let keys = KeyRange::prefix(keys::tenant_prefix(keys::HEADS, &record(1).tenant, Some(QUEUE)));
    assert!(engine(&store).scan_with_removed(&keys).unwrap().count() > count, "the engine still has them");
    assert!(is_found(&store) && is_found(&Records::open(engine(&store)).unwrap()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_list_has_its_entries_whenever_flushes_restarts_and_installs_happen(
        steps in prop::collection::vec((0..8_u8, 0..2_u8, 0..12_usize), 1..80),
    ) {
        let (mut store, mut plain) = (with_one_claim(Arc::new(MemoryEngine::new())), BTreeSet::new());
        for (kind, of, n) in steps {
            let place = entry(of, n);
            match kind {
                0 => store.flush().unwrap(),
                1 => store = store.flush().and_then(|()| Records::open(engine(&store))).unwrap(),
                2 => {
                    let mut rows = store.snapshot().unwrap().rows.into_scan().unwrap();
                    put(&store, &place, !plain.contains(&place));
                    store.install(Arc::new(MemoryEngine::new()), &mut rows).unwrap();
                }
                _ => {
                    put(&store, &place, kind > 4);
                    let _ = if kind > 4 { plain.insert(place.clone()) } else { plain.remove(&place) };
                }
            }
            for tenant in [record(0).tenant, record(1).tenant] {
                for after in [None, Some(&place), Some(&record(of))] {
                    let expected = plain.iter().filter(|entry| entry.tenant == tenant && Some(*entry) > after);
                    prop_assert_eq!(first(&store, &tenant, after, 3), expected.take(3).cloned().collect::<Vec<_>>());
                }
            }
            let expected = plain.iter().filter(|entry| entry.tenant == place.tenant && **entry > place);
            prop_assert!(store.read().entries_after(&place).eq(expected.cloned()));
        }
    }
}
