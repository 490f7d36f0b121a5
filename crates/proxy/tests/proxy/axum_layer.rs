//! The tower layer inside an axum application.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Extension, Router, body::Body, routing::post};
use futures_util::{StreamExt, stream};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use semel_client::{Client, OnFailure};
use semel_proto::v1::{self, State};
use semel_proxy::{
    Door, IdempotencyLayer, Settings,
    engine::Who,
    layer::{NoEffect, Options, Recovery},
};
use semel_testkit::{TestNode, until};
use tokio::sync::Semaphore;
use tower::ServiceExt;

fn layer(client: &Client, options: Options) -> IdempotencyLayer {
    IdempotencyLayer::new(Door::new(client.clone(), Settings::default()))
        .options(options.credential_headers(["Authorization"]).release([401]))
        .unwrap()
}

fn orders() -> Router {
    Router::new().route("/orders", post(async || "made")).route("/", post(async || "made"))
}

async fn send(app: &Router, path: &str, key: &str, body: Body) -> Response<Body> {
    let request = Request::post(path).header("idempotency-key", key).header("prefer", "wait=10");
    app.clone().oneshot(request.body(body).unwrap()).await.unwrap()
}

/// The status, and whether it is a replay.
async fn ask(app: &Router, path: &str, key: &str) -> (u16, bool) {
    let response = send(app, path, key, Body::empty()).await;
    (response.status().as_u16(), response.headers().contains_key("idempotent-replayed"))
}

async fn records(client: &Client, state: State) -> Vec<v1::Record> {
    let mut listing = client.list(v1::ListRequest { state: Some(state.into()), ..Default::default() });
    listing.next_page().await.unwrap().unwrap().records
}

#[tokio::test]
async fn a_nested_layer_sees_the_prefix_and_finds_records_without_it() {
    let node = TestNode::start().await;
    let client = node.store().client();
    let plain = layer(&client, Options::default());
    let nest = |router| Router::new().nest("/shops/{shop}", router);
    let (inside, outside) = (nest(orders().layer(plain.clone())), nest(orders()).layer(plain.clone()));
    for path in ["/shops/a/orders", "/shops/b/orders?x=1", "/shops/c/orders", "/shops/a"] {
        assert_eq!(ask(&inside, path, "k").await, (200, false), "{path}");
        assert_eq!(ask(&outside, path, "k").await, (200, true), "{path}");
    }
    // Release 0.2.0 saw what a router without the prefix sees.
    for (layer, status) in [(plain.clone(), 200), (plain.operation(|_| Some("order.create".into())), 422)] {
        let old = orders().layer(layer);
        let new = nest(old.clone());
        assert_eq!(ask(&old, "/orders", "old").await, (200, false));
        assert_eq!(ask(&new, "/shops/a/orders", "old").await, (200, true));
        assert_eq!(ask(&new, "/shops/a/orders", "new").await, (200, false));
        // The name without the prefix is not reserved.
        assert_eq!(ask(&old, "/orders", "new").await, (status, false));
    }
}

#[tokio::test]
async fn a_principal_is_hashed_and_its_records_in_clear_are_found() {
    let node = TestNode::start().await;
    let client = node.store().client();
    let [new, old] = [Options::default(), Options::default().hash_principal(false)].map(|options| {
        orders().layer(layer(&client, options).who(|_| Ok(Who { tenant: None, principal: Some("sk_secret".into()) })))
    });
    for (first, second, key) in [(&new, &old, "new"), (&old, &new, "old")] {
        assert_eq!([ask(first, "/orders", key).await, ask(second, "/orders", key).await], [(200, false), (200, true)]);
        assert_eq!(format!("{:?}", records(&client, State::Completed).await).contains("sk_secret"), key == "old");
    }
}

#[tokio::test]
async fn no_effect_frees_the_key_whatever_the_status() {
    let node = TestNode::start().await;
    let grpc = async || {
        let mut status = tonic::Status::unavailable("not sent");
        status.set_source(Arc::new(NoEffect::new()));
        status.into_http::<Body>()
    };
    let app = Router::new()
        .route("/free", post(async || (StatusCode::BAD_GATEWAY, NoEffect::new(), "not sent")))
        .route("/grpc", post(grpc))
        .route("/held", post(async || StatusCode::BAD_GATEWAY))
        .layer(layer(&node.store().client(), Options::default()));
    for (path, first, second) in [("/free", 502, 502), ("/grpc", 200, 200), ("/held", 502, 409)] {
        assert_eq!([ask(&app, path, "k").await, ask(&app, path, "k").await], [(first, false), (second, false)]);
    }
}

