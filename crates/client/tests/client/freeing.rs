//! The client never frees a key whose effect may have happened, or still may.

use std::time::Duration;

use futures_util::FutureExt;
use semel_client::{Finding, OnFailure, Outcome, Reconciler};
use semel_proto::v1::{self, State};
use semel_testkit::{
    TestNode,
    calls::{charge, doomed_claim, new, set_effect_ms_max, state, time_out},
};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_bare_suspend_can_be_resolved_as_no_effect_at_once() {
    let single = TestNode::start().await;
    let client = single.client().await;
    time_out(&client, "timed out").await;
    drop(charge(&client, "dropped").begun().claim().await.unwrap());
    assert!(tokio::spawn(charge(&client, "panicked").run(async |_| panic!("in the handler"))).await.is_err());
    new(charge(&client, "bare").claim().await.unwrap()).suspend("it has stopped").await.unwrap();
    client.close().await;
    let pass = Reconciler::new(&client, "test").pass(&async |_| Finding::no_effect("not found")).await.unwrap();
    assert_eq!((pass.owner_may_act, pass.no_effect), (3, 1));
    assert_eq!(state(&client, "bare").await, State::Absent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_no_effect_that_was_asked_for_too_early_is_discarded() {
    let single = TestNode::start().await;
    let client = single.client().await;
    time_out(&client, "k").await;
    let slow = async |_| {
        // The owner's time runs out between the question and the answer.
        set_effect_ms_max(&client, 0).await;
        Finding::no_effect("not found")
    };
    assert_eq!(Reconciler::new(&client, "test").pass(&slow).await.unwrap().owner_may_act, 1);
    assert_eq!(state(&client, "k").await, State::Indeterminate);
    assert_eq!(Reconciler::new(&client, "test").pass(&slow).await.unwrap().no_effect, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_takeover_does_not_erase_the_attempt_that_had_begun() {
    let single = TestNode::start().await;
    let client = single.client().await;
    set_effect_ms_max(&client, 0).await;
    for (key, staged) in [("begun", false), ("staged", true)] {
        let on_failure = Some(v1::OnFailure::Retry.into());
        client.claim(v1::ClaimRequest { on_failure, staged: Some(staged), ..doomed_claim(key) }).await.unwrap();
        let retry = charge(&client, key).on_failure(OnFailure::Retry);
        let takeover = retry.wait(Duration::from_secs(30)).claim().await.unwrap();
        drop(new(takeover));
    }
    client.close().await;
    assert_eq!((state(&client, "begun").await, state(&client, "staged").await), (State::Indeterminate, State::Absent));
}

// On one thread the report is cancelled before the session can send it.
#[tokio::test]
async fn a_cancelled_complete_is_still_recorded() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let claim = new(charge(&client, "k").claim().await.unwrap());
    assert!(claim.complete(Outcome::new(201)).now_or_never().is_none());
    client.close().await;
    assert_eq!(state(&client, "k").await, State::Completed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_calls_own_resolver_frees_the_key_only_once_the_owner_has_stopped() {
    let single = TestNode::start().await;
    let client = single.client().await;
    time_out(&client, "k").await;
    let retry = charge(&client, "k").resolver(|_| async { Finding::no_effect("not found") });
    assert!(matches!(retry.clone().claim().await, Ok(semel_client::Found::Indeterminate(_))));
    set_effect_ms_max(&client, 0).await;
    new(retry.claim().await.unwrap()).complete(Outcome::new(201)).await.unwrap();
}
