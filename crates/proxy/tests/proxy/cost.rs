//! Limits on what requests may cost, and refusals that name them.

use hyper_util::rt::{TokioExecutor, TokioIo};
use semel_testkit::{Answer, Asked, Reply, Setting, Upstream, until, wire::gzip};
use tokio::{io::AsyncWriteExt, net::TcpStream};

#[tokio::test]
async fn oversized_headers_get_a_problem_that_names_the_limit() {
    let padded = |bytes| Asked::order("k").line("X-Pad", &"x".repeat(bytes));
    let many = Asked::order("k").headers(&"X-Pad: x\n".repeat(150));
    let setting = Setting::before(Upstream::counting().await).await;
    assert_eq!(setting.ask(padded(60_000)).await.status, 201);
    for asked in [padded(70_000), padded(1 << 20), many.clone(), Asked::post(&"/x".repeat(40_000))] {
        let reply = setting.ask(asked).await;
        assert_eq!(reply.refusal(), (431, "request_too_large".to_owned()));
        assert!(reply.problem("detail").contains("65536 bytes or 100 headers"));
    }
    let stream = TokioIo::new(TcpStream::connect(setting.serving.listen()).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("http://shop/").header("x-pad", "x".repeat(70_000)).body(String::new());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    assert!(response.status() == 431 && response.headers()["content-type"] == "application/problem+json");

    let config = "[proxy]\nheader_bytes_max = 100000\nheader_count_max = 200";
    let setting = Setting::with(config, Upstream::always(Answer::of(431, "X-From: upstream\r\n", "")).await).await;
    assert_eq!(setting.ask(padded(70_000)).await.field("x-from"), Some("upstream"));
    assert!(setting.ask(many).await.is_replay());
}

#[tokio::test]
async fn a_decompressed_body_counts_against_the_limit() {
    let setting = Setting::routed("body_bytes_max = 1100000", Upstream::counting().await).await;
    let zipped =
        |coding, body| setting.ask(Asked::post("/orders").key("k").line("Content-Encoding", coding).body(body));
    let bomb = gzip(vec![0; 1_100_001]);
    for reply in [zipped("gzip, gzip", gzip(&bomb)).await, zipped("gzip", bomb).await] {
        assert_eq!(reply.status, 413);
        assert!(reply.problem("detail").contains("1100000 bytes (body_bytes_max)"));
    }
    assert_eq!(zipped("gzip", gzip(vec![0; 1_100_000])).await.text(), "order 1");
    assert_eq!(setting.upstream.last_fields("content-encoding"), ["gzip"]);
}

#[tokio::test]
async fn numbers_that_expand_too_far_are_refused() {
    let setting = Setting::before(Upstream::counting().await).await;
    let numbers = |count| setting.ask(Asked::post("/orders").key("k").json(&format!("[{}0]", "1e1000,".repeat(count))));
    assert_eq!(numbers(100_000).await.refusal(), (413, "body_too_large".to_owned()));
    assert_eq!(numbers(10).await.text(), "order 1");
}

fn upload(key: usize) -> Asked {
    Asked::post("/orders").key(&key.to_string()).body(vec![b'x'; 600_000])
}

#[tokio::test]
async fn uploads_take_turns_and_a_stalled_one_does_not_keep_its_reservation() {
    let setting = Setting::with("[proxy]\nbuffer_bytes_max = 1048576", Upstream::counting().await).await;
    let (mut stalled, bytes) = (TcpStream::connect(setting.serving.listen()).await.unwrap(), upload(0).bytes());
    stalled.write_all(&bytes[..50_000]).await.unwrap();
    until("it holds memory", async || setting.metric("semel_door_held_bytes").await > 0).await;
    let replies = futures_util::future::join_all((1..4).map(|key| setting.ask(upload(key)))).await;
    assert!(replies.iter().all(|reply| reply.status == 201), "{replies:?}");
    stalled.write_all(&bytes[50_000..]).await.unwrap();
    assert_eq!(Reply::read(&mut stalled, false).await.status, 201);
    until("all memory is returned", async || setting.metric("semel_door_held_bytes").await == 0).await;
}

#[tokio::test]
async fn when_the_buffer_is_full_uploads_are_refused_and_small_requests_pass() {
    let upstream = Upstream::these(vec![Answer::Hang(Vec::new()), Answer::of(201, "", "")]).await;
    let setting = Setting::with("[proxy]\nbuffer_bytes_max = 1048576", upstream).await;
    tokio::spawn(upload(0).send(setting.serving.listen()));
    until("the first upload is forwarded", async || setting.upstream.calls() == 1).await;
    let (refused, _, _waiting) =
        futures_util::future::select_all((1..40).map(|key| Box::pin(setting.ask(upload(key))))).await;
    assert_eq!(refused.refusal(), (503, "unavailable".to_owned()));
    assert!(refused.problem("detail").contains("1048576 bytes, buffer_bytes_max"));
    assert_eq!(setting.order("small").await.status, 201);
}

#[tokio::test]
async fn a_refusal_reaches_a_client_that_first_finishes_a_slow_upload() {
    let setting = Setting::routed("body_bytes_max = 1000", Upstream::counting().await).await;
    let mut stream = TcpStream::connect(setting.serving.listen()).await.unwrap();
    for piece in upload(0).bytes().chunks(10_000) {
        stream.write_all(piece).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    assert_eq!(Reply::read(&mut stream, false).await.status, 413);
}
