//! Names, verdicts and options of the HTTP contract that need a store: the vectors cover the pure rules.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{
    Router,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use semel_client::Client;
use semel_proto::v1::State;
use semel_proxy::{
    Door, IdempotencyLayer, Settings,
    engine::{self, Who},
    layer::{NoEffect, Options, Recovery},
    route::KeyRule,
};
use semel_testkit::{Answer, Asked, Setting, Upstream, until};
use tokio::net::TcpListener;

fn layer(setting: &Setting) -> IdempotencyLayer {
    let store = engine::patience(Client::builder().endpoint(setting.endpoint())).connect_lazy().unwrap();
    IdempotencyLayer::new(Door::new(store, Settings::default()))
}

fn by_credentials() -> Options {
    Options::default().credential_headers(["Authorization"]).release([401])
}

/// A proxy in front of a layer on the same store. Also returns the layer's address and the number of effects.
async fn nested(
    config: &str,
    shape: impl Fn(IdempotencyLayer) -> IdempotencyLayer,
) -> (Setting, std::net::SocketAddr, impl Fn() -> usize) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let setting = Setting::at(config, Upstream::counting().await, &format!("http://{address}")).await;
    let calls = Arc::<AtomicUsize>::default();
    let count = calls.clone();
    let handler = move |headers: HeaderMap| async move {
        assert!(!headers.contains_key("semel-claim"));
        count.fetch_add(1, Ordering::SeqCst);
        headers["semel-fence"].to_str().unwrap().to_owned()
    };
    let app: Router = Router::new().fallback(handler).layer(shape(layer(&setting)));
    tokio::spawn(async move { axum::serve(listener, app).await });
    (setting, address, move || calls.load(Ordering::SeqCst))
}

#[tokio::test]
async fn a_layer_behind_the_proxy_runs_inside_its_attempt() {
    let hashing = |layer: IdempotencyLayer| {
        let layer = layer.who(|_| Ok(Who { tenant: None, principal: Some("42".into()) }));
        layer.options(Options::default().hash_principal(true)).unwrap()
    };
    let (setting, direct, calls) = nested("[proxy]\nprincipal.fixed = '42'", hashing).await;
    let first = setting.order("k").await;
    assert_eq!(first.text(), setting.record_as("default", "42", "k").await.unwrap().fence.to_string());
    let guessed = |key| Asked::order(key).line("Semel-Claim", "0af76519-16cd-43dd-8448-eb211c80319c").send(direct);
    assert!(guessed("k").await.is_replay());
    assert_eq!(guessed("direct").await.status, 200);
    assert!(setting.order("direct").await.is_replay());
    assert_eq!(calls(), 2);
}

#[tokio::test]
async fn an_error_of_the_inner_layer_is_not_recorded() {
    let options = by_credentials().key(KeyRule::Required).key_headers(["X-Other"]);
    let (setting, ..) = nested("", |layer| layer.options(options.clone()).unwrap()).await;
    let reply = setting.order("k").await;
    assert_eq!((reply.field("semel-error"), reply.field("semel-refused")), (Some("key_missing"), None));
    setting.is_free("k").await;
}

#[tokio::test]
async fn only_a_refusal_of_the_forwarded_request_frees_the_key() {
    use tower::ServiceExt;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/api", listener.local_addr().unwrap());
    let setting = Setting::at("", Upstream::counting().await, &url).await;
    let options = by_credentials().key(KeyRule::Required).key_headers(["X-Other"]);
    let strict: Router = Router::new().fallback(async || "").layer(layer(&setting).options(options).unwrap());
    let inner = strict.clone();
    let relay = move |mut request: axum::extract::Request| async move {
        *request.uri_mut() = "/api/charges".parse().unwrap();
        request.extensions_mut().clear();
        inner.oneshot(request).await
    };
    let gives_up = post(async || (StatusCode::INTERNAL_SERVER_ERROR, NoEffect::new(), ""));
    let app = Router::new()
        .route("/api/orders", post(relay))
        .route(
            "/api/carts",
            gives_up
                .layer(layer(&setting).options(by_credentials()).unwrap().operation(|_| Some("POST /carts".into()))),
        )
        .fallback_service(strict);
    tokio::spawn(async move { axum::serve(listener, app).await });
    for (path, status, is_held) in [("/orders", 400, true), ("/Charges/", 400, false), ("/carts", 500, false)] {
        let reply = setting.ask(Asked::post(path).key("k")).await;
        assert_eq!((reply.status, reply.field("semel-refused")), (status, None), "{path}");
        assert_eq!(reply.field("semel-effect"), is_held.then_some("unknown"), "{path}");
        let state = setting.record_of(&format!("POST {path}"), "k").await.map(|record| record.state());
        assert_eq!(state, is_held.then_some(State::Indeterminate), "{path}");
    }
}

