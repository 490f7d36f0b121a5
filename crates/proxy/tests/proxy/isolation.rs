//! One caller never gets another's response.

use semel_proto::v1;
use semel_testkit::{
    Asked, Setting, Upstream,
    certified::{Set, connect},
};

#[tokio::test]
async fn by_default_a_response_goes_only_to_the_same_credentials() {
    let setting = Setting::before(Upstream::counting().await).await;
    let names = [
        "Authorization",
        "Cookie",
        "X-Api-Key",
        "apikey",
        "X-Auth-Token",
        "X-Session-Id",
        "X-Forwarded-User",
        "Stripe-Account",
    ];
    for name in names {
        let order = Asked::order(name);
        assert_eq!(setting.ask(order.clone().line(name, "s=a")).await.status, 201);
        for other in [order.clone().line(name, "s=b"), order.clone()] {
            let reply = setting.ask(other).await;
            assert_eq!(reply.status, 422, "{name}");
            assert!(reply.problem("detail").contains("credentials"));
        }
        assert!(setting.ask(order.line(name, "s=a")).await.is_replay(), "{name}");
    }
    assert_eq!(setting.order("anonymous").await.status, 201);
    assert_eq!(setting.ask(Asked::order("anonymous").line("Authorization", "a")).await.status, 422);
    assert_eq!(setting.upstream.calls(), names.len() + 1);
}

#[tokio::test]
async fn headers_that_change_with_each_attempt_are_not_credentials() {
    let setting = Setting::with("[proxy]\ncredential_headers = ['X-Badge']", Upstream::counting().await).await;
    let attempt = |value: &str, more: &str| {
        let names = ["User-Agent", "X-Request-Id", "X-CSRF-Token", "Stripe-Signature", "X-Stainless-Retry-Count"];
        setting.ask(names.iter().fold(Asked::order("k").headers(more), |asked, name| asked.line(name, value)))
    };
    assert_eq!(attempt("1", "Cookie: a=1; b=2\nX-Badge: 7").await.status, 201);
    assert!(attempt("2", "Cookie: b=2\nCookie: a=1\nX-Badge: 7").await.is_replay());
    assert_eq!(attempt("1", "Cookie: a=1; b=2\nX-Badge: 8").await.status, 422);
}

#[tokio::test]
async fn client_certificates_are_credentials() {
    let set = Set::new();
    set.certify("proxy", &["127.0.0.1"], None);
    set.certify("named", &["billing.test"], None);
    set.certify("subject-1", &[], None);
    set.certify("subject-2", &[], None);
    let setting = Setting::with(&set.table(), Upstream::counting().await).await;
    for (shown, status) in [
        (Some("subject-1"), 201),
        (Some("subject-2"), 422),
        (Some("named"), 422),
        (None, 422),
        (Some("subject-1"), 201),
    ] {
        let mut stream = connect(&set.trust(shown), setting.serving.listen(), b"http/1.1").await.unwrap();
        assert_eq!(Asked::order("k").over(&mut stream).await.status, status, "{shown:?}");
    }
    assert_eq!(setting.upstream.calls(), 1);
}

#[tokio::test]
async fn with_a_principal_a_renewed_token_gets_the_replay() {
    for principal in ["'shared'", "{ header = 'X-User' }"] {
        let setting = Setting::with(&format!("[proxy]\nprincipal = {principal}"), Upstream::counting().await).await;
        let order = |token| setting.ask(Asked::order("k").line("X-User", "u").line("Authorization", token));
        assert_eq!(order("Bearer a").await.status, 201);
        assert!(order("Bearer b").await.is_replay());
    }
}

#[tokio::test]
async fn a_secret_principal_is_stored_as_a_digest() {
    for (source, name) in [("header = 'Authorization', secret = true", "Authorization"), ("cookie = 'sid'", "Cookie")] {
        let setting = Setting::with(&format!("[proxy]\nprincipal = {{ {source} }}"), Upstream::counting().await).await;
        let order = |token: &str, noise| {
            setting.ask(Asked::order("k").line(name, &format!("sid={token}")).line("Cookie", noise))
        };
        let long = "secret".repeat(500);
        assert_eq!(order(&long, "xsid=1").await.text(), "order 1");
        assert_eq!(order("secret", "xsid=1").await.text(), "order 2");
        assert_eq!(order(&long, "xsid=2").await.text(), "order 1");
        assert_eq!(setting.order("k").await.status, 401);
        assert_eq!(setting.ask(Asked::order("k").line(name, "sid=secret").line(name, "sid=b")).await.status, 401);
        let records = setting.client.list(v1::ListRequest::default()).next_page().await.unwrap().unwrap().records;
        assert_eq!(records.len(), 2);
        assert!(records.iter().all(|one| !one.record.as_ref().unwrap().principal().contains("secret")));
    }
}

#[tokio::test]
async fn a_secret_header_has_the_name_of_a_hashed_one() {
    // The SHA-256 of "a".
    let hashed = "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
    for flags in ["hash = true", "secret = true", "hash = true, secret = true"] {
        let config = format!("[proxy]\nprincipal = {{ header = 'X-Badge', {flags} }}");
        let setting = Setting::with(&config, Upstream::counting().await).await;
        assert_eq!(setting.ask(Asked::order("k").line("X-Badge", "a")).await.status, 201);
        assert!(setting.record_as("default", hashed, "k").await.is_some(), "{flags}");
    }
}

#[tokio::test]
async fn guessable_keys_are_counted_and_refused_by_policy() {
    let setting = Setting::before(Upstream::counting().await).await;
    for key in ["order-1234", "order-1234", "abcdefgh", "8e03978e-40d5-43e8-bc93-6894a57f9324"] {
        assert_eq!(setting.order(key).await.status, 201);
    }
    assert_eq!(setting.metric("semel_door_guessable_keys_total").await, 2);
    let policy = v1::Policy { low_entropy_keys: Some(v1::LowEntropyKeys::Refuse.into()), ..Default::default() };
    setting.client.set_policy(v1::SetPolicyRequest { policy: Some(policy), ..Default::default() }).await.unwrap();
    assert_eq!((setting.order("order-1235").await.status, setting.upstream.calls()), (400, 3));
}

#[tokio::test]
async fn only_a_trusted_proxy_names_the_caller() {
    for (setting, status) in [
        ("principal.header = 'X-User'", 403),
        ("principal = { header = 'X-User', hash = true }", 403),
        ("tenant.header = 'X-User'", 403),
        ("principal = { header = 'Authorization', hash = true }", 403),
        ("principal = { header = 'Authorization', secret = true }", 201),
    ] {
        let config = format!("[proxy]\ntrusted_proxies = ['192.0.2.1']\n{setting}");
        let proxy = Setting::with(&config, Upstream::counting().await).await;
        let reply = proxy.ask(Asked::order("k").headers("X-User: ann\nAuthorization: a")).await;
        assert_eq!((reply.status, proxy.upstream.calls()), (status, usize::from(status == 201)), "{setting}");
        assert_eq!(reply.text().contains("trusted_proxies"), status == 403, "{setting}");
    }
}
