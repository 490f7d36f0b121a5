//! A real node whose three ports are encrypted, and the client library.

use std::{fs, net::SocketAddr, time::Duration};

use semel_api::auth::TokenText;
use semel_client::{Client, Done, Error, Verdict};
use semel_core::fingerprint::Fingerprint;
use semel_node::config::{Access, Tls};
use semel_runtime::tls::{Asked, TlsFiles, Trust};
use semel_testkit::{TestNode, certified::Set};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

const WAIT: Duration = Duration::from_secs(30);

/// Certificates of node 1: for its client and admin ports from one authority, and for its peer port from another.
fn certify(tls: &mut Tls, clients: &Set, peers: &Set) {
    clients.certify("server", &["127.0.0.1", "localhost"], None);
    peers.certify("node", &[], Some("semel://semel/node/1"));
    let files = |set: &Set, name: &str, ca: Option<&str>| {
        let at = |name: &str| set.path(&format!("{name}.pem")).into();
        let (cert, key) = (at(name), at(&format!("{name}-key")));
        Some(TlsFiles { cert, key, ca: ca.map(at), crl: None, asked: Asked::Required })
    };
    (tls.client, tls.admin) = (files(clients, "server", None), files(clients, "server", None));
    tls.peer = files(peers, "node", Some("ca"));
}

/// What the console answers to a browser that sends this token.
async fn sign_in(to: SocketAddr, ca: &[u8], token: &str) -> String {
    let stream = TcpStream::connect(to).await.unwrap();
    let trust = Trust::new(ca, None).unwrap().speaking(&[b"http/1.1"]);
    let mut stream = trust.connect("127.0.0.1", stream).await.unwrap();
    let form = format!("token={token}");
    let head = format!(
        "POST /console/session HTTP/1.1\r\nHost: {to}\r\nOrigin: https://{to}\r\nConnection: close\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n",
        form.len()
    );
    stream.write_all((head + &form).as_bytes()).await.unwrap();
    let mut text = String::new();
    // Whether the end is announced doesn't matter.
    let _ = timeout(WAIT, stream.read_to_string(&mut text)).await.expect("it ends");
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_token_speaks_to_an_encrypted_node_alone() {
    let (clients, peers, first) = (Set::new(), Set::new(), TokenText::draw());
    let node = TestNode::with(|config| {
        certify(&mut config.tls, &clients, &peers);
        (config.access, config.first_token) = (Access::Closed, Some(first.clone()));
    })
    .await;
    let endpoint = format!("https://{}", node.listen());
    let ca = fs::read(clients.path("ca.pem")).unwrap();

    // The operation is the tenant's, and the token the cluster's: it is known, and refused.
    let refused = async |client: &Client| {
        let operation = client.operation("charge").key("k").fingerprint(Fingerprint::json_text("1").unwrap());
        operation.run(async |_| Verdict::completed(201, "done")).await
    };
    let client = Client::builder().endpoint(&endpoint).ca(ca.clone()).token(first.reveal()).connect().await.unwrap();
    let told = async {
        loop {
            match refused(&client).await {
                Err(Error::Refused(refusal)) if refusal.code == semel_core::refusal::Code::Forbidden => break,
                Err(_) => sleep(Duration::from_millis(50)).await,
                Ok(Done::Ran(_)) => panic!("a token of the cluster claims nothing"),
                Ok(other) => panic!("{other:?}"),
            }
        }
    };
    timeout(WAIT, told).await.expect("the node answers");
    // Whom the client does not trust it does not speak to; nor unencrypted, to a port that is.
    let others = fs::read(peers.path("ca.pem")).unwrap();
    let unsettled = Client::builder().endpoint(&endpoint).ca(others).connect().await;
    assert!(matches!(unsettled, Err(Error::Unreachable { .. })), "{unsettled:?}");
    let unnamed = Client::builder().endpoint(&endpoint).connect().await;
    // Without a CA the system's roots apply, and they don't include the test's.
    assert!(
        matches!(&unnamed, Err(Error::Unreachable { detail, .. }) if detail.contains("UnknownIssuer")),
        "{unnamed:?}"
    );
    let plain = Client::builder()
        .endpoint(format!("http://{}", node.listen()))
        .deadline(Duration::from_millis(500))
        .connect_lazy()
        .unwrap();
    assert!(refused(&plain).await.is_err());
    let signed_in = sign_in(node.admin_listen(), &ca, &first.reveal()).await;
    assert!(signed_in.starts_with("HTTP/1.1 303 "), "{signed_in}");
    assert!(signed_in.contains("set-cookie: __Host-semel=") && signed_in.contains("; Secure;"), "{signed_in}");
    client.close().await;
    node.stop().await;
}
