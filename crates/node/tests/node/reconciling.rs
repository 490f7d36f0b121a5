//! In-flight suspends and lapsed leases on a real node, over HTTP and gRPC.

use semel_proto::v1;
use serde_json::{Value, json};

use crate::node::Running;

fn record(key: &str) -> Value {
    json!({"operation": "pay", "key": key})
}

fn id(key: &str) -> Option<v1::RecordId> {
    Some(v1::RecordId { operation: "pay".into(), key: key.into(), ..Default::default() })
}

async fn claim(node: &Running, key: &str) -> String {
    let new = node.call("claim", json!({"record": record(key), "request": 1})).await;
    new["fence"].as_str().unwrap().to_owned()
}

/// Returns `owner_may_act_ms` and the answer to a `no_effect` verdict.
async fn try_no_effect(node: &Running, key: &str) -> (u64, Value) {
    let found = node.call("investigate", json!({"record": record(key)})).await;
    let verdict = json!({"record": record(key), "version": found["version"], "verdict": "no_effect", "evidence": "e"});
    (found["owner_may_act_ms"].as_u64().unwrap(), node.call("resolve", verdict).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_effect_waits_after_every_form_of_in_flight_suspend() {
    let node = Running::start().await;
    let mut grpc = node.records.clone();
    let json = async |key, flag| json!({"record": record(key), "fence": claim(&node, key).await, "in_flight": flag});
    let message = async |key| v1::SuspendRequest {
        record: id(key),
        fence: claim(&node, key).await.parse().ok(),
        reason: None,
        ..Default::default()
    };
    node.call("suspend", json("plain", false).await).await;
    node.call("suspend", json("http", true).await).await;
    node.call("batch", json!({"items": [{"suspend": json("http-batch", true).await}]})).await;
    grpc.suspend_in_flight(message("grpc").await).await.unwrap();
    let command = Some(v1::item::Command::SuspendInFlight(message("grpc-batch").await));
    grpc.batch(v1::BatchRequest { items: vec![v1::Item { command }] }).await.unwrap();

    for key in ["http", "http-batch", "grpc", "grpc-batch"] {
        let (wait_ms, answer) = try_no_effect(&node, key).await;
        assert_eq!(answer["code"], "owner_may_act", "{key}");
        assert!((answer["retry_after_ms"].as_u64().unwrap()..=60_000).contains(&wait_ms), "{key}: {wait_ms}");
    }
    let found = grpc.investigate(v1::InvestigateRequest { record: id("grpc"), ..Default::default() }).await.unwrap();
    assert_ne!(found.metadata().get("semel-owner-may-act-ms").unwrap(), "0");
    let (wait_ms, answer) = try_no_effect(&node, "plain").await;
    assert_eq!((wait_ms, &answer["state"]), (0, &json!("absent")));
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retake_acts_as_hold_in_a_claim_and_is_refused_in_a_policy() {
    let node = Running::start().await;
    let claim =
        json!({"record": record("left"), "request": 1, "on_lapse": "retake", "lease_ms": 100, "wait_ms": 30_000});
    assert_eq!(node.call("claim", claim.clone()).await["answer"], "new");
    assert_eq!(node.call("claim", claim).await["answer"], "indeterminate");
    let found = node.call("get", json!({"record": record("left")})).await;
    assert_eq!((&found["state"], &found["on_lapse"]), (&json!("indeterminate"), &json!("hold")));
    let refusal = node.call("policy/set", json!({"policy": {"on_lapse": "retake"}})).await;
    assert_eq!(refusal["detail"], "on_lapse=retake was removed: use on_failure=retry");
    node.node.stop().await;
}
