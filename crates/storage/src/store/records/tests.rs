//! Model-based tests: the overlay must hold the same state as plain maps, whenever flushes, restarts and installs
//! happen.

mod due;
mod lists;
mod looks;
mod removed;
mod tombstones;

use std::{
    borrow::Cow,
    sync::atomic::{AtomicU64, Ordering},
};

use futures_util::FutureExt;
use proptest::prelude::*;
use semel_core::id::{ClusterId, Fence, KeyedHash, LineageId, Tenant, Uuid};
use semel_records::{
    codec::Logged,
    data::{
        Claim, Command, Fingerprints, Init, Limits, OuterKey, OwnerAction, OwnerCommand, Policy, ProposedOutcome,
        ProposedPoint, Reconciler, Resolve, Sealed, SealedInit, SealedTenantOpened, TenantClosed, TenantKeysDestroyed,
        TenantOpened, Verdict, Wrapped,
    },
    driver::{MemoryState, check::check},
    rules::admin::audit,
};

use super::*;
use crate::{
    disk::{Space, fault::FaultDisk, is_full},
    store::{
        engine::{KeyRange, LoadRows, Scan},
        memory::MemoryEngine,
    },
};

fn record(n: u8) -> RecordRef {
    // The names differ in length on purpose. Engine keys start with the length, so "b" sorts before "aa" there.
    let tenant = Tenant::parse(if n.is_multiple_of(3) { "aa" } else { "b" }).unwrap();
    RecordRef { tenant, operation: KeyedHash([n % 2; 16]), record: KeyedHash([n; 16]) }
}

fn sealed(text: &str) -> Sealed {
    Sealed { key_id: 1, bytes: Blob(text.as_bytes().to_vec().into()) }
}

fn outcome(n: u8) -> ProposedOutcome {
    let body = vec![n; usize::from(n) * 20];
    let body_bytes = u32::try_from(body.len()).unwrap();
    let body = Sealed { key_id: 1, bytes: Blob(body.into()) };
    ProposedOutcome { meta: sealed("meta"), body, digest: [n; 32], body_bytes }
}

fn owner(n: u8, fence: u64, action: OwnerAction) -> Logged {
    Command::Owner(
        Cow::Owned(OwnerCommand { record: record(n), fence: Fence(fence), action, actor: sealed("owner") }),
        None,
    )
    .into()
}

/// A command that closes a record's tenant or, with `is_last`, destroys its keys.
fn closing(n: u8, is_last: bool) -> Logged {
    let (tenant, actor, detail) = (record(n).tenant, sealed("operator"), sealed("why"));
    match is_last {
        false => Logged::from(Command::TenantClosed(&TenantClosed {
            tenant,
            request_id: Uuid([n; 16]),
            older_copies_stay: false,
            actor,
            detail,
        })),
        true => Logged::from(Command::TenantKeysDestroyed(&TenantKeysDestroyed { tenant, actor, detail })),
    }
}

fn command() -> impl Strategy<Value = Logged> {
    let key = 0u8..6;
    let fence = 0u64..60;
    prop_oneof![
        4 => (key.clone(), any::<bool>(), 0u32..3000, 0u32..3, 0u32..4).prop_map(|(n, staged, lease, replay, evidence)| {
            Logged::from(Command::Claim(Claim {
                record: record(n),
                id: sealed("id"),
                fingerprints: Fingerprints { keyed: vec![(1, [n; 32])], sealed: sealed("fp") },
                attempt_id: Uuid([n; 16]),
                lease_ms: Some(lease),
                staged,
                on_lapse: None,
                first_sent_at: None,
                labels: None,
                replay_s: Some(replay),
                evidence_s: Some(evidence),
                not_after: None,
                actor: sealed("me"),
            }.into()))
        }),
        1 => (key.clone(), fence.clone()).prop_map(|(n, f)| owner(n, f, OwnerAction::Begin(None))),
        1 => (key.clone(), fence.clone()).prop_map(|(n, f)| owner(n, f, OwnerAction::Renew(Some(2000)))),
        1 => (key.clone(), fence.clone()).prop_map(|(n, f)| {
            let point = ProposedPoint { sealed: sealed("point"), digest: [1; 32], data_bytes: 5 };
            owner(n, f, OwnerAction::Checkpoint(point))
        }),
        3 => (key.clone(), fence.clone(), any::<u8>())
            .prop_map(|(n, f, body)| owner(n, f, OwnerAction::Complete(outcome(body)))),
        1 => (key.clone(), fence.clone())
            .prop_map(|(n, f)| owner(n, f, OwnerAction::Release(Some(sealed("evidence"))))),
        1 => (key.clone(), fence.clone()).prop_map(|(n, f)| owner(n, f, OwnerAction::Suspend(None))),
        1 => (key.clone(), any::<bool>()).prop_map(|(n, is_last)| closing(n, is_last)),
        1 => (key, 0u64..60).prop_map(|(n, version)| Logged::from(Command::Resolve(Cow::Owned(Resolve {
            record: record(n),
            version: Position(version),
            verdict: Verdict::Completed(outcome(n)),
            by: Reconciler { actor: sealed("ops"), digest: [0; 32] },
            evidence: sealed("ledger"),
            request_id: Uuid([n; 16]),
        }), Default::default(), None))),
    ]
}

