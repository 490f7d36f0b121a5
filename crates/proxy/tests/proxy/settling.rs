//! Indeterminate keys: when they may be freed, and routes that settle them without an operator.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use semel_client::{OnFailure, Verdict};
use semel_core::{fingerprint::Fingerprint, refusal::Code};
use semel_proto::v1::{self, State};
use semel_testkit::{Answer, Asked, Setting, Upstream, until};

const COMPLETED: &str = r#"{"verdict":"completed","evidence":"row 7","outcome":{"status":201,"body_text":"found"}}"#;
const NO_EFFECT: &str = r#"{"verdict":"no_effect","evidence":"no row"}"#;

/// Sets how long a request is taken to be in flight after its sender gave up.
async fn set_effect_ms_max(setting: &Setting, ms: u32) {
    let policy = Some(v1::Policy { effect_ms_max: Some(ms), ..Default::default() });
    setting.client.set_policy(v1::SetPolicyRequest { policy, ..Default::default() }).await.unwrap();
}

async fn failing_once(failure: Answer) -> Upstream {
    Upstream::new(move |call| if call == 1 { failure.clone() } else { Answer::of(201, "", "done") }).await
}

fn verdict(json: &str) -> Answer {
    Answer::of(200, "Content-Type: application/json\r\n", json)
}

fn resolver_url(resolver: &Upstream) -> String {
    format!("resolver_url = 'http://{}/resolve'\nresolver_secret = 'a secret'", resolver.address())
}

