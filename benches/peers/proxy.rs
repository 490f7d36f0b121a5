//! `semel proxy` beside nginx as a plain proxy, both in front of another nginx that answers with a fixed body.

use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use semel_runtime::tls::Trust;

use super::{
    Asked, WARM_UP,
    measure::{BODY_BYTES, Keys, percentile_ms},
    processes::{Process, free_port, listening, taken},
    secrets::Secrets,
    semel::Semel,
    wire::Wire,
};

const REQUEST_BODY: &str = r#"{"amount":100,"currency":"eur"}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    NoKey,
    Replays,
    NewKeys,
}

const LOADS: [(&str, Load); 3] = [("no-key", Load::NoKey), ("replays", Load::Replays), ("new-keys", Load::NewKeys)];

/// What can be measured: the proxy's store, and a load.
pub fn names() -> Vec<String> {
    ["embedded", "semel-3", "production-3"]
        .iter()
        .flat_map(|store| LOADS.map(|(load, _)| format!("{store} {load}")))
        .collect()
}

struct Server {
    port: u16,
    tls: Option<Trust>,
    process: Process,
    cluster: Option<Semel>,
}

impl Server {
    async fn start(dir: &Path, port: u16, command: &mut Command, secrets: Option<&Secrets>) -> Self {
        let process = Process::start(command, &dir.join(format!("{port}.log")), "-TERM");
        listening(port).await;
        Self { port, tls: secrets.map(|secrets| secrets.trust.clone()), process, cluster: None }
    }

    async fn nginx(dir: &Path, upstream: &str, location: &str, secrets: Option<&Secrets>) -> Self {
        let port = free_port();
        let tls = secrets.map_or_else(String::new, |secrets| {
            let [cert, key] = secrets.certificate(1, "client");
            format!(" ssl; ssl_protocols TLSv1.3; ssl_certificate {cert:?}; ssl_certificate_key {key:?}")
        });
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {kind};"))
            .concat();
        let (file, text) = (
            dir.join(format!("{port}.conf")),
            format!(
                "daemon off; worker_processes auto; pid {port}.pid; error_log stderr; events {{ worker_connections 8192; }}\n\
             http {{ access_log off; keepalive_requests 100000000; {temporary} {upstream}\n\
             server {{ listen 127.0.0.1:{port}{tls}; location / {{ {location} }} }} }}\n"
            ),
        );
        std::fs::write(&file, text).expect("the directory can be written");
        Self::start(dir, port, Command::new("nginx").arg("-p").arg(dir).arg("-c").arg(file), secrets).await
    }

    async fn semel(name: &str, asked: &Asked, dir: &Path, upstream: &Self) -> Self {
        let (bin, store) = asked.build(name);
        let (port, mut command, data) = (free_port(), Command::new(bin), dir.join(name));
        command.arg("proxy").arg(format!("--listen=127.0.0.1:{port}"));
        command.arg(format!("--upstream=http://127.0.0.1:{}", upstream.port));
        command.args(["--credential-headers=Authorization", "--release=401"]);
        if store == "embedded" {
            return Self::start(dir, port, command.args(["--dev", "--no-api", "--data-dir"]).arg(data), None).await;
        }
        let cluster = Semel::start(bin, &data, 3, asked.spread, store == "production-3").await;
        command.args(cluster.proxy_arguments().await);
        if let Some(secrets) = &cluster.secrets {
            let ([cert, key], file) = (secrets.certificate(1, "client"), data.join("proxy.toml"));
            std::fs::write(&file, format!("[proxy.tls]\ncert = {cert:?}\nkey = {key:?}\n"))
                .expect("the directory can be written");
            command.arg("--config").arg(file);
        }
        let proxy = Self::start(dir, port, &mut command, cluster.secrets.as_ref()).await;
        Self { cluster: Some(cluster), ..proxy }
    }

    /// The CPU seconds of the proxy and of its nodes at this time.
    async fn cpu_at(&self, time: Instant) -> [f64; 2] {
        tokio::time::sleep_until(time.into()).await;
        let nodes = self.cluster.as_ref().map(Semel::pids).unwrap_or_default();
        [taken(&[self.process.pid()]).processor_s, taken(&nodes).processor_s]
    }

