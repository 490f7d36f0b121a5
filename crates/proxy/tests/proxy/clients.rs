//! Responses that SDKs, browsers and pollers can use.

use std::{sync::Arc, time::Duration};

use semel_core::json::Json;
use semel_proto::v1::State;
use semel_testkit::{
    Answer, Asked, Reply, Setting, Upstream, until,
    wire::{LONG, gzip},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::{Instant, timeout},
};

fn should_retry(reply: &Reply) -> Option<&str> {
    assert_eq!(reply.field("stripe-should-retry"), reply.field("x-should-retry"));
    reply.field("x-should-retry")
}

#[tokio::test]
async fn the_retry_hint_starts_small_and_grows() {
    let setting = Setting::before(Upstream::always(Answer::Hang(Vec::new())).await).await;
    let began = Instant::now();
    tokio::spawn(Asked::order("k").send(setting.serving.listen()));
    setting.becomes("k", State::InProgress).await;
    let hint = async || setting.order("k").await.field("retry-after").unwrap().parse::<u64>().unwrap();
    assert!(hint().await <= 1 + began.elapsed().as_secs());
    assert_eq!(should_retry(&setting.order("k").await), Some("true"));
    until("the hint grows", async || hint().await > 1).await;
}

#[tokio::test]
async fn a_route_can_hold_a_retry_until_the_response_is_there() {
    let held = Arc::new(Notify::new());
    let answer = Answer::Held(held.clone(), b"HTTP/1.1 204 No Content\r\n\r\n".to_vec());
    let setting = Setting::routed("wait_s = 25", Upstream::always(answer).await).await;
    let [first, second] = [(); 2].map(|()| tokio::spawn(Asked::order("k").send(setting.serving.listen())));
    until("both wait", async || setting.metric("semel_door_requests_at_work").await == 2).await;
    held.notify_one();
    assert_eq!((first.await.unwrap().status, second.await.unwrap().status, setting.upstream.calls()), (204, 204, 1));
}

#[tokio::test]
async fn sdks_are_told_not_to_wait_for_an_operator_in_their_own_error_shape() {
    let setting =
        Setting::with("[proxy]\nerrors = 'stripe'", Upstream::always(Answer::of(500, "", "oops")).await).await;
    assert_eq!(setting.order("k").await.text(), "oops");
    for (asked, status, kind) in
        [(Asked::order("k"), 409, "api_error"), (Asked::post("/orders").key("k"), 400, "idempotency_error")]
    {
        let reply = setting.ask(asked).await;
        assert_eq!((reply.status, should_retry(&reply)), (status, Some("false")));
        let json = Json::parse(&reply.body).unwrap();
        let member = |name| json.member("error").unwrap().member(name).unwrap().as_str().unwrap();
        assert!(member("type") == kind && member("message").contains("key"), "{json}");
    }
}

#[tokio::test]
async fn an_upstream_that_asks_for_a_retry_gets_it_only_for_a_status_in_release() {
    for (status, header, calls) in [
        (423, "Stripe-Should-Retry: true", 2),
        (409, "Stripe-Should-Retry: true", 1),
        (503, "X-Should-Retry: true", 1),
        (409, "X-Should-Retry: false", 1),
        (500, "X-Should-Retry: true", 1),
        (201, "X-Should-Retry: true", 1),
    ] {
        let upstream = Upstream::always(Answer::of(status, &format!("{header}\r\n"), "")).await;
        let setting = Setting::with("[proxy]\nrelease = [423]", upstream).await;
        setting.order("k").await;
        let retry = setting.order("k").await;
        assert_eq!(setting.upstream.calls(), calls, "{status} {header}");
        if calls == 1 {
            assert_eq!(retry.field("x-should-retry"), (status != 201).then_some("false"));
        }
    }
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut got = Vec::new();
    while !got.ends_with(end.as_bytes()) {
        got.push(timeout(LONG, stream.read_u8()).await.expect(end).unwrap());
    }
}

