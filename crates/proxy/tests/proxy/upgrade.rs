//! Keys of earlier releases keep replaying, and their names are only looked up.

use std::time::Duration;

use semel_client::{Found, Operation, Outcome};
use semel_core::fingerprint::{Body, Fingerprint, HttpRequest};
use semel_proto::v1;
use semel_testkit::{Asked, Setting, Upstream, until};
use sha2::{Digest, Sha256};

const FORM: &str = "b=2&a=1";

fn order(path: &str, key: &str) -> Asked {
    Asked::post(path).key(key).form(FORM)
}

/// The claim that a 0.1.0 proxy makes for [`order`] where no route matches exactly.
fn old_claim(setting: &Setting, path: &str, key: &str) -> Operation {
    let fingerprint = Fingerprint::http(&HttpRequest::new("POST", path), &Body::raw(FORM.as_bytes()));
    setting.client.operation(format!("POST {path}")).key(key).fingerprint(fingerprint)
}

async fn record(operation: Operation) {
    operation.run(async |_| Outcome::new(201).body("old").into()).await.unwrap();
}

#[tokio::test]
async fn old_records_replay_and_new_ones_leave_nothing_for_old_proxies() {
    let config = "[proxy]\nroute = [
        { match = 'POST /plain', key = 'required', fingerprint_headers = ['X-Region'] },
        { match = 'POST /named', operation = 'named' },
        { match = 'POST /colon/:id', operation = 'colon', key_headers = ['X-Other-Key'] },
    ]";
    let setting = Setting::with(config, Upstream::counting().await).await;
    for path in ["/free", "/fr%65e", "/plain/", "/Named", "/colon/7"] {
        for credentials in ["", "Authorization: a"] {
            let calls = setting.upstream.calls();
            let (old, new) = (format!("old-{calls}"), format!("new-{calls}"));
            record(old_claim(&setting, path, &old)).await;
            assert_eq!(setting.ask(order(path, &old).headers(credentials)).await.text(), "old", "{path}");
            assert_eq!(setting.ask(Asked::post(path).key(&old).form("b=3").headers(credentials)).await.status, 422);

            assert_eq!(setting.ask(order(path, &new).headers(credentials)).await.status, 201);
            // The record's own name is taken, and has no fingerprint of scheme 1. An operation's old name is free.
            let is_renamed = matches!(path, "/Named" | "/colon/7");
            match old_claim(&setting, path, &new).claim().await.unwrap() {
                Found::Conflict(_) => assert!(!is_renamed, "{path}"),
                Found::New(_) => assert!(is_renamed, "{path}"),
                other => panic!("{path}: {other:?}"),
            }
            assert_eq!(setting.upstream.calls(), calls + 1);
        }
    }
}

#[tokio::test]
async fn an_old_request_that_is_unfinished_blocks_its_retry_and_one_that_never_began_is_isolated() {
    let setting = Setting::before(Upstream::counting().await).await;
    let retry = |key| setting.ask(order("/orders", key).line("Authorization", "a"));
    let Found::New(claim) = old_claim(&setting, "/orders", "k").begun().claim().await.unwrap() else { panic!() };
    assert_eq!(retry("k").await.problem("code"), "in_progress");
    let mut abandoned = setting.record("k").await.unwrap();
    claim.suspend("500").await.unwrap();
    assert_eq!(retry("k").await.problem("code"), "outcome_indeterminate");

    abandoned.record.as_mut().unwrap().key = "staged".into();
    let staged = semel_proto::v1::ClaimRequest {
        record: abandoned.record,
        fingerprints: abandoned.fingerprints,
        staged: Some(true),
        lease_ms: Some(100),
        ..Default::default()
    };
    setting.client.claim(staged).await.unwrap();
    until("the retry takes over", async || retry("staged").await.status == 201).await;
    assert_eq!(setting.ask(order("/orders", "staged")).await.status, 422);
}

#[tokio::test]
async fn keys_survive_turning_on_hash() {
    let config = "[proxy]\nprincipal = { header = 'Authorization', hash = true }";
    let setting = Setting::with(config, Upstream::counting().await).await;
    record(old_claim(&setting, "/orders", "k").principal("Bearer a")).await;
    assert_eq!(setting.ask(order("/orders", "k").line("Authorization", "Bearer a")).await.text(), "old");
    assert_eq!(setting.ask(order("/orders", "k").line("Authorization", "Bearer b")).await.text(), "order 1");
}

