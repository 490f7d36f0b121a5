//! `on_failure`, services and kept requests through each entry point of the client.

use std::{sync::Mutex, time::Duration};

use semel_client::{
    Claim, Disposition, Done, Error, Finding, Import, OnFailure, Operation, Reconciler, Unresolved, Verdict,
};
use semel_proto::v1::{self, State};
use semel_testkit::{
    TestNode,
    calls::{charge, doomed_claim, new, set_effect_ms_max, state},
    until,
};

const DAY: Duration = Duration::from_hours(24);

fn resend(operation: Operation) -> Operation {
    operation.on_failure(OnFailure::Resend).resend_for(DAY)
}

async fn fails_once(claim: &Claim) -> Verdict {
    if claim.recovering() { Verdict::completed(201, "") } else { Verdict::unknown("failed") }
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_runs_at_once_only_after_the_handler_has_ended() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let retry = |key| charge(&client, key).on_failure(OnFailure::Retry);
    assert!(matches!(retry("failed").run(fails_once).await, Ok(Done::Indeterminate(open)) if open.may_retry()));
    assert!(tokio::spawn(retry("panicked").run(async |_| panic!("in the handler"))).await.is_err());
    drop(retry("cancelled").begun().claim().await.unwrap());
    for key in ["failed", "panicked", "cancelled"] {
        until("it is reported", async || state(&client, key).await == State::Indeterminate).await;
        let undeclared = charge(&client, key).run(fails_once).await;
        assert!(matches!(undeclared, Ok(Done::Indeterminate(open)) if !open.may_retry()));
        let done = retry(key).run(fails_once).await.unwrap();
        assert!(
            matches!((key, &done), ("cancelled", Done::InProgress(_)) | ("failed" | "panicked", Done::Ran(_))),
            "{done:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_attempt_without_effect_keeps_the_record() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let retry = || charge(&client, "k").on_failure(OnFailure::Retry).wait(Duration::from_secs(20));
    assert!(matches!(retry().consume(fails_once).await, Disposition::RetryLater { .. }));
    let error = retry().run(async |_| Verdict::no_effect("rate limited")).await.unwrap_err();
    assert!(error.to_string().contains("may have taken effect"), "{error}");
    assert!(matches!(retry().request_json("2").run(fails_once).await, Ok(Done::Conflict(_))));
    drop(new(retry().claim().await.unwrap()));
    assert_eq!(retry().consume(fails_once).await, Disposition::Ack);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_setting_runs_nothing_and_loses_no_message() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let plain = || charge(&client, "k");
    for (operation, hint) in [
        (plain().on_failure(OnFailure::Resend), "23 hours for a day"),
        (plain().on_failure(OnFailure::Retry).resend_for(DAY), "remove resend_for"),
        (plain().on_failure(OnFailure::Receipt), "Receipts::run"),
        (plain().resend_for(DAY), "needs on_failure=resend"),
        (resend(plain()).resend_for(Duration::from_secs(1)), "one attempt may take"),
        (plain().service("a b"), "without spaces"),
    ] {
        let disposition = operation.consume(fails_once).await;
        assert!(
            matches!(&disposition, Disposition::RetryLater { reason, .. } if reason.contains(hint)),
            "{disposition:?}"
        );
    }
    let large = plain().request_json(format!("{:?}", "x".repeat(64 << 10))).keep_request(true);
    assert!(matches!(large.run(fails_once).await, Err(Error::Refused(_))));
    assert_eq!(state(&client, "k").await, State::Absent);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_resends_failed_rows_whose_kept_requests_exceed_one_call() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let large = format!("{:?}", "x".repeat(60_000));
    for expected in [(72, 0), (0, 72)] {
        let rows = (0..72).map(|row| (resend(charge(&client, &row.to_string())).keep_json(&large).lease(DAY / 24), ()));
        let summary =
            Import::new(&client).run(rows, async |(), claim| fails_once(claim).await, |(), _| {}).await.unwrap();
        assert_eq!((summary.indeterminate, summary.ran), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reconciler_asks_about_its_service_and_stops_resending_after_no_effect() {
    let single = TestNode::start().await;
    let client = single.client().await;
    set_effect_ms_max(&client, 0).await;
    for service in ["shop", "bank"] {
        resend(charge(&client, service)).service(service).keep_request(true).run(fails_once).await.unwrap();
    }
    let offers = Mutex::new(Vec::new());
    let ask = async |record: Unresolved| {
        assert_eq!((record.service(), record.request()), (Some("shop"), Some(r#"{"amount":100}"#)));
        offers.lock().unwrap().push(!record.resend_left().is_zero());
        Finding::no_effect("not found")
    };
    assert_eq!(Reconciler::new(&client, "unnamed").pass(&ask).await.unwrap(), Default::default());
    let reconciler = Reconciler::new(&client, "test").service("shop").resend(true).lease(Duration::from_secs(3));
    tokio::select! {
        Err(error) = reconciler.run(ask) => panic!("{error}"),
        () = until("it is freed", async || state(&client, "shop").await == State::Absent) => {}
    }
    assert_eq!(offers.lock().unwrap()[..2], [true, false]);
    assert_eq!(state(&client, "bank").await, State::Indeterminate);
}

/// `run` must not do again what a durable function of the same name has begun.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_call_with_steps_is_held_and_does_not_run() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let call = v1::ClaimRequest {
        steps: Some(true),
        durable: Some(true),
        kept_request: Some("[]".into()),
        ..doomed_claim("k")
    };
    let old = v1::ClaimRequest { staged: Some(false), lease_ms: None, ..call };
    let (record, fingerprints) = (old.record.clone(), vec![v1::Fingerprint { scheme: 1, digest: vec![7; 32].into() }]);
    let grant = client.claim(old).await.unwrap();
    let step = v1::ClaimRequest {
        record: Some(v1::RecordId {
            operation: "pay".into(),
            key: grant.downstream_key().into(),
            ..Default::default()
        }),
        fingerprints,
        on_failure: Some(v1::OnFailure::Hold.into()),
        step_of: Some(Box::new(v1::StepOf { record: record.clone(), fence: grant.fence, ..Default::default() })),
        ..Default::default()
    };
    assert_eq!(client.claim(step).await.unwrap().answer(), v1::Answer::New);
    let ended = v1::SuspendRequest { record, fence: grant.fence, ended: Some(true), ..Default::default() };
    client.suspend_in_flight(ended).await.unwrap();
    for operation in [charge(&client, "k"), resend(charge(&client, "k"))] {
        let done = operation.run(async |_| panic!("it ran again")).await;
        assert!(matches!(&done, Ok(Done::Indeterminate(open)) if !open.may_retry()), "{done:?}");
    }
}
