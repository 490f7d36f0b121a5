//! A token that is revoked while much hangs on it: at the leader, at a follower, and at a node that can't have heard of it.

use std::{net::SocketAddr, time::Duration};

use semel::proto::v1::{self, records_client::RecordsClient};
use semel_testkit::PATIENCE;
use serde_json::json;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Streaming, transport::Endpoint};

use crate::{
    caller::{Caller, record},
    cluster::Cluster,
    node::CLUSTER_TOKEN,
};

/// What is promised of what only listens or waits, where the leader is heard.
const WITHIN: Duration = Duration::from_secs(1);
/// And where it is not.
const CUT_OFF_WITHIN: Duration = Duration::from_secs(5);
/// What a busy machine may take to run anybody at all.
const SLACK: Duration = Duration::from_secs(2);

/// A session that has been answered once.
struct Session {
    items: mpsc::Sender<v1::SessionRequest>,
    answers: Streaming<v1::SessionAnswer>,
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

fn item(id: u64, key: &str) -> v1::SessionRequest {
    let record = v1::RecordId { operation: "charge.create".into(), key: key.into(), ..Default::default() };
    let claim = v1::ClaimRequest { record: Some(record), request: Some("1".into()), ..Default::default() };
    let item = Some(v1::Item { command: Some(v1::item::Command::Claim(claim)) });
    v1::SessionRequest { items: vec![v1::SessionItem { id, item, traceparent: None }] }
}

impl Session {
    async fn open(to: SocketAddr, token: &str) -> Self {
        let mut records = RecordsClient::new(Endpoint::from_shared(format!("http://{to}")).unwrap().connect_lazy());
        let (items, frames) = mpsc::channel(8);
        items.send(item(1, &format!("before-{}", to.port()))).await.unwrap();
        let mut answers = records.session(with_token(ReceiverStream::new(frames), token)).await.unwrap().into_inner();
        assert_eq!(answers.message().await.unwrap().unwrap().items[0].id, 1);
        Self { items, answers }
    }

