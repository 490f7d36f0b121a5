//! Tests of claims that wait during a change of leader. They use a real log, whose leader the test removes and
//! restores.

mod batches;
mod recovery;
mod removed;
mod stored;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use semel_api::{
    admission::work,
    auth::Caller,
    service::{
        Calls, Log, Service,
        answer::{ClaimAnswer, Found},
        request::{
            ClaimRequest, GetRequest, Headers, Labels, ListRequest, Outcome, OwnerAction, OwnerRequest, Payload,
            RecordName, SetPolicyRequest,
        },
    },
};
use semel_core::{
    fingerprint::Fingerprint,
    id::{ClusterId, Fence, Key, LineageId, Operation, Position, Principal, Time, Uuid},
    limits,
    refusal::{Code, Refusal},
};
use semel_raft::{Addresses, Consensus, Options};
use semel_records::{
    codec::Logged,
    data::{Applied, Blob, Command, FEATURE_LEVEL, Init, Limits, Patch, Policy, PolicyPatch, Wrapped},
};
use semel_runtime::clock::SystemClock;
use semel_storage::{
    disk::OsDisk,
    store::directory::{EngineDirectory, EngineKind},
};
use tokio::time::Instant;

/// The log, while the test lets it be one.
struct Shaken {
    consensus: Consensus,
    /// What every barrier, and what every claim that is proposed, is refused with.
    barrier: Mutex<Option<Code>>,
    propose: Mutex<Option<Code>>,
    /// How long a barrier takes.
    delay: Mutex<Option<Duration>>,
    barriers: AtomicUsize,
    claims: AtomicUsize,
    is_cut_off: AtomicBool,
    /// Turns each claim into one that only an earlier release has proposed.
    as_released: Mutex<Option<stored::Change>>,
}

impl Shaken {
    fn refused(by: &Mutex<Option<Code>>) -> Result<(), Refusal> {
        by.lock().map_or(Ok(()), |code| Err(Refusal::new(code, "as the test says")))
    }
}

impl Log for Shaken {
    async fn propose(&self, mut commands: Vec<Arc<Logged>>) -> Vec<Result<Applied, Refusal>> {
        if commands.iter().any(|command| command.has_request()) {
            self.claims.fetch_add(1, Ordering::SeqCst);
            if let Err(refusal) = Self::refused(&self.propose) {
                return vec![Err(refusal); commands.len()];
            }
        }
        if let Some(change) = *self.as_released.lock() {
            commands.iter_mut().for_each(|command| *command = Arc::new(stored::changed(command, change)));
        }
        self.consensus.propose_many(commands).await
    }

    async fn barrier(&self) -> Result<Time, Refusal> {
        self.barriers.fetch_add(1, Ordering::SeqCst);
        let delay = *self.delay.lock();
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        Self::refused(&self.barrier)?;
        self.consensus.read_barrier().await?;
        Ok(self.consensus.now())
    }

    fn leading(&self) -> Result<(), Refusal> {
        Self::refused(&self.barrier)
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::SeqCst)
    }

    fn is_out_of_touch(&self) -> bool {
        false
    }

    fn now(&self) -> Time {
        self.consensus.now()
    }

    async fn time(&self) -> Result<Time, Refusal> {
        self.barrier().await
    }

    async fn tick_to(&self, time: Time) -> Result<(), Refusal> {
        self.consensus.tick_to(time).await.map(drop)
    }
}

struct Running {
    service: Arc<Service<Shaken>>,
    log: Arc<Shaken>,
    // Removed last.
    _dir: tempfile::TempDir,
}