#[tokio::test]
async fn a_slow_handler_finishes_alone_and_is_recorded_late() {
    static GO_ON: Semaphore = Semaphore::const_new(0);
    static DEBITS: AtomicUsize = AtomicUsize::new(0);
    let transfer = async |Extension(account): Extension<&'static str>| {
        DEBITS.fetch_add(1, Ordering::SeqCst);
        GO_ON.acquire().await.unwrap().forget();
        format!("credited {account}")
    };
    let node = TestNode::start().await;
    let layer = layer(&node.store().client(), Options::default().upstream_timeout(Duration::from_secs(1)));
    // This lets a retry run at once after a failure, so it shows that the time-out is none.
    let resend = Recovery::default().on_failure(OnFailure::Resend).resend_for(Duration::from_hours(1));
    let app = Router::new().route("/", post(transfer)).layer(layer.recovery(resend).unwrap()).layer(Extension("ann"));

    let timed_out = send(&app, "/", "k", Body::empty()).await;
    assert_eq!(timed_out.status(), 504);
    assert_eq!([&timed_out.headers()["semel-effect"], &timed_out.headers()["x-should-retry"]], ["unknown", "true"]);
    let impatient = Request::post("/").header("idempotency-key", "k").body(Body::empty()).unwrap();
    assert_eq!(app.clone().oneshot(impatient).await.unwrap().headers()["semel-error"], "in_progress");
    GO_ON.add_permits(1);
    assert_eq!(send(&app, "/", "k", Body::empty()).await.collect().await.unwrap().to_bytes(), "credited ann");
    assert_eq!(DEBITS.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_401_frees_only_a_guests_key_and_a_users_names_the_cure() {
    let node = TestNode::start().await;
    let client = node.store().client();
    for (key, principal, retry) in [("a", None, 401), ("b", Some("anonymousUser"), 401), ("c", Some("ann"), 409)] {
        let layer = IdempotencyLayer::new(Door::new(client.clone(), Settings::default()))
            .who(move |_| Ok(Who { tenant: None, principal: principal.map(str::to_owned) }));
        let app = Router::new().route("/", post(async || StatusCode::UNAUTHORIZED)).layer(layer);
        assert_eq!([ask(&app, "/", key).await, ask(&app, "/", key).await], [(401, false), (retry, false)], "{key}");
    }
    assert!(format!("{:?}", records(&client, State::Indeterminate).await).contains("`release`"));
}

#[tokio::test]
async fn a_stream_is_recorded_whole_or_not_at_all() {
    static EVENTS: Semaphore = Semaphore::const_new(2);
    let node = TestNode::start().await;
    let events = async |body: String| {
        let is_cut = body == "cut";
        let events = stream::iter(0..6).then(move |number| async move {
            EVENTS.acquire().await.unwrap().forget();
            if is_cut && number == 2 { Err(io::Error::other("secret")) } else { Ok(number.to_string()) }
        });
        ([("content-type", "text/event-stream")], Body::from_stream(events))
    };
    let client = node.store().client();
    let app = Router::new().route("/", post(events)).layer(layer(&client, Options::default()));

    let broken_upload = Body::from_stream(stream::iter([Ok("half"), Err(io::Error::other("gone"))]));
    assert_eq!(send(&app, "/", "k", broken_upload).await.status(), 400);
    // The client leaves after the first event.
    send(&app, "/", "k", Body::empty()).await.frame().await.unwrap().unwrap();
    EVENTS.add_permits(100);
    assert_eq!(ask(&app, "/", "k").await, (200, true));
    assert_eq!(send(&app, "/", "k", Body::empty()).await.collect().await.unwrap().to_bytes(), "012345");

    assert!(send(&app, "/", "cut", "cut".into()).await.collect().await.is_err());
    until("it is indeterminate", async || records(&client, State::Indeterminate).await.len() == 1).await;
    let stored = format!("{:?}", records(&client, State::Indeterminate).await);
    assert!(stored.contains("axum_core") && !stored.contains("secret"), "{stored}");
}

#[tokio::test]
async fn a_route_that_moves_to_a_durable_function_runs_no_key_again() {
    let node = TestNode::start().await;
    let client = node.store().client();
    let who = |_: &_| Ok(Who { tenant: None, principal: Some("42".into()) });
    let guarded = |status: StatusCode, layer| Router::new().route("/checkout", post(async move || status)).layer(layer);
    let (for_user, for_anybody) = (layer(&client, Options::default()).who(who), layer(&client, Options::default()));
    let old = guarded(StatusCode::CREATED, for_user.clone());
    assert_eq!(ask(&old, "/checkout", "done").await, (201, false));
    assert_eq!(ask(&guarded(StatusCode::BAD_GATEWAY, for_user), "/checkout", "open").await, (502, false));
    assert_eq!(ask(&guarded(StatusCode::OK, for_anybody), "/checkout", "anybody").await, (200, false));

    let function = client.durable("checkout", async |_, (): ()| Ok(())).unwrap().formerly("POST /Checkout/").unwrap();
    let route = async move |headers: http::HeaderMap| function.call(&headers["idempotency-key"], 42, ()).await;
    let new = Router::new().route("/checkout", post(route));
    for (key, status) in [("open", 422), ("done", 422), ("anybody", 422), ("new", 200)] {
        assert_eq!(ask(&new, "/checkout", key).await.0, status, "{key}");
    }
    assert_eq!(ask(&old, "/checkout", "new").await.0, 422);
}
