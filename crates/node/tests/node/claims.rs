//! Claims on a real node: text bodies, compression, retry hints and guessable keys.

use std::time::Duration;

use semel_core::limits::REQUEST_BYTES_MAX;
use semel_proto::v1;
use serde_json::{Value, json};
use tonic::codec::CompressionEncoding;
use tonic_types::StatusExt;

use crate::node::Running;

fn claim(key: &str) -> Value {
    json!({"record": {"operation": "pay", "key": key}, "request": 1, "lease_ms": 60_000})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_text_is_stored_as_utf8() {
    let node = Running::start().await;
    let new = node.call("claim", claim("k")).await;
    let complete = |outcome| json!({"record": claim("k")["record"], "fence": new["fence"], "outcome": outcome});
    for bad in [json!({"status": 200, "body": "", "body_text": "a"}), json!({"status": 200, "body": "paid!"})] {
        let problem = node.call("complete", complete(bad)).await;
        assert!(problem["detail"].as_str().unwrap().contains("body_text"), "{problem}");
    }
    node.call("complete", complete(json!({"status": 200, "body_text": "payé"}))).await;
    assert_eq!(node.call("claim", claim("k")).await["outcome"]["body"], "cGF5w6k=");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_accepts_gzip_within_the_size_limit() {
    let node = Running::start().await;
    let mut grpc = node.records.clone().send_compressed(CompressionEncoding::Gzip);
    let claim = |padding| v1::ClaimRequest {
        record: Some(v1::RecordId { operation: "pay".into(), key: "k".into(), ..Default::default() }),
        request: Some(format!("1{}", " ".repeat(padding)).into()),
        ..Default::default()
    };
    let status = grpc.claim(claim(REQUEST_BYTES_MAX)).await.unwrap_err();
    assert_eq!(status.get_error_details().error_info().unwrap().reason, "request_too_large");
    assert_eq!(grpc.claim(claim(100_000)).await.unwrap().into_inner().answer(), v1::Answer::New);

    let item = Some(v1::Item { command: Some(v1::item::Command::Claim(claim(0))) });
    let frame = v1::SessionRequest { items: vec![v1::SessionItem { id: 7, item, traceparent: None }] };
    let mut session = grpc.session(tokio_stream::iter([frame])).await.unwrap().into_inner();
    assert_eq!(session.message().await.unwrap().unwrap().items[0].id, 7);
    assert_eq!(session.message().await.unwrap(), None);
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_hint_counts_down_on_an_idle_node() {
    let node = Running::start().await;
    node.call("claim", claim("k")).await;
    tokio::time::sleep(Duration::from_millis(600)).await;
    let busy = node.call("claim", claim("k")).await;
    assert!((1000..=59_500).contains(&busy["retry_after_ms"].as_u64().unwrap()), "{busy}");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_placeholder_is_no_key() {
    let node = Running::start().await;
    let zero = "00000000-0000-0000-0000-000000000000";
    let (plain, braced, urn) = (zero.replace('-', ""), format!("{{{zero}}}"), format!("URN:UUID:{zero}"));
    for key in ["undefined", "None", "null", "<nil>", "[object Object]", zero, &plain, &braced, &urn] {
        assert_eq!(node.call("claim", claim(key)).await["code"], "invalid_argument", "{key}");
    }
    for key in ["null-7", "00000000-0000-0000-0000-000000000001"] {
        assert_eq!(node.call("claim", claim(key)).await["answer"], "new", "{key}");
    }
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guessable_keys_are_counted_and_rejected_on_request() {
    let node = Running::start().await;
    assert_eq!(node.call("claim", claim("order-1233")).await["answer"], "new");
    node.call("policy/set", json!({"policy": {"low_entropy_keys": "refuse"}})).await;
    for key in ["order-1234", "abcdefgh"] {
        assert_eq!(node.call("claim", claim(key)).await["code"], "invalid_argument", "{key}");
    }
    assert_eq!(node.call("claim", claim("order-1233")).await["answer"], "in_progress", "existing keys still work");
    assert_eq!(node.call("claim", claim("5d0c7a9e-41f3-4b68-9c27-e8a1b3f60d94")).await["answer"], "new");
    assert!(node.node.admin("/metrics").await.1.contains("\nsemel_guessable_keys_total 4\n"));
    node.node.stop().await;
}