impl Running {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = semel_testkit::dev_config(dir.path());
        let addresses = Addresses { peer: "127.0.0.1:1".into(), client: "127.0.0.1:2".into() };
        let consensus = Consensus::start(Options {
            node_id: 1,
            dir: config.data_dir.clone(),
            disk: Arc::new(OsDisk),
            engines: Arc::new(EngineDirectory::new(config.data_dir.join("store"), EngineKind::Memory)),
            clock: Arc::new(SystemClock::default()),
            times: config.raft,
            limits: config.limits,
            net: Arc::new(semel_runtime::net::TcpNet::default()),
            addresses: addresses.clone(),
            admin: "127.0.0.1:3".into(),
            known: std::collections::BTreeMap::new(),
            metrics: Arc::default(),
            keys: Arc::default(),
            observer: None,
            feature_level: FEATURE_LEVEL,
        })
        .await
        .unwrap();
        let init = Init {
            lineage_id: LineageId([1; 16]),
            cluster_id: ClusterId([2; 16]),
            cluster_name: "test".into(),
            downstream_secret: Wrapped { wrapping_id: 0, bytes: Blob(vec![9; 32].into()) },
            feature_level: FEATURE_LEVEL,
            limits: Limits::default(),
            policy: Policy::default(),
            first_token: None,
        };
        consensus.init_single(addresses, init).await.unwrap();
        let log = Arc::new(Shaken {
            consensus: consensus.clone(),
            barrier: Mutex::new(None),
            propose: Mutex::new(None),
            delay: Mutex::new(None),
            barriers: AtomicUsize::new(0),
            claims: AtomicUsize::new(0),
            is_cut_off: AtomicBool::new(false),
            as_released: Default::default(),
        });
        let service = Arc::new(Service::new(
            Arc::clone(&log),
            consensus.records(),
            Arc::clone(consensus.keys()),
            std::num::NonZeroU32::MAX,
        ));
        Self { service, log, _dir: dir }
    }

    async fn claim(&self, wait_ms: u32) -> Result<ClaimAnswer, Refusal> {
        self.service.claim(&Caller::open(), request(wait_ms)).await
    }

    /// The fence of whoever owns the record from now on.
    async fn own(&self) -> Fence {
        match self.claim(0).await.unwrap().found {
            Found::New(new) => new.fence,
            other => panic!("not a grant: {other:?}"),
        }
    }

    fn waiting(&self, wait_ms: u32) -> tokio::task::JoinHandle<Result<ClaimAnswer, Refusal>> {
        let service = Arc::clone(&self.service);
        tokio::spawn(async move { service.claim(&Caller::open(), request(wait_ms)).await })
    }

    async fn until_one_waits(&self) {
        while self.service.waiting() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn release(&self, fence: Fence) {
        self.service.owner(&Caller::open(), owner(fence, OwnerAction::Release { evidence: evidence() })).await.unwrap();
    }

    /// With a body of so many bytes.
    async fn complete(&self, fence: Fence, bytes: usize) -> Outcome {
        let body = Payload(vec![7; bytes].into());
        let outcome = Outcome { status: 200, headers: Headers::default(), content_type: None, body, valid_until: None };
        self.service.owner(&Caller::open(), owner(fence, OwnerAction::Complete(outcome.clone()))).await.unwrap();
        outcome
    }

    /// Barriers, and proposals with claims, since this was last asked.
    fn spent(&self) -> (usize, usize) {
        (self.log.barriers.swap(0, Ordering::SeqCst), self.log.claims.swap(0, Ordering::SeqCst))
    }

    fn is_idle(&self) -> bool {
        self.service.waiting() == 0
    }
}

fn evidence() -> Option<semel_api::service::request::Statement> {
    Some(semel_api::service::request::Statement::parse("evidence", "nothing was sent".to_owned()).unwrap())
}

fn name() -> RecordName {
    RecordName {
        tenant: None,
        principal: Principal::parse("").unwrap(),
        operation: Operation::parse("charge").unwrap(),
        key: Key::parse("k").unwrap(),
    }
}

fn owner(fence: Fence, action: OwnerAction) -> Box<OwnerRequest> {
    Box::new(OwnerRequest::new(name(), fence, action))
}

fn list_of_all(page_size: u32, cursor: Option<String>) -> ListRequest {
    ListRequest {
        tenant: None,
        principal: None,
        state: None,
        operation: None,
        older_than_ms: None,
        page_size,
        cursor,
        services: Vec::new(),
        needs_person: false,
    }
}

fn request(wait_ms: u32) -> Box<ClaimRequest> {
    Box::new(ClaimRequest {
        record: name(),
        fingerprints: vec![Fingerprint::json_text("1").unwrap()],
        attempt_id: Some(Uuid(semel_runtime::entropy::bytes())),
        lease_ms: Some(60_000),
        wait_ms,
        staged: false,
        on_lapse: None,
        labels: Labels::default(),
        first_sent_at: None,
        replay_s: None,
        evidence_s: None,
        ttl_ms: None,
        recovery: Default::default(),
    })
}