/// Sends an order with the key `k`. Returns the client's and the upstream's ends of an open event stream.
async fn event_stream(settings: &str) -> (Setting, TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let config = format!("[[proxy.route]]\nmatch = 'POST /orders'\n{settings}");
    let setting = Setting::at(&config, Upstream::counting().await, &url).await;
    let mut client = TcpStream::connect(setting.serving.listen()).await.unwrap();
    client.write_all(&Asked::order("k").bytes()).await.unwrap();
    let mut upstream = listener.accept().await.unwrap().0;
    read_until(&mut upstream, "100}").await;
    upstream.write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n").await.unwrap();
    read_until(&mut client, "text/event-stream").await;
    (setting, client, upstream)
}

#[tokio::test]
async fn events_pass_as_they_come_for_longer_than_the_timeout_and_are_replayed() {
    let (setting, mut client, mut upstream) = event_stream("upstream_timeout_s = 4").await;
    for _ in 0..45 {
        upstream.write_all(b"data: x\n\n").await.unwrap();
        read_until(&mut client, "data: x\n\n").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    drop(upstream);
    read_until(&mut client, "\r\n0\r\n\r\n").await;
    assert_eq!(setting.order("k").await.text(), "data: x\n\n".repeat(45));
}

#[tokio::test]
async fn a_stream_that_cannot_be_recorded_never_ends_cleanly() {
    let (mut setting, mut client, upstream) = event_stream("lease_s = 5").await;
    setting.lose_store().await;
    drop(upstream);
    let mut rest = Vec::new();
    let _ = timeout(LONG, client.read_to_end(&mut rest)).await.expect("the connection is cut");
    assert!(!rest.ends_with(b"\r\n0\r\n\r\n"));
}

#[tokio::test]
async fn a_replay_has_an_accepted_encoding_and_the_headers_for_polling() {
    let headers = "Content-Encoding: gzip\r\nRetry-After: 5\r\nOperation-Location: /jobs/1\r\n";
    let setting = Setting::before(Upstream::always(Answer::of(202, headers, gzip("queued"))).await).await;
    let order = |accepts| setting.ask(Asked::order("k").line("Accept-Encoding", accepts));
    for accepts in ["gzip", "br, GZIP;q=0.5", "*"] {
        let reply = order(accepts).await;
        assert_eq!((reply.field("content-encoding"), &reply.body), (Some("gzip"), &gzip("queued")));
    }
    for reply in [order("identity").await, order("br").await, order("*, gzip; q=0").await, setting.order("k").await] {
        assert_eq!((reply.field("content-encoding"), &reply.body[..]), (None, &b"queued"[..]));
        assert_eq!((reply.field("retry-after"), reply.field("operation-location")), (Some("5"), Some("/jobs/1")));
    }
}

#[tokio::test]
async fn browsers_can_read_replays_and_errors_from_allowed_origins_only() {
    let grant = "Access-Control-Allow-Origin: https://app.test\r\nAccess-Control-Allow-Credentials: true\r\n";
    for (config, preflight) in [("", grant), ("[proxy]\ncors_origins = ['https://app.test/']", "")] {
        let upstream = Upstream::these(vec![Answer::bare(204, preflight), Answer::of(201, "", "")]).await;
        let setting = Setting::with(config, upstream).await;
        setting.ask(Asked::new("OPTIONS", "/orders").line("Origin", "https://app.test")).await;
        setting.order("k").await;
        for asked in [Asked::order("k"), Asked::post("/orders").key("k"), Asked::order("a,b")] {
            let reply = setting.ask(asked.clone().line("Origin", "https://app.test")).await;
            assert_eq!(reply.field("access-control-allow-origin"), Some("https://app.test"));
            assert_eq!(reply.field("access-control-allow-credentials"), Some("true"));
            assert!(reply.field("access-control-expose-headers").unwrap().contains("Retry-After"));
            let other = setting.ask(asked.line("Origin", "https://other.test")).await;
            assert_eq!(other.field("access-control-allow-origin"), None);
        }
    }
}
