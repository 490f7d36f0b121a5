//! Twice what the node can do, from thousands of clients at once, and what is left of its rate meanwhile.
//!
//! First a few connections of HTTP/1.1 claim and complete as fast as they are answered: the peak. Then so many clients, each
//! with a connection of its own, begin cycles at less than that rate, at it, and at twice it, whether the ones before are answered or
//! not: the first two tell what so many connections cost, the last what overload does. What is refused must be so as the contract
//! has it (`rate_limited` or `unavailable`, with Retry-After, which clients keep to unless `impatient`); a granted claim is
//! completed as often as it takes. Beside them one thread asks the operators' port for its health and its status.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream as BlockingStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    Asked,
    callers::spread,
    measure::{Keys, body, percentile_ms},
    node::{Dev, tell},
};

/// Connections that find the peak.
const PEAK_CALLERS: usize = 256;
const WARM_UP: Duration = Duration::from_secs(4);
/// How often new cycles are let in.
const TICK: Duration = Duration::from_millis(10);
/// A client that hears nothing for so long gives the connection up.
const PATIENCE: Duration = Duration::from_secs(30);
/// Whoever has lost its connection comes back after so long: a node takes only so many, and says so by ending them.
const BACK_AFTER: Duration = Duration::from_secs(1);
/// Addresses that clients come from: a node takes only so many connections from each.
const ADDRESSES: u8 = 8;
/// Between two questions of the operator.
const ASKED_EVERY: Duration = Duration::from_millis(50);

/// What all clients share.
struct Load {
    at: SocketAddr,
    counts: AtomicBool,
    ends: AtomicBool,
    /// Cycles that may begin; none where a client begins the next one at once.
    allowed: Option<Semaphore>,
    impatient: bool,
    cycles: AtomicU64,
    /// Refusals by status and code, and calls without an answer by what happened.
    refused: Mutex<BTreeMap<String, u64>>,
    latencies: Mutex<Vec<u32>>,
}

/// An answer of HTTP, as far as it matters.
pub struct Answered {
    pub status: u16,
    retry_after_s: Option<u64>,
    pub body: String,
}

impl Load {
    fn new(at: SocketAddr, allowed: Option<Semaphore>, impatient: bool) -> Arc<Self> {
        Arc::new(Self {
            at,
            allowed,
            impatient,
            counts: AtomicBool::new(false),
            ends: AtomicBool::new(false),
            cycles: AtomicU64::new(0),
            refused: Mutex::default(),
            latencies: Mutex::default(),
        })
    }

    fn count(&self, what: String) {
        if self.counts.load(Ordering::Relaxed) {
            *self.refused.lock().entry(what).or_default() += 1;
        }
    }

    /// Cycles a second over so long, after a warm-up.
    async fn rate(&self, time: Duration) -> f64 {
        sleep(WARM_UP).await;
        self.counts.store(true, Ordering::Relaxed);
        let (began, before) = (Instant::now(), self.cycles.load(Ordering::Relaxed));
        sleep(time).await;
        let done = self.cycles.load(Ordering::Relaxed) - before;
        self.counts.store(false, Ordering::Relaxed);
        done as f64 / began.elapsed().as_secs_f64()
    }
}

/// A client: its connection is made anew where the node ended it.
async fn client(load: Arc<Load>, from: SocketAddr) {
    let (mut keys, mut stream) = (Keys::random(), None);
    while !load.ends.load(Ordering::Relaxed) {
        if let Some(allowed) = &load.allowed {
            match allowed.acquire().await {
                Ok(permit) => permit.forget(),
                Err(_) => return,
            }
        }
        let key = keys.next();
        let record = format!("\"record\":{{\"operation\":\"charge.create\",\"key\":\"{key}\"}}");
        let digest = "07".repeat(32);
        let claim =
            format!("{{{record},\"staged\":false,\"fingerprints\":[{{\"scheme\":1,\"digest\":\"{digest}\"}}]}}");
        let began = Instant::now();
        let Some(granted) = ask(&load, from, &mut stream, "/v1/claim", &claim).await else { continue };
        if granted.status != 200 {
            if !load.impatient {
                sleep(Duration::from_secs(granted.retry_after_s.unwrap_or(1))).await;
            }
            continue;
        }
        let fence = granted.body.split_once("\"fence\":\"").expect("a fresh key is granted").1;
        let fence = fence.split('"').next().unwrap_or_default();
        let outcome = STANDARD.encode(body(&key));
        let complete =
            format!("{{{record},\"fence\":\"{fence}\",\"outcome\":{{\"status\":201,\"body\":\"{outcome}\"}}}}");
        while !load.ends.load(Ordering::Relaxed) {
            match ask(&load, from, &mut stream, "/v1/complete", &complete).await {
                Some(done) if done.status == 200 => {
                    load.cycles.fetch_add(1, Ordering::Relaxed);
                    if load.counts.load(Ordering::Relaxed) {
                        load.latencies.lock().push(began.elapsed().as_micros() as u32);
                    }
                    break;
                }
                Some(refused) => sleep(Duration::from_secs(refused.retry_after_s.unwrap_or(1))).await,
                None => {}
            }
        }
    }
}