#[tokio::test]
async fn no_effect_is_refused_while_the_request_may_still_be_running() {
    for (settings, answer) in [
        ("upstream_timeout_s = 1", Answer::Hang(Vec::new())),
        ("", Answer::Reset(Vec::new())),
        ("", Answer::Close(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf".to_vec())),
        ("", Answer::of(504, "", "")),
        ("in_flight_statuses = [503]", Answer::of(503, "", "")),
        ("", Answer::of(500, "", "")),
    ] {
        let setting = Setting::routed(settings, Upstream::always(answer).await).await;
        setting.order("k").await;
        setting.becomes("k", State::Indeterminate).await;
        let v1::Record { record, version, .. } = setting.record("k").await.unwrap();
        let verdict = v1::Verdict::NoEffect.into();
        let request = v1::ResolveRequest {
            record,
            version: Some(version),
            verdict,
            evidence: "no row".into(),
            ..Default::default()
        };
        let refusal = setting.client.resolve(request).await.err().map(|error| error.code());
        assert_eq!(refusal, Some(Some(Code::OwnerMayAct)), "{settings}");
    }
}

#[tokio::test]
async fn a_route_that_is_safe_to_repeat_sends_one_retry_with_the_same_downstream_key() {
    let setting =
        Setting::routed("on_failure = 'retry'\nwait_s = 20", failing_once(Answer::of(500, "", "")).await).await;
    assert_eq!(setting.order("k").await.status, 500);
    let downstream_key = setting.upstream.last_fields("semel-downstream-key");
    assert_eq!(setting.ask(Asked::post("/orders").key("k")).await.status, 422, "the key stays bound to its request");
    let retries = futures_util::future::join_all((0..8).map(|_| setting.order("k"))).await;
    assert!(retries.iter().all(|reply| reply.text() == "done"), "{retries:?}");
    assert_eq!((setting.upstream.calls(), setting.upstream.last_fields("semel-downstream-key")), (2, downstream_key));
}

#[tokio::test]
async fn nothing_is_sent_again_while_the_first_request_may_still_be_running() {
    let resolver = Upstream::always(verdict(NO_EFFECT)).await;
    for settings in ["on_failure = 'retry'".to_owned(), resolver_url(&resolver)] {
        let setting = Setting::routed(&settings, failing_once(Answer::Reset(Vec::new())).await).await;
        assert_eq!(setting.order("k").await.status, 502);
        // What a crashed proxy leaves behind: a begun claim whose lease runs out.
        let mut crashed = setting.client.operation("POST /orders").key("crashed").begun();
        for one in setting.record("k").await.unwrap().fingerprints {
            crashed = crashed.fingerprint(Fingerprint::new(one.scheme, one.digest[..].try_into().unwrap()));
        }
        let method = if settings.contains("retry") { OnFailure::Retry } else { OnFailure::Hold };
        let claim = crashed.on_failure(method).lease(Duration::from_millis(100)).claim();
        // The renewal ends with this runtime, and nothing reports the claim.
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        tokio::task::spawn_blocking(move || std::mem::forget(runtime().block_on(claim).unwrap())).await.unwrap();
        for key in ["k", "crashed"] {
            setting.becomes(key, State::Indeterminate).await;
            let retry = setting.order(key).await;
            assert_eq!((retry.status, retry.field("x-should-retry"), setting.upstream.calls()), (409, Some("true"), 1));
        }
        set_effect_ms_max(&setting, 0).await;
        for key in ["k", "crashed"] {
            until("it is sent again", async || setting.order(key).await.status == 201).await;
        }
        assert_eq!(setting.upstream.calls(), 3);
    }
}

#[tokio::test]
async fn a_retry_gets_the_outcome_that_the_resolver_finds() {
    let knows = Arc::new(AtomicBool::new(false));
    let known = knows.clone();
    let resolver =
        Upstream::new(move |_| verdict(if known.load(Ordering::SeqCst) { COMPLETED } else { "nonsense" })).await;
    let setting = Setting::routed(&resolver_url(&resolver), failing_once(Answer::Reset(Vec::new())).await).await;
    assert_eq!(setting.order("k").await.status, 502);
    assert_eq!(setting.order("k").await.refusal(), (409, "outcome_indeterminate".to_owned()));
    knows.store(true, Ordering::SeqCst);
    let retry = setting.order("k").await;
    assert_eq!((retry.status, retry.text(), retry.is_replay(), setting.upstream.calls()), (201, "found", true, 1));
    for name in ["semel-downstream-key", "semel-fingerprint"] {
        assert!(resolver.last().contains(&setting.upstream.last_fields(name)[0]), "{name}");
    }
    assert!(resolver.last_fields("webhook-signature")[0].starts_with("v1,"));
}

#[tokio::test]
async fn the_last_fingerprint_of_a_question_is_the_one_that_the_upstream_got() {
    let resolver = Upstream::always(verdict(COMPLETED)).await;
    let route = format!("{}\nprincipal = {{ header = 'X-User' }}", resolver_url(&resolver));
    let setting = Setting::routed(&route, failing_once(Answer::Reset(Vec::new())).await).await;
    assert_eq!(setting.ask(Asked::order("k").line("X-User", "7")).await.status, 502);
    semel_testkit::until("the question", async || resolver.calls() > 0).await;
    let sent = &setting.upstream.last_fields("semel-fingerprint")[0];
    assert!(resolver.last().contains(&format!(r#""scheme":3,"digest":"{sent}"}}]"#)), "{}", resolver.last());
}

#[tokio::test]
async fn keys_settle_in_the_background_but_only_those_of_the_route() {
    let resolver = Upstream::always(verdict(COMPLETED)).await;
    let config = format!(
        "[proxy]\ntenant.header = 'X-Tenant'\n[[proxy.route]]\nmatch = 'POST /orders'\n{}",
        resolver_url(&resolver)
    );
    let setting = Setting::with(&config, Upstream::always(Answer::of(500, "", "")).await).await;
    let foreign = setting.client.operation("charge").tenant("acme").key("k").request_json("1");
    foreign.run(async |_| Verdict::unknown("timed out")).await.unwrap();
    for asked in [Asked::post("/refunds").key("k"), Asked::order("k")] {
        assert_eq!(setting.ask(asked.line("X-Tenant", "acme")).await.status, 500);
    }
    until("it is settled", async || setting.metric("semel_door_resolutions_total{result=\"completed\"}").await == 1)
        .await;
    assert_eq!(setting.record_as("acme", "", "k").await.unwrap().state(), State::Completed);
    assert_eq!(resolver.calls(), 1);
}
