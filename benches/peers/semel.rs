//! Semel: nodes as operators run them (`semel serve`), called through each of its APIs.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use bytes::Bytes;
use semel::{
    Client,
    fingerprint::Fingerprint,
    proto::v1::{self, Answer, records_client::RecordsClient},
};
use tonic::{
    Request,
    metadata::{Ascii, MetadataValue},
    transport::{Channel, Endpoint},
};

use super::{
    drive::Caller,
    json::{CALLERS_PER_CLIENT, CALLS_ROUTE, Connection, HttpCaller},
    processes::{Process, free_port, listening, run},
    secrets::Secrets,
    wire::Wire,
};

const TOKEN: &str = "the-caller-of-this-benchmark";
const OPERATOR: &str = "the-operator-of-this-benchmark";
pub const OPERATION: &str = "charge.create";
/// Callers of plain gRPC that share a connection.
const CALLERS_A_CONNECTION: usize = 16;

struct Node {
    process: Process,
    client: u16,
    admin: u16,
}

/// Who calls, and where.
#[derive(Clone, Copy)]
pub struct Spread {
    /// Over so many tenants the callers are spread.
    pub tenants: usize,
    /// Whether those without the client library call a node that doesn't lead, where there is one.
    pub at_follower: bool,
}

impl Spread {
    /// The token of this caller's tenant.
    fn token(self, caller: usize) -> String {
        format!("{TOKEN}-{}", caller % self.tenants)
    }
}

/// One node or several.
pub struct Semel {
    nodes: Vec<Node>,
    spread: Spread,
    /// Set for a production cluster: with TLS and encryption at rest.
    pub secrets: Option<Secrets>,
}

