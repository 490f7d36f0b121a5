//! A node that is older than the client grants it nothing. The refusals are worded as release 0.6.0 words them.

use semel_core::refusal::{Code, Effect, Refusal};
use semel_proto::v1::{self, item::Command, item_answer::Answer};
use tonic::Status;

use super::fake::{Call, Reply, Running, serve, usual};
use crate::{Client, Error, Verdict};

const NO_COMMAND: &str =
    "an item must hold exactly one of claim, begin, renew, checkpoint, complete, release, suspend, get";

fn refusing(detail: &'static str) -> Reply {
    Reply::Item(Answer::Refused(Refusal::invalid(detail).into()))
}

/// It would grant any other form of a claim.
async fn older_node() -> Running {
    serve(|call, _| match call {
        Call::Item(Command::ClaimAtLevel(_)) => refusing(NO_COMMAND),
        Call::Batch(_) => Reply::Status(semel_api::rpc::status::status(Refusal::invalid(NO_COMMAND))),
        other => usual(other),
    })
    .await
}

fn claim() -> v1::ClaimRequest {
    let record = v1::RecordId { operation: "charge".to_owned(), key: "k".to_owned(), ..Default::default() };
    v1::ClaimRequest { record: Some(record), ..Default::default() }
}

fn assert_advice(error: &Error) {
    assert_eq!((error.code(), error.effect()), (Some(Code::Unavailable), Effect::None), "{error}");
    assert!(error.to_string().contains("upgrade the nodes before the SDKs"), "{error}");
}

#[tokio::test]
async fn a_handler_does_not_run() {
    let server = older_node().await;
    let run = server.client().await.operation("charge").key("k").request_json("1");
    assert_advice(&run.run(async |_| -> Verdict { panic!("the handler ran") }).await.unwrap_err());
    let seen = server.seen();
    assert!(
        matches!(&seen[..], [Call::Item(Command::ClaimAtLevel(claim))] if claim.needs_level == Some(8)),
        "{seen:?}"
    );
}

#[tokio::test]
async fn a_claim_moves_to_an_upgraded_node() {
    let (older, upgraded) = (older_node().await, serve(|call, _| usual(call)).await);
    let client = Client::builder().endpoint(older.endpoint()).endpoint(upgraded.endpoint()).connect().await.unwrap();
    assert_eq!(client.claim(claim()).await.unwrap().answer(), v1::Answer::New);
    assert_eq!((older.names(), upgraded.names()), (vec!["claim"], vec!["claim"]));
}

#[tokio::test]
async fn a_batch_is_refused_and_an_empty_item_stays_the_callers_mistake() {
    let server = older_node().await;
    let client = server.client().await;
    let batch = |command| v1::BatchRequest { items: vec![v1::Item { command }] };
    assert_advice(&client.batch(batch(Some(Command::Claim(claim())))).await.unwrap_err());
    let Call::Batch(sent) = &server.seen()[0] else { panic!("no batch was sent") };
    assert!(matches!(&sent.items[0].command, Some(Command::ClaimAtLevel(claim)) if claim.needs_level == Some(8)));
    assert_eq!(client.batch(batch(None)).await.unwrap_err().code(), Some(Code::InvalidArgument));
}

#[tokio::test]
async fn a_waiting_claim_is_refused() {
    let server = serve(|call, _| match call {
        Call::Claim(claim) if claim.needs_level == Some(8) => Reply::Status(Status::unimplemented("")),
        _ => {
            Reply::Item(Answer::Claim(v1::ClaimAnswer { answer: v1::Answer::InProgress.into(), ..Default::default() }))
        }
    });
    let server = server.await;
    let waiting = v1::ClaimRequest { wait_ms: Some(1000), ..claim() };
    assert_advice(&server.client().await.claim(waiting).await.unwrap_err());
}

#[tokio::test]
async fn only_a_refusal_of_the_level_itself_counts() {
    let too_low = serve(|_, _| refusing("needs_level is 8, but this node supports feature level 7")).await;
    assert_advice(&too_low.client().await.claim(claim()).await.unwrap_err());
    let other = serve(|_, _| refusing("labels.needs_level: a string is required")).await;
    assert_eq!(other.client().await.claim(claim()).await.unwrap_err().code(), Some(Code::InvalidArgument));
}