#[tokio::test]
async fn an_old_record_answers_a_route_where_the_key_alone_counts() {
    let setting = Setting::routed("fingerprint = 'none'", Upstream::counting().await).await;
    record(old_claim(&setting, "/orders", "k")).await;
    assert_eq!(setting.order("k").await.text(), "old");
}

/// The claim with which a 0.2.0 proxy points `/orders` to `/%6Frders`.
fn alias(setting: &Setting, key: &str) -> Operation {
    let target = "POST /%6Frders";
    let digest =
        Sha256::digest([b"semel-fp\x02a", &(target.len() as u64).to_be_bytes()[..], target.as_bytes()].concat());
    setting
        .client
        .operation("POST /orders")
        .key(key)
        .fingerprint(Fingerprint::new(2, digest.into()))
        .label("alias_of", target)
}

#[tokio::test]
async fn an_alias_record_neither_blocks_a_freed_key_nor_lets_it_run_twice() {
    let setting = Setting::before(Upstream::counting().await).await;
    let mut paths = ["/%6Frders", "/orders", "/ord%65rs"];
    let runs_once = async |key: &str, paths: [&str; 3]| {
        let expected = format!("order {}", setting.upstream.calls() + 1);
        for path in paths.repeat(2) {
            assert_eq!(setting.ask(order(path, key)).await.text(), expected, "{key} {path}");
        }
    };
    for key in ["a", "b", "c"] {
        record(alias(&setting, key)).await;
        runs_once(key, paths).await;
        paths.rotate_left(1);
    }
    record(alias(&setting, "expired").replay(Duration::from_secs(1))).await;
    setting.becomes("expired", v1::State::Expired).await;
    runs_once("expired", [paths[0]; 3]).await;

    let Found::New(live) = alias(&setting, "live").claim().await.unwrap() else { panic!() };
    assert_eq!(setting.ask(order("/orders", "live")).await.problem("code"), "in_progress");
    let mut open = setting.record("live").await.unwrap();
    live.release("401").await.unwrap();
    runs_once("live", paths).await;

    open.record.as_mut().unwrap().key = "crashed".into();
    let v1::Record { record, fingerprints, labels, .. } = open;
    let staged = v1::ClaimRequest {
        record,
        fingerprints,
        labels,
        staged: Some(true),
        lease_ms: Some(100),
        ..Default::default()
    };
    setting.client.claim(staged).await.unwrap();
    until("the alias lapses", async || setting.ask(order("/orders", "crashed")).await.status == 201).await;
    for path in paths {
        assert!(setting.ask(order(path, "crashed")).await.is_replay());
    }
}

#[tokio::test]
async fn a_route_that_gains_a_principal_runs_no_key_again() {
    let config = "[proxy]\nprincipal.header = 'X-User'\nroute = [{ match = 'POST /hook', fingerprint = 'none' }]";
    let setting = Setting::with(config, Upstream::counting().await).await;
    for path in ["/orders", "/Orders/", "/hook"] {
        record(old_claim(&setting, path, path)).await;
        assert_eq!(setting.ask(order(path, path).line("X-User", "ann")).await.status, 422, "{path}");
    }
    assert_eq!(setting.upstream.calls(), 0);
}

#[tokio::test]
async fn an_old_record_replays_beside_a_cancellation_that_has_missed_it() {
    let config = "[proxy]\nroute = [{ match = 'POST /named', operation = 'named' }]";
    let setting = Setting::with(config, Upstream::counting().await).await;
    assert_eq!(setting.ask(order("/named", "other")).await.status, 201);
    setting.client.operation("named").key("k").cancel("the customer has left").await.unwrap();
    record(old_claim(&setting, "/Named", "k")).await;
    assert_eq!(setting.ask(order("/Named", "k")).await.text(), "old");
    assert_eq!(setting.ask(Asked::post("/Named").key("k").form("b=3")).await.status, 410);
}
