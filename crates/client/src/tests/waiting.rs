//! Twins: claims of one client that wait for the same record.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use semel_core::limits;
use semel_proto::v1::{self, item::Command, item_answer::Answer};
use tokio::time::{sleep, timeout};

use super::fake::{Call, Reply, Running, granted, serve};

const PATIENCE: Duration = Duration::from_secs(20);
/// Far longer than that.
const LONG_MS: u32 = 600_000;

fn claim(key: &str, attempt: usize, wait_ms: u32) -> v1::ClaimRequest {
    let record = Some(v1::RecordId { key: key.to_owned(), ..Default::default() });
    v1::ClaimRequest { record, attempt_id: Some(attempt.to_string()), wait_ms: Some(wait_ms), ..Default::default() }
}

fn told(claim: &v1::ClaimRequest, answer: v1::Answer, index: u64) -> v1::ClaimAnswer {
    v1::ClaimAnswer { answer: answer.into(), index, attempt_id: claim.attempt_id().to_owned(), ..Default::default() }
}

/// So many claims of the session find an owner, later ones an indeterminate record. Those that wait get what `waited` says.
async fn owned_for(claims: usize, waited: fn(&v1::ClaimRequest, usize) -> Reply) -> Running {
    serve(move |call, before| match call {
        Call::Item(Command::ClaimAtLevel(claim)) => {
            let answer = if before < claims { v1::Answer::InProgress } else { v1::Answer::Indeterminate };
            Reply::Item(Answer::Claim(told(claim, answer, 1)))
        }
        Call::Claim(claim) => waited(claim, before),
        other => panic!("{other:?}"),
    })
    .await
}

fn count(server: &Running, name: &str) -> usize {
    server.names().iter().filter(|seen| **seen == name).count()
}

async fn has_seen(server: &Running, name: &str, least: usize) {
    let seen = async {
        while count(server, name) < least {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(PATIENCE, seen).await.expect("they reach the server");
}

#[tokio::test]
async fn one_twin_is_granted_and_the_next_fetches_the_outcome_for_all() {
    let server = owned_for(20, |claim, before| match before {
        0 => Reply::Claim(0, v1::ClaimAnswer { index: 2, ..granted(claim, 2, 1000) }),
        _ => Reply::Claim(0, told(claim, v1::Answer::Completed, 3)),
    });
    let server = server.await;
    let client = server.client().await;
    // One frame each way: all are told of the owner before the first waits.
    let all = timeout(PATIENCE, join_all((0..20).map(|n| client.claim(claim("k", n, LONG_MS))))).await.unwrap();
    let all: Vec<_> = all.into_iter().map(Result::unwrap).collect();
    assert!(all.iter().enumerate().all(|(n, answer)| answer.attempt_id == n.to_string()), "{all:?}");
    let told = |word| all.iter().filter(|answer| answer.answer() == word).count();
    assert_eq!((told(v1::Answer::New), told(v1::Answer::Completed), count(&server, "waiting claim")), (1, 19, 2));
}

#[tokio::test]
async fn a_storm_on_one_record_leaves_room_to_wait_for_another() {
    let server = owned_for(usize::MAX, |claim, _| match claim.record.as_ref().unwrap().key.as_str() {
        "storm" => Reply::Silence,
        _ => Reply::Claim(0, told(claim, v1::Answer::Completed, 2)),
    });
    let (server, twins) = (server.await, 2 * limits::CLIENT_WAITS_MAX);
    let client = server.client().await;
    let calm = async {
        has_seen(&server, "claim", twins).await;
        // The first few may overtake a storm that has not taken its places yet.
        for n in 0..20 {
            let answer = timeout(PATIENCE, client.claim(claim("calm", n, LONG_MS))).await.expect("it has a place");
            assert_eq!(answer.unwrap().answer(), v1::Answer::Completed);
        }
    };
    tokio::select! {
        _ = join_all((0..twins).map(|n| client.claim(claim("storm", n, LONG_MS)))) => panic!("they wait"),
        () = calm => {}
    }
}

#[tokio::test]
async fn a_twin_keeps_its_own_time_and_takes_over_from_one_that_leaves() {
    let server = owned_for(3, |claim, before| match before {
        0 => Reply::Silence,
        _ => Reply::Claim(0, granted(claim, 2, 1000)),
    });
    let server = server.await;
    let client = server.client().await;
    let [first, patient, hasty] = [(0, LONG_MS), (1, LONG_MS), (2, 2000)].map(|(n, wait_ms)| {
        let client = client.clone();
        async move { timeout(PATIENCE, client.claim(claim("k", n, wait_ms))).await.unwrap().unwrap() }
    });
    let first = tokio::spawn(first);
    has_seen(&server, "waiting claim", 1).await;
    let patient = tokio::spawn(patient);
    has_seen(&server, "claim", 2).await;
    assert_eq!(hasty.await.answer(), v1::Answer::Indeterminate, "it is told how things stand at its end");
    first.abort();
    let answer = patient.await.unwrap();
    assert_eq!((answer.answer(), answer.attempt_id.as_str()), (v1::Answer::New, "1"));
}

#[tokio::test]
async fn a_twin_that_is_told_to_pause_leaves_its_turn_to_the_next() {
    let server = owned_for(2, |claim, before| match before {
        0 => {
            Reply::Claim(0, v1::ClaimAnswer { retry_after_ms: Some(LONG_MS), ..told(claim, v1::Answer::InProgress, 1) })
        }
        _ => Reply::Claim(0, told(claim, v1::Answer::Completed, 2)),
    });
    let server = server.await;
    let client = server.client().await;
    let twins = (0..2).map(|n| Box::pin(client.claim(claim("k", n, LONG_MS))));
    let (answer, ..) = timeout(PATIENCE, select_all(twins)).await.expect("one of them doesn't pause");
    assert_eq!(answer.unwrap().answer(), v1::Answer::Completed);
}
