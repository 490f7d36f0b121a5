//! `semel reconcile` with an HTTP resolver or a command.

use std::fs;

use semel::{client::Found, proto::v1::State};
use semel_testkit::{
    TestNode,
    calls::{charge, doomed_claim, new, set_effect_ms_max, state, time_out},
    request,
    resolver::{COMPLETED, Endpoint, NO_EFFECT},
    until,
};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::command::{Shell, terminate};

#[tokio::test(flavor = "multi_thread")]
async fn a_question_is_spelled_like_get_and_its_answer_is_replayed() {
    let single = TestNode::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let claim = new(charge(&client, "k").principal("ann").label("amount", "1 €").claim().await.unwrap());
    let uuid = claim.downstream_uuid("");
    claim.checkpoint("reserved", "r-1").await.unwrap();
    claim.suspend_in_flight("timed out").await.unwrap();
    let endpoint = Endpoint::start(|_, _| async { (200, COMPLETED.to_owned()) }).await;
    let reconcile = async |flags: &[&str]| shell.semel(&[&["reconcile", "--url", &endpoint.url], flags].concat()).await;

    reconcile(&["--once", "--operation", "refund", "--operation", "payout"]).await.expect(0, "nothing to settle");
    reconcile(&["--once", "--service=*", "--older-than", "1h"]).await.expect(0, "nothing to settle");
    reconcile(&["--dry-run", "--service=*", "--secret", "s3cret"]).await.expect(0, "1 completed (dry run");
    let get = shell.semel(&["get", "charge.create", "k", "--principal", "ann", "--json"]).await;
    let get: Value = serde_json::from_str(&get.stdout).unwrap();
    let (headers, mut question) = endpoint.questions.lock().unwrap().remove(0);
    let mut take = |name: &str| question.as_object_mut().unwrap().remove(name).unwrap();
    assert_eq!((take("downstream_uuid"), take("resend_ms_left")), (json!(uuid), json!(0)));
    let members = "record downstream_key fence version fingerprints reason since labels checkpoint service on_failure attempt request".split(' ');
    assert_eq!(question, Value::from_iter(members.map(|name| (name, get[name].clone()))));
    assert!(["webhook-id", "webhook-timestamp", "webhook-signature"].iter().all(|name| headers.contains_key(*name)));

    let line: Value = serde_json::from_str(&reconcile(&["--once", "--service=*", "--json"]).await.stdout).unwrap();
    assert_eq!(line, json!({"record": get["record"], "result": "completed", "detail": "in the ledger"}));
    let Found::Completed(outcome) = charge(&client, "k").principal("ann").claim().await.unwrap() else { panic!() };
    assert_eq!((outcome.status, outcome.body.unwrap()), (201, "paid".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loop_takes_over_from_a_killed_one_and_retries() {
    let single = TestNode::start().await;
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
    let arguments = ["reconcile", "--service=*", "--url", &endpoint.url, "--metrics-listen", "localhost:0"];
    time_out(&client, "interrupted").await;
    let mut first = shell.spawn(&arguments);
    until("it asks", async || endpoint.asked() > 0).await;
    first.kill().await.unwrap();

    let mut second = shell.spawn(&arguments);
    let mut banner = BufReader::new(second.stderr.take().unwrap()).lines();
    let address = loop {
        if let Some(url) = banner.next_line().await.unwrap().unwrap().strip_suffix("/metrics") {
            break url.rsplit('/').next().unwrap().parse().unwrap();
        }
    };
    let _running = charge(&client, "running").begun().claim().await.unwrap();
    client.claim(doomed_claim("lapsed")).await.unwrap();
    for (key, end) in [("interrupted", State::Completed), ("lapsed", State::Absent)] {
        until(key, async || state(&client, key).await == end).await;
    }
    until("the metrics show it", async || {
        let (_, text) = request("GET", address, "/metrics", String::new()).await;
        let lines =
            [r#"attempts_total{result="completed"} 1"#, r#"attempts_total{result="no_effect"} 1"#, "open_records 0"];
        lines.iter().all(|line| text.contains(&format!("semel_reconcile_{line}\n")))
    })
    .await;
    assert_eq!(state(&client, "running").await, State::InProgress);
    terminate(&second);
    assert!(second.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_counts_only_if_it_succeeds_in_time() {
    let single = TestNode::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let key = "$(touch expanded)";
    time_out(&client, key).await;
    fs::write(shell.path("answer"), COMPLETED.replace("ledger", r"\u001b[31m\nledger")).unwrap();
    let exec = async |command, limit| {
        shell.semel(&["reconcile", "--once", "--service=*", "--exec", command, "--resolver-timeout", limit]).await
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
    let single = TestNode::start().await;
    let shell = Shell::new(&single);
    let address = single.listen();
    for (flags, hint) in [
        ("--once", "--url"),
        ("--url /resolve", "such as http://"),
        (&format!("--url {address} --secret whsec_!"), "base64"),
        ("--exec ./missing", "does not exist"),
        ("--exec true --resolver-timeout 0s", "longer than 0"),
        ("--exec true --once", "add --service NAME or --operation OP"),
        ("--exec true --operation a --metrics-listen 9171", "HOST:PORT"),
        (&format!("--postgres postgresql://{address}"), "--operation"),
        ("--postgres shop --operation a", "postgresql://USER"),
        (&format!("--postgres postgresql://{address} --operation a --table a;b"), "SCHEMA.NAME"),
    ] {
        shell.semel(&Vec::from_iter(["reconcile"].into_iter().chain(flags.split(' ')))).await.expect(2, hint);
    }
}
