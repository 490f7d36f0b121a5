//! One tenant floods, in several ways, and another one claims now and then: its latencies with and without the flood.
//!
//! The two take turns, a second each, so that the machine's moods hit both. The modest tenant has a thread of its own.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use tokio::{net::TcpStream, task::JoinSet};

use super::{
    Asked,
    callers::claim_of,
    measure::{Keys, percentile_ms},
    node::Dev,
    overload::post,
};

const TURN: Duration = Duration::from_secs(1);
/// The modest tenant calls for so long before its calls count: a flood's first moment is a burst, and passes.
const LEAD: Duration = Duration::from_millis(300);
/// Between two of its calls.
const PAUSE: Duration = Duration::from_millis(1);
const BATCH_ITEMS: usize = 256;
const LARGE_BYTES: usize = 60_000;

#[derive(Clone, Copy, Debug)]
enum Flood {
    Claims,
    Retries,
    Batches,
    LargeOutcomes,
    Session,
}

/// Each with its callers.
const FLOODS: [(Flood, usize); 5] = [
    (Flood::Claims, 64),
    (Flood::Retries, 64),
    (Flood::Batches, 8),
    (Flood::LargeOutcomes, 16),
    (Flood::Session, 1024),
];

pub async fn flood(asked: &Asked, dir: &Path) {
    println!(
        "flood           callers  its calls/s    the other's claims, ms: p50 and p99 alone, beside it    p99 : p99"
    );
    for (flood, callers) in FLOODS {
        // A node for each: what the flood before has stored would be merged in this one's turns, or between them.
        let dev = Dev::start(&dir.join(format!("{flood:?}")), asked);
        let (at, client) = (dev.addresses().0, dev.clients(1).await.remove(0));
        let (mut alone, mut beside, mut calls, mut flooded) = (Vec::new(), Vec::new(), 0, Duration::ZERO);
        for _ in 0..asked.seconds.ceil() as u32 {
            alone.extend(modest(at).await);
            let (ends, began) = (Arc::new(AtomicBool::new(false)), Instant::now());
            let flooding: JoinSet<_> = (0..callers).map(|_| caller(flood, at, client.clone(), ends.clone())).collect();
            beside.extend(modest(at).await);
            ends.store(true, Ordering::Relaxed);
            calls += flooding.join_all().await.iter().sum::<usize>();
            flooded += began.elapsed();
        }
        let [alone, beside] = [alone, beside].map(|mut latencies| {
            latencies.sort_unstable();
            [0.5, 0.99].map(|share| percentile_ms(&latencies, share))
        });
        let (name, rate) = (format!("{flood:?}"), calls as f64 / flooded.as_secs_f64());
        println!(
            "{name:<15} {callers:>7} {rate:>12.0} {:>25}{alone:5.2?}  {beside:5.2?} {:>12.2}",
            "",
            beside[1] / alone[1]
        );
        dev.stop();
    }
}

fn record(tenant: &str, key: &str) -> String {
    format!(r#""record":{{"tenant":"{tenant}","operation":"charge.create","key":"{key}"}}"#)
}

fn claim(tenant: &str, key: &str) -> String {
    format!(r#"{{{},"request":{{"amount":100}},"lease_ms":3600000}}"#, record(tenant, key))
}

async fn connect(at: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(at).await.expect("the node takes connections");
    stream.set_nodelay(true).expect("it is TCP");
    stream
}

async fn ask(stream: &mut TcpStream, at: SocketAddr, path: &str, body: &str) -> String {
    let answer = post(stream, at, path, body).await.expect("the call is answered");
    assert!(answer.status == 200 && !answer.body.contains("\"code\""), "{}", answer.body);
    answer.body
}

/// Claims one key after the other for a turn: what each took, µs.
async fn modest(at: SocketAddr) -> Vec<u32> {
    let turn = async move {
        let (mut stream, mut keys, mut latencies) = (connect(at).await, Keys::random(), Vec::new());
        let counts = Instant::now() + LEAD;
        while Instant::now() < counts + TURN {
            let began = Instant::now();
            ask(&mut stream, at, "/v1/claim", &claim("modest", &keys.next())).await;
            latencies.extend((began >= counts).then(|| began.elapsed().as_micros() as u32));
            std::thread::sleep(PAUSE);
        }
        latencies
    };
    let own = || tokio::runtime::Builder::new_current_thread().enable_io().build().expect("a runtime").block_on(turn);
    tokio::task::spawn_blocking(own).await.expect("every claim was answered")
}

/// Calls as fast as it is answered: how often.
async fn caller(flood: Flood, at: SocketAddr, client: semel::Client, ends: Arc<AtomicBool>) -> usize {
    let (mut stream, mut keys, mut calls) = (None, Keys::random(), 0);
    while !ends.load(Ordering::Relaxed) {
        let key = keys.next();
        let (path, body) = match flood {
            Flood::Session => {
                client.claim(claim_of(&key)).await.expect("the claim is answered");
                calls += 1;
                continue;
            }
            Flood::Claims | Flood::LargeOutcomes => ("/v1/claim", claim("loud", &key)),
            Flood::Retries => ("/v1/claim", claim("loud", "again")),
            Flood::Batches => {
                let items = [(); BATCH_ITEMS].map(|()| format!(r#"{{"claim":{}}}"#, claim("loud", &keys.next())));
                ("/v1/batch", format!(r#"{{"items":[{}]}}"#, items.join(",")))
            }
        };
        let stream = match &mut stream {
            Some(stream) => stream,
            None => stream.insert(connect(at).await),
        };
        let answer = ask(stream, at, path, &body).await;
        calls += answer.matches("\"answer\"").count();
        if let Flood::LargeOutcomes = flood {
            let fence = answer.split("\"fence\":").nth(1).and_then(|behind| behind.split(',').next()).expect("a grant");
            let outcome =
                format!(r#"{{"status":201,"body":"{}"}}"#, STANDARD.encode(key.repeat(LARGE_BYTES / key.len())));
            let complete = format!(r#"{{{},"fence":{fence},"outcome":{outcome}}}"#, record("loud", &key));
            ask(stream, at, "/v1/complete", &complete).await;
            calls += 1;
        }
    }
    calls
}
