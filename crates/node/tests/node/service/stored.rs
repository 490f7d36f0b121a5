//! What earlier releases have stored: leases and policies with `on_lapse = retake`, and requests with steps.

use semel_api::service::{
    admin::upgrade::UpgradeStatus,
    request::{self, BatchRequest, GetPolicyRequest, ResolveRequest, Verdict},
};
use semel_records::data::{self, LapseRule, OnFailure, StateWord};

use super::*;

pub(super) type Change = fn(&mut data::Request<'_>);

pub(super) fn changed(command: &Logged, change: Change) -> Logged {
    let Command::Claim(mut request) = command.command() else { return command.clone() };
    change(&mut request);
    Command::Claim(request).into()
}

/// As a node of 0.6.0 proposed a claim for `on_lapse = retake`.
fn with_retake(request: &mut data::Request<'_>) {
    (request.claim.to_mut().on_lapse, request.options.never_retake) = (Some(LapseRule::Retake), false);
}

/// As a node of 0.7.0 proposed a claim with `steps` and without `durable`.
fn with_steps(request: &mut data::Request<'_>) {
    (request.kind, request.options.on_failure) = (data::Kind::Unqueued, Some(OnFailure::Retry));
}

impl Running {
    async fn send(&self, claim: Box<ClaimRequest>) -> Found {
        self.service.claim(&Caller::open(), claim).await.unwrap().found
    }

    /// Claims the key through a node of 0.6.0.
    async fn own_with_retake(&self, lease_ms: u32) -> Fence {
        *self.log.as_released.lock() = Some(with_retake);
        let found = self.send(Box::new(ClaimRequest { lease_ms: Some(lease_ms), ..*request(0) })).await;
        *self.log.as_released.lock() = None;
        let Found::New(new) = found else { panic!("not a grant: {found:?}") };
        new.fence
    }

    async fn set_policy(&self, operation: Option<&str>, patch: PolicyPatch) {
        let operation = operation.map(|name| Operation::parse(name).unwrap());
        let set = SetPolicyRequest { tenant: None, operation, patch, recovery: Default::default() };
        self.service.set_policy(&Caller::open(), set).await.unwrap();
    }

    async fn needing_a_person(&self) -> Vec<semel_api::service::answer::Record> {
        let list = ListRequest { needs_person: true, ..list_of_all(10, None) };
        self.service.list(&Caller::open(), list).await.unwrap().records
    }

    async fn upgrade_status(&self) -> UpgradeStatus {
        self.service.upgrade_status(Duration::from_secs(600)).await.unwrap()
    }
}

fn retake() -> PolicyPatch {
    PolicyPatch { on_lapse: Patch::Set(LapseRule::Retake), ..PolicyPatch::default() }
}

fn is_held(found: &Found) -> bool {
    matches!(found, Found::Indeterminate { reason, .. } if reason.0 == "lease_lapsed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_with_retake_is_held_for_a_person_once_it_lapses() {
    let running = Running::start().await;
    // The index has counted once, so only the claim's write can tell it of the lease.
    running.set_policy(None, PolicyPatch { effect_ms_max: Patch::Set(0), ..PolicyPatch::default() }).await;
    assert_eq!(running.needing_a_person().await, []);
    running.own_with_retake(500).await;

    assert!(is_held(&running.claim(30_000).await.unwrap().found), "a claim that has waited for the lapse");
    let (mut asks, mut retries) = (request(0), request(0));
    (asks.on_lapse, retries.recovery.on_failure) = (Some(LapseRule::Retake), Some(OnFailure::Retry));
    for claim in [request(0), asks, retries] {
        assert!(is_held(&running.send(claim).await));
    }

    let [record] = &running.needing_a_person().await[..] else { panic!("one record needs a person") };
    let verdict = ResolveRequest {
        record: name(),
        version: record.version,
        verdict: Verdict::NoEffect,
        actor: None,
        evidence: evidence().unwrap(),
        request_id: None,
        resolver: Default::default(),
        receipt_fence: None,
    };
    running.service.resolve(&Caller::open(), verdict).await.unwrap();
    assert_eq!(running.needing_a_person().await, []);
    assert!(is_new(&running.claim(0).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_with_retake_acts_as_hold() {
    let running = Running::start().await;
    running.set_policy(None, retake()).await;
    let found = running.send(Box::new(ClaimRequest { lease_ms: Some(100), ..*request(0) })).await;
    assert!(matches!(found, Found::New(_)));
    assert!(is_held(&running.claim(30_000).await.unwrap().found));
    let get = GetRequest { record: name(), with_outcome: false };
    assert_eq!(running.service.get(&Caller::open(), get).await.unwrap().state, StateWord::Indeterminate);
    let get = GetPolicyRequest { tenant: None, operation: None };
    let shown = running.service.get_policy(&Caller::open(), get).await.unwrap();
    assert_eq!((shown.policy.on_lapse, shown.overrides.on_lapse), (LapseRule::Hold, Some(LapseRule::Retake)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_request_with_steps_is_refused_and_a_stored_one_answers_its_retry() {
    let running = Running::start().await;
    let retry = || {
        let mut claim = request(0);
        claim.recovery.kind = request::ClaimKind::Unqueued;
        claim
    };
    let refusal = running.service.claim(&Caller::open(), retry()).await.unwrap_err();
    assert_eq!(refusal.code, Code::InvalidArgument);
    let batch = BatchRequest { items: vec![Ok(request::Command::Claim(retry()))] };
    let answer = running.service.batch(&Caller::open(), batch).await.unwrap();
    assert!(matches!(&answer.items[..], [Err(refusal)] if refusal.code == Code::InvalidArgument), "{answer:?}");

    *running.log.as_released.lock() = Some(with_steps);
    assert!(matches!(running.send(request(0)).await, Found::New(_)));
    *running.log.as_released.lock() = None;
    assert!(matches!(running.send(retry()).await, Found::InProgress { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_with_steps_are_counted_over_several_pages_until_the_time_is_up() {
    let running = Running::start().await;
    running.own().await;
    let count = limits::PAGE_STEP_RECORDS as u32 + 1;
    *running.log.as_released.lock() = Some(with_steps);
    let send = |number: u32| {
        let mut claim = request(0);
        claim.record.key = Key::parse(&number.to_string()).unwrap();
        claim.lease_ms = Some(3_600_000);
        running.send(claim)
    };
    futures_util::future::join_all((0..count).map(send)).await;
    let status = running.upgrade_status().await;
    let [group] = &status.requests_with_steps[..] else { panic!("{status:?}") };
    assert_eq!((group.operation.as_str(), group.state, group.count), ("charge", StateWord::InProgress, count));
    assert!(!status.is_partial);
    assert!(running.service.upgrade_status(Duration::ZERO).await.unwrap().is_partial);
}