/// Posts a body; none where there is no connection or no answer.
async fn ask(
    load: &Load,
    from: SocketAddr,
    stream: &mut Option<TcpStream>,
    path: &str,
    body: &str,
) -> Option<Answered> {
    if stream.is_none() {
        let socket = TcpSocket::new_v4().expect("there are sockets");
        socket.bind(from).expect("all of 127.0.0.0/8 is this machine");
        match socket.connect(load.at).await {
            Ok(made) => *stream = made.set_nodelay(true).ok().map(|()| made),
            Err(error) => {
                load.count(format!("no connection: {}", error.kind()));
                sleep(BACK_AFTER).await;
            }
        }
    }
    let answered = match stream.as_mut() {
        Some(stream) => timeout(PATIENCE, post(stream, load.at, path, body)).await.unwrap_or(Err("no answer in time")),
        None => return None,
    };
    match answered {
        Ok(answer) => {
            if answer.status != 200 {
                let code = answer.body.split_once("\"code\":\"").map_or("", |behind| behind.1);
                let code = code.split('"').next().unwrap_or_default();
                assert!(
                    [429, 503].contains(&answer.status) && answer.retry_after_s.is_some(),
                    "{path} under overload: {} {}",
                    answer.status,
                    answer.body
                );
                load.count(format!("{path}: {} {code}", answer.status));
            }
            Some(answer)
        }
        Err(what) => {
            *stream = None;
            load.count(format!("{path}: {what}"));
            sleep(BACK_AFTER).await;
            None
        }
    }
}

pub async fn post(stream: &mut TcpStream, at: SocketAddr, path: &str, body: &str) -> Result<Answered, &'static str> {
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {at}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.map_err(|_| "the connection ended")?;
    let mut read = Vec::with_capacity(1024);
    loop {
        if stream.read_buf(&mut read).await.map_err(|_| "the connection ended")? == 0 {
            return Err("the connection ended");
        }
        let Some(at) = read.windows(4).position(|window| window == b"\r\n\r\n") else { continue };
        let head = String::from_utf8_lossy(&read[..at]).to_lowercase();
        let field = |name: &str| {
            let line = head.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|value| value.trim().parse::<u64>().ok())
        };
        let length = field("content-length:").expect("an answer has a length") as usize;
        if read.len() >= at + 4 + length {
            let body = String::from_utf8_lossy(&read[at + 4..at + 4 + length]).into_owned();
            let status = head[9..12].parse().expect("a status");
            return Ok(Answered { status, retry_after_s: field("retry-after:"), body });
        }
    }
}

/// Lets cycles begin at a rate; those that no client is free for are not made up for later.
async fn pace(load: Arc<Load>, rate: f64, clients: usize) {
    let allowed = load.allowed.as_ref().expect("the rate is bounded");
    let (began, mut given) = (Instant::now(), 0_u64);
    while !load.ends.load(Ordering::Relaxed) {
        sleep(TICK).await;
        let due = (began.elapsed().as_secs_f64() * rate) as u64;
        let room = clients.saturating_sub(allowed.available_permits());
        allowed.add_permits(((due - given) as usize).min(room));
        given = due;
    }
    allowed.close();
}

