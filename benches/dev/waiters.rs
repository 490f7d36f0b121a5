//! Thousands who wait for one record, and how soon all of them have its outcome.

use std::{
    net::SocketAddr,
    path::Path,
    sync::LazyLock,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::stream;
use semel::proto::v1::{self, Answer, records_client::RecordsClient};
use semel_core::limits::CLIENT_WAITS_MAX;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use super::{
    Asked,
    callers::{claim_of, completion_of},
    measure::{body, percentile_ms},
    node::{Dev, resident_mib},
};

const KEY: &str = "waited-for";
const WAIT: Duration = Duration::from_secs(60);
/// Waiters of one session.
const OF_A_SESSION: usize = 500;
const WAITERS: &str = "semel_waiters ";
const TOLD_IN_PROGRESS: &str = r#"semel_requests_total{method="Claim",answer="in_progress"} "#;

/// When each had the outcome.
type Told = Vec<Instant>;

pub async fn waiters(asked: &Asked, dir: &Path, count: usize) {
    println!("in sessions, {OF_A_SESSION} in each:");
    let dev = Dev::start(&dir.join("sessions"), asked);
    let at = dev.addresses().0;
    let counts = (0..count).step_by(OF_A_SESSION).map(|before| OF_A_SESSION.min(count - before));
    complete(dev, count, &[(WAITERS, count)], counts.map(|count| in_session(at, count))).await;

    let connections = count.div_ceil(CLIENT_WAITS_MAX);
    println!("through {connections} clients of the library, in each of which one waits at the node for all:");
    let dev = Dev::start(&dir.join("clients"), asked);
    let clients = dev.clients(connections).await;
    let twin = async |client: semel::Client| {
        vec![checked(client.claim(waiting_claim()).await.expect("the claim is answered"))]
    };
    let all_wait = [(TOLD_IN_PROGRESS, count), (WAITERS, connections)];
    complete(dev, count, &all_wait, clients.iter().cycle().take(count).cloned().map(twin)).await;

    println!("each in a call of gRPC of its own, on {connections} connections:");
    let dev = Dev::start(&dir.join("calls"), asked);
    let stubs: Vec<_> = (0..connections).map(|_| stub(dev.addresses().0)).collect();
    let alone = async |mut stub: RecordsClient<Channel>| {
        vec![checked(stub.claim(waiting_claim()).await.expect("the claim is answered").into_inner())]
    };
    complete(dev, count, &[(WAITERS, count)], stubs.iter().cycle().take(count).cloned().map(alone)).await;
}

fn stub(at: SocketAddr) -> RecordsClient<Channel> {
    RecordsClient::new(Endpoint::from_shared(format!("http://{at}")).expect("an address").connect_lazy())
}

fn waiting_claim() -> v1::ClaimRequest {
    v1::ClaimRequest { wait_ms: Some(WAIT.as_millis() as u32), ..claim_of(KEY) }
}

/// Now, where this is the outcome. It is not kept: fresh memory for all of them would be measured too.
fn checked(answer: v1::ClaimAnswer) -> Instant {
    static BODY: LazyLock<Bytes> = LazyLock::new(|| body(KEY));
    assert_eq!(answer.answer(), Answer::Completed, "{answer:?}");
    assert_eq!(answer.outcome.and_then(|outcome| outcome.body).as_ref(), Some(&*BODY), "byte by byte");
    Instant::now()
}

async fn in_session(at: SocketAddr, count: usize) -> Told {
    let frames = stream::iter((0..count as u64).map(|id| {
        let item = Some(v1::Item { command: Some(v1::item::Command::Claim(waiting_claim())) });
        v1::SessionRequest { items: vec![v1::SessionItem { id, item, traceparent: None }] }
    }));
    let mut answers = stub(at).session(frames).await.expect("the session opens").into_inner();
    let mut told = Vec::with_capacity(count);
    while let Some(frame) = answers.message().await.expect("the session lasts") {
        told.extend(frame.items.into_iter().map(|item| match item.answer.and_then(|item| item.answer) {
            Some(v1::item_answer::Answer::Claim(answer)) => checked(answer),
            other => panic!("{other:?}"),
        }));
    }
    told
}

/// Owns a record, lets so many wait for it, completes it, and checks what each is told. `all_wait`: by which metrics that is known.
async fn complete(
    dev: Dev,
    count: usize,
    all_wait: &[(&str, usize)],
    waiting: impl Iterator<Item: Future<Output = Told> + Send + 'static>,
) {
    let owner = dev.clients(1).await.remove(0);
    let granted = owner.claim(claim_of(KEY)).await.expect("the claim is answered");
    let before = resident_mib(&dev.pid()).0;
    let (asked_at, waiting) = (Instant::now(), waiting.collect::<JoinSet<_>>());
    for (name, least) in all_wait {
        let mut seen = 0;
        while seen < *least {
            assert!(asked_at.elapsed() < WAIT, "{name}is {seen}, and not {least}");
            seen = metric(&dev, name).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let during = resident_mib(&dev.pid()).0;
    let complete = completion_of(KEY, granted.fence());
    let began = Instant::now();
    owner.complete(complete).await.expect("the completion is answered");
    let completed = began.elapsed();
    let mut latencies = Vec::with_capacity(count);
    for at in waiting.join_all().await.into_iter().flatten() {
        latencies.push(at.duration_since(began).as_micros() as u32);
    }
    assert_eq!(latencies.len(), count);
    latencies.sort_unstable();
    println!(
        "{count} waited: completed in {:.1} ms, half of them had the outcome after {:.1} ms, all after {:.1} ms",
        completed.as_secs_f64() * 1000.0,
        percentile_ms(&latencies, 0.5),
        percentile_ms(&latencies, 1.0),
    );
    println!("resident: {before} MiB before, {during} MiB with them, {} MiB at most", resident_mib(&dev.pid()).1);
    dev.stop();
}

/// What stands behind this name and its labels; 0 before anything was counted.
async fn metric(dev: &Dev, name: &str) -> usize {
    let metrics = dev.metrics().await;
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
    line.parse().expect("a number")
}