#[derive(Clone, Debug)]
enum Step {
    Apply(u64, Vec<Logged>),
    Flush,
    Reopen,
    Install,
    /// The disk fills up. An engine that is written to then fails permanently.
    Full,
    Room,
}

/// An engine on a disk that may be full. Once a write has failed, all later ones fail too.
struct OnDisk {
    engine: MemoryEngine,
    is_full: Arc<AtomicBool>,
    is_spent: AtomicBool,
    is_unreadable: AtomicBool,
    /// The free bytes that it requires for a write.
    room: u64,
    /// The number of rows read, by scans and by lookups.
    rows_read: AtomicU64,
}

impl OnDisk {
    fn new(is_full: &Arc<AtomicBool>, room: u64) -> Self {
        let (is_spent, is_unreadable) = (AtomicBool::new(false), AtomicBool::new(false));
        let (engine, is_full, rows_read) = (MemoryEngine::new(), Arc::clone(is_full), AtomicU64::new(0));
        Self { engine, is_full, is_spent, is_unreadable, room, rows_read }
    }
}

impl Engine for OnDisk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get(key).inspect(|row| _ = self.rows_read.fetch_add(row.is_some().into(), Ordering::Relaxed))
    }

    fn scan(&self, range: &KeyRange) -> Result<Scan<'_>, EngineError> {
        let count = |_: &Result<Row, EngineError>| {
            self.rows_read.fetch_add(1, Ordering::Relaxed);
        };
        Ok(Box::new(self.engine.scan(range)?.inspect(count)))
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        if self.is_full.load(Ordering::Relaxed) || self.is_spent.load(Ordering::Relaxed) {
            self.is_spent.store(true, Ordering::Relaxed);
            return Err(EngineError::Stopped { engine: "full" });
        }
        self.engine.write(batch)
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        if self.is_unreadable.load(Ordering::Relaxed) {
            return Err(EngineError::Stopped { engine: "full" });
        }
        self.engine.snapshot()
    }

    fn room_for(&self, _: u64) -> u64 {
        self.room
    }

    fn load_sorted(&self, rows: LoadRows<'_>, finish: Batch) -> Result<u64, EngineError> {
        let loaded = self.engine.load_sorted(rows, Batch::new())?;
        self.write(finish).map(|()| loaded)
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        self.engine.disk_bytes()
    }

    fn retire(&self) {}

    fn put_aside(&self, _: &Path) {}
}

struct Engines {
    is_full: Arc<AtomicBool>,
    made: AtomicU64,
}

impl OpenEngine for Engines {
    fn open(&self) -> Result<Arc<dyn Engine>, EngineError> {
        self.fresh()
    }

    fn fresh(&self) -> Result<Arc<dyn Engine>, EngineError> {
        self.made.fetch_add(1, Ordering::Relaxed);
        Ok(Arc::new(OnDisk::new(&self.is_full, 0)))
    }

