//! A node that was away for so long that the log no longer goes back to where it stopped.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use semel_testkit::PATIENCE;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    caller::record,
    cluster::Cluster,
    ledger::{Load, verify},
};

const OUTCOME_BYTES: usize = 300 * 1024;
const WITHIN: Duration = Duration::from_secs(12);

fn number(status: &Value, name: &str) -> u64 {
    status[name].as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no {name} in {status}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_that_the_log_has_left_behind_catches_up_by_snapshot_while_the_others_serve() {
    let mut cluster = Cluster::formed().await;
    let load = Load::start(&cluster.caller, &cluster.client_addresses(), 6);
    load.wait_for_answers(100).await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    let stopped_at = number(&cluster.nodes[behind].status(&cluster.caller).await.unwrap(), "last_log");
    cluster.nodes[behind].kill();

    // Snapshots are taken and the log is purged by themselves, as it grows.
    let (node, since, body) =
        (cluster.nodes[leader].listen, Instant::now(), STANDARD.encode(vec![b'x'; OUTCOME_BYTES]));
    for round in 0.. {
        let status = cluster.nodes[leader].status(&cluster.caller).await;
        if status.as_ref().is_some_and(|status| number(status, "purged") > stopped_at + 100) {
            break;
        }
        assert!(since.elapsed() < PATIENCE, "the log is not purged: {status:?}");
        let key = record(&format!("large-{round}"));
        let claim = json!({"record": key, "request": {}});
        let granted = cluster.caller.post(node, "/v1/claim", &claim, WITHIN).await.unwrap();
        let outcome = json!({"status": 200, "body": body});
        let complete = json!({"record": key, "fence": granted.json["fence"], "outcome": outcome});
        assert_eq!(cluster.caller.post(node, "/v1/complete", &complete, WITHIN).await.unwrap().status, 200);
    }

    cluster.nodes[behind].start();
    let since = Instant::now();
    loop {
        let status = cluster.nodes[behind].status(&cluster.caller).await;
        let has_caught_up =
            |status: &Value| status["role"] == "follower" && number(status, "applied") > stopped_at + 100;
        if let Some(status) = status.as_ref().filter(|status| has_caught_up(status)) {
            assert!(number(status, "snapshot") > stopped_at, "it was given a snapshot: {status}");
            break;
        }
        assert!(since.elapsed() < PATIENCE, "it does not catch up: {status:?}");
        // The others go on meanwhile.
        load.wait_for_answers(1).await;
    }
    cluster.wait_until_ready(&[cluster.nodes[behind].listen]).await;
    load.wait_for_answers(50).await;
    let ledger = load.end().await;
    verify(&ledger, &cluster.caller, &cluster.client_addresses()).await;
    cluster.wait_until_level().await;
    cluster.stop_and_compare().await;
}
