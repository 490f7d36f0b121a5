//! Recovery options during an upgrade, and a scan for open keys that races with a takeover.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt, future::maybe_done};
use semel_api::{
    auth::Caller,
    service::{
        Calls,
        answer::{Found, New},
        recovery::OpenKeysRequest,
        request::*,
    },
};
use semel_core::{
    records::data::{Basis, Feature, OnFailure, Patch, RecoveryPatch, ResolverOptions},
    refusal::Code,
};
use semel_proto::v1;

use super::{Running, evidence, name, request};

fn with_receipt() -> Box<ClaimRequest> {
    let mut claim = request(0);
    claim.recovery.on_failure = Some(OnFailure::Receipt);
    claim
}

fn suspend(fence: semel_core::id::Fence) -> Box<OwnerRequest> {
    super::owner(fence, OwnerAction::Suspend { reason: None })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn before_the_upgrade_claims_with_options_fail_and_resolvers_work() {
    let running = Running::at_level(Feature::Recovery.level() - 1).await;
    let (service, caller) = (&*running.service, &Caller::open());
    let recovery = RecoveryPatch { attempts_max: Patch::Set(3), ..Default::default() };
    let set = SetPolicyRequest { tenant: None, operation: None, patch: Default::default(), recovery };
    let batch = BatchRequest { items: vec![Ok(Command::Claim(with_receipt()))] };
    for error in [
        service.claim(caller, with_receipt()).await.unwrap_err(),
        service.batch(caller, batch).await.unwrap().items.remove(0).unwrap_err(),
        service.set_policy(caller, set).await.unwrap_err(),
    ] {
        assert!(error.code == Code::InvalidArgument && error.detail.contains("upgrade every node"), "{error}");
    }

    service.owner(caller, suspend(running.own().await)).await.unwrap();
    let options = |service: &str, basis| ResolverOptions { services: vec![service.into()], resend: true, basis };
    let ask = |resolver| InvestigateRequest { record: name(), lease_ms: None, actor: None, version: None, resolver };
    assert_eq!(service.investigate(caller, ask(options("shop", None))).await.unwrap_err().code, Code::WrongState);
    let version = service.investigate(caller, ask(options("", None))).await.unwrap().version;
    for (resolver, expected) in [
        (options("shop", None), Some(Code::WrongState)),
        (options("", Some(Basis::Receipt)), Some(Code::WrongState)),
        (options("*", Some(Basis::AdoptedReceipt)), None),
    ] {
        let (verdict, evidence) = (Verdict::NoEffect, evidence().unwrap());
        let request = ResolveRequest {
            record: name(),
            version,
            verdict,
            actor: None,
            evidence,
            request_id: None,
            resolver,
            receipt_fence: None,
        };
        assert_eq!(service.resolve(caller, request).await.err().map(|error| error.code), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_with_a_renewal_does_not_wait_for_the_feature_level_of_a_claim() {
    let running = Running::at_level(Feature::Recovery.level() - 1).await;
    let renew = OwnerRequest { action: OwnerAction::Renew { lease_ms: None }, ..*suspend(running.own().await) };
    let items = vec![Ok(Command::Claim(with_receipt())), Ok(Command::Owner(Box::new(renew)))];
    let batch = running.service.batch(&Caller::open(), BatchRequest { items }).await.unwrap();
    let codes: Vec<_> = batch.items.into_iter().map(|item| item.err().map(|error| error.code)).collect();
    assert_eq!(codes, [Some(Code::RateLimited), None]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_takeover_at_any_step_of_the_scan_leaves_the_key_open() {
    let running = Running::start().await;
    let (service, caller) = (&*running.service, &Caller::open());
    for steps in 1..8 {
        let mut claim = with_receipt();
        claim.record.key = semel_core::id::Key::parse(&steps.to_string()).unwrap();
        let own = async || match service.claim(caller, claim.clone()).await.unwrap().found {
            Found::New(new) => *new,
            other => panic!("{other:?}"),
        };
        let New { fence, downstream_key, .. } = own().await;
        service
            .owner(caller, Box::new(OwnerRequest { record: claim.record.clone(), ..*suspend(fence) }))
            .await
            .unwrap();
        let mut scan = pin!(maybe_done(service.open_keys(caller, OpenKeysRequest(vec![downstream_key.clone()]))));
        for _ in 0..steps {
            scan.as_mut().now_or_never();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        own().await;
        scan.as_mut().await;
        assert_eq!(scan.take_output().unwrap().unwrap().open, [downstream_key], "after {steps} steps");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn before_the_upgrade_a_context_is_refused_and_a_call_without_one_runs() {
    let running = Running::at_level(Feature::CallProgress.level() - 1).await;
    let claim = async |context: Option<&str>| {
        let message = v1::ClaimRequest {
            record: Some(v1::RecordId { operation: "checkout".into(), key: "order".into(), ..Default::default() }),
            request: Some("1".into()),
            steps: Some(true),
            durable: Some(true),
            kept_request: Some("[]".into()),
            lease_ms: Some(600_000),
            supports: vec!["calls".into()],
            keep: Some(true),
            context: context.map(str::to_owned),
            ..Default::default()
        };
        running.service.claim(&Caller::open(), Box::new(message.try_into().unwrap())).await.map(v1::ClaimAnswer::from)
    };
    assert!(claim(Some("{}")).await.unwrap_err().detail.contains("upgrade every node"));
    for expected in [v1::Answer::New, v1::Answer::InProgress] {
        let answer = claim(None).await.unwrap();
        assert_eq!((answer.answer(), answer.feature_level), (expected, None));
    }
}