    fn adopt(&self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// The disk of a test's stores. When it is "full", free space is below the reserve, but high enough that flushes are
/// tried.
struct Place {
    disk: FaultDisk,
    engines: Arc<Engines>,
}

impl Place {
    fn new() -> Self {
        let engines = Engines { is_full: Arc::default(), made: AtomicU64::new(0) };
        Self { disk: FaultDisk::new(), engines: Arc::new(engines) }
    }

    fn store(&self, engine: Arc<dyn Engine>) -> Records {
        let store = Records::open(engine).unwrap();
        store.defer_flushes_when_full(
            Arc::new(Space::new(Arc::new(self.disk.clone()), Path::new("/d"), 1000)),
            self.engines.clone(),
        );
        store
    }

    fn set_full(&self, is_full: bool) {
        self.engines.is_full.store(is_full, Ordering::Relaxed);
        self.disk.set_capacity(is_full.then_some(700));
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0u64..1500, proptest::collection::vec(command(), 0..4)).prop_map(|(ms, commands)| Step::Apply(ms, commands)),
        2 => Just(Step::Flush),
        1 => Just(Step::Reopen),
        1 => Just(Step::Install),
        1 => Just(Step::Full),
        1 => Just(Step::Room),
    ]
}

fn opening() -> Entry {
    let wrapped = Wrapped { wrapping_id: 1, bytes: Blob(vec![7; 72].into()) };
    let limits = Limits { swept_per_entry_max: 2, ..Limits::default() };
    let init = Init {
        lineage_id: LineageId([1; 16]),
        cluster_id: ClusterId([2; 16]),
        cluster_name: "semel".into(),
        downstream_secret: wrapped.clone(),
        feature_level: 1,
        limits,
        policy: Policy::default(),
        first_token: None,
    };
    let (root, data_key) = (wrapped.clone(), wrapped.clone());
    let outer = OuterKey { id: 1, check: [3; 8] };
    let init = SealedInit { init, outer, root: root.clone(), data_key: data_key.clone() };
    let open = |name: &str| {
        let opened = TenantOpened { tenant: Tenant::parse(name).unwrap(), index_key: wrapped.clone() };
        let keys = SealedTenantOpened { opened, root: root.clone(), data_key: data_key.clone() };
        Arc::new(Logged::from(Command::SealedTenantOpened(&keys)))
    };
    let commands = vec![Arc::new(Logged::from(Command::SealedInit(&init))), open("aa"), open("b")];
    Entry { time: Time(1_000_000), commands }
}

fn rows(engine: &dyn Engine) -> Vec<(Bytes, Bytes)> {
    let mark = StoreKey::Meta(META_MARK.into()).encode();
    let all = engine.scan(&KeyRange::all()).unwrap().map(Result::unwrap);
    all.filter(|(key, _)| key[..] != mark[..]).collect()
}

fn engine(records: &Records) -> Arc<dyn Engine> {
    Arc::clone(&records.inner.read().overlay.engine)
}

fn run(steps: Vec<Step>) {
    let mut plain = MemoryState::default();
    let place = Place::new();
    let mut store = place.store(place.engines.fresh().unwrap());
    let mut index = 0;
    let mut time = 1_000_000;
    let mut apply = |store: &Records, plain: &mut MemoryState, entry: Entry| {
        index += 1;
        let mark = Mark { index, term: 1, node: 1, membership: Bytes::from_static(b"members") };
        assert_eq!(store.apply(mark, Some(&entry)), semel_records::driver::apply(plain, &entry));
    };
    apply(&store, &mut plain, opening());
    for step in steps {
        match step {
            Step::Apply(ms, commands) => {
                time += ms;
                let commands = commands.into_iter().map(Arc::new).collect();
                apply(&store, &mut plain, Entry { time: Time(time), commands });
            }
            Step::Flush => store.flush_or_defer().unwrap(),
            Step::Full => place.set_full(true),
            Step::Room => place.set_full(false),
            Step::Reopen => {
                place.set_full(false);
                store.flush_or_defer().unwrap();
                store = place.store(engine(&store));
            }
            Step::Install => {
                place.set_full(false);
                store.flush_or_defer().unwrap();
                let view = store.snapshot().unwrap();
                assert_eq!(view.mark, store.mark());
                let mut rows = view.rows.into_scan().unwrap();
                let next = Records::open(Arc::new(MemoryEngine::new())).unwrap();
                next.install(place.engines.fresh().unwrap(), &mut rows).unwrap();
                assert_eq!(next.mark(), store.mark());
                drop(rows);
                store = place.store(engine(&next));
            }
        }
        let first = plain.due(Time(u64::MAX), 1).first().map(|due| due.0);
        assert_eq!(store.due_by(Time(u64::MAX)), first.into_iter().chain(audit::cluster_due(plain.globals())).min());
    }
    place.set_full(false);
    store.flush_or_defer().unwrap();
    assert!(!store.is_flush_deferred() && store.is_flushed());
    let dump: Vec<(Bytes, Bytes)> = plain.dump().into_iter().map(|(key, value)| (key.into(), value)).collect();
    assert_eq!(rows(&*engine(&store)), dump, "R10: the same log, the same bytes");
    check(dump).unwrap();
}

/// A node may apply a committed entry before its own log has synced it.
#[test]
fn an_entry_is_not_flushed_before_the_log_has_synced_it() {
    let store = Records::open(Arc::new(MemoryEngine::new())).unwrap();
    let durable = Arc::new(AtomicU64::new(0));
    let seen = Arc::clone(&durable);
    store.follow(Arc::new(move || seen.load(Ordering::Relaxed)));
    assert!(store.flush().is_ok(), "nothing was applied");
    let mark = |index| Mark { index, term: 1, node: 1, membership: Bytes::from_static(b"members") };
    store.apply(mark(1), Some(&opening()));
    store.flush().unwrap();
    assert!(!store.is_flushed());
    assert_eq!(Records::open(engine(&store)).unwrap().mark(), Mark::default());
    // A blank entry only advances the mark, and must wait for the log too.
    store.apply(mark(2), None);
    durable.store(2, Ordering::Relaxed);
    assert_eq!(store.snapshot().unwrap().mark, mark(1), "a pending flush writes the state at which it began");
    assert_eq!(Records::open(engine(&store)).unwrap().mark(), mark(1));
    durable.store(3, Ordering::Relaxed);
    assert_eq!(store.snapshot().unwrap().mark, mark(2));
    assert!(store.is_flushed());
}

/// An engine that writes in the background may hit a full disk there, and report it only later, when there is space
/// again.
#[test]
fn an_engine_that_reports_a_full_disk_late_is_still_replaced() {
    let place = Place::new();
    let first = Arc::new(OnDisk::new(&place.engines.is_full, 0));
    let store = place.store(first.clone());
    let mark = Mark { index: 1, term: 1, node: 1, membership: Bytes::from_static(b"members") };
    store.apply(mark, Some(&opening()));
    place.set_full(true);
    assert!(store.space_guard.get().unwrap().space.look());
    first.is_spent.store(true, Ordering::Relaxed);
    place.set_full(false);
    store.flush_or_defer().unwrap();
    assert!(store.is_flush_deferred(), "the engine has reported its failure");
    store.flush_or_defer().unwrap();
    assert!(!store.is_flush_deferred() && store.is_flushed());
    // The new engine has never seen a full disk, so its failure has another cause and is fatal.
    place.engines.is_full.store(true, Ordering::Relaxed);
    let mark = Mark { index: 2, term: 1, node: 1, membership: Bytes::from_static(b"members") };
    store.apply(mark, None);
    assert!(store.flush_or_defer().is_err());
}

/// sled is unreadable after a failed write, so no write is tried without the free space that the engine asks for.
#[test]
fn no_flush_is_tried_without_the_space_that_the_engine_asks_for() {
    let place = Place::new();
    let engine = Arc::new(OnDisk::new(&place.engines.is_full, 10_000));
    let store = place.store(engine.clone());
    store.apply(Mark { index: 1, term: 1, node: 1, membership: Bytes::from_static(b"members") }, Some(&opening()));
    // Free space is above the reserve, but any write would fail.
    place.engines.is_full.store(true, Ordering::Relaxed);
    place.disk.set_capacity(Some(9_000));
    store.flush_or_defer().unwrap();
    assert!(store.is_flush_deferred() && !engine.is_spent.load(Ordering::Relaxed));
    let Err(refused) = store.snapshot() else { panic!("a snapshot begins with a flush") };
    assert!(is_full(&refused) && store.rewrite(&*place.engines).is_err_and(|error| is_full(&error)));
    assert!(!engine.is_spent.load(Ordering::Relaxed));
    place.engines.is_full.store(false, Ordering::Relaxed);
    place.disk.set_capacity(Some(11_000));
    store.flush_or_defer().unwrap();
    assert!(!store.is_flush_deferred() && store.is_flushed());
}

#[test]
fn a_failed_engine_that_cannot_be_read_is_fatal() {
    let place = Place::new();
    let engine = Arc::new(OnDisk::new(&place.engines.is_full, 0));
    let store = place.store(engine.clone());
    store.apply(Mark { index: 1, term: 1, node: 1, membership: Bytes::from_static(b"members") }, Some(&opening()));
    place.set_full(true);
    store.flush_or_defer().unwrap();
    engine.is_unreadable.store(true, Ordering::Relaxed);
    store.flush_or_defer().unwrap();
    assert!(store.is_flush_deferred() && engine.is_spent.load(Ordering::Relaxed));
    place.set_full(false);
    assert!(store.flush_or_defer().is_err());
}

/// A claim that isn't staged, so its effect may begin at once.
fn claim_of(record: RecordRef, n: u8, lease_ms: Option<u32>) -> Logged {
    Command::Claim(
        Claim {
            record,
            id: sealed("id"),
            fingerprints: Fingerprints { keyed: vec![(1, [n; 32])], sealed: sealed("fp") },
            attempt_id: Uuid([n; 16]),
            lease_ms,
            staged: false,
            on_lapse: None,
            first_sent_at: None,
            labels: None,
            replay_s: None,
            evidence_s: None,
            not_after: None,
            actor: sealed("me"),
        }
        .into(),
    )
    .into()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn the_overlay_holds_what_plain_maps_hold(steps in proptest::collection::vec(step(), 1..60)) {
        run(steps);
    }
}

#[test]
fn lists_merge_the_overlay_with_the_engine() {
    let store = Records::open(Arc::new(MemoryEngine::new())).unwrap();
    let mut index = 0;
    let mut apply = |commands: Vec<Logged>| {
        index += 1;
        let time = Time(1_000_000 + index);
        let entry = Entry { time, commands: commands.into_iter().map(Arc::new).collect() };
        store.apply(Mark { index, ..Mark::default() }, Some(&entry))
    };
    apply(opening().commands.iter().map(|command| (**command).clone()).collect());
    let claim = |n: u8| claim_of(RecordRef { record: KeyedHash([n; 16]), ..record(1) }, n, None);
    apply(vec![claim(1), claim(3), claim(5)]);
    store.flush().unwrap();
    apply(vec![claim(2), claim(4)]);
    let tenant = record(1).tenant;
    let seen = |max: usize| {
        let state = store.read();
        let mut all = Vec::new();
        let mut after: Option<RecordRef> = None;
        loop {
            let page = state.scan_heads(&tenant, None, after.as_ref(), max);
            all.extend(page.found.into_iter().map(|(record, _)| record.record.0[0]));
            after = page.reached;
            if after.is_none() {
                return all;
            }
        }
    };
    assert_eq!((seen(1), seen(2), seen(100)), (vec![1, 2, 3, 4, 5], vec![1, 2, 3, 4, 5], vec![1, 2, 3, 4, 5]));
    let state = store.read();
    let list = semel_records::data::SinceList::InProgress;
    let first = state.since(&tenant, list, None, 3);
    let rest = state.since(&tenant, list, first.reached.as_ref(), 100);
    let order: Vec<u8> = first.found.iter().chain(&rest.found).map(|((_, record), _)| record.record.0[0]).collect();
    assert_eq!(order, [1, 3, 5, 2, 4], "oldest first");
}

#[test]
fn a_removed_deadline_hides_the_stored_one_for_tenant_names_of_any_length() {
    let store = Records::open(Arc::new(MemoryEngine::new())).unwrap();
    let mut plain = MemoryState::default();
    let mut index = 0;
    let mut apply = |time: u64, commands: Vec<Logged>| {
        index += 1;
        let entry = Entry { time: Time(time), commands: commands.into_iter().map(Arc::new).collect() };
        let answers = store.apply(Mark { index, ..Mark::default() }, Some(&entry));
        assert_eq!(answers, semel_records::driver::apply(&mut plain, &entry));
    };
    let claim = |n: u8| claim_of(record(n), n, Some(1000));
    apply(1_000_000, opening().commands.iter().map(|command| (**command).clone()).collect());
    // The tenants `aa` and `b` have the same deadline. Their keys sort in the opposite order of their names.
    apply(1_000_001, vec![claim(0), claim(1)]);
    store.flush().unwrap();
    // The opening entry took positions 1 to 4 and the sweep took 5, so the first claim's fence is 6.
    apply(1_000_002, vec![owner(0, 6, OwnerAction::Complete(outcome(1)))]);
    apply(1_001_001, Vec::new());
    assert_eq!(store.due_by(Time(u64::MAX)), plain.due(Time(u64::MAX), 1).first().map(|due| due.0));
    store.flush().unwrap();
    let dump: Vec<(Bytes, Bytes)> = plain.dump().into_iter().map(|(key, value)| (key.into(), value)).collect();
    assert_eq!(rows(&*engine(&store)), dump);
}

/// When more is due than one sweep handles, the next sweep resumes where it ended, without rereading removed entries.
#[test]
fn a_backlog_is_swept_at_a_cost_that_does_not_grow_with_what_was_swept() {
    const DUE: u8 = 60;
    let engine = Arc::new(OnDisk::new(&Arc::default(), 0));
    let store = Records::open(engine.clone()).unwrap();
    let mut index = 0;
    let mut apply = |time: u64, commands: Vec<Arc<Logged>>| {
        index += 1;
        store.apply(Mark { index, ..Mark::default() }, Some(&Entry { time: Time(time), commands }));
    };
    apply(1_000_000, opening().commands);
    for n in 0..DUE {
        let record = RecordRef { record: KeyedHash([n; 16]), ..record(1) };
        apply(1_000_001 + u64::from(n), vec![Arc::new(claim_of(record, n, Some(1000)))]);
    }
    store.flush().unwrap();
    let before = engine.rows_read.load(Ordering::Relaxed);
    // Each sweep handles two deadlines.
    for _ in 0..DUE / 2 {
        assert!(store.due_by(Time(u64::MAX)).is_some_and(|due| due < Time(1_010_000)));
        apply(1_010_000, Vec::new());
    }
    assert!(store.due_by(Time(u64::MAX)).is_none_or(|due| due > Time(1_010_000)), "the whole backlog is swept");
    let read = engine.rows_read.load(Ordering::Relaxed) - before;
    assert!(read <= 6 * u64::from(DUE), "{read} rows were read to sweep {DUE}");
}

/// A node that catches up applies entries faster than it can flush them. Memory use must stay bounded.
#[tokio::test]
async fn committed_entries_wait_for_a_flush_unless_the_disk_is_full() {
    let place = Place::new();
    let store = place.store(place.engines.fresh().unwrap());
    let fill = |index: u64| {
        let mark = Mark { index, term: 1, node: 1, membership: Bytes::from_static(b"members") };
        store.apply(mark, (index == 1).then(opening).as_ref());
        store.inner.write().overlay.active.bytes += limits::OVERLAY_BYTES_MAX;
    };
    fill(1);
    assert!(store.wait_for_overlay_room().now_or_never().is_none());
    store.flush_or_defer().unwrap();
    assert!(store.wait_for_overlay_room().now_or_never().is_some());
    fill(2);
    place.disk.set_capacity(Some(400));
    store.flush_or_defer().unwrap();
    assert!(store.is_flush_deferred() && !store.has_room());
    assert!(store.wait_for_overlay_room().now_or_never().is_some());
}

#[test]
fn a_full_disk_defers_flushes_and_a_failed_engine_is_replaced() {
    let place = Place::new();
    let store = place.store(place.engines.fresh().unwrap());
    let apply = |index: u64, entry: &Entry| {
        store.apply(Mark { index, term: 1, node: 1, membership: Bytes::from_static(b"members") }, Some(entry));
    };
    apply(1, &opening());
    store.flush_or_defer().unwrap();
    // So little is free that no write is tried.
    place.disk.set_capacity(Some(400));
    apply(2, &Entry { time: Time(2_000_000), commands: vec![Arc::new(claim_of(record(1), 1, Some(1000)))] });
    store.flush_or_defer().unwrap();
    assert!(store.is_flush_deferred() && store.flush().is_ok(), "the engine was not written to, so it still works");
    // A write fails on the full disk, and later changes stay in the overlay.
    place.set_full(true);
    for index in 3..6u64 {
        let claim = claim_of(record(index as u8), 1, Some(1000));
        apply(index, &Entry { time: Time(2_000_000 + index), commands: vec![Arc::new(claim)] });
        store.flush_or_defer().unwrap();
        assert!(store.is_flush_deferred() && !store.is_flushed());
    }
    assert!(store.flush().is_err() && store.snapshot().is_err());
    assert!(store.read().load(&record(1)).is_some() && store.read().load(&record(5)).is_some());
    let made = place.engines.made.load(Ordering::Relaxed);
    place.set_full(false);
    store.flush_or_defer().unwrap();
    assert!(!store.is_flush_deferred() && store.is_flushed());
    assert_eq!(place.engines.made.load(Ordering::Relaxed), made + 1);
    let found = Records::open(engine(&store)).unwrap();
    assert_eq!(found.mark().index, 5);
    assert!((1..6).filter(|n| *n != 2).all(|n| found.read().load(&record(n)).is_some()));
}
