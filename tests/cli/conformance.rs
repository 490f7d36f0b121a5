//! The published cases, tried on the proxy; and on a service without one, which must not pass.

use std::{
    process::{Command, Output},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{Router, http::Uri};
use semel::{
    Client,
    proxy::{
        Door, IdempotencyLayer, Settings, engine,
        route::{KeyRule, Pattern, Route, Routes},
    },
};
use semel_testkit::{Setting, Upstream, upstream::SLOW};

/// Tries all cases at this address, in both protocols: each must hold.
async fn holds(address: std::net::SocketAddr) {
    static ALL: [&str; 6] = ["--strict", "--slow-path", "/slow", "--required-path", "/wanting", "--http2"];
    for more in [&ALL[..5], &ALL[..]] {
        let output = tried(format!("http://{address}/orders"), more).await;
        let text = said(&output);
        assert!(output.status.success(), "{more:?} {text}");
        assert!(!text.contains("FAILS") && text.ends_with(" hold, 0 skipped, 0 fail\n"), "{more:?} {text}");
    }
}

async fn tried(target: String, more: &'static [&'static str]) -> Output {
    let tried = move || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_semel"));
        command.args(["conformance", "--target", &target]).args(more).output()
    };
    tokio::task::spawn_blocking(tried).await.unwrap().unwrap()
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_holds_all_that_is_asked() {
    let config = "[[proxy.route]]\nmatch = \"POST /wanting\"\nkey = \"required\"\n";
    let setting = Setting::with(config, Upstream::counting().await).await;
    holds(setting.serving.listen()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_does_the_layer() {
    let setting = Setting::before(Upstream::counting().await).await;
    let store = engine::patience(Client::builder().endpoint(setting.endpoint()));
    let wanting =
        Route { pattern: Some(Pattern::parse("POST /wanting").unwrap()), key: KeyRule::Required, ..Route::default() };
    let layer = IdempotencyLayer::new(Door::new(store.connect_lazy().unwrap(), Settings::default()))
        .routes(Routes::new(vec![wanting], Route::default()))
        .options(semel::proxy::layer::Options::default().credential_headers(["Authorization"]).release([401]))
        .unwrap();
    let calls = Arc::<AtomicUsize>::default();
    let order = async move |uri: Uri| {
        let call = calls.fetch_add(1, Ordering::SeqCst) + 1;
        if uri.path() == "/slow" {
            tokio::time::sleep(SLOW).await;
        }
        format!("order {call}")
    };
    let app = Router::new().fallback(order).layer(layer);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, app).await });
    holds(address).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_without_a_proxy_does_not() {
    let upstream = Upstream::counting().await;
    let output = tried(format!("http://{}/orders", upstream.address()), &["--json"]).await;
    let text = said(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    for failed in ["retry-is-replayed", "other-request-is-refused", "name-has-no-case"] {
        assert!(text.contains(&format!(r#"{{"id":"{failed}","from":"draft","result":"fails""#)), "{text}");
    }
    assert!(text.contains(r#"{"id":"other-key-runs","from":"draft","result":"holds""#), "{text}");
    let alike = Upstream::always(semel_testkit::Answer::of(200, "", "same")).await;
    let output = tried(format!("http://{}/orders", alike.address()), &[]).await;
    assert_eq!(output.status.code(), Some(2), "{}", said(&output));
}
