//! The engine fails closed on a node of release 0.6.0, for which a stand-in answers.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{Router, body::Body, routing::post};
use futures_util::TryStreamExt;
use semel_client::Client;
use semel_core::refusal::Refusal;
use semel_proto::{
    AnswerCodec,
    frames::{Answer, Answers, Commands},
    v1::{self, item_answer},
};
use semel_proxy::IdempotencyLayer;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status, Streaming, server::Grpc};
use tower::{ServiceExt, service_fn};

/// Such a node reads `claim_at_level` as an item without a command.
fn refuse(frame: Commands) -> Answers {
    let refusal = Refusal::invalid("an item must hold exactly one of claim, begin, renew, checkpoint, complete");
    let answer = v1::ItemAnswer { answer: Some(item_answer::Answer::Refused(refusal.into())) };
    Answers { items: frame.items.iter().map(|item| Answer::new(item.id, &answer)).collect() }
}

#[tokio::test]
async fn a_request_with_a_key_gets_503_and_does_not_run() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let node = service_fn(|request: http::Request<Body>| async {
        let session = service_fn(|frames: Request<Streaming<Commands>>| async {
            Ok::<_, Status>(Response::new(frames.into_inner().map_ok(refuse)))
        });
        Ok::<_, Infallible>(Grpc::new(AnswerCodec::default()).streaming(session, request).await)
    });
    tokio::spawn(axum::serve(listener, Router::new().fallback_service(node)).into_future());

    let has_run = Arc::new(AtomicBool::new(false));
    let note = Arc::clone(&has_run);
    let layer = IdempotencyLayer::connect(Client::builder().endpoint(endpoint)).unwrap();
    let layer = layer.shared().options(semel_proxy::layer::Options::default().release([401]));
    let app = Router::new().route("/orders", post(async move || note.store(true, Ordering::SeqCst)));
    let request = http::Request::post("/orders").header("idempotency-key", "k").body(Body::empty()).unwrap();
    let response = app.layer(layer.unwrap()).oneshot(request).await.unwrap();
    assert_eq!(response.status(), 503);
    assert_eq!(response.headers()["semel-error"], "store_unavailable");
    assert!(!has_run.load(Ordering::SeqCst));
}
