//! `semel proxy` as a process: encrypted on both sides, until it is told to end.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use semel_testkit::{
    Asked, Reply, Upstream,
    certified::{Set, connect},
    until,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn log(dir: &tempfile::TempDir) -> String {
    std::fs::read_to_string(dir.path().join("log")).unwrap()
}

/// The process, killed where a test fails.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    /// Starts it with these arguments, and returns its banner from this word on. It logs to `log` in the directory.
    fn start(dir: &tempfile::TempDir, arguments: &[&str], word: &str) -> (Self, String) {
        let child = Command::new(env!("CARGO_BIN_EXE_semel"))
            .args([
                "proxy",
                "--credential-headers=Authorization",
                "--release=401",
                "--dev",
                "--listen",
                "127.0.0.1:0",
                "--data-dir",
            ])
            .arg(dir.path().join("data"))
            .args(arguments)
            .env("SSL_CERT_FILE", dir.path().join("system-roots.pem"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let mut process = Self(child);
        let lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
        let banner = lines.take_while(|line| !line.contains("Ctrl-C")).collect::<Vec<_>>().join(" ");
        let (_, rest) = banner.split_once(word).unwrap_or_else(|| panic!("{banner} {}", log(dir)));
        (process, rest.to_owned())
    }

    /// Starts it without TLS on its own port. Returns its address and its banner.
    fn plain(dir: &tempfile::TempDir, upstream: &str) -> (Self, std::net::SocketAddr, String) {
        let (process, banner) = tokio::task::block_in_place(|| Self::start(dir, &["--upstream", upstream], "http://"));
        (process, banner.split(' ').next().unwrap().parse().unwrap(), banner)
    }

    /// Tells it to end. Whether it ended well.
    async fn end(mut self) -> bool {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        for _ in 0..600 {
            if let Some(status) = self.0.try_wait().unwrap() {
                return status.success();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_of_a_process_is_encrypted_on_both_sides() {
    let set = Set::new();
    set.certify("proxy", &["127.0.0.1"], None);
    set.certify("acme", &[], Some("semel://semel/client/acme"));
    let upstream = Upstream::new(|call| match call {
        1 => semel_testkit::Answer::of(201, "", "order 1"),
        _ => semel_testkit::Answer::bare(101, "Upgrade: echo\r\nConnection: Upgrade\r\n"),
    })
    .await;
    let service = set.before(upstream.address()).await;
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("proxy.toml");
    let text = "[proxy]\ntenant = { client_certificate = true }\n".to_owned() + &set.table();
    std::fs::write(&config, text).unwrap();
    let (url, ca) = (format!("https://localhost:{}", service.port()), set.path("ca.pem"));
    let arguments = ["--upstream", &url, "--upstream-ca", &ca, "--config", config.to_str().unwrap()];
    let (process, rest) = tokio::task::block_in_place(|| Process::start(&dir, &arguments, "semel proxy: https://"));
    let front = rest.split(' ').next().unwrap().parse().unwrap();
    let trust = set.trust(Some("acme"));
    for is_replay in [false, true] {
        let mut stream = connect(&trust, front, b"http/1.1").await.unwrap();
        let asked = Asked::order("k").line("Expect", "100-continue");
        let reply = asked.over(&mut stream).await;
        assert_eq!((reply.status, reply.body.as_slice(), reply.is_replay()), (201, &b"order 1"[..], is_replay));
    }
    // Another protocol passes.
    let mut stream = connect(&trust, front, b"http/1.1").await.unwrap();
    let asked = b"GET /chat HTTP/1.1\r\nHost: shop\r\nUpgrade: echo\r\nConnection: Upgrade\r\n\r\n";
    stream.write_all(asked).await.unwrap();
    let reply = Reply::read_switched(&mut stream).await;
    assert_eq!((reply.status, reply.field("upgrade")), (101, Some("echo")));
    stream.write_all(b"PING / HTTP/1.1\r\n\r\n").await.unwrap();
    until("the service hears it", async || upstream.calls() == 3).await;
    let mut said = [0; 12];
    stream.read_exact(&mut said).await.unwrap();
    assert_eq!(&said, b"HTTP/1.1 101");
    assert!(process.end().await, "it ends in order");
    assert_eq!(upstream.calls(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_key_is_logged_and_can_be_resolved_from_this_machine() {
    let upstream =
        Upstream::these(vec![semel_testkit::Answer::of(503, "", ""), semel_testkit::Answer::of(201, "", "")]).await;
    let dir = tempfile::tempdir().unwrap();
    let (_process, proxy, banner) = Process::plain(&dir, &format!("http://{}", upstream.address()));
    assert!(banner.contains("isolation  by credentials"), "{banner}");
    let order = Asked::order("abc").line("X-Request-Id", "req-1");
    assert_eq!(order.clone().send(proxy).await.status, 503);
    let log = log(&dir);
    let lines: Vec<_> = log.lines().filter(|line| line.contains("ba7816bf8f01cfea")).collect();
    assert!(
        matches!(lines[..], [line] if line.contains("semel list --needs-person") && !line.contains("abc")),
        "{log}"
    );

    let endpoint = banner.split_whitespace().skip_while(|word| *word != "clients").nth(1).unwrap();
    let semel = |arguments: &[&str]| {
        let output =
            Command::new(env!("CARGO_BIN_EXE_semel")).args(arguments).args(["--endpoint", endpoint]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let listed = semel(&["list", "--state", "indeterminate", "--json"]);
    assert!(listed.contains(r#"{"method":"POST","path":"/orders","request_id":"req-1"}"#), "{listed}");
    semel(&["policy", "set", "effect_ms_max=0"]);
    semel(&["resolve", "POST /orders", "abc", "--no-effect", "--evidence", "not in the shop's log"]);
    assert_eq!(order.send(proxy).await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upstream_is_verified_with_the_system_roots_and_a_failure_is_explained() {
    let (set, other, upstream) = (Set::new(), Set::new(), Upstream::counting().await);
    let url = format!("https://{}", set.before(upstream.address()).await);
    for (roots, status) in [(&set, 201), (&other, 502)] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::copy(roots.path("ca.pem"), dir.path().join("system-roots.pem")).unwrap();
        let (_process, proxy, _) = Process::plain(&dir, &url);
        let reply = Asked::order("k").send(proxy).await;
        assert_eq!(reply.status, status);
        assert_eq!(reply.text().contains("certificate is not trusted"), status == 502);
        assert_eq!(log(&dir).contains("invalid peer certificate"), status == 502);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_the_largest_json_bodies_stays_under_256_mib() {
    let (upstream, dir) = (Upstream::counting().await, tempfile::tempdir().unwrap());
    let (process, proxy, _) = Process::plain(&dir, &format!("http://{}", upstream.address()));
    let nested = format!("{}{},", "[".repeat(60), "]".repeat(60));
    let request =
        std::sync::Arc::new(Asked::post("/orders").key("k").json(&format!("[{}0]", nested.repeat(137_000))).bytes());
    let mut uploads = tokio::task::JoinSet::new();
    for _ in 0..24 {
        let request = request.clone();
        uploads.spawn(async move {
            let mut stream = tokio::net::TcpStream::connect(proxy).await.ok()?;
            stream.write_all(&request).await.ok()?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.ok().map(|_| status)
        });
    }
    while uploads.join_next().await.expect("one is accepted").unwrap() != Some(*b"HTTP/1.1 201") {}
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.0.id())).unwrap();
    let peak_kib: usize =
        status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse().unwrap();
    assert!(peak_kib < 256 << 10, "{peak_kib} KiB");
}
