//! The recovery options on a real node: over HTTP and gRPC, and in the console.

use std::time::Duration;

use semel_proto::v1::{
    self, item::Command, item_answer::Answer, policies_client::PoliciesClient, records_client::RecordsClient,
};
use serde_json::{Value, json};

use crate::{
    node::Running,
    tokens::{Guarded, text},
};

async fn call(node: &Running, name: &str, key: &str, mut body: Value) -> Value {
    body["record"] = json!({"operation": "pay", "key": key});
    node.call(name, body).await
}

async fn claim(node: &Running, key: &str, options: &Value) -> Value {
    let mut body = options.clone();
    (body["request"], body["lease_ms"]) = (1.into(), 600_000.into());
    call(node, "claim", key, body).await
}

/// Claims a key and reports a failure. Returns the claim's answer.
async fn fail(node: &Running, key: &str, options: &Value, ended: bool) -> Value {
    let new = claim(node, key, options).await;
    let suspended = call(node, "suspend", key, json!({"fence": new["fence"], "in_flight": true, "ended": ended})).await;
    assert_eq!(suspended["state"], "indeterminate", "{new} {suspended}");
    new
}

/// Checks the given members. Null stands for a member that must be left out.
#[track_caller]
pub(crate) fn assert_has(answer: &Value, expected: Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(answer.get(name), Some(value).filter(|value| !value.is_null()), "{name} in {answer}");
    }
}

