//! The resolver protocol.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use semel_client::resolver::{ANSWER_BYTES_MAX, HttpResolver, Options, Settled, Settler};
use semel_proto::v1;
use semel_testkit::{
    TestNode,
    calls::{charge, id, new, read, set_effect_ms_max, time_out},
    resolver::{COMPLETED, Endpoint, NO_EFFECT},
    until,
};

#[tokio::test(flavor = "multi_thread")]
async fn anything_but_a_valid_answer_leaves_the_record_open() {
    let single = TestNode::start().await;
    let client = single.client().await;
    set_effect_ms_max(&client, 0).await;
    let endpoint = Endpoint::start(|key, _| async move {
        match key.as_str() {
            "status 201" => (201, NO_EFFECT.to_owned()),
            "status 404" => (404, NO_EFFECT.to_owned()),
            "not valid JSON" => (200, "<html>".to_owned()),
            "larger than" => (200, NO_EFFECT.to_owned() + &" ".repeat(ANSWER_BYTES_MAX)),
            "outcome_too_large" => (200, COMPLETED.replace("paid", &"x".repeat((1 << 20) + 1))),
            _ => (200, COMPLETED.replace("201", r#"201,"headers":{"a b":"c"}"#)),
        }
    })
    .await;
    for key in ["status 201", "status 404", "not valid JSON", "larger than", "outcome_too_large", "invalid_argument"] {
        time_out(&client, key).await;
        assert_eq!(endpoint.settler(&client).settle(id(key)).await.unwrap(), Settled::ResolverFailed, "{key}");
        let record = read(&client, key).await;
        assert!(record.check_again_at.is_some() && record.investigation.is_none(), "{key}");
        let history = client.history(v1::HistoryRequest { record: Some(id(key)), ..Default::default() }).await.unwrap();
        assert!(history.events.last().unwrap().detail().contains(key), "{history:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_effect_counts_only_if_it_was_asked_for_after_the_owner_stopped() {
    let single = TestNode::start().await;
    let client = single.client().await;
    time_out(&client, "k").await;
    let admin = client.clone();
    let endpoint = Endpoint::start(move |_, _| {
        let admin = admin.clone();
        async move {
            // The owner's time runs out between the question and the answer.
            set_effect_ms_max(&admin, 0).await;
            (200, NO_EFFECT.to_owned())
        }
    })
    .await;
    for expected in [Settled::OwnerMayAct, Settled::NoEffect, Settled::Gone] {
        assert_eq!(endpoint.settler(&client).settle(id("k")).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_retries_share_one_slow_question() {
    let single = TestNode::start().await;
    let client = single.client().await;
    time_out(&client, "k").await;
    let reader = client.clone();
    let endpoint = Endpoint::start(move |_, _| {
        let reader = reader.clone();
        async move {
            let version = read(&reader, "k").await.version;
            // Until the reservation has been renewed.
            while read(&reader, "k").await.version == version {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            (200, COMPLETED.to_owned())
        }
    })
    .await;
    let settler = endpoint.settler(&client);
    let results = join_all((0..8).map(|_| settler.settle(id("k")))).await;
    assert!(results.iter().all(|result| result.as_ref().unwrap().claim_again()), "{results:?}");
    assert_eq!(endpoint.asked(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn loops_that_wait_for_a_slow_resolver_do_not_block_other_calls() {
    let single = TestNode::start().await;
    let client = single.client().await;
    // Beyond its first page, each listing has more to send than its HTTP/2 stream window takes.
    let leave_open = async |number: usize| {
        let claim = new(charge(&client, &format!("k-{number}")).claim().await.unwrap());
        claim.checkpoint("state", vec![0; if number < 256 { 1 } else { 16 << 10 }]).await.unwrap();
        claim.suspend("timed out").await.unwrap();
    };
    join_all((0..256).map(&leave_open)).await;
    join_all((256..400).map(&leave_open)).await;
    let endpoint = Endpoint::start(|_, _| std::future::pending()).await;
    for loops in 1..=5 {
        let options = Options { concurrency: 1, timeout: Duration::from_secs(600), ..Options::default() };
        let settler = Settler::new(&client, Arc::new(HttpResolver::new(&endpoint.url, None, None).unwrap()), options);
        tokio::spawn(async move { settler.run().await });
        until("the next loop gets through", async || endpoint.asked() >= loops).await;
    }
    drop(new(charge(&client, "another").claim().await.unwrap()));
}
