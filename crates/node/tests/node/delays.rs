//! A call that is delayed on purpose doesn't hold up an owner's command that travels with it.

use semel_proto::v1::{self, item::Command};
use serde_json::{Value, json};

use super::node::Running;

fn record(tenant: &str, key: &str) -> Value {
    json!({"tenant": tenant, "operation": "pay", "key": key})
}

/// Claims the key `owned`, and returns the body of its renewal.
async fn own(node: &Running) -> Value {
    let new = node.call("claim", json!({"record": record("loud", "owned"), "request": 1, "lease_ms": 600_000})).await;
    json!({"record": record("loud", "owned"), "fence": new["fence"]})
}

/// Each call takes 100 ms of the throttle's rate, and a single call of another tenant turns the throttle on.
async fn throttling() -> Running {
    Running::with(|config| config.limits.requests.rates.flood_per_s = Some(10)).await
}

/// The first word of each answer to a shared request.
async fn share(node: &Running, calls: impl IntoIterator<Item = (&str, Value)>) -> Vec<String> {
    let lines = calls.into_iter().map(|(method, body)| format!("{method} - {body}\n")).collect();
    let (status, answers) = semel_testkit::request("POST", node.node.listen(), "/v1/calls", lines).await;
    assert_eq!(status, 200, "{answers}");
    answers.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_calls_leave_a_shared_request() {
    let node = throttling().await;
    let renew = own(&node).await;
    let quiet = ("get", json!({"record": record("quiet", "absent")}));
    let claims = (0..20).map(|n| ("claim", json!({"record": record("loud", &n.to_string()), "request": 1})));
    let last = [("get", json!({"record": record("loud", "owned")})), ("renew", renew)];
    let answers = share(&node, [quiet].into_iter().chain(claims).chain(last)).await;
    assert_eq!(answers[..2], ["404", "200"]);
    assert_eq!(answers[19..], ["alone", "alone", "alone", "200"]);

    assert_eq!(node.call("get", json!({"record": record("loud", "19")})).await["code"], "not_found");
    let metrics = node.node.admin("/metrics").await.1;
    let is_counted = |line: &&str| line.contains("rate_limited") && !line.starts_with('#') && !line.ends_with(" 0");
    assert_eq!(metrics.lines().find(is_counted), None);
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_session_an_owner_passes_a_throttled_retry_of_its_request() {
    let node = throttling().await;
    let fence = own(&node).await["fence"].as_str().and_then(|fence| fence.parse().ok());
    let id = |tenant: &str, key: &str| {
        Some(v1::RecordId { tenant: Some(tenant.into()), principal: None, operation: "pay".into(), key: key.into() })
    };
    let get = |record| Command::Get(v1::GetRequest { record, with_outcome: None });
    let retry = v1::ClaimRequest { record: id("loud", "owned"), request: Some("1".into()), ..Default::default() };
    let renew = v1::RenewRequest { record: id("loud", "owned"), fence, lease_ms: None };
    let flood = (0..20).map(|n| get(id("loud", &n.to_string())));
    let owned = [Command::Claim(retry), get(id("loud", "owned")), Command::Renew(renew)];
    let commands = [get(id("quiet", "absent"))].into_iter().chain(flood).chain(owned);
    let item =
        |(id, command)| v1::SessionItem { id, item: Some(v1::Item { command: Some(command) }), traceparent: None };
    let frame = v1::SessionRequest { items: (0..).zip(commands).map(item).collect() };

    let mut grpc = v1::records_client::RecordsClient::connect(format!("http://{}", node.node.listen())).await.unwrap();
    let mut session = grpc.session(tokio_stream::once(frame)).await.unwrap().into_inner();
    let mut answered = Vec::new();
    while let Some(frame) = session.message().await.unwrap() {
        assert!(!frame.items.is_empty());
        answered.extend(frame.items.iter().map(|item| item.id));
    }
    assert_eq!(answered.len(), 24);
    answered.retain(|id| *id > 20);
    assert_eq!(answered, [23, 21, 22], "the renewal, then the claim and the get in their order");
    node.node.stop().await;
}
