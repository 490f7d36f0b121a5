//! What a node answers below the feature level from which it serves, and to a claim that needs a higher one.

use semel_proto::v1::{self, records_client::RecordsClient};
use semel_records::data::{FEATURE_LEVEL, SERVED_LEVEL};
use semel_testkit::{PATIENCE, TestCluster, TestNode, request, until_within};
use serde_json::{Value, json};

async fn post(node: &TestNode, verb: &str, body: &Value) -> Value {
    let to = if verb.starts_with("admin/") { node.admin_listen() } else { node.listen() };
    serde_json::from_str(&request("POST", to, &format!("/v1/{verb}"), body.to_string()).await.1).unwrap_or_default()
}

fn claim(key: &str) -> Value {
    json!({"record": {"operation": "pay", "key": key}, "request": 1})
}

async fn wait_for_reason(node: &TestNode, reason: &str) {
    until_within(reason, PATIENCE, async || {
        let (status, text) = node.admin("/readyz").await;
        assert_ne!(status, 200);
        text.contains(reason)
    })
    .await;
}

async fn upgrade(node: &mut TestNode) {
    node.stop_for_now().await;
    node.older_level = None;
    node.start_again().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_cluster_names_the_voter_that_it_waits_for_and_serves_without_it() {
    let mut cluster = TestCluster::of_level(Some(SERVED_LEVEL - 1)).await;
    for node in &mut cluster.nodes[..2] {
        upgrade(node).await;
    }
    let record = &claim("k")["record"];
    let calls = [
        ("claim", claim("k")),
        ("batch", json!({"items": [{"claim": claim("k")}]})),
        ("renew", json!({"record": record, "fence": "1"})),
        ("get", json!({"record": record})),
        ("cancel", json!({"record": record})),
        ("policy/set", json!({"policy": {"attempts_max": 3}})),
        ("admin/end_doubt", json!({})),
    ];
    for node in &cluster.nodes[..2] {
        wait_for_reason(node, "waits for node 3, which runs an older release;").await;
        for (verb, body) in &calls {
            until_within(verb, PATIENCE, async || {
                let answer = post(node, verb, body).await;
                assert_eq!(answer["code"], "unavailable", "{verb}: {answer}");
                answer["detail"].as_str().unwrap().contains("waits for node 3")
            })
            .await;
        }
    }

    cluster.nodes[2].stop_for_now().await;
    let first = &cluster.nodes[0];
    wait_for_reason(first, "waits for node 3, which does not answer;").await;
    assert!(first.admin("/v1/status").await.1.contains("waits for node 3"));
    until_within("node 3 is removed", PATIENCE, async || {
        post(first, "admin/remove", &json!({"id": 3})).await.as_object().is_some_and(|it| !it.contains_key("code"))
    })
    .await;
    first.wait_until_ready().await;
    assert_eq!(post(first, "claim", &claim("k")).await["answer"], "new");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_needs_a_later_level_is_refused_and_writes_nothing() {
    let node = TestNode::start().await;
    let mut grpc = RecordsClient::connect(node.endpoint()).await.unwrap();
    let needing = |level| {
        let mut claim = claim("http");
        claim["needs_level"] = json!(level);
        let record = Some(v1::RecordId { operation: "pay".into(), key: "grpc".into(), ..Default::default() });
        (claim, v1::ClaimRequest { record, request: Some("1".into()), needs_level: Some(level), ..Default::default() })
    };

    let (json, message) = needing(FEATURE_LEVEL + 1);
    let refusal = post(&node, "claim", &json).await;
    assert_eq!((&refusal["code"], &refusal["effect"]), (&json!("invalid_argument"), &json!("none")));
    assert!(grpc.claim_at_level(message).await.unwrap_err().message().contains("upgrade the nodes"));

    let (json, message) = needing(FEATURE_LEVEL);
    assert_eq!(post(&node, "claim", &json).await["answer"], "new");
    assert_eq!(grpc.claim_at_level(message).await.unwrap().into_inner().answer(), v1::Answer::New);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_needs_the_newest_level_waits_until_the_cluster_has_it() {
    let mut node = TestNode::of_level(Some(SERVED_LEVEL), |_| {}).await;
    let mut newest = claim("newest");
    newest["needs_level"] = json!(FEATURE_LEVEL);
    if FEATURE_LEVEL > SERVED_LEVEL {
        let refusal = post(&node, "claim", &newest).await;
        assert_eq!(refusal["code"], "unavailable", "{refusal}");
        assert!(refusal["detail"].as_str().unwrap().contains("finish the upgrade"), "{refusal}");
    }
    assert_eq!(post(&node, "claim", &claim("served")).await["answer"], "new");

    upgrade(&mut node).await;
    until_within("the level rises", PATIENCE, async || post(&node, "claim", &newest).await["answer"] == "new").await;
    node.stop().await;
}
