//! Steps on a real node: what the API accepts, and what it and the console show.

use std::time::Duration;

use semel_proto::v1::{self, item::Command, item_answer::Answer, records_client::RecordsClient};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::{node::Running, recovery::assert_has};

fn request() -> Value {
    json!({"operation": "checkout", "principal": "ann", "key": "k"})
}

async fn claim_request(node: &Running) -> Value {
    let call = json!({
        "record": request(), "request": 1, "steps": true, "durable": true, "kept_request": "[]", "lease_ms": 600_000,
    });
    node.call("claim", call).await
}

fn step(grant: &Value, name: &str, optional: bool) -> Value {
    json!({
        "record": {"operation": name, "key": grant["downstream_key"]},
        "request": 1,
        "on_failure": "hold",
        "lease_ms": 600_000,
        "step_of": {"record": request(), "fence": grant["fence"], "optional": optional},
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_step_is_named_and_its_request_goes_on_once_it_is_resolved() {
    let node = Running::start().await;
    let grant = claim_request(&node).await;
    assert_has(&grant, json!({"answer": "new", "steps": true}));
    let (mail, ship) = (step(&grant, "mail", true), step(&grant, "<ship>", false));
    let fence = node.call("claim", mail.clone()).await["fence"].clone();
    node.call("release", json!({"record": mail["record"], "fence": fence, "evidence": "refused"})).await;
    let fence = node.call("claim", ship.clone()).await["fence"].clone();
    let held = node.call("suspend", json!({"record": ship["record"], "fence": fence, "reason": "timeout"})).await;
    node.call("release", json!({"record": request(), "fence": grant["fence"]})).await;

    let blocked = claim_request(&node).await;
    assert_has(&blocked, json!({"answer": "indeterminate", "held": "step"}));
    assert_eq!(blocked["step"]["operation"], "<ship>");
    let record = node.call("get", json!({"record": request()})).await;
    assert_has(&record, json!({"has_steps": true, "next": "resolve", "reason": "unfinished"}));
    assert_has(&record["steps"][0], json!({"optional": true, "state": "indeterminate", "reason": "unfinished"}));
    assert_has(&record["steps"][1], json!({"optional": false, "next": "resolve", "reason": "timeout"}));
    assert_eq!(node.call("get", json!({"record": ship["record"]})).await["step_of"]["principal"], "ann");
    let page = node.node.admin("/console/record?operation=checkout&principal=ann&key=k").await.1;
    for part in ["&lt;ship&gt;", "(optional)", "resolve a step"] {
        assert!(page.contains(part), "{part} in {page}");
    }

    let verdict = json!({"record": ship["record"], "version": held["version"], "verdict": "completed", "outcome": {"status": 0}, "evidence": "shipped"});
    let mut mistyped = verdict.clone();
    mistyped["outcome"]["body_text"] = "{sent: 1}".into();
    assert_eq!(node.call("resolve", mistyped).await["code"], "invalid_argument");
    node.call("resolve", verdict).await;
    assert_eq!(node.call("get", json!({"record": ship["record"]})).await["replay_until"], Value::Null);
    let second = claim_request(&node).await;
    assert_has(&second, json!({"answer": "new", "attempt": 2}));
    assert_eq!(node.call("claim", step(&second, "<ship>", false)).await["answer"], "completed");
    assert_eq!(node.call("claim", step(&grant, "late", false)).await["code"], "stale_fence");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_must_be_named_after_its_request_and_declare_its_method() {
    let node = Running::start().await;
    let grant = claim_request(&node).await;
    for (member, value, fix) in [
        ("record", json!({"operation": "mail", "key": "other"}), "downstream key"),
        ("on_failure", Value::Null, "needs on_failure"),
        ("staged", json!(true), "staged"),
        ("steps", json!(true), "cannot be combined"),
        ("step_of", json!({"record": request()}), "fence"),
    ] {
        let mut claim = step(&grant, "mail", false);
        claim[member] = value;
        let refused = node.call("claim", claim).await;
        assert!(refused["detail"].as_str().is_some_and(|detail| detail.contains(fix)), "{member}: {refused}");
    }
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_durable_function_is_stopped_and_continued_over_grpc() {
    let node = Running::start().await;
    let mut grpc = RecordsClient::connect(format!("http://{}", node.node.listen())).await.unwrap();
    let id =
        |name: &str, key: &str| Some(v1::RecordId { operation: name.into(), key: key.into(), ..Default::default() });
    let claim = v1::ClaimRequest {
        record: id("checkout", "k"),
        request: Some("1".into()),
        lease_ms: Some(600_000),
        ..Default::default()
    };
    let call = v1::ClaimRequest {
        steps: Some(true),
        durable: Some(true),
        kept_request: Some("[7]".into()),
        context: Some("[8]".into()),
        ..claim.clone()
    };
    let trace = format!("00-{}-{}-01", "1a".repeat(16), "2b".repeat(8));
    let mut traced = tonic::Request::new(call.clone());
    traced.metadata_mut().insert("traceparent", trace.parse().unwrap());
    let grant = grpc.claim_with_options(traced).await.unwrap().into_inner();
    let (record, fence) = (claim.record.clone(), grant.fence);
    let step = |name, after| v1::ClaimRequest {
        record: id(name, grant.downstream_key()),
        on_failure: Some(v1::OnFailure::Hold.into()),
        step_of: Some(Box::new(v1::StepOf { record: record.clone(), fence, ..Default::default() })),
        after,
        ..claim.clone()
    };
    let charged = v1::StepResult {
        record: id("charge", grant.downstream_key()),
        fence: grpc.claim_with_options(step("charge", None)).await.unwrap().into_inner().fence,
        outcome: Some(v1::Outcome { status: Some(200), ..Default::default() }),
        receipt_fence: None,
    };
    let decision = v1::SteerRequest { record: record.clone(), reason: "test".into(), ..Default::default() };
    grpc.stop(decision.clone()).await.unwrap();

    let item = Some(v1::Item { command: Some(Command::from(step("mail", Some(Box::new(charged))))) });
    let frame = v1::SessionRequest { items: vec![v1::SessionItem { item, ..Default::default() }] };
    let mut answers = grpc.session(futures_util::stream::iter([frame])).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().items.remove(0).answer.unwrap().answer;
    assert!(matches!(&answer, Some(Answer::Claim(claim)) if claim.held() == "stopped"), "{answer:?}");

    let suspend = v1::SuspendRequest { record, fence, ending: Some("keep".into()), ..Default::default() };
    assert_eq!(grpc.suspend_in_flight(suspend).await.unwrap().into_inner().held(), "stopped");
    grpc.r#continue(decision).await.unwrap();
    let question =
        v1::DueRequest { operations: vec!["checkout".into()], supports: vec!["context".into()], ..Default::default() };
    let due = timeout(Duration::from_secs(30), async {
        loop {
            match grpc.due(question.clone()).await.unwrap().into_inner().records.pop() {
                Some(record) => break record,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    });
    assert_eq!(due.await.unwrap().kept_request(), "[7]");
    let again = grpc.claim_with_options(call).await.unwrap().into_inner();
    assert_eq!((again.kept_request(), again.context(), again.traceparent()), ("[7]", "[8]", &*trace));
    assert_eq!((again.feature_level(), &*again.order[0].operation), (8, "charge"));
}
