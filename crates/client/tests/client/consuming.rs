//! What a consumer tells its broker.

use std::time::{Duration, UNIX_EPOCH};

use semel_client::{Disposition, Import, Operation, Verdict, message_key};
use semel_testkit::{TestNode, calls::charge};

async fn deliver(message: Operation, verdict: Option<Verdict>) -> &'static str {
    match message.consume(async |_| verdict.expect("the handler must not run")).await {
        Disposition::Ack => "ack",
        Disposition::RetryLater { after, .. } if after >= Duration::from_secs(1) => "later",
        Disposition::RetryLater { .. } => "at once",
        Disposition::DeadLetter { .. } => "dead letter",
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_acknowledged_only_once_its_effect_is_known() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let message = |key| charge(&client, key);
    assert_eq!(deliver(message("a"), Some(Verdict::no_effect("refused"))).await, "later");
    assert_eq!(deliver(message("a"), Some(Verdict::completed(200, ""))).await, "ack");
    assert_eq!(deliver(message("a"), None).await, "ack");
    assert_eq!(deliver(message("a").request_json("{}"), None).await, "dead letter");
    assert_eq!(deliver(message("b"), Some(Verdict::unknown("timed out"))).await, "later");
    assert_eq!(deliver(message("b"), None).await, "later");
    let _held = message("c").claim().await.unwrap();
    assert_eq!(deliver(message("c"), None).await, "later");
    assert_eq!(deliver(message(""), None).await, "dead letter");
    assert_eq!(deliver(message("d").first_sent_at(UNIX_EPOCH + Duration::from_secs(1)), None).await, "dead letter");
    client.close().await;
    assert_eq!(deliver(message("e"), None).await, "later");
}

#[tokio::test(flavor = "multi_thread")]
async fn message_ids_become_the_keys_of_the_shared_vectors() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let vectors: serde_json::Value =
        serde_json::from_str(include_str!("../../../../tests/vectors/message-keys.json")).unwrap();
    for case in vectors["cases"].as_array().unwrap() {
        let key = case["key"].as_str().unwrap_or_default();
        if let Some(hex) = case["bytes_hex"].as_str() {
            let id = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
            assert_eq!(message_key(id.collect::<Vec<_>>()), key);
        }
        let Some(id) = case["text"].as_str().filter(|_| !key.is_empty()) else { continue };
        assert_eq!(deliver(charge(&client, id), Some(Verdict::completed(200, ""))).await, "ack");
        assert_eq!(semel_testkit::calls::state(&client, key).await, semel_proto::v1::State::Completed);
        let summary =
            Import::new(&client).run([(charge(&client, id), ())], async |(), _| panic!("it ran"), |(), _| {}).await;
        assert_eq!(summary.unwrap().skipped, 1);
    }
}