impl Semel {
    pub async fn start(bin: &Path, dir: &Path, count: usize, spread: Spread, is_production: bool) -> Self {
        std::fs::create_dir_all(dir).expect("the directory can be written");
        let secrets = is_production.then(|| Secrets::generate(bin, dir.join("secrets"), count));
        let tokens = dir.join("tokens.toml");
        let mut text = format!("[[token]]\ntoken = \"{OPERATOR}\"\npermissions = [\"cluster\"]\n");
        text.extend((0..spread.tenants).map(|n| {
            // The proxy uses the tenant `default`.
            let tenant = if n == 0 { "default".to_owned() } else { format!("bench{n}") };
            format!(
                "[[token]]\ntoken = \"{}\"\ntenant = \"{tenant}\"\noperations = [\"*\"]\n\
                 permissions = [\"claim\", \"read_outcomes\"]\n",
                spread.token(n)
            )
        }));
        std::fs::write(&tokens, text).expect("the directory can be written");
        let mut init = Command::new(bin);
        init.args(["cluster", "init", "--allow-unencrypted"]).env("SEMEL_TOKEN", OPERATOR);
        // As a variable, because a build before 0.8.0 refuses the flag.
        init.env("SEMEL_NO_BACKUP", "true");
        let nodes: Vec<Node> = (1..=count)
            .map(|id| {
                let (client, peer, admin) = (free_port(), free_port(), free_port());
                let (config, data) = (dir.join(format!("node-{id}.toml")), dir.join(format!("node-{id}")));
                let text = format!(
                    "node_id = {id}\ndata_dir = \"{}\"\nlisten = \"127.0.0.1:{client}\"\n\
                     peer_listen = \"127.0.0.1:{peer}\"\nadmin_listen = \"127.0.0.1:{admin}\"\n\n\
                     [auth]\ntoken_file = \"{}\"\n{}",
                    data.display(),
                    tokens.display(),
                    secrets.as_ref().map(|secrets| secrets.node_config(id)).unwrap_or_default()
                );
                std::fs::write(&config, text).expect("the directory can be written");
                init.arg("--node").arg(format!("{id}=127.0.0.1:{peer},127.0.0.1:{client}"));
                let mut serve = Command::new(bin);
                serve.arg("serve").arg("--config").arg(&config);
                let process = Process::start(&mut serve, &dir.join(format!("node-{id}.log")), "-TERM");
                Node { process, client, admin }
            })
            .collect();
        for node in &nodes {
            listening(node.admin).await;
        }
        let admin = format!("--admin-endpoint=http://127.0.0.1:{}", nodes[0].admin);
        run(init.arg(&admin));
        let semel = Self { nodes, spread, secrets };
        semel.leader().await;
        if is_production {
            let keys = run(Command::new(bin).args(["keys", "status", &admin]).env("SEMEL_TOKEN", OPERATOR));
            assert!(keys.lines().any(|line| line.split_whitespace().eq(["sealing", "on"])), "{keys}");
        }
        semel
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.pid()).collect()
    }

    /// The clients' port of the node that leads, once all are ready.
    async fn leader(&self) -> u16 {
        for _ in 0..300 {
            let (mut leads, mut ready) = (None, 0);
            for node in &self.nodes {
                let Ok(stream) = tokio::net::TcpStream::connect(("127.0.0.1", node.admin)).await else { continue };
                drop(stream);
                let mut admin = Connection { wire: Wire::connect(node.admin, None).await, token: OPERATOR.to_owned() };
                ready += usize::from(admin.request("GET /readyz", "").await.status == 200);
                let status = admin.request("GET /v1/status", "").await.body;
                if status.contains(r#""role":"leader""#) && leads_itself(&status) {
                    leads = Some(node.client);
                }
            }
            if let (Some(port), true) = (leads, ready == self.nodes.len()) {
                return port;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("no node of Semel leads");
    }

    /// The port at which callers without the client library call.
    async fn port(&self) -> u16 {
        let leader = self.leader().await;
        let follower = self.nodes.iter().map(|node| node.client).find(|port| *port != leader);
        follower.filter(|_| self.spread.at_follower).unwrap_or(leader)
    }

    fn url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", if self.secrets.is_some() { "https" } else { "http" })
    }

    async fn connect(&self, port: u16, caller: usize) -> Connection {
        let wire = Wire::connect(port, self.secrets.as_ref().map(|secrets| &secrets.trust)).await;
        Connection { wire, token: self.spread.token(caller) }
    }

    /// The arguments with which `semel proxy` uses these nodes.
    pub async fn proxy_arguments(&self) -> Vec<String> {
        let mut arguments =
            vec![format!("--endpoint={}", self.url(self.leader().await)), format!("--token={}", self.spread.token(0))];
        arguments.extend(self.secrets.iter().map(|secrets| format!("--ca={}", secrets.ca())));
        arguments
    }

    /// Callers that share sessions of the client library.
    pub async fn sessions(&self, callers: usize, sessions: usize) -> Vec<SessionCaller> {
        let endpoints: Vec<String> = self.nodes.iter().map(|node| self.url(node.client)).collect();
        let mut clients = Vec::new();
        for n in 0..sessions {
            let mut client = Client::builder().endpoints(endpoints.clone()).token(self.spread.token(n));
            if let Some(secrets) = &self.secrets {
                client = client.ca_file(secrets.ca()).expect("the CA was written");
            }
            clients.push(client.connect().await.expect("the node takes calls"));
        }
        (0..callers).map(|n| SessionCaller(clients[n % clients.len()].clone())).collect()
    }

    /// Callers of plain gRPC, a call for each write.
    pub async fn plain(&self, callers: usize) -> Vec<PlainCaller> {
        let port = self.port().await;
        let channel = || {
            let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("it is an address");
            endpoint.tcp_nodelay(true).connect_lazy()
        };
        let channels: Vec<Channel> = (0..callers.div_ceil(CALLERS_A_CONNECTION)).map(|_| channel()).collect();
        let caller = |n: usize| PlainCaller {
            stub: RecordsClient::new(channels[n % channels.len()].clone()),
            token: format!("Bearer {}", self.spread.token(n)).parse().expect("it is a header's value"),
        };
        (0..callers).map(caller).collect()
    }

    /// Callers of HTTP/JSON, each with a connection that it keeps.
    pub async fn http(&self, callers: usize) -> Vec<HttpCaller> {
        let port = self.port().await;
        let mut all = Vec::new();
        for n in 0..callers {
            all.push(HttpCaller::Alone(self.connect(port, n).await));
        }
        all
    }

    /// Whether this build has `/v1/calls`. Release 0.2.0 does not.
    pub async fn has_calls(&self) -> bool {
        self.connect(self.port().await, 0).await.request(CALLS_ROUTE, "").await.status != 404
    }

    /// Whether this build serves today's Rust client. Releases before 0.7.0 do not.
    pub async fn serves_client(&self) -> bool {
        let claim = format!(r#"{{"needs_level":8,"record":{{"operation":"{OPERATION}","key":"probe"}},"request":1}}"#);
        self.connect(self.port().await, 0).await.request("POST /v1/claim", &claim).await.status == 200
    }

    /// Callers of HTTP/JSON that share requests.
    pub async fn calls(&self, callers: usize) -> Vec<HttpCaller> {
        let port = self.port().await;
        let mut all = Vec::new();
        for n in 0..callers.div_ceil(CALLERS_PER_CLIENT) {
            all.extend(HttpCaller::sharing([self.connect(port, n).await, self.connect(port, n).await]));
        }
        all.truncate(callers);
        all
    }
}

/// Whether a node that says that it leads is the one that it names.
fn leads_itself(status: &str) -> bool {
    let status: serde_json::Value = serde_json::from_str(status).unwrap_or_default();
    status["role"] == "leader" && status["leader_id"] == status["node_id"]
}

fn record(key: &str) -> Option<v1::RecordId> {
    Some(v1::RecordId { operation: OPERATION.into(), key: key.to_owned(), ..v1::RecordId::default() })
}

fn claim_of(key: &str) -> v1::ClaimRequest {
    let fingerprint = Fingerprint::new(1, [7; 32]);
    v1::ClaimRequest {
        record: record(key),
        fingerprints: vec![v1::Fingerprint { scheme: 1, digest: Bytes::copy_from_slice(fingerprint.digest()) }],
        staged: Some(false),
        ..v1::ClaimRequest::default()
    }
}

fn complete_of(key: &str, fence: u64, outcome: Bytes) -> v1::CompleteRequest {
    let outcome = v1::Outcome { status: Some(201), body: Some(outcome), ..v1::Outcome::default() };
    v1::CompleteRequest { record: record(key), fence: Some(fence), outcome: Some(outcome), ..Default::default() }
}

fn granted(answer: &v1::ClaimAnswer) -> u64 {
    assert_eq!(answer.answer(), Answer::New, "a fresh key is new: {answer:?}");
    assert_eq!(answer.attempt, Some(1), "it is granted once: {answer:?}");
    answer.fence.expect("a grant has a fence")
}

fn replayed(answer: v1::ClaimAnswer) -> Bytes {
    assert_eq!(answer.answer(), Answer::Completed, "{answer:?}");
    answer.outcome.and_then(|outcome| outcome.body).expect("an outcome has its body")
}

pub struct SessionCaller(Client);

impl Caller for SessionCaller {
    async fn claim(&mut self, key: &str) -> u64 {
        granted(&self.0.claim(claim_of(key)).await.expect("the claim is answered"))
    }

    async fn complete(&mut self, key: &str, fence: u64, outcome: Bytes) {
        let done = self.0.complete(complete_of(key, fence, outcome)).await.expect("the completion is answered");
        assert_eq!(done.state(), v1::State::Completed);
    }

    async fn outcome(&mut self, key: &str) -> Bytes {
        replayed(self.0.claim(claim_of(key)).await.expect("the claim is answered"))
    }
}

pub struct PlainCaller {
    stub: RecordsClient<Channel>,
    token: MetadataValue<Ascii>,
}

impl PlainCaller {
    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.token.clone());
        request
    }
}

impl Caller for PlainCaller {
    async fn claim(&mut self, key: &str) -> u64 {
        let request = self.request(claim_of(key));
        granted(self.stub.claim(request).await.expect("the claim is answered").get_ref())
    }

    async fn complete(&mut self, key: &str, fence: u64, outcome: Bytes) {
        let request = self.request(complete_of(key, fence, outcome));
        let done = self.stub.complete(request).await.expect("the completion is answered");
        assert_eq!(done.get_ref().state(), v1::State::Completed);
    }

    async fn outcome(&mut self, key: &str) -> Bytes {
        let request = self.request(claim_of(key));
        replayed(self.stub.claim(request).await.expect("the claim is answered").into_inner())
    }
}

/// Where a build of Semel lies, when it is not this one.
pub fn build(named: Option<&str>) -> PathBuf {
    named.unwrap_or(env!("CARGO_BIN_EXE_semel")).into()
}