fn resend() -> Value {
    json!({"on_failure": "resend", "resend_for_s": 86400, "service": "<shop>", "kept_request": "[7]", "labels": {"a": "b"}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resent_record_shows_its_recovery_until_it_completes() {
    let node = Running::start().await;
    let get = async |with_outcome| call(&node, "get", "k", json!({"with_outcome": with_outcome})).await;
    assert_has(&fail(&node, "k", &resend(), false).await, json!({"on_failure": "resend", "recovering": false}));
    let shown = json!({"service": "<shop>", "next": "retry", "has_kept_request": true, "kept_request": null, "labels": {"a": "b"}});
    assert_has(&get(false).await, shown.clone());
    assert_has(&node.call("list", json!({})).await["records"][0], shown);
    assert_eq!(get(true).await["kept_request"], "[7]");
    for (path, next) in [
        ("/console/queue", "resend from"),
        ("/console/record?operation=pay&key=k", "A retry can take it over until 20"),
    ] {
        let page = node.node.admin(path).await.1;
        for part in ["&lt;shop&gt;", "Attempt", next] {
            assert!(page.contains(part), "{part} in {page}");
        }
    }

    let second = claim(&node, "k", &resend()).await;
    assert_has(&second, json!({"answer": "new", "attempt": 2, "recovering": true}));
    assert_has(&get(false).await, json!({"on_failure": "resend", "next": null}));
    call(&node, "release", "k", json!({"fence": second["fence"]})).await;
    assert_has(&get(false).await, json!({"state": "indeterminate", "reason": "earlier_attempt"}));
    let third = claim(&node, "k", &resend()).await;
    call(&node, "complete", "k", json!({"fence": third["fence"], "outcome": {"status": 200}})).await;
    assert_has(&get(true).await, json!({"service": "<shop>", "on_failure": null, "has_kept_request": null}));

    assert_has(&fail(&node, "plain", &json!({}), false).await, json!({"on_failure": null, "recovering": null}));
    assert_has(&call(&node, "get", "plain", json!({})).await, json!({"service": null, "next": null}));
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_sets_the_method_and_an_idle_node_notices_a_due_takeover() {
    let node = Running::start().await;
    let set = async |policy| node.call("policy/set", json!({"policy": policy})).await;
    let none = json!({});
    let answer = set(json!({"on_failure": "retry", "effect_ms_max": 600_000, "wait_ms_max": 300_000})).await;
    assert_has(&answer["policy"], json!({"on_failure": "retry", "attempts_max": 50}));
    assert_has(&answer["overrides"], json!({"on_failure": "retry", "attempts_max": null}));
    assert!(node.call("audit", json!({"tenant": "default"})).await.to_string().contains("on_failure = retry"));
    for (key, ended, expected) in [("ended", true, "new"), ("running", false, "in_progress")] {
        fail(&node, key, &none, ended).await;
        assert_eq!(claim(&node, key, &none).await["answer"], expected);
    }

    set(json!({"effect_ms_max": 300})).await;
    fail(&node, "waits", &none, false).await;
    let wait = json!({"wait_ms": 300_000});
    let woken = tokio::time::timeout(Duration::from_secs(60), claim(&node, "waits", &wait)).await.unwrap();
    assert_has(&woken, json!({"answer": "new", "recovering": true}));
    fail(&node, "idle", &none, false).await;
    tokio::time::sleep(Duration::from_millis(350)).await;
    fail(&node, "idle", &none, true).await;

    set(json!({"attempts_max": 2})).await;
    assert_has(&call(&node, "get", "idle", json!({})).await, json!({"next": "resolve", "next_at": null}));
    assert!(
        node.node.admin("/console/record?operation=pay&key=idle").await.1.contains("No further attempt is allowed")
    );
    assert_has(&set(json!({"on_failure": null})).await["policy"], json!({"on_failure": null, "attempts_max": 2}));
    assert_eq!(set(json!({"on_failure": "receipt"})).await["code"], "invalid_argument");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resolvers_are_limited_by_service_and_basis() {
    let node = Running::start().await;
    fail(&node, "resend", &resend(), true).await;
    fail(&node, "receipt", &json!({"on_failure": "receipt"}), true).await;
    for (own, other, key, resolved) in
        [("<sh*", "", "resend", json!({"code": "wrong_state"})), ("", "<shop>", "receipt", json!({"state": "absent"}))]
    {
        let listed = node.call("list", json!({"services": [own]})).await;
        assert!(listed["records"].as_array().unwrap().iter().map(|one| &one["record"]["key"]).eq([key]));
        assert_eq!(call(&node, "investigate", key, json!({"services": [other]})).await["code"], "wrong_state");
        let found =
            call(&node, "investigate", key, json!({"services": [own], "resend": true, "lease_ms": 90_000})).await;
        assert_has(&found, json!({"resend_ms_left": (key == "resend").then_some(90_000)}));
        let found = call(&node, "investigate", key, json!({"services": [own]})).await;
        assert_has(&found, json!({"resend_ms_left": null}));
        let mut verdict =
            json!({"version": found["version"], "verdict": "no_effect", "evidence": "e", "basis": "receipt"});
        for (service, expected) in [(other, json!({"code": "wrong_state"})), (own, resolved)] {
            verdict["services"] = json!([service]);
            assert_has(&call(&node, "resolve", key, verdict.clone()).await, expected);
        }
    }
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_options_are_rejected_by_name_and_claim_nothing() {
    let node = Running::start().await;
    for (name, value) in [
        ("on_failure", json!("again")),
        ("on_failure", json!("resend")),
        ("resend_for_s", json!(86400)),
        ("service", json!("")),
        ("service", json!("a b")),
        ("service", json!("a*")),
        ("service", json!("a".repeat(129))),
        ("kept_request", json!("{")),
        ("kept_request", json!({})),
        ("kept_request", json!(" ".repeat(64 << 10) + "1")),
    ] {
        let answer = claim(&node, "k", &json!({name: value})).await;
        assert!(answer["detail"].as_str().is_some_and(|detail| detail.contains(name)), "{name}: {answer}");
    }
    let new = claim(&node, "k", &json!({"kept_request": " ".repeat((64 << 10) - 1) + "1"})).await;
    assert_eq!(new["attempt"], 1);
    for answer in [
        call(&node, "suspend", "k", json!({"fence": new["fence"], "ended": true})).await,
        node.call("list", json!({"services": ["*a"]})).await,
        node.call("list", json!({"services": vec!["a"; 17]})).await,
        node.call("open-keys", json!({"downstream_keys": vec!["a"; 1001]})).await,
    ] {
        assert_eq!(answer["code"], "invalid_argument");
    }
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_takes_options_only_where_an_older_server_rejects_them() {
    let node = Running::start().await;
    let url = format!("http://{}", node.node.listen());
    let mut grpc = RecordsClient::connect(url.clone()).await.unwrap();
    let id = |key: &str| Some(v1::RecordId { operation: "pay".into(), key: key.into(), ..Default::default() });
    let on_failure = Some(v1::OnFailure::Retry.into());
    let claim = |key| v1::ClaimRequest { record: id(key), request: Some("1".into()), on_failure, ..Default::default() };
    let assert_needs = |status: tonic::Status, method| assert!(status.message().contains(method), "{status}");
    assert_needs(grpc.claim(claim("k")).await.unwrap_err(), "ClaimWithOptions");
    let new = grpc.claim_with_options(claim("k")).await.unwrap().into_inner();
    assert_eq!(new.on_failure, on_failure);

    let items = |key| [Command::Claim(claim(key)), claim(key).into()].map(|one| v1::Item { command: Some(one) });
    let mut answers = grpc.batch(v1::BatchRequest { items: items("batch").into() }).await.unwrap().into_inner().items;
    for item in items("session") {
        let frame = v1::SessionRequest { items: vec![v1::SessionItem { item: Some(item), ..Default::default() }] };
        let mut session = grpc.session(tokio_stream::once(frame)).await.unwrap().into_inner();
        answers.extend(session.message().await.unwrap().unwrap().items.remove(0).answer);
    }
    for at in [0, 2] {
        assert!(
            matches!(&answers[at].answer, Some(Answer::Refused(error)) if error.detail.contains("claim_with_options"))
        );
        assert!(matches!(&answers[at + 1].answer, Some(Answer::Claim(new)) if new.on_failure == on_failure));
    }

    grpc.suspend_in_flight(v1::SuspendRequest {
        record: id("k"),
        fence: new.fence,
        ended: Some(true),
        ..Default::default()
    })
    .await
    .unwrap();
    let services = vec![String::new()];
    let ask = v1::InvestigateRequest { record: id("k"), services: services.clone(), ..Default::default() };
    assert_needs(grpc.investigate(ask.clone()).await.unwrap_err(), "InvestigateWithOptions");
    let found = grpc.investigate_with_options(ask).await.unwrap().into_inner();
    assert_eq!((found.next(), found.next_at), (v1::Next::Retry, found.since));
    let keys = v1::OpenKeysRequest { downstream_keys: vec![found.downstream_key] };
    assert_eq!(grpc.open_keys(keys.clone()).await.unwrap().into_inner().open, keys.downstream_keys);
    let verdict = v1::ResolveRequest {
        record: id("k"),
        version: Some(found.version),
        verdict: v1::Verdict::Completed.into(),
        outcome: Some(v1::Outcome { status: Some(200), ..Default::default() }),
        evidence: "e".into(),
        services,
        ..Default::default()
    };
    assert_needs(grpc.resolve(verdict.clone()).await.unwrap_err(), "ResolveWithOptions");
    grpc.resolve_with_options(verdict).await.unwrap();
    assert!(grpc.open_keys(keys).await.unwrap().into_inner().open.is_empty());

    let mut policies = PoliciesClient::connect(url).await.unwrap();
    let set =
        v1::SetPolicyRequest { policy: Some(v1::Policy { on_failure, ..Default::default() }), ..Default::default() };
    assert_needs(policies.set(set.clone()).await.unwrap_err(), "SetWithOptions");
    assert_eq!(policies.set_with_options(set.clone()).await.unwrap().into_inner().overrides, set.policy);
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kept_requests_and_open_keys_need_their_permissions() {
    let node = Guarded::with(|_| ()).await;
    let token = async |tenant: &str, permissions: &[&str]| {
        let body = json!({"tenant": tenant, "operations": ["*"], "permissions": permissions});
        text(&node.create(&node.first, &body.to_string()).await.1, "token").to_owned()
    };
    let post = async |path, token: &str, body: Value| node.post(path, token, &body.to_string()).await.1;
    let mut grpc = RecordsClient::connect(format!("http://{}", node.node.listen())).await.unwrap();
    let (owner, stranger) = (token("acme", &["claim"]).await, token("other", &["reconcile"]).await);
    for (permissions, shown) in [(&["reconcile"][..], ""), (&["reconcile", "read_outcomes"], "[7]")] {
        let record = json!({"operation": "pay", "key": format!("k{shown}")});
        let new = post("/v1/claim", &owner, json!({"record": record, "request": 1, "kept_request": "[7]"})).await;
        post("/v1/suspend", &owner, json!({"record": record, "fence": text(&new, "fence")})).await;
        let found = post("/v1/investigate", &token("acme", permissions).await, json!({"record": record})).await;
        assert_eq!((text(&found, "state"), text(&found, "kept_request")), ("indeterminate", shown));
        let key = text(&new, "downstream_key");
        let keys = json!({"downstream_keys": ["unknown", key]});
        assert_eq!(text(&post("/v1/open-keys", &owner, keys.clone()).await, "code"), "forbidden");
        for (token, open) in [(&stranger, vec!["unknown", key]), (&node.first, vec![key])] {
            let answer = post("/v1/open-keys", token, keys.clone()).await;
            assert_eq!(answer.member("open").unwrap().to_text(), json!(open).to_string());
            let mut request =
                tonic::Request::new(v1::OpenKeysRequest { downstream_keys: vec!["unknown".into(), key.into()] });
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
            assert_eq!(grpc.open_keys(request).await.unwrap().into_inner().open, open);
        }
    }
    node.node.stop().await;
}