    /// Sends an item that comes too late: with which code it is refused, or the session ended for it.
    async fn refused(mut self, key: &str) -> String {
        // Where the stream has ended already, nobody takes it.
        let _ = self.items.send(item(2, key)).await;
        match timeout(PATIENCE, self.answers.message()).await.expect("it is told") {
            Err(status) if status.code() == Code::Unauthenticated => "unauthenticated".to_owned(),
            Err(status) => panic!("it ended with {status:?}"),
            Ok(answer) => match answer.and_then(|answer| answer.items[0].answer.clone()?.answer) {
                Some(v1::item_answer::Answer::Refused(refusal)) => refusal.code,
                other => panic!("it was taken: {other:?}"),
            },
        }
    }
}

/// Ends with the watch: what it was told last.
async fn watch(to: SocketAddr, token: &'static str, begun: mpsc::Sender<()>) -> (Instant, Code) {
    let mut records = RecordsClient::new(Endpoint::from_shared(format!("http://{to}")).unwrap().connect_lazy());
    let request = with_token(v1::WatchRequest::default(), token);
    let mut changes = records.watch_indeterminate(request).await.unwrap().into_inner();
    changes.message().await.unwrap().expect("the whole set");
    begun.send(()).await.unwrap();
    loop {
        if let Err(status) = changes.message().await {
            return (Instant::now(), status.code());
        }
    }
}

async fn waiters(cluster: &Cluster, node: usize) -> bool {
    let metrics = cluster.caller.with_token(CLUSTER_TOKEN).text(cluster.nodes[node].admin, "/metrics", PATIENCE).await;
    metrics.lines().any(|line| line == "semel_waiters 1")
}

/// Opens a watch and a waiting claim at a node; both tell when they end, and how.
async fn hang_on(cluster: &Cluster, node: usize, caller: &Caller, token: &'static str) -> JoinSet<(Instant, u16)> {
    let (to, mut hanging) = (cluster.nodes[node].listen, JoinSet::new());
    let (begun, mut has_begun) = mpsc::channel(1);
    hanging.spawn(async move {
        let (at, code) = watch(to, token, begun).await;
        (at, if code == Code::Unauthenticated { 401 } else { 503 })
    });
    has_begun.recv().await.expect("it watches");
    let caller = caller.clone();
    hanging.spawn(async move {
        let waiting = json!({"record": record("held"), "request": 1, "wait_ms": 60_000});
        let reply = caller.post(to, "/v1/claim", &waiting, PATIENCE).await.expect("an answer");
        (Instant::now(), reply.status)
    });
    let until = Instant::now() + PATIENCE;
    while !waiters(cluster, node).await {
        assert!(Instant::now() < until, "nobody waits at node {}", node + 1);
        sleep(Duration::from_millis(10)).await;
    }
    hanging
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_ends_what_is_open_on_every_node() {
    let cluster = Cluster::formed().await;
    let leader = cluster.leader().await;
    let (follower, cut_off) = ((leader + 1) % 3, (leader + 2) % 3);
    let held = json!({"record": record("held"), "request": 1, "lease_ms": 600_000});
    assert_eq!(cluster.caller.post(cluster.nodes[0].listen, "/v1/claim", &held, PATIENCE).await.unwrap().word(), "new");
    let made = json!({"operations": ["*"], "permissions": ["claim", "reconcile"]});
    let made = cluster.caller.post(cluster.nodes[0].listen, "/v1/token/create", &made, PATIENCE).await.unwrap().json;
    // Kept for as long as the test runs: callers name their tokens by reference.
    let token: &'static str = made["token"].as_str().unwrap().to_owned().leak();
    let caller = cluster.caller.with_token(token);
    // Every node has heard of it.
    cluster.wait_until_level().await;
    let (mut sessions, mut hanging) = (Vec::new(), Vec::new());
    for node in [leader, follower, cut_off] {
        sessions.push(Session::open(cluster.nodes[node].listen, token).await);
        hanging.push(hang_on(&cluster, node, &caller, token).await);
    }
    cluster.links.isolate(cluster.nodes[cut_off].id, cluster.ids());
    let revoke = json!({"token_id": made["token_id"], "reason": "stolen"});
    let revoked = cluster.caller.post(cluster.nodes[follower].listen, "/v1/token/revoke", &revoke, PATIENCE).await;
    let since = Instant::now();
    assert_eq!(revoked.unwrap().status, 200);
    for (place, session) in sessions.into_iter().enumerate() {
        let code = session.refused(&format!("after-{place}")).await;
        // Who can't have heard of it grants nothing without a quorum, and what it passes on comes too late.
        let is_cut_off = place == 2 && ["unavailable", "result_unknown"].contains(&code.as_str());
        assert!(code == "unauthenticated" || is_cut_off, "at {place}: {code}");
    }
    for (place, mut hanging) in hanging.into_iter().enumerate() {
        while let Some(ended) = hanging.join_next().await {
            let (at, status) = ended.unwrap();
            let (took, within) = (at.saturating_duration_since(since), if place < 2 { WITHIN } else { CUT_OFF_WITHIN });
            println!("at {place}: {status} after {took:?}");
            assert!(took < within + SLACK, "at {place}: {status} after {took:?}");
            assert!(status == 401 || (place == 2 && status == 503), "at {place}: {status}");
        }
    }
    cluster.links.heal();
    cluster.wait_until_ready(&cluster.client_addresses()).await;
    for place in 0..3 {
        let get = json!({"record": record(&format!("after-{place}"))});
        let reply = cluster.caller.post(cluster.nodes[leader].listen, "/v1/get", &get, PATIENCE).await.unwrap();
        assert_eq!(reply.status, 404, "what came after the revocation was granted: {reply:?}");
    }
}
