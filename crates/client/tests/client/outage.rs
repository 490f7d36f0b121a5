//! Claims while the store is down.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use futures_util::future::join_all;
use semel_client::{Client, Done, Error, Verdict};
use semel_core::refusal::{Code, Effect};
use semel_testkit::{TestNode, calls::charge};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

async fn run(client: &Client, key: &str) -> Result<Done, Error> {
    charge(client, key).run(async |_| Verdict::completed(201, "")).await
}

#[tokio::test]
async fn one_claim_probes_and_the_first_after_the_outage_succeeds() {
    let node = TestNode::start().await;
    // Two ports that refuse connections: they are bound, and nothing listens yet.
    let sockets = [(); 2].map(|()| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    });
    let endpoints = sockets.each_ref().map(|socket| format!("http://{}", socket.local_addr().unwrap()));
    let claims = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&claims);
    let builder = Client::builder().endpoint(endpoints.join(",")).on_event(move |event| {
        count.fetch_add(usize::from(event.name == "claim"), Ordering::SeqCst);
    });
    let client = builder.connect_lazy().unwrap();

    // A claim that waits until its deadline ends with "timed out" instead of the cause.
    let error = run(&client, "waiting").await.unwrap_err();
    assert!(matches!(&error, Error::Unreachable { detail, .. } if detail.contains("refused")), "{error}");

    let errors: Vec<_> =
        join_all((0..20).map(|_| run(&client, "k"))).await.into_iter().map(Result::unwrap_err).collect();
    assert!(errors.iter().all(|error| error.effect() == Effect::None && error.retryable()));
    assert_eq!(errors.iter().filter(|error| error.code() == Some(Code::Unavailable)).count(), 19);
    assert_eq!(claims.load(Ordering::SeqCst), 2, "only the probe was sent");

    let [_still_down, back] = sockets;
    tokio::spawn(relay(back.listen(8).unwrap(), node.endpoint().replace("http://", "")));
    assert!(matches!(run(&client, "first").await, Ok(Done::Ran(_))));
    assert!(join_all(["a", "b", "c"].map(|key| run(&client, key))).await.iter().all(Result::is_ok));
}

async fn relay(listener: TcpListener, to: String) {
    loop {
        let (mut caller, mut node) = (listener.accept().await.unwrap().0, TcpStream::connect(&to).await.unwrap());
        tokio::spawn(async move { copy_bidirectional(&mut caller, &mut node).await });
    }
}
