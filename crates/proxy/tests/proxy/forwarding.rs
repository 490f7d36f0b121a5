//! What the upstream receives, and how the proxy reaches it.

use std::sync::Arc;

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    version::TLS12,
};
use semel_testkit::{Asked, Setting, Upstream, certified::Set};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn key_headers_arrive_as_sent_with_the_fingerprint() {
    let setting = Setting::routed("key_headers = ['webhook-id']", Upstream::counting().await).await;
    setting.ask(Asked::order("own").headers("webhook-id: msg_1\nSemel-Fingerprint: forged\nSemel_Fence: 9")).await;
    assert_eq!(setting.upstream.last_fields("webhook-id"), ["msg_1"]);
    assert_eq!(setting.upstream.last_fields("idempotency-key"), ["own"]);
    assert!(setting.upstream.last_fields("semel_fence").is_empty());
    let sent = setting.upstream.last_fields("semel-fingerprint");
    assert!(
        setting
            .record("msg_1")
            .await
            .unwrap()
            .fingerprints
            .iter()
            .any(|one| sent == [semel_core::id::hex(&one.digest)])
    );
}

#[tokio::test]
async fn forwarding_headers_have_one_value_and_only_trusted_proxies_set_it() {
    let sent = "X-Forwarded-Proto: https, http\nX-Forwarded-Host: a\nX-Forwarded-Host: b\nX-Forwarded-Port: 443\nX-Real-IP: 192.0.2.1";
    for (config, sent, wanted) in [
        ("", sent, ["https", "a", "443", "192.0.2.1"]),
        ("", "X-Forwarded-Ssl: on", ["https", "shop", "", ""]),
        ("", "Forwarded: proto=https;host=a", ["https", "a", "", ""]),
        ("[proxy]\ntrusted_proxies = ['192.0.2.0/24', '::1']", sent, ["http", "shop", "", "127.0.0.1"]),
    ] {
        let setting = Setting::with(config, Upstream::counting().await).await;
        for asked in [Asked::order("k"), Asked::new("GET", "/")] {
            setting.ask(asked.headers(sent)).await;
            let names = ["x-forwarded-proto", "x-forwarded-host", "x-forwarded-port", "x-real-ip"];
            assert_eq!(names.map(|name| setting.upstream.last_fields(name).join("|")), wanted);
        }
    }
}

#[tokio::test]
async fn the_upstream_may_have_a_path_prefix_and_its_own_host() {
    for host in ["upstream", "api.test"] {
        let upstream = Upstream::counting().await;
        let address = upstream.address().to_string();
        let setting =
            Setting::at(&format!("[proxy]\nupstream_host = '{host}'"), upstream, &format!("http://{address}/v2/"))
                .await;
        for asked in [Asked::post("/orders?a=1").key("k"), Asked::post("/orders?a=1")] {
            setting.ask(asked).await;
            assert!(setting.upstream.last().starts_with("POST /v2/orders?a=1 "));
            assert_eq!(setting.upstream.last_fields("host"), [host.replace("upstream", &address)]);
            assert_eq!(setting.upstream.last_fields("x-forwarded-host"), ["shop"]);
        }
        assert!(setting.record("k").await.is_some(), "the prefix is not part of the operation");
        for path in ["/../admin", "/%2e%2e%2fadmin", "/..;/admin"] {
            assert_eq!(setting.ask(Asked::new("GET", path)).await.status, 400);
        }
    }
}

#[tokio::test]
async fn tls_1_2_works_on_both_sides_of_the_proxy_but_not_for_nodes() {
    let (set, upstream) = (Set::new(), Upstream::counting().await);
    set.certify("proxy", &["127.0.0.1"], None);
    let certificate = |name| CertificateDer::from_pem_file(set.path(name)).unwrap();
    let key = PrivateKeyDer::from_pem_file(set.path("proxy-key.pem")).unwrap();
    let server = rustls::ServerConfig::builder_with_provider(semel_runtime::tls::provider().into())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(
        server.with_single_cert(vec![certificate("proxy.pem")], key).unwrap(),
    ));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, behind) = (format!("https://{}", listener.local_addr().unwrap()), upstream.address());
    tokio::spawn(async move {
        let mut stream = acceptor.accept(listener.accept().await?.0).await?;
        tokio::io::copy_bidirectional(&mut stream, &mut TcpStream::connect(behind).await?).await
    });
    let setting = Setting::trusting(&set.table(), upstream, &url, Some(set.trust(None))).await;

    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate("ca.pem")).unwrap();
    let client = rustls::ClientConfig::builder_with_provider(semel_runtime::tls::provider().into())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_root_certificates(roots);
    let connector = tokio_rustls::TlsConnector::from(Arc::new(client.with_no_client_auth()));
    let connect = async |to| connector.connect("127.0.0.1".try_into().unwrap(), TcpStream::connect(to).await?).await;
    assert_eq!(Asked::order("k").over(&mut connect(setting.serving.listen()).await.unwrap()).await.status, 201);
    assert!(connect(set.before(behind).await).await.is_err());
}

#[tokio::test]
async fn the_key_header_is_renamed_only_without_a_body() {
    let setting = Setting::before(Upstream::counting().await).await;
    let keyed = Asked::post("/capture").key("k").line("X-Idempotency-Key", "k");
    for (asked, counts) in [(keyed, [0, 0, 1]), (Asked::order("k"), [1, 0, 0])] {
        setting.ask(asked).await;
        let names = ["idempotency-key", "x-idempotency-key", "original-idempotency-key"];
        assert_eq!(names.map(|name| setting.upstream.last_fields(name).len()), counts);
    }
}