    /// Requests per second, their median and 99th percentile latency in ms, and the CPU µs per request of the proxy and its nodes.
    async fn drive(&self, load: Load, connections: usize, time: Duration) -> [f64; 5] {
        let mut wires = Vec::new();
        for _ in 0..connections {
            wires.push(Wire::connect(self.port, self.tls.as_ref()).await);
        }
        let from = Instant::now() + WARM_UP.min(time);
        let tasks: Vec<_> = wires.into_iter().map(|wire| tokio::spawn(call(wire, load, from, from + time))).collect();
        let (before, after) = (self.cpu_at(from).await, self.cpu_at(from + time).await);
        let mut latencies = Vec::new();
        for task in tasks {
            latencies.extend(task.await.expect("every response was right"));
        }
        latencies.sort_unstable();
        let requests = latencies.len() as f64;
        let [proxy, nodes] = [0, 1].map(|part| (after[part] - before[part]) * 1e6 / requests);
        [requests / time.as_secs_f64(), percentile_ms(&latencies, 0.5), percentile_ms(&latencies, 0.99), proxy, nodes]
    }
}

/// The latencies, in µs, of one connection's requests between `from` and `until`.
async fn call(mut wire: Wire, load: Load, from: Instant, until: Instant) -> Vec<u32> {
    let (mut keys, mut latencies, mut header) = (Keys::random(), Vec::new(), String::new());
    while Instant::now() < until {
        let is_replay = load == Load::Replays && !header.is_empty();
        if load != Load::NoKey && !is_replay {
            header = format!("idempotency-key: {}\r\n", keys.next());
        }
        let request = format!(
            "POST /orders HTTP/1.1\r\nhost: shop\r\n{header}content-type: application/json\r\n\
             content-length: {}\r\n\r\n{REQUEST_BODY}",
            REQUEST_BODY.len()
        );
        let began = Instant::now();
        let response = wire.exchange(&request).await;
        assert_eq!(
            (response.status, response.body.len(), response.is_replay),
            (201, BODY_BYTES, is_replay),
            "{}",
            response.body
        );
        if began >= from {
            latencies.push(began.elapsed().as_micros() as u32);
        }
    }
    latencies
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

pub async fn measure(asked: &Asked, dir: &Path) {
    let service = Server::nginx(dir, "", &format!("return 201 {};", "x".repeat(BODY_BYTES)), None).await;
    let upstream = format!("upstream service {{ server 127.0.0.1:{}; keepalive 1024; }}", service.port);
    let pass = "proxy_pass http://service; proxy_http_version 1.1; proxy_set_header Connection '';";
    let mut proxies = Vec::new();
    for name in asked.servers() {
        proxies.push((name, Server::semel(name, asked, dir, &service).await));
    }
    // A proxy with TLS is compared with an nginx with TLS.
    let mut baselines = vec![("nginx", Server::nginx(dir, &upstream, pass, None).await)];
    if let secrets @ Some(_) = proxies.iter().find_map(|(_, proxy)| proxy.cluster.as_ref()?.secrets.as_ref()) {
        baselines.push(("nginx with TLS", Server::nginx(dir, &upstream, pass, secrets).await));
    }
    let mut cases: Vec<_> = baselines.iter().map(|(name, nginx)| ((*name).to_owned(), nginx, Load::NoKey)).collect();
    for (store, proxy) in &proxies {
        let all = LOADS.map(|(name, load)| (format!("{store} {name}"), proxy, load));
        cases.extend(all.into_iter().filter(|(name, ..)| asked.names.contains(name)));
    }
    for &connections in &asked.concurrent {
        let mut results = vec![Vec::new(); cases.len()];
        for _ in 0..asked.rounds {
            for ((_, server, load), rounds) in cases.iter().zip(&mut results) {
                rounds.push(server.drive(*load, connections, asked.time).await);
            }
        }
        println!(
            "\n{:<32} requests/s  ÷ nginx   p50 ms   p99 ms proxy µs nodes µs",
            format!("{connections} connections")
        );
        for ((name, server, _), rounds) in cases.iter().zip(&results) {
            let [rate, p50, p99, proxy, nodes] =
                std::array::from_fn(|column| median(rounds.iter().map(|round| round[column])));
            let baseline = &results[usize::from(server.tls.is_some())];
            let ratio = median(rounds.iter().zip(baseline).map(|(own, nginx)| own[0] / nginx[0]));
            println!("{name:<32} {rate:>10.0} {ratio:>8.2} {p50:>8.2} {p99:>8.2} {proxy:>8.0} {nodes:>8.0}");
        }
    }
}
