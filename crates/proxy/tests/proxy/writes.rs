//! A new key takes two writes on a live upstream connection, and a claim that is never answered leaves its key free.

use std::time::Duration;

use semel_client::Client;
use semel_core::fingerprint::Fingerprint;
use semel_proto::v1;
use semel_testkit::{Answer, Setting, Upstream, until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// Sends a new key, and says whether a write came between its claim and its completion.
async fn began_separately(setting: &Setting, key: &str) -> bool {
    assert_eq!(setting.order(key).await.status, 201);
    let record = setting.record(key).await.unwrap();
    // A write takes one position for its log entry and one for its command.
    record.version - record.fence > 2
}

#[tokio::test]
async fn only_a_live_connection_saves_the_begin() {
    let setting = Setting::before(Upstream::counting().await).await;
    assert!(began_separately(&setting, "cold").await);
    let key = || format!("warm-{}", setting.upstream.calls());
    until("a key takes two writes", async || !began_separately(&setting, &key()).await).await;

    let closing = Answer::Close(b"HTTP/1.1 201 Created\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_vec());
    let setting = Setting::before(Upstream::always(closing).await).await;
    for key in ["first", "second"] {
        assert!(began_separately(&setting, key).await);
    }
}

/// A relay to the node that holds back its responses while the value is true.
async fn relay(setting: &Setting) -> (String, watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (endpoint, node) =
        (format!("http://{}", listener.local_addr().unwrap()), setting.endpoint().replace("http://", ""));
    let (hold, held) = watch::channel(false);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let ((mut requests, mut to_client), mut held) = (client.into_split(), held.clone());
            let (mut responses, mut to_node) = TcpStream::connect(&node).await.unwrap().into_split();
            tokio::spawn(async move { copy(&mut requests, &mut to_node).await });
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while let Ok(read @ 1..) = responses.read(&mut buffer).await {
                    if held.wait_for(|held| !held).await.is_err() || to_client.write_all(&buffer[..read]).await.is_err()
                    {
                        break;
                    }
                }
            });
        }
    });
    (endpoint, hold)
}

#[tokio::test]
async fn an_unanswered_begun_claim_is_released_after_its_lease_but_not_that_of_another_attempt() {
    let setting = Setting::before(Upstream::counting().await).await;
    let (endpoint, hold) = relay(&setting).await;
    let client = Client::builder().endpoint(endpoint).tenant("default").principal("alice").connect().await.unwrap();
    let claim = |key: &str| {
        let operation = client.operation("POST /orders").key(key).fingerprint(Fingerprint::new(1, [7; 32]));
        operation.lease(Duration::from_secs(1)).begun().claim()
    };
    let state = async |key| setting.record_as("default", "alice", key).await.map(|record| record.state());
    drop(claim("other").await.unwrap());
    until("it is suspended", async || state("other").await == Some(v1::State::Indeterminate)).await;

    hold.send_replace(true);
    tokio::select! {
        _ = async { tokio::join!(claim("own"), claim("other"), std::future::pending::<()>()) } => {}
        () = until("the lease lapses", async || state("own").await == Some(v1::State::Indeterminate)) => {}
    }
    hold.send_replace(false);
    client.close().await;
    assert_eq!((state("own").await, state("other").await), (None, Some(v1::State::Indeterminate)));
}