#[tokio::test]
async fn a_renamed_operation_shares_its_keys_with_the_old_one() {
    use tower::ServiceExt;

    let setting = Setting::routed("operation = 'new'\nformerly = ['old']", Upstream::counting().await).await;
    let app: Router = Router::new()
        .fallback(async || "old")
        .layer(layer(&setting).options(by_credentials()).unwrap().operation(|_| Some("old".into())));
    let old = async |key| {
        let request = http::Request::post("/orders").header("idempotency-key", key).body(String::new()).unwrap();
        app.clone().oneshot(request).await.unwrap().status().as_u16()
    };
    let new = async |key| setting.ask(Asked::post("/orders").key(key)).await.status;
    assert_eq!([old("a").await, new("a").await, new("b").await, old("b").await], [200, 200, 201, 201]);
    assert!(layer(&setting).options(Options::default().operation("old").formerly(["old"])).is_err());
    assert!(layer(&setting).recovery(Recovery::default().keep_request(true)).is_err());
}

#[tokio::test]
async fn the_same_content_is_a_retry_within_the_duplicate_window() {
    let setting = Setting::routed("duplicate_window = '1h'\nkey_from.json = '/ref'", Upstream::counting().await).await;
    for (body, headers, order) in [
        (r#"{"ref":"a","n":1}"#, "", 1),
        (r#"{"ref":"b","n":1}"#, "", 1),
        (r#"{"n":1}"#, "", 1),
        (r#"{"n":2}"#, "", 2),
        (r#"{"n":1}"#, "Authorization: b", 3),
    ] {
        assert_eq!(
            setting.ask(Asked::post("/orders").headers(headers).json(body)).await.text(),
            format!("order {order}")
        );
    }
    let setting = Setting::routed("duplicate_window = 1", Upstream::counting().await).await;
    setting.ask(Asked::post("/orders")).await;
    let first = setting.upstream.last_fields("semel-downstream-key");
    until("a repeat runs", async || setting.ask(Asked::post("/orders")).await.text() == "order 2").await;
    assert_ne!(setting.upstream.last_fields("semel-downstream-key"), first);
}

#[tokio::test]
async fn a_resent_request_stays_open_until_it_succeeds() {
    let statuses = [500, 302, 409, 201];
    let upstream = Upstream::these(statuses.map(|status| Answer::of(status, "", "")).to_vec()).await;
    let setting = Setting::routed("on_failure = 'resend'\nresend_for = '23h'", upstream).await;
    for status in statuses {
        let reply = setting.order("k").await;
        assert_eq!((reply.status, reply.field("x-should-retry").is_some()), (status, status == 500));
        setting.becomes("k", if status == 201 { State::Completed } else { State::Indeterminate }).await;
    }
}

#[tokio::test]
async fn routes_choose_their_callers_and_webhooks_need_none() {
    let config = "[proxy]\nprincipal.header = 'X-User'\ntenant.header = 'X-Shop'\nroute = [
        { match = 'POST /orders', principal.header = 'X-Clerk', tenant.fixed = 'acme' },
        { match = 'POST /public', principal = 'none' },
        { match = 'POST /hook', preset = 'webhook', key_from.header = 'Idempotency-Key' },
    ]";
    let setting = Setting::with(config, Upstream::counting().await).await;
    for (path, headers, status) in [
        ("/other", "X-Shop: a", 400),
        ("/orders", "X-User: a", 400),
        ("/orders", "X-Clerk: c", 201),
        ("/public", "X-Shop: a", 201),
        ("/public", "X-Shop: a\nX-User: a", 422),
        ("/hook", "", 201),
    ] {
        assert_eq!(setting.ask(Asked::post(path).key("k").headers(headers)).await.status, status, "{path} {headers}");
    }
    assert!(setting.record_as("acme", "c", "k").await.is_some());
}
