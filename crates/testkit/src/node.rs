//! One node in the test's process.

use std::{cell::RefCell, net::SocketAddr, ops::Deref, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::{client::legacy, rt::TokioExecutor};
use semel_client::{Client, testing::TestStore};
use semel_node::{
    Node, World,
    config::{Config, Exposure, Forming, Overrides, Purpose, Source},
};
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep},
};

use crate::{PATIENCE, Port, until_within};

/// A node that keeps its temporary directory and its three ports across restarts. It dereferences to the running [`Node`].
pub struct TestNode {
    node: Option<Node>,
    config: Config,
    /// The feature level of the older release that the next start plays, if any.
    pub older_level: Option<u32>,
    _ports: [Port; 3],
    // Removed last.
    dir: Arc<TempDir>,
}

impl TestNode {
    /// Starts a node like that of `semel dev`, and waits until it is ready.
    pub async fn start() -> Self {
        Self::with(|_| ()).await
    }

    /// Starts a node with a changed configuration. The parent of `data_dir` is [`dir`](Self::dir).
    ///
    /// It doesn't wait for readiness if the node has yet to join a cluster, or if its admin port uses TLS.
    pub async fn with(change: impl FnOnce(&mut Config)) -> Self {
        Self::of_level(None, change).await
    }

    /// The same with an [`older_level`](Self::older_level).
    pub async fn of_level(older_level: Option<u32>, change: impl FnOnce(&mut Config)) -> Self {
        let (dir, ports) = (tempfile::tempdir().unwrap(), [Port::local(), Port::local(), Port::local()]);
        let [listen, peer_listen, admin_listen] = ports.each_ref().map(Port::address);
        let mut config = Config { listen, peer_listen, admin_listen, ..dev_config(&dir.path().join("data")) };
        change(&mut config);
        let mut node = Self { node: None, config, older_level, _ports: ports, dir: Arc::new(dir) };
        node.start_again().await;
        // Only the first start gets it, so a later one must find it in the log.
        node.config.first_token = None;
        node
    }

    /// Stops the node and removes its directory.
    pub async fn stop(mut self) {
        self.stop_for_now().await;
    }

    /// Stops the node, if it runs, and keeps its directory and ports.
    pub async fn stop_for_now(&mut self) {
        if let Some(node) = self.node.take() {
            node.stop().await;
            // The task that holds this listener ends a moment later.
            let is_closed = async || TcpStream::connect(self.config.peer_listen).await.is_err();
            until_within("the peer port is closed", PATIENCE, is_closed).await;
        }
    }

    pub async fn start_again(&mut self) {
        let until = Instant::now() + PATIENCE;
        self.node = loop {
            let mut world = World::real(&self.config);
            world.feature_level = self.older_level.unwrap_or(world.feature_level);
            match Node::start_in(self.config.clone(), world).await {
                // A stopped node's last tasks hold its store a moment longer. A real process has exited by then.
                Err(error) if format!("{error:?}").contains("Locked") && Instant::now() < until => {
                    sleep(Duration::from_millis(10)).await;
                }
                started => break Some(started.unwrap()),
            }
        };
        if self.config.forming == Forming::ByItself && self.config.tls.admin.is_none() {
            self.wait_until_ready().await;
        }
    }

    pub async fn restarted(mut self) -> Self {
        self.stop_for_now().await;
        self.start_again().await;
        self
    }

    pub fn is_running(&self) -> bool {
        self.node.is_some()
    }

    pub async fn wait_until_ready(&self) {
        until_within("the node is ready", PATIENCE, async || self.admin("/readyz").await.0 == 200).await;
    }

    /// A directory for the node's other files, such as certificates.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn peer_listen(&self) -> SocketAddr {
        self.config.peer_listen
    }

    /// The URL of the client port.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.config.listen)
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.endpoint()).await.unwrap()
    }

    /// An empty key space on this node, from the test kit that the client ships.
    pub fn store(&self) -> TestStore {
        TestStore::at(self.endpoint())
    }

    /// The status and body of a GET on the admin port.
    pub async fn admin(&self, path: &str) -> (u16, String) {
        request("GET", self.admin_listen(), path, String::new()).await
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> Option<u64> {
        let (_, text) = self.admin("/metrics").await;
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

impl Drop for TestNode {
    /// A node that was not stopped has tasks until the test's runtime ends, and a task that misses a file ends the process.
    /// So its directory stays until the test's thread ends.
    fn drop(&mut self) {
        thread_local!(static IN_USE: RefCell<Vec<Arc<TempDir>>> = const { RefCell::new(Vec::new()) });
        if self.is_running() {
            IN_USE.with_borrow_mut(|dirs| dirs.push(Arc::clone(&self.dir)));
        }
    }
}

impl Deref for TestNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        self.node.as_ref().expect("the node runs")
    }
}

/// The configuration of `semel dev` in this directory.
pub fn dev_config(data_dir: &Path) -> Config {
    let overrides = Overrides { data_dir: Some(data_dir.display().to_string()), ..Overrides::default() };
    let mut config = Source::default().with(overrides).check(Purpose::Dev, Exposure::default()).unwrap();
    // A node fills its first segments with zeros and syncs them. At the default size, that takes longer than most tests.
    config.limits.wal_segment_bytes = semel_core::limits::DEV_WAL_SEGMENT_BYTES;
    config
}

/// Sends one HTTP request, and returns the status and the body. The status is 0 if no whole response came.
pub async fn request(method: &str, to: SocketAddr, path: &str, body: String) -> (u16, String) {
    let http = legacy::Client::builder(TokioExecutor::new()).build_http();
    let request = http::Request::builder().method(method).uri(format!("http://{to}{path}"));
    let response = async {
        let (head, body) = http.request(request.body(Full::<Bytes>::from(body)).unwrap()).await.ok()?.into_parts();
        Some((head.status.as_u16(), String::from_utf8(body.collect().await.ok()?.to_bytes().into()).unwrap()))
    };
    response.await.unwrap_or_default()
}
