//! The resolver protocol and `semel reconcile`.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, routing::post};
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use semel::{
    Client,
    client::{
        Found,
        resolver::{ANSWER_BYTES_MAX, HttpResolver, Options, Settled, Settler},
    },
    proto::v1::{self, State},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{
    Single, charge,
    command::{Shell, terminate},
    doomed_claim, id, new, read, set_effect_ms_max, state, time_out, until,
};

const COMPLETED: &str =
    r#"{"verdict":"completed","evidence":"in the ledger","outcome":{"status":201,"body_text":"paid"}}"#;
const NO_EFFECT: &str = r#"{"verdict":"no_effect","evidence":"not in the ledger"}"#;

/// An HTTP resolver, which ends with the test's runtime.
struct Endpoint {
    url: String,
    questions: Arc<Mutex<Vec<(HeaderMap, Value)>>>,
}

impl Endpoint {
    /// `answer` receives the key, and how often it was asked about before.
    async fn start<F>(answer: impl Fn(String, usize) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = (u16, String)> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint =
            Self { url: format!("http://{}/resolve", listener.local_addr().unwrap()), questions: Arc::default() };
        let questions = endpoint.questions.clone();
        let handler = move |headers: HeaderMap, body: String| {
            let question: Value = serde_json::from_str(&body).unwrap();
            let mut questions = questions.lock().unwrap();
            let before = questions.iter().filter(|(_, earlier)| earlier["record"] == question["record"]).count();
            let answer = answer(question["record"]["key"].as_str().unwrap().to_owned(), before);
            questions.push((headers, question));
            async move {
                let (status, body) = answer.await;
                (StatusCode::from_u16(status).unwrap(), body)
            }
        };
        tokio::spawn(axum::serve(listener, Router::new().route("/resolve", post(handler))).into_future());
        endpoint
    }

    fn asked(&self) -> usize {
        self.questions.lock().unwrap().len()
    }

    fn settler(&self, client: &Client) -> Settler {
        Settler::new(client, Arc::new(HttpResolver::new(&self.url, None, None).unwrap()), Options::default())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_is_spelled_like_get_and_its_answer_is_replayed() {
    let single = Single::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let claim = new(charge(&client, "k").principal("ann").label("amount", "1 €").claim().await.unwrap());
    let uuid = claim.downstream_uuid("");
    claim.checkpoint("reserved", "r-1").await.unwrap();
    claim.suspend_in_flight("timed out").await.unwrap();
    let endpoint = Endpoint::start(|_, _| async { (200, COMPLETED.to_owned()) }).await;
    let reconcile = async |flags: &[&str]| shell.semel(&[&["reconcile", "--url", &endpoint.url], flags].concat()).await;

    reconcile(&["--once", "--operation", "refund", "--operation", "payout"]).await.expect(0, "no open records");
    reconcile(&["--once", "--older-than", "1h"]).await.expect(0, "no open records");
    reconcile(&["--dry-run", "--secret", "s3cret"]).await.expect(0, "1 completed (dry run");
    let get = shell.semel(&["get", "charge.create", "k", "--principal", "ann", "--json"]).await;
    let get: Value = serde_json::from_str(&get.stdout).unwrap();
    let (headers, mut question) = endpoint.questions.lock().unwrap().remove(0);
    let mut take = |name: &str| question.as_object_mut().unwrap().remove(name).unwrap();
    assert_eq!((take("downstream_uuid"), take("resend_ms_left")), (json!(uuid), json!(0)));
    let members = "record downstream_key fence version fingerprints reason since labels checkpoint service on_failure attempt request".split(' ');
    assert_eq!(question, Value::from_iter(members.map(|name| (name, get[name].clone()))));
    assert!(["webhook-id", "webhook-timestamp", "webhook-signature"].iter().all(|name| headers.contains_key(*name)));

    let line: Value = serde_json::from_str(&reconcile(&["--once", "--json"]).await.stdout).unwrap();
    assert_eq!(line, json!({"record": get["record"], "result": "completed", "detail": "in the ledger"}));
    let Found::Completed(outcome) = charge(&client, "k").principal("ann").claim().await.unwrap() else { panic!() };
    assert_eq!((outcome.status, outcome.body.unwrap()), (201, "paid".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn anything_but_a_valid_answer_leaves_the_record_open() {
    let single = Single::start().await;
    let client = single.client().await;
    set_effect_ms_max(&client, 0).await;
    let endpoint = Endpoint::start(|key, _| async move {
        match key.as_str() {
            "status 201" => (201, NO_EFFECT.to_owned()),
            "status 404" => (404, NO_EFFECT.to_owned()),
            "not valid JSON" => (200, "<html>".to_owned()),
            "larger than" => (200, NO_EFFECT.to_owned() + &" ".repeat(ANSWER_BYTES_MAX)),
            "outcome_too_large" => (200, COMPLETED.replace("paid", &"x".repeat((1 << 20) + 1))),
            _ => (200, COMPLETED.replace("201", r#"201,"headers":{"a b":"c"}"#)),
        }
    })
    .await;
    for key in ["status 201", "status 404", "not valid JSON", "larger than", "outcome_too_large", "invalid_argument"] {
        time_out(&client, key).await;
        assert_eq!(endpoint.settler(&client).settle(id(key)).await.unwrap(), Settled::ResolverFailed, "{key}");
        let record = read(&client, key).await;
        assert!(record.check_again_at.is_some() && record.investigation.is_none(), "{key}");
        let history = client.history(v1::HistoryRequest { record: Some(id(key)), ..Default::default() }).await.unwrap();
        assert!(history.events.last().unwrap().detail().contains(key), "{history:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_effect_counts_only_if_it_was_asked_for_after_the_owner_stopped() {
    let single = Single::start().await;
    let client = single.client().await;
    time_out(&client, "k").await;
    let admin = client.clone();
    let endpoint = Endpoint::start(move |_, _| {
        let admin = admin.clone();
        async move {
            // The owner's time runs out between the question and the answer.
            set_effect_ms_max(&admin, 0).await;
            (200, NO_EFFECT.to_owned())
        }
    })
    .await;
    for expected in [Settled::OwnerMayAct, Settled::NoEffect, Settled::Gone] {
        assert_eq!(endpoint.settler(&client).settle(id("k")).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_retries_share_one_slow_question() {
    let single = Single::start().await;
    let client = single.client().await;
    time_out(&client, "k").await;
    let reader = client.clone();
    let endpoint = Endpoint::start(move |_, _| {
        let reader = reader.clone();
        async move {
            let version = read(&reader, "k").await.version;
            // Until the reservation has been renewed.
            while read(&reader, "k").await.version == version {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            (200, COMPLETED.to_owned())
        }
    })
    .await;
    let settler = endpoint.settler(&client);
    let results = join_all((0..8).map(|_| settler.settle(id("k")))).await;
    assert!(results.iter().all(|result| result.as_ref().unwrap().claim_again()), "{results:?}");
    assert_eq!(endpoint.asked(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loop_takes_over_from_a_killed_one_retries_and_sees_abandoned_records() {
    let single = Single::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    set_effect_ms_max(&client, 500).await;
    let endpoint = Endpoint::start(|key, before| async move {
        match (key.as_str(), before) {
            ("interrupted", 0) => std::future::pending().await,
            (_, 0) => (503, String::new()),
            ("lapsed", _) => (200, NO_EFFECT.to_owned()),
            _ => (200, COMPLETED.to_owned()),
        }
    })
    .await;
    let arguments = ["reconcile", "--url", &endpoint.url, "--metrics-listen", "localhost:0"];
    time_out(&client, "interrupted").await;
    let mut first = shell.spawn(&arguments);
    until("it asks", async || endpoint.asked() > 0).await;
    first.kill().await.unwrap();

    let mut second = shell.spawn(&arguments);
    let mut banner = BufReader::new(second.stderr.take().unwrap()).lines();
    let address = loop {
        if let Some(url) = banner.next_line().await.unwrap().unwrap().strip_suffix("/metrics") {
            break url.rsplit('/').next().unwrap().to_owned();
        }
    };
    let _running = charge(&client, "running").retake().begun().claim().await.unwrap();
    client.claim(doomed_claim("lapsed")).await.unwrap();
    let on_lapse = Some(v1::OnLapse::Retake.into());
    client.claim(v1::ClaimRequest { on_lapse, ..doomed_claim("abandoned") }).await.unwrap();
    for (key, end) in [("interrupted", State::Completed), ("abandoned", State::Completed), ("lapsed", State::Absent)] {
        until(key, async || state(&client, key).await == end).await;
    }
    until("the metrics show it", async || {
        let (mut stream, mut text) = (TcpStream::connect(&address).await.unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
        stream.read_to_string(&mut text).await.unwrap();
        let lines =
            [r#"attempts_total{result="completed"} 2"#, r#"attempts_total{result="no_effect"} 1"#, "open_records 0"];
        lines.iter().all(|line| text.contains(&format!("semel_reconcile_{line}\n")))
    })
    .await;
    assert_eq!(state(&client, "running").await, State::InProgress);
    terminate(&second);
    assert!(second.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn loops_that_wait_for_a_slow_resolver_do_not_block_other_calls() {
    let single = Single::start().await;
    let client = single.client().await;
    // Beyond its first page, each listing has more to send than its HTTP/2 stream window takes.
    let leave_open = async |number: usize| {
        let claim = new(charge(&client, &format!("k-{number}")).claim().await.unwrap());
        claim.checkpoint("state", vec![0; if number < 256 { 1 } else { 16 << 10 }]).await.unwrap();
        claim.suspend("timed out").await.unwrap();
    };
    join_all((0..256).map(&leave_open)).await;
    join_all((256..400).map(&leave_open)).await;
    let endpoint = Endpoint::start(|_, _| std::future::pending()).await;
    for loops in 1..=5 {
        let options = Options { concurrency: 1, timeout: Duration::from_secs(600), ..Options::default() };
        let settler = Settler::new(&client, Arc::new(HttpResolver::new(&endpoint.url, None, None).unwrap()), options);
        tokio::spawn(async move { settler.run().await });
        until("the next loop gets through", async || endpoint.asked() >= loops).await;
    }
    drop(new(charge(&client, "another").claim().await.unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_counts_only_if_it_succeeds_in_time() {
    let single = Single::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let key = "$(touch expanded)";
    time_out(&client, key).await;
    fs::write(shell.path("answer"), COMPLETED.replace("ledger", r"\u001b[31m\nledger")).unwrap();
    let exec = async |command, limit| {
        shell.semel(&["reconcile", "--once", "--exec", command, "--resolver-timeout", limit]).await
    };
    exec("cat answer; exit 1", "30s").await.expect(0, "exit status: 1");
    exec("yes", "30s").await.expect(0, "larger than");
    exec("sleep 100 2>&- & echo $! > pid; cat answer; wait", "3s").await.expect(0, "no answer within 3s");
    until("its children are killed", async || shell.has_ended("pid")).await;
    let ended = exec("cat > question; cat answer", "30s").await;
    ended.expect(0, "1 completed");
    assert!(!ended.stdout.trim_end().contains(char::is_control), "{ended:?}");
    assert!(shell.read("question").contains(key) && !shell.path("expanded").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_settings_are_refused_at_the_start() {
    let single = Single::start().await;
    let shell = Shell::new(&single);
    let address = single.node.listen();
    for (flags, hint) in [
        ("--once", "--url"),
        ("--url /resolve", "such as http://"),
        (&format!("--url {address} --secret whsec_!"), "base64"),
        ("--exec ./missing", "does not exist"),
        ("--exec true --resolver-timeout 0s", "longer than 0"),
        ("--exec true --metrics-listen 9171", "HOST:PORT"),
        (&format!("--postgres postgresql://{address}"), "--operation"),
        ("--postgres shop --operation a", "postgresql://USER"),
        (&format!("--postgres postgresql://{address} --operation a --table a;b"), "SCHEMA.NAME"),
    ] {
        shell.semel(&Vec::from_iter(["reconcile"].into_iter().chain(flags.split(' ')))).await.expect(2, hint);
    }
}