fn is_new(answer: &Result<ClaimAnswer, Refusal>) -> bool {
    matches!(answer, Ok(ClaimAnswer { found: Found::New(_), .. }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_goes_on_through_a_time_without_a_leader() {
    let running = Running::start().await;
    let fence = running.own().await;
    let waiting = running.waiting(30_000);
    running.until_one_waits().await;
    *running.log.barrier.lock() = Some(Code::Unavailable);
    // The waiter may have passed its barrier already. Without a leader, its proposal fails too.
    *running.log.propose.lock() = Some(Code::Unavailable);
    running.release(fence).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished(), "it waits for a leader");
    *running.log.propose.lock() = None;
    *running.log.barrier.lock() = None;
    assert!(is_new(&waiting.await.unwrap()));
    assert!(running.is_idle());
}

#[tokio::test]
async fn a_new_claim_takes_no_barrier_for_being_ready_to_wait() {
    let running = Running::start().await;
    assert!(is_new(&running.claim(30_000).await));
    assert_eq!(running.spent(), (0, 1));
}

// On one thread: whoever is counted as waiting has been through its second look, or is at its barrier.
#[tokio::test]
async fn an_outcome_takes_no_barrier_for_whoever_waited_for_it_and_for_nobody_else() {
    let running = Running::start().await;
    let fence = running.own().await;
    let waiting = running.waiting(10_000);
    running.until_one_waits().await;
    // Its own is passed no later than this one.
    running.log.barrier().await.unwrap();
    *running.log.barrier.lock() = Some(Code::Unavailable);
    running.complete(fence, 3).await;
    assert!(matches!(waiting.await.unwrap().unwrap().found, Found::Completed(_)));
    for wait_ms in [0, 1] {
        assert_eq!(running.claim(wait_ms).await.unwrap_err().code, Code::Unavailable);
    }
    let (service, caller) = (&running.service, Caller::open());
    let waiting = request(1);
    assert!(service.is_answered_locally(&caller, &waiting, Position(0)).await);
    let later = Position(service.applied_position().0 + 1000);
    assert!(!service.is_answered_locally(&caller, &waiting, later).await, "the state has gone back since");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_that_was_refused_is_made_again_within_the_wait() {
    let running = Running::start().await;
    let fence = running.own().await;
    let waiting = running.waiting(30_000);
    running.until_one_waits().await;
    *running.log.propose.lock() = Some(Code::Unavailable);
    let before = running.log.claims.load(Ordering::SeqCst);
    running.release(fence).await;
    while running.log.claims.load(Ordering::SeqCst) < before + 3 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    *running.log.propose.lock() = None;
    assert!(is_new(&waiting.await.unwrap()));
    assert!(running.is_idle());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_that_ends_without_a_leader_is_unavailable() {
    let running = Running::start().await;
    running.own().await;
    *running.log.barrier.lock() = Some(Code::Unavailable);
    let began = Instant::now();
    let refused = running.claim(400).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable);
    assert!(refused.attempt_id.is_some());
    assert!((Duration::from_millis(400)..Duration::from_secs(5)).contains(&began.elapsed()));
    assert!(running.is_idle());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_does_not_wait_is_refused_at_once() {
    let running = Running::start().await;
    running.own().await;
    *running.log.barrier.lock() = Some(Code::Unavailable);
    // A pause would be in each of them, a busy machine is not.
    let mut shortest = Duration::MAX;
    for _ in 0..20 {
        let began = Instant::now();
        assert_eq!(running.claim(0).await.unwrap_err().code, Code::Unavailable);
        shortest = shortest.min(began.elapsed());
    }
    assert!(shortest < Duration::from_millis(90), "no pause either");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_that_is_not_known_is_told_and_proposed_no_second_time() {
    let running = Running::start().await;
    let fence = running.own().await;
    running.release(fence).await;
    let before = running.log.claims.load(Ordering::SeqCst);
    *running.log.propose.lock() = Some(Code::ResultUnknown);
    assert_eq!(running.claim(5_000).await.unwrap_err().code, Code::ResultUnknown);
    assert_eq!(running.log.claims.load(Ordering::SeqCst), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_waits_for_no_leader() {
    let running = Running::start().await;
    running.own().await;
    *running.log.barrier.lock() = Some(Code::Unavailable);
    let waiting = running.waiting(60_000);
    tokio::time::sleep(Duration::from_millis(150)).await;
    running.service.end_waits();
    let answered = tokio::time::timeout(Duration::from_secs(5), waiting).await.expect("it stops").unwrap();
    assert_eq!(answered.unwrap_err().code, Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_waits_on_a_node_that_is_cut_off() {
    let at_most = Duration::from_secs(4);
    // Whether it waits for the record, or for a leader.
    for has_leader in [true, false] {
        let running = Running::start().await;
        running.own().await;
        let waiting = running.waiting(60_000);
        running.until_one_waits().await;
        if !has_leader {
            *running.log.barrier.lock() = Some(Code::Unavailable);
        }
        running.log.is_cut_off.store(true, Ordering::SeqCst);
        let refused = tokio::time::timeout(at_most, waiting).await.expect("it is told").unwrap().unwrap_err();
        assert!(refused.code == Code::Unavailable && refused.attempt_id.is_some(), "{refused}");
        assert!(running.is_idle());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_answers_its_retries_whatever_keys_a_later_policy_wants() {
    let running = Running::start().await;
    let fence = running.own().await;
    let patch = PolicyPatch { key_bytes_min: Patch::Set(2), ..PolicyPatch::default() };
    let stricter = SetPolicyRequest { tenant: None, operation: None, patch, recovery: Default::default() };
    running.service.set_policy(&Caller::open(), stricter).await.unwrap();
    assert!(matches!(running.claim(0).await.unwrap().found, Found::InProgress { .. }));
    running.release(fence).await;
    assert_eq!(running.claim(0).await.unwrap_err().code, Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_list_goes_in_steps_and_holds_up_nobody() {
    const RECORDS: usize = 2 * limits::PAGE_STEP_RECORDS + 7;
    let running = Running::start().await;
    let mut claimed = std::collections::BTreeSet::new();
    for number in 0..RECORDS {
        let mut request = request(0);
        request.record.key = Key::parse(&format!("k-{number}")).unwrap();
        claimed.insert(format!("k-{number}"));
        assert!(is_new(&running.service.claim(&Caller::open(), request).await));
    }
    let list = |page_size, cursor| {
        let service = Arc::clone(&running.service);
        tokio::spawn(async move { service.list(&Caller::open(), list_of_all(page_size, cursor)).await })
    };
    let turn = work::exclusive().await;
    let listing = list(1000, None);
    let fence = running.own().await;
    running.release(fence).await;
    assert!(!listing.is_finished(), "others are at work");
    drop(turn);
    let whole = listing.await.unwrap().unwrap();
    let keys = |records: &[semel_api::service::answer::Record]| {
        records.iter().map(|record| record.id.key.as_str().to_owned()).collect::<Vec<_>>()
    };
    assert!(whole.cursor.is_none() && whole.records.len() == RECORDS);
    assert_eq!(keys(&whole.records).into_iter().collect::<std::collections::BTreeSet<_>>(), claimed);
    // Pages that end within a step, at one, and behind the last record.
    for page_size in [50, 64, 100, 135] {
        let (mut paged, mut cursor) = (Vec::new(), None);
        loop {
            let page = list(page_size, cursor).await.unwrap().unwrap();
            assert!(page.records.len() <= page_size as usize);
            paged.extend(keys(&page.records));
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(paged, keys(&whole.records), "pages of {page_size}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_outcome_is_read_in_its_turn_and_holds_up_nobody() {
    let running = Running::start().await;
    let fence = running.own().await;
    let outcome = running.complete(fence, limits::WRITTEN_FREELY_BYTES_MAX + 1).await;
    let get = |with_outcome| {
        let service = Arc::clone(&running.service);
        tokio::spawn(async move { service.get(&Caller::open(), GetRequest { record: name(), with_outcome }).await })
    };
    let turn = work::exclusive().await;
    let (reading, replaying) = (get(true), running.waiting(0));
    assert!(get(false).await.unwrap().unwrap().outcome.is_none());
    let mut other = request(0);
    other.record.key = Key::parse("another").unwrap();
    assert!(is_new(&running.service.claim(&Caller::open(), other).await));
    assert!(!reading.is_finished() && !replaying.is_finished(), "others are at work");
    drop(turn);
    assert!(reading.await.unwrap().unwrap().outcome.unwrap().body == Some(outcome.body));
    assert!(matches!(replaying.await.unwrap().unwrap().found, Found::Completed(_)));
}
