//! A proxy, its node and an upstream in this process.

use std::{path::Path, sync::Arc};

use semel_client::Client;
use semel_proto::v1;
use semel_proxy::{
    config::Config,
    connect::UpstreamNet,
    engine,
    serving::{Options, Serving},
};
use semel_runtime::{
    net::{Net, TcpNet},
    tls::Trust,
};

use super::{Asked, Reply, TestNode, Upstream, until};

/// All three, and a client of the node.
pub struct Setting {
    pub upstream: Upstream,
    pub serving: Serving,
    pub client: Client,
    node: TestNode,
}

impl Setting {
    /// A proxy with the defaults before this upstream.
    pub async fn before(upstream: Upstream) -> Self {
        Self::with("", upstream).await
    }

    /// A proxy with this configuration before this upstream.
    pub async fn with(config: &str, upstream: Upstream) -> Self {
        let url = format!("http://{}", upstream.address());
        Self::at(config, upstream, &url).await
    }

    /// A proxy with one route, `POST /orders`, that has these settings.
    pub async fn routed(settings: &str, upstream: Upstream) -> Self {
        Self::with(&format!("[[proxy.route]]\nmatch = 'POST /orders'\n{settings}"), upstream).await
    }

    /// The value of one of the proxy's metrics; 0 if it has none yet.
    pub async fn metric(&self, name: &str) -> u64 {
        let reply = Asked::new("GET", "/metrics").send(self.serving.metrics_listen().unwrap()).await;
        reply.text().lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
    }

    /// The same, but requests go to this URL.
    pub async fn at(config: &str, upstream: Upstream, url: &str) -> Self {
        Self::trusting(config, upstream, url, None).await
    }

    /// The same, which takes these certificates from the upstream.
    pub async fn trusting(config: &str, upstream: Upstream, url: &str, trust: Option<Trust>) -> Self {
        let node = TestNode::start().await;
        let endpoint = node.endpoint();
        let client = Client::builder().endpoint(&endpoint).tenant("default").connect().await.unwrap();
        let store = engine::patience(Client::builder().endpoint(&endpoint)).connect_lazy().unwrap();
        let net = TcpNet::default();
        let metrics = net.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let options = Options {
            listener: net.listen("127.0.0.1:0".parse().unwrap()).await.unwrap(),
            store,
            config: Config::parse(Path::new("proxy.toml"), config).unwrap(),
            upstream: url.to_owned(),
            trust,
            net: Arc::new(UpstreamNet),
            metrics: Some(metrics),
            help: None,
        };
        Self { upstream, serving: Serving::start(options).unwrap(), client, node }
    }

    /// Where the node is.
    pub fn endpoint(&self) -> String {
        self.node.endpoint()
    }

    /// Sends a request over a connection of its own, and reads the answer.
    pub async fn ask(&self, asked: Asked) -> Reply {
        asked.send(self.serving.listen()).await
    }

    /// `POST /orders` with this key and a small JSON body.
    pub async fn order(&self, key: &str) -> Reply {
        self.ask(Asked::order(key)).await
    }

    /// The record of this key under `POST /orders`.
    pub async fn record(&self, key: &str) -> Option<v1::Record> {
        self.record_of("POST /orders", key).await
    }

    /// The record of this key under this operation.
    pub async fn record_of(&self, operation: &str, key: &str) -> Option<v1::Record> {
        let record = v1::RecordId { operation: operation.to_owned(), key: key.to_owned(), ..v1::RecordId::default() };
        self.client.get(v1::GetRequest { record: Some(record), with_outcome: Some(true) }).await.ok()
    }

    /// The record of this key under `POST /orders`, of another tenant and principal.
    pub async fn record_as(&self, tenant: &str, principal: &str, key: &str) -> Option<v1::Record> {
        let record = v1::RecordId {
            tenant: Some(tenant.to_owned()),
            principal: Some(principal.to_owned()),
            operation: "POST /orders".to_owned(),
            key: key.to_owned(),
        };
        self.client.get(v1::GetRequest { record: Some(record), with_outcome: None }).await.ok()
    }

    /// The state of that record.
    pub async fn state(&self, key: &str) -> Option<v1::State> {
        self.record(key).await.map(|record| record.state())
    }

    /// Waits until that record is in this state.
    pub async fn becomes(&self, key: &str, state: v1::State) {
        until(&format!("{key} is {state:?}"), async || self.state(key).await == Some(state)).await;
    }

    /// Waits until there is no such record.
    pub async fn is_free(&self, key: &str) {
        until(&format!("{key} is free"), async || self.state(key).await.is_none()).await;
    }

    /// Stops the node, and leaves the proxy without a store.
    pub async fn lose_store(&mut self) {
        self.node.stop_for_now().await;
    }
}