/// Asks the operators' port in turn for two things, each time over a new connection: latencies, µs.
fn operate(at: SocketAddr, ends: &AtomicBool) -> [Vec<u32>; 2] {
    let mut latencies = [Vec::new(), Vec::new()];
    while !ends.load(Ordering::Relaxed) {
        for (path, latencies) in ["/healthz", "/v1/status"].iter().zip(&mut latencies) {
            let began = Instant::now();
            let mut stream = BlockingStream::connect(at).expect("the operators' port takes connections");
            let request = format!("GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).expect("it takes a request");
            let mut answer = String::new();
            stream.read_to_string(&mut answer).expect("it answers with text");
            assert!(answer.starts_with("HTTP/1.1 200"), "{path}: {answer}");
            latencies.push(began.elapsed().as_micros() as u32);
        }
        std::thread::sleep(ASKED_EVERY);
    }
    latencies
}

fn open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised).expect("the soft limit may be raised");
}

pub async fn overload(asked: &Asked, dir: &Path, clients: usize) {
    open_files();
    let time = Duration::from_secs_f64(asked.seconds);
    // A fresh node for each: the second would have the first one's records to merge.
    let fresh = |bin: &Path| {
        // Else the room of all the nodes before would stay taken, and their pages be written back meanwhile.
        let _ = std::fs::remove_dir_all(dir.join("data"));
        Dev::start(dir, &Asked { bin: bin.to_owned(), ..asked.clone() })
    };
    let builds = || std::iter::once(&asked.bin).chain(&asked.against);
    let mut shares: Vec<Vec<_>> = asked.times.iter().map(|_| builds().map(|_| Vec::new()).collect()).collect();
    let mut before = peak(fresh(&asked.bin), time).await;
    for _ in 0..asked.rounds {
        for (times, shares) in asked.times.iter().zip(&mut shares) {
            let mut kept = Vec::new();
            for bin in builds() {
                kept.push(offer(before * times, fresh(bin), time, clients, asked.impatient).await);
            }
            // The machine's speed changes from one minute to the next: each run is held against the peaks on both sides of it.
            let after = peak(fresh(&asked.bin), time).await;
            shares.iter_mut().zip(kept).for_each(|(shares, kept)| shares.push(kept / f64::midpoint(before, after)));
            before = after;
        }
    }
    for (times, shares) in asked.times.iter().zip(shares) {
        for (bin, shares) in builds().zip(shares) {
            println!("{}: {times} times the peak offered, times the peak done: {}", bin.display(), spread(shares));
        }
    }
}

/// So many clients, until they are dropped.
fn begin(load: &Arc<Load>, clients: usize) -> JoinSet<()> {
    let from = |n: usize| SocketAddr::from(([127, 0, 0, 1 + (n % usize::from(ADDRESSES)) as u8], 0));
    (0..clients).map(|n| client(load.clone(), from(n))).collect()
}

async fn peak(dev: Dev, time: Duration) -> f64 {
    let load = Load::new(dev.addresses().0, None, false);
    let _clients = begin(&load, PEAK_CALLERS);
    let peak = load.rate(time).await;
    println!("{PEAK_CALLERS} connections: {peak:.0} cycles/s");
    tell(&dev, "then");
    peak
}

/// Offers so many cycles a second; how many were done.
async fn offer(offered: f64, dev: Dev, time: Duration, clients: usize, impatient: bool) -> f64 {
    let (at, operators) = dev.addresses();
    let load = Load::new(at, Some(Semaphore::new(0)), impatient);
    let _clients = begin(&load, clients);
    tokio::spawn(pace(load.clone(), offered, clients));
    let operator = {
        let load = load.clone();
        std::thread::spawn(move || operate(operators, &load.ends))
    };
    let kept = load.rate(time).await;
    load.ends.store(true, Ordering::Relaxed);
    let mut latencies = std::mem::take(&mut *load.latencies.lock());
    latencies.sort_unstable();
    println!(
        "{clients} clients, {offered:.0} cycles/s offered: {kept:.0} cycles/s; p50 {:.0} ms, p99 {:.0} ms a cycle",
        percentile_ms(&latencies, 0.5),
        percentile_ms(&latencies, 0.99),
    );
    for (what, count) in &*load.refused.lock() {
        println!("  {:>8.0}/s {what}", *count as f64 / time.as_secs_f64());
    }
    tell(&dev, "under it");
    for (name, mut latencies) in ["health", "status"].iter().zip(operator.join().expect("the operator is answered")) {
        latencies.sort_unstable();
        let (p50, max) = (percentile_ms(&latencies, 0.5), percentile_ms(&latencies, 1.0));
        println!("{name} answered {} times: p50 {p50:.1} ms, at most {max:.1} ms", latencies.len());
    }
    dev.stop();
    kept
}
